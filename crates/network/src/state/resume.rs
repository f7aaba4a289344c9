//! Completes a disconnect that a previous daemon began.

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::{AsFd, OwnedFd},
};

use super::State;
use crate::{
    error::AttachError,
    lan,
    model::ContainerEndpoints,
    netlink::{KernelError, Socket, route::TABLE_MAIN},
};

impl State {
    /// Disconnects a container that this datapath has not attached. `remaining` has its other endpoints.
    ///
    /// A disconnect moves the default routes before it deletes the interface, so the kernel shows how far it got. Routes that
    /// use another interface are left alone, because the container may have set them.
    pub(crate) fn resume_disconnect(
        &mut self,
        namespace: &OwnedFd,
        remaining: &ContainerEndpoints,
        network: &str,
        addr: Ipv4Addr,
    ) -> Result<(), AttachError> {
        let (owner, endpoints) = (&remaining.owner, &remaining.endpoints);
        let failed = |source| AttachError::Kernel {
            network: network.to_owned(),
            addr,
            doing: "disconnect the container",
            source,
        };
        self.connect(namespace, owner, endpoints)?;
        let (moves, moves6) = default_routes_through(namespace, addr).map_err(failed)?;
        for endpoint in endpoints {
            let key = (endpoint.network.clone(), endpoint.addr);
            if let Some(attached) = self.attached.get_mut(&key) {
                attached.is_default &= !moves;
                attached.is_default6 &= !moves6;
            }
        }
        self.connect(namespace, owner, endpoints)?;
        lan::interface::delete(namespace.as_fd(), network, addr).map_err(failed)?;
        self.disconnect(network, addr, owner).map_err(failed)
    }
}

/// Returns whether the IPv4 and the IPv6 default route use the interface that has this address.
fn default_routes_through(
    namespace: &OwnedFd,
    addr: Ipv4Addr,
) -> Result<(bool, bool), KernelError> {
    let socket = Socket::route_in(namespace.as_fd());
    let mut socket = socket.map_err(|error| KernelError::new("netlink socket", &error))?;
    let mut addresses = socket.addresses()?.into_iter();
    let Some((index, ..)) = addresses.find(|(_, other, _)| *other == IpAddr::V4(addr)) else {
        return Ok((false, false));
    };
    let routes = socket.routes()?;
    let has_default = |is_v6: bool| {
        routes.iter().any(|(route, _)| {
            (route.table, route.to.prefix, route.interface) == (TABLE_MAIN, 0, Some(index))
                && route.to.addr.is_ipv6() == is_v6
        })
    };
    Ok((has_default(false), has_default(true)))
}
