//! The handle. Everything that talks to the kernel runs on one thread of the datapath's own, in
//! the network namespace that [`Datapath::open`] was called in.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    sync::mpsc,
    thread,
};

use shoal_types::{TunnelKey, spec::Ipv4Net};
use tokio::sync::oneshot;

use crate::{
    config::{ConfigError, NetworkConfig},
    dns::Dns,
    model::{ApplyError, AttachError, ContainerEndpoints, Difference, NetworkState},
    netlink::{KernelError, KernelWork},
    network::Tables,
    reserved::{HostPort, PortUser},
    state::{self, State},
    subnet6::Ipv6Net,
};

type Job = Box<dyn FnOnce(&mut State) + Send>;

enum Message {
    Job(Job),
    Close,
}

/// The networks of this node. Clones are the same datapath; it ends with the last of them, and
/// leaves everything in the kernel as it is: traffic goes on, only names are no longer answered.
#[derive(Debug, Clone)]
pub struct Datapath {
    /// `None` for an [inert](Self::inert) datapath.
    jobs: Option<mpsc::Sender<Message>>,
    uplinks6: Ipv6Net,
}

/// The datapath could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("network configuration")]
    Config(#[from] ConfigError),
    #[error("open the datapath in {path}")]
    Io {
        path: std::path::PathBuf,
        #[source]
        source: io::Error,
    },
}

