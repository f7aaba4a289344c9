//! The proxy through which IPv6 clients reach the published ports of containers that have only an IPv4 address.
//!
//! ```text
//!   client ──► [host]:8080 ──DNAT──► [PREFIX:0:80:172.17.0.2]:64 ──► shoal-proxy ──► 172.17.0.2:80
//!              host's namespace      proxy's namespace               connects from the host's namespace
//! ```
//!
//! The proxy is a transport relay (RFC 3142) without configuration. The host's table writes each port's IPv4 target into the
//! destination address ([`address`]), and the process reads it from there. Its two sockets are in their own namespace
//! ([`link`]), so they occupy no host port, and firewalls see a forwarded connection as they do for IPv4.
//!
//! The process is unprivileged and outlives the daemon ([`supervise`]).

pub(crate) mod address;
mod link;
pub(crate) mod process;
mod protocol;
mod supervise;
pub(crate) mod tcp;
pub(crate) mod udp;

use std::{path::PathBuf, sync::Arc};

use tokio::{runtime::Handle, sync::watch};

use self::{address::ProxyAddresses, link::ProxyLink, protocol::Sockets};
use crate::{
    config::NetworkConfig,
    netlink::{KernelError, Socket},
};

pub use self::{process::proxy_main, protocol::PROXY_PROCESS};

/// The daemon's side of the proxy. Its methods run on the datapath's thread.
#[derive(Debug)]
pub(crate) struct Proxy {
    pub(crate) addresses: ProxyAddresses,
    link: ProxyLink,
    directory: PathBuf,
    runtime: Handle,
    /// The listening sockets. They keep the namespace alive, and queue clients while the process is replaced.
    sockets: Option<Arc<Sockets>>,
    /// The sockets that a process must serve. `None` before the first apply, when an existing process is left alone.
    desired: Option<watch::Sender<Option<Arc<Sockets>>>>,
    /// Whether any port leads to the proxy.
    is_needed: bool,
    /// Whether the link was configured, or failed, since it was last in doubt.
    is_known: bool,
}

impl Proxy {
    pub(crate) fn new(config: &NetworkConfig, runtime: Handle) -> Self {
        Self {
            addresses: ProxyAddresses::of(config),
            link: ProxyLink::of(config),
            directory: directory(config),
            runtime,
            sockets: None,
            desired: None,
            is_needed: false,
            is_known: false,
        }
    }

    /// Starts or retires the process. The link stays when no port needs it, because deleting it takes about 30 ms.
    ///
    /// A failure must not stop ports from being published for IPv4, so it is only logged and reported by [`Self::difference`].
    pub(crate) fn apply(&mut self, host: &mut Socket, is_needed: bool, mtu: u32) {
        self.is_needed = is_needed;
        if is_needed && !self.is_known {
            if let Err(error) = self.connect(host, mtu) {
                tracing::warn!(%error, "failed to create the link to the IPv6 proxy");
            }
            self.is_known = true;
        }
        let sockets = self.sockets.clone().filter(|_| is_needed);
        if let Some(desired) = &self.desired {
            desired.send_if_modified(|old| {
                let is_changed = old.as_ref().map(Arc::as_ptr) != sockets.as_ref().map(Arc::as_ptr);
                *old = sockets;
                is_changed
            });
        } else {
            let (desired, receiver) = watch::channel(sockets);
            self.desired = Some(desired);
            self.runtime
                .spawn(supervise::run(self.directory.clone(), receiver));
        }
    }

    /// Adopts the link and sockets of a running process, or creates them.
    fn connect(&mut self, host: &mut Socket, mtu: u32) -> Result<(), KernelError> {
        if self.sockets.is_none() {
            let adopted = self.runtime.block_on(supervise::adopt(&self.directory));
            self.sockets = adopted.map(Arc::new);
        }
        if self.sockets.is_none() || !self.link.exists(host)? {
            self.sockets = None;
            self.sockets = Some(Arc::new(self.link.create(host, mtu)?));
        }
        self.link.configure(host)
    }

    /// Discards the cached state of the link.
    pub(crate) fn forget(&mut self) {
        self.is_known = false;
    }

    /// Describes what is missing from the link, if a port needs it.
    pub(crate) fn difference(&mut self, host: &mut Socket) -> Result<Option<String>, KernelError> {
        if !self.is_needed || self.link.is_routed(host)? {
            return Ok(None);
        }
        self.is_known = false;
        Ok(Some("the route to the IPv6 proxy is missing".to_owned()))
    }
}

/// Ends the instance's proxy processes, and removes their link and directory.
pub(crate) async fn remove(config: &NetworkConfig) -> Result<(), KernelError> {
    let stopped = supervise::kill_all(&directory(config)).await;
    stopped.map_err(|error| KernelError::new("directory of the IPv6 proxy", &error))?;
    let mut host = Socket::route().map_err(|error| KernelError::new("netlink socket", &error))?;
    ProxyLink::of(config).delete(&mut host)
}

fn directory(config: &NetworkConfig) -> PathBuf {
    config.exec_root.join("proxy")
}
