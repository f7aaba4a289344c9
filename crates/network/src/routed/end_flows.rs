//! The occasions on which a routed network ends [flows](crate::flows).

use std::{
    net::{IpAddr, Ipv4Addr},
    os::fd::AsFd,
    time::Instant,
};

use super::{Network, veth};
use crate::{
    config::NetworkConfig,
    flows::{Departed, Scene, Sweep},
    model::NetworkState,
    netlink::{KernelError, Selection},
    tables::closing::ENDED,
};

impl Network {
    /// Records the containers that depart if `state` is applied. They stay recorded until
    /// [`Self::end_flows`] succeeds.
    pub(crate) fn note_departures(&mut self, state: &NetworkState) -> Result<(), KernelError> {
        let departed = if self.is_adopted {
            let links = self.route.links()?;
            Departed::before_restart(state, links.iter().filter_map(veth::container_of))
        } else {
            let old = self.state.as_deref();
            let old = old.filter(|old| !std::ptr::eq(*old, state));
            old.map_or_else(Departed::default, |old| Departed::between(old, state))
        };
        self.departed.extend(departed);
        Ok(())
    }

    /// Ends the flows of the recorded departures. The table must no longer lead to them.
    pub(crate) fn end_flows(&mut self, config: &NetworkConfig) -> Result<(), KernelError> {
        if self.departed.is_empty() && !self.is_adopted {
            return Ok(());
        }

        let departed = std::mem::take(&mut self.departed);
        let result = self.sweep(config, Selection::All, &departed);
        match result {
            Ok(()) => self.is_adopted = false,
            Err(_) => self.departed = departed,
        }
        result
    }

    /// Ends the flows that a detached container has served.
    pub(crate) fn end_flows_to(
        &mut self,
        config: &NetworkConfig,
        addr: Ipv4Addr,
    ) -> Result<(), KernelError> {
        let departed = Departed {
            ended: [addr].into(),
            ..Departed::default()
        };
        let v6 = self.state.as_ref().and_then(|state| state.v6()?.of(addr));
        for server in std::iter::once(addr.into()).chain(v6.map(IpAddr::from)) {
            self.sweep(config, Selection::ServedBy(server), &departed)?;
        }
        Ok(())
    }

    /// Prompts the connections that still wait for their reset, if that is due.
    pub(crate) fn repeat_prompts(&mut self, config: &NetworkConfig) -> Result<(), KernelError> {
        if self.prompts_due_at().is_none_or(|at| Instant::now() < at) {
            return Ok(());
        }
        self.repeats.advance();
        self.sweep(config, Selection::Marked(ENDED), &Departed::default())
    }

    pub(crate) fn prompts_due_at(&self) -> Option<Instant> {
        self.repeats.due_at()
    }

    fn sweep(
        &mut self,
        config: &NetworkConfig,
        selection: Selection,
        departed: &Departed,
    ) -> Result<(), KernelError> {
        let Some(state) = self.state.as_deref() else {
            return Ok(());
        };
        let uplink = self.uplink.map(|slot| config.uplink_addresses(slot).1);
        let uplink = uplink.map(|addr| [addr.into(), config.uplink_prefix6().addr(addr).into()]);
        let mut sweep = Sweep {
            socket: &mut self.ruleset.socket,
            namespace: self.namespace.as_fd(),
            scene: Scene { state, uplink },
            repeats: &mut self.repeats,
        };
        sweep.run(selection, departed)
    }
}