impl Datapath {
    /// Opens the datapath in the calling thread's network namespace, which is the host's from
    /// here on. Nothing in the kernel changes before the first [`Datapath::apply`].
    ///
    /// Must be called in a tokio runtime whose threads are in that namespace: names are forwarded
    /// from there.
    #[expect(
        clippy::unused_async,
        reason = "needs a runtime around it, and may come to wait"
    )]
    pub async fn open(config: NetworkConfig) -> Result<Self, OpenError> {
        config.check()?;
        let path = config.exec_root.clone();
        let uplinks6 = config.uplink_prefix6().subnet();
        let failed = |source| OpenError::Io { path, source };
        let dns = Dns::new(
            tokio::runtime::Handle::current(),
            config.dns_upstreams.clone(),
        );
        let mut state = match State::open(config, dns) {
            Ok(state) => state,
            Err(error) => return Err(failed(error)),
        };
        let (jobs, queue) = mpsc::channel();
        // The new thread inherits the namespaces of this one.
        thread::Builder::new()
            .name("shoal-network".to_owned())
            .spawn(move || {
                while let Ok(Message::Job(job)) = queue.recv() {
                    job(&mut state);
                }
            })
            .map_err(failed)?;
        let jobs = Some(jobs);
        Ok(Self { jobs, uplinks6 })
    }

    /// Returns a datapath that never touches the kernel: changes succeed without effect, and queries find nothing.
    pub fn inert(uplinks6: Ipv6Net) -> Self {
        let jobs = None;
        Self { jobs, uplinks6 }
    }

    /// The subnet that the uplinks' addresses of IPv6 are of. The 48 bits that it begins with are this instance's own, and stay
    /// the same (RFC 4193): its networks can have all other subnets that begin so.
    pub fn uplinks6(&self) -> Ipv6Net {
        self.uplinks6
    }

    /// Brings the kernel to the desired set: what is not in it is removed, what is as it should
    /// be is not touched. Goes on after errors and returns all of them; what was refused as a
    /// whole network stays as it was.
    pub async fn apply(&self, desired: Vec<NetworkState>) -> Vec<ApplyError> {
        self.apply_beside(desired, |_| false).await
    }

    /// The same, while not all networks are known yet: those whose id is of `others` stay as they are.
    pub async fn apply_beside(
        &self,
        desired: Vec<NetworkState>,
        others: fn(&str) -> bool,
    ) -> Vec<ApplyError> {
        if self.jobs.is_none() {
            return Vec::new();
        }
        let errors = self.run(move |state| state.apply(desired, others)).await;
        errors.unwrap_or_else(|| vec![ApplyError::Closed])
    }

    /// Attaches the container in the network namespace `netns` to all networks of the group, and
    /// answers its name questions. Idempotent: for a container that is attached it only sees to
    /// it that everything is there, so it is also called for running containers after a restart.
    ///
    /// One endpoint more connects a running container to another network, and chooses its ways out again; for one
    /// less there is [`Datapath::disconnect`]. An address that another container had goes over to this one.
    pub async fn attach(
        &self,
        netns: OwnedFd,
        group: ContainerEndpoints,
    ) -> Result<(), AttachError> {
        if self.jobs.is_none() {
            return Ok(());
        }
        let result = self.run(move |state| state.attach(&netns, &group)).await;
        result.unwrap_or(Err(AttachError::Closed))
    }

    /// Forgets a container and stops its traffic in that network at once. Its interface goes with
    /// its namespace. Does nothing when the address has gone over to another container than
    /// `owner`, as it may before the old one is cleaned up.
    pub async fn detach(
        &self,
        network: &str,
        addr: Ipv4Addr,
        owner: &str,
    ) -> Result<(), KernelError> {
        let (network, owner) = (network.to_owned(), owner.to_owned());
        self.run(move |state| state.detach(&network, addr, &owner))
            .await
            .unwrap_or(Ok(()))
    }

    /// Takes a network away from a container that goes on running, and leads its ways out by the others; of another
    /// container than `owner`, as [`Datapath::detach`] does, nothing.
    pub async fn disconnect(
        &self,
        network: &str,
        addr: Ipv4Addr,
        owner: &str,
    ) -> Result<(), KernelError> {
        let (network, owner) = (network.to_owned(), owner.to_owned());
        self.run(move |state| state.disconnect(&network, addr, &owner))
            .await
            .unwrap_or(Ok(()))
    }

    /// Returns the differences between the kernel and the last applied state. The next [`Datapath::apply`] repairs them.
    ///
    /// The kernel deletes the interface of a container that exits, before its owner detaches it. A missing interface
    /// is therefore reported only if it is still missing two seconds later.
    pub async fn diff(&self) -> Vec<Difference> {
        let diff = |state: &mut State| {
            let found = state.diff(Tables::All);
            let may_be_exiting = !found.is_empty() && state.is_an_interface_missing();
            (found, may_be_exiting)
        };
        let (mut found, may_be_exiting) = self.run(diff).await.unwrap_or_default();
        if may_be_exiting {
            tokio::time::sleep(std::time::Duration::from_secs(2)).await;
            let (later, _) = self.run(diff).await.unwrap_or_default();
            found.retain(|difference| later.contains(difference));
        }
        found
    }

    /// As [`Datapath::diff`], for being asked every few seconds: tables are read only when their generation tells
    /// that somebody has changed them.
    pub async fn drift(&self) -> Vec<Difference> {
        let diff = |state: &mut State| state.diff(Tables::Touched);
        self.run(diff).await.unwrap_or_default()
    }

    /// Takes nothing as known any more, so that the next [`Datapath::apply`] compares the kernel
    /// with the desired set even where that did not change, and repairs what others removed.
    /// Interfaces made from here on have the MTU of the host's way out as it is now. Does
    /// not read the kernel's tables again that say by themselves whether they changed.
    pub async fn recheck(&self) {
        self.run(State::recheck).await;
    }

    /// Looks at how large packets to other nodes may be on their way; the next [`Datapath::apply`] follows.
    /// Asks about nodes that are new, too, and tells whether it did: then another look after a moment is
    /// worth while.
    pub async fn look_at_paths(&self) -> bool {
        self.run(State::look_at_paths).await.unwrap_or(false)
    }

    /// Asks the other nodes for a sign of life, and tells which of them have not given one the last three times.
    /// Empty, too, while there is no ingress network between them.
    ///
    /// To be called again and again, with as much time between as an answer may take.
    pub async fn silent_nodes(&self) -> BTreeSet<IpAddr> {
        self.run(State::silent_nodes).await.unwrap_or_default()
    }

    /// An address of the host that containers of a network reach it by. `None` while the network is not there.
    pub async fn host_address(&self, network: &str) -> Option<Ipv4Addr> {
        let network = network.to_owned();
        self.run(move |state| state.host_address(&network)).await?
    }

    /// Keeps these ports of the host from its programs, and gives up all others that were kept. Returns those that somebody else has:
    /// they are not to be published, and to be asked for again.
    pub async fn reserve_ports(&self, wanted: BTreeSet<HostPort>) -> BTreeMap<HostPort, PortUser> {
        self.run(move |state| state.reserved.reserve(&wanted))
            .await
            .unwrap_or_default()
    }

    /// Who has a port of the host.
    pub async fn port_user(&self, port: HostPort) -> Option<PortUser> {
        let found = self.run(move |state| state.reserved.users(&[port].into()));
        found.await?.remove(&port)
    }

    /// Names that no network knows are asked for there from now on, in this order, instead of
    /// where [`NetworkConfig::dns_upstreams`] said.
    pub async fn set_upstreams(&self, upstreams: Vec<SocketAddr>) {
        self.run(move |state| state.dns.set_upstreams(upstreams))
            .await;
    }

    /// The subnets that the host's routes, addresses and name servers use, and the pool of uplinks: a new network with
    /// [`NetworkState::host_access`] needs one that overlaps none of them. Those of this datapath's networks are not among them.
    pub async fn taken_subnets(&self) -> Vec<Ipv4Net> {
        self.run(State::taken_subnets).await.unwrap_or_default()
    }

    /// By which other nodes can encrypt what they send this one; `None` where the kernel cannot.
    pub async fn tunnel_key(&self) -> Option<TunnelKey> {
        self.run(|state| state.sealed.public()).await.flatten()
    }

    /// What in the host's own configuration keeps published ports or the way out from working.
    /// The datapath touches no rules of others. Where a chain drops forwarded packets by default, it adds rules at the end
    /// that accept what containers send, unless others have rules there that name its interfaces. Whom published ports let
    /// in, others decide.
    pub async fn warnings(&self) -> Vec<String> {
        let found = self.run(|state| state.host.warnings()).await;
        found.map_or_else(Vec::new, |found| {
            found.unwrap_or_else(|error| vec![error.to_string()])
        })
    }

    /// What was asked of the kernel by netlink since the datapath was opened.
    pub async fn kernel_work(&self) -> KernelWork {
        self.run(|state| state.kernel_work())
            .await
            .unwrap_or_default()
    }

    /// Stops answering name questions and ends the datapath, for all clones. The kernel's state
    /// stays.
    pub async fn close(self) {
        // The answer comes when everything before this is done.
        let servers = self.run(|state| state.dns.take_servers()).await;
        for server in servers.into_iter().flatten() {
            server.end().await;
        }
        let _ = self.jobs.map(|jobs| jobs.send(Message::Close));
    }

    /// Removes every trace of the instance from the kernel, in the calling thread's network
    /// namespace. No datapath of the instance may be open. Safe when nothing exists.
    #[expect(
        clippy::unused_async,
        reason = "belongs to the asynchronous interface of the datapath"
    )]
    pub async fn remove_all(config: NetworkConfig) -> Vec<RemoveError> {
        if let Err(error) = config.check() {
            return vec![RemoveError::Config(error)];
        }
        state::remove_all(&config)
            .into_iter()
            .map(RemoveError::Kernel)
            .collect()
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let job = move |state: &mut State| {
            // Nobody waits any more if the caller was cancelled; the job is done all the same.
            let _ = answer.send(job(state));
        };
        self.jobs.as_ref()?.send(Message::Job(Box::new(job))).ok()?;
        answered.await.ok()
    }
}

/// A trace of an instance could not be removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    #[error("network configuration")]
    Config(#[from] ConfigError),
    #[error("remove the instance's networks")]
    Kernel(#[source] KernelError),
}
