//! The public handle of the datapath. All kernel calls run on one dedicated thread, in the network namespace in which
//! [`Datapath::open`] was called.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::fd::OwnedFd,
    sync::{Arc, mpsc},
    thread,
    time::Instant,
};

use shoal_types::{
    TunnelKey,
    spec::{Ipv4Net, Ipv6Net},
};
use tokio::sync::oneshot;

use crate::{
    config::{ConfigError, NetworkConfig},
    dns::{self, Dns},
    error::{ApplyError, AttachError, ParentError},
    lan,
    model::{ContainerEndpoints, Difference, NetworkState},
    netlink::{KernelError, KernelWork},
    proxy,
    reserved::{HostBinding, HostPort, PortUser},
    state::{State, leftovers},
    tables::Tables,
};

type Job = Box<dyn FnOnce(&mut State) + Send>;

enum Message {
    Job(Job),
    Close,
}

/// The maximum length of [`Datapath::private_subnets`], which the managers replicate.
const MAX_PRIVATE_SUBNETS: usize = 64;

/// Waits for a message. Meanwhile, it watches for reloads of firewalld, and repeats prompts.
fn next_message(queue: &mpsc::Receiver<Message>, state: &mut State) -> Option<Message> {
    let mut work = || {
        let due = [state.host.poll_firewalld(), state.repeat_prompts()];
        due.into_iter().flatten().min()
    };
    while let Some(at) = work() {
        match queue.recv_timeout(at.saturating_duration_since(Instant::now())) {
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            result => return result.ok(),
        }
    }
    queue.recv().ok()
}

/// A handle to this node's networks. Clones share one datapath, which stops when the last clone is dropped. The kernel
/// state is left in place, and a DNS resolver process keeps running.
#[derive(Debug, Clone)]
pub struct Datapath {
    /// `None` for an [inert](Self::inert) datapath.
    jobs: Option<mpsc::Sender<Message>>,
    uplinks6: Ipv6Net,
    metadata_addresses: Arc<[IpAddr]>,
}

/// The datapath could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("invalid network configuration")]
    Config(#[from] ConfigError),
    #[error("failed to open the network state in {path}")]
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
    /// Call this in a Tokio runtime whose threads are in that namespace, because they start the DNS resolver.
    pub async fn open(config: NetworkConfig) -> Result<Self, OpenError> {
        config.check()?;
        let path = config.exec_root.clone();
        let uplinks6 = config.uplink_prefix6().subnet();
        let failed = |source| OpenError::Io {
            path: path.clone(),
            source,
        };
        let metadata_addresses = config.metadata_addresses.as_slice().into();
        let dns = Dns::open(&config).await;
        let mut state = State::open(config, dns).map_err(failed)?;
        let (jobs, queue) = mpsc::channel();
        // The new thread inherits the namespaces of this one.
        thread::Builder::new()
            .name("shoal-network".to_owned())
            .spawn(move || {
                while let Some(Message::Job(job)) = next_message(&queue, &mut state) {
                    job(&mut state);
                }
            })
            .map_err(failed)?;
        let jobs = Some(jobs);
        Ok(Self {
            jobs,
            uplinks6,
            metadata_addresses,
        })
    }

    /// Returns a datapath that never touches the kernel: changes succeed without effect, and queries find nothing.
    pub fn inert(uplinks6: Ipv6Net) -> Self {
        let jobs = None;
        Self {
            jobs,
            uplinks6,
            metadata_addresses: Arc::default(),
        }
    }

    /// Returns [`NetworkConfig::metadata_addresses`].
    pub fn metadata_addresses(&self) -> &[IpAddr] {
        &self.metadata_addresses
    }

    /// Returns the subnet of the uplinks' IPv6 addresses. Its first 48 bits are unique to this instance and never change
    /// (RFC 4193), so local networks can use any other subnet with that prefix.
    pub fn uplinks6(&self) -> Ipv6Net {
        self.uplinks6
    }

    /// Makes the kernel match the desired set: removes everything else, and leaves correct objects untouched. Continues
    /// after errors and returns all of them. A network that is rejected entirely keeps its previous state.
    pub async fn apply(&self, desired: Vec<NetworkState>) -> Vec<ApplyError> {
        self.apply_beside(desired, |_| false).await
    }

    /// Like [`Datapath::apply`], for when not all networks are known yet. Networks whose ID matches `others` are left
    /// unchanged.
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

    /// Attaches the container in the network namespace `netns` to all networks of the group, and serves its DNS queries.
    /// The call is idempotent and only adds what is missing, so it is also used for running containers after a restart.
    ///
    /// Passing an additional endpoint connects a running container to another network and recomputes its default route. Use
    /// [`Datapath::disconnect`] to remove an endpoint. If another container had one of the addresses, this container takes
    /// it over.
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

    /// Forgets a container and immediately stops its traffic on that network. Its interface is deleted with its namespace.
    /// Does nothing if the address no longer belongs to `owner`, which can happen when it is reused before cleanup.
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

    /// Reports that a detached container was deleted, without waiting. Its interface outlives it briefly,
    /// and renaming that now shortens the start of the next container with the same address.
    pub fn deleted(&self, owner: &str) {
        let Some(jobs) = &self.jobs else { return };
        let owner = owner.to_owned();
        let job = move |state: &mut State| state.free_port_name(&owner);
        // This fails only if the datapath is closed.
        let _ = jobs.send(Message::Job(Box::new(job)));
    }

    /// Releases the DNS sockets of a container that was removed without being detached.
    pub async fn forget(&self, owner: &str) {
        let owner = owner.to_owned();
        self.run(move |state| state.dns.forget(&owner)).await;
    }

    /// Disconnects a running container from a network and routes its outgoing traffic through the remaining ones. Like
    /// [`Datapath::detach`], it does nothing if the address no longer belongs to `owner`.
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

    /// Like [`Datapath::disconnect`], for a container that a previous daemon attached and may have begun to disconnect.
    /// `remaining` has the container's other endpoints.
    pub async fn resume_disconnect(
        &self,
        netns: OwnedFd,
        remaining: ContainerEndpoints,
        network: &str,
        addr: Ipv4Addr,
    ) -> Result<(), AttachError> {
        if self.jobs.is_none() {
            return Ok(());
        }
        let network = network.to_owned();
        let resume =
            move |state: &mut State| state.resume_disconnect(&netns, &remaining, &network, addr);
        self.run(resume).await.unwrap_or(Err(AttachError::Closed))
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

    /// A cheaper [`Datapath::diff`] for frequent polling. It reads the tables only if their generation has changed.
    pub async fn drift(&self) -> Vec<Difference> {
        let diff = |state: &mut State| state.diff(Tables::Touched);
        self.run(diff).await.unwrap_or_default()
    }

    /// Discards the cached kernel state. The next [`Datapath::apply`] then compares everything, even unchanged networks,
    /// and repairs anything that another program removed. New interfaces use the current MTU of the host's default route.
    /// Tables are read again only if their generation has changed.
    pub async fn recheck(&self) {
        self.run(State::recheck).await;
    }

    /// Probes the path MTU to the other nodes; the next [`Datapath::apply`] uses the result. Returns whether a new node was
    /// probed, in which case the caller should call again shortly.
    pub async fn look_at_paths(&self) -> bool {
        self.run(State::look_at_paths).await.unwrap_or(false)
    }

    /// Probes the other nodes and returns those that missed the last three probes. Returns an empty set if there is no
    /// ingress network between the nodes.
    ///
    /// Call this periodically. The interval is the time that a node has to reply.
    pub async fn silent_nodes(&self) -> BTreeSet<IpAddr> {
        self.run(State::silent_nodes).await.unwrap_or_default()
    }

    /// Returns an address at which the network's containers reach the host, or `None` if the network does not exist yet.
    pub async fn host_address(&self, network: &str) -> Option<Ipv4Addr> {
        let network = network.to_owned();
        self.run(move |state| state.host_address(&network)).await?
    }

    /// Reserves these host ports and releases all others. Returns the ports that another program uses. The caller must not
    /// publish those, and should request them again later.
    pub async fn reserve_ports(
        &self,
        wanted: BTreeSet<impl Into<HostBinding>>,
    ) -> BTreeMap<HostPort, PortUser> {
        let wanted = wanted.into_iter().map(Into::into).collect();
        self.run(move |state| state.reserved.reserve(&wanted))
            .await
            .unwrap_or_default()
    }

    /// Returns the program that uses a host port.
    pub async fn port_user(&self, port: HostPort) -> Option<PortUser> {
        let found = self.run(move |state| state.reserved.users(&[port].into()));
        found.await?.remove(&port)
    }

    /// Replaces [`NetworkConfig::dns_upstreams`] with these servers, which are tried in order.
    pub async fn set_upstreams(&self, upstreams: Vec<SocketAddr>) {
        self.run(move |state| state.dns.set_upstreams(upstreams))
            .await;
    }

    /// Returns the subnets used by the host's routes, addresses and DNS servers, and the uplink pool. A new network with
    /// host access must not overlap them. The subnets of this datapath's own networks are not included.
    pub async fn taken_subnets(&self) -> Vec<Ipv4Net> {
        self.run(State::taken_subnets).await.unwrap_or_default()
    }

    /// Returns the MTU of a local network that sets none.
    pub async fn default_mtu(&self) -> u32 {
        self.run(|state| state.mtu.out).await.unwrap_or_default()
    }

    /// Returns the largest of the [taken subnets](Self::taken_subnets) in the ranges of RFC 1918.
    pub async fn private_subnets(&self) -> Vec<Ipv4Net> {
        let mut subnets = self.taken_subnets().await;
        subnets.retain(|subnet| subnet.addr().is_private());
        subnets.sort_by_key(|subnet| subnet.prefix());
        subnets.truncate(MAX_PRIVATE_SUBNETS);
        subnets
    }

    /// Describes the firewall settings that block containers and that the last apply could not
    /// change, each with its fix.
    pub async fn host_faults(&self) -> Vec<String> {
        let faults = self
            .run(|state| {
                [
                    state.host.faults.clone(),
                    state.host.closed_ports.clone(),
                    crate::rootless::faults(),
                ]
                .concat()
            })
            .await;
        faults.unwrap_or_default()
    }

    /// Returns whether a new bridge cannot have this name, because the host has such an interface or uplinks may need it.
    pub async fn is_interface_name_taken(&self, name: String) -> bool {
        let is_taken = move |state: &mut State| {
            name.starts_with(&state.config.uplink_prefix())
                || state
                    .host
                    .route
                    .link(&name)
                    .is_ok_and(|link| link.is_some())
        };
        self.run(is_taken).await.unwrap_or(false)
    }

    /// Checks that a host interface can be the parent of a `macvlan` or `ipvlan` network.
    pub async fn check_parent(&self, name: String) -> Result<(), ParentError> {
        let check = move |state: &mut State| lan::parent::check(&mut state.host.route, &name);
        self.run(check).await.unwrap_or(Ok(()))
    }

    /// Returns this node's WireGuard public key, or `None` if the kernel has no WireGuard.
    pub async fn tunnel_key(&self) -> Option<TunnelKey> {
        self.run(|state| state.sealed.public()).await.flatten()
    }

    /// Describes host settings that block published ports or outgoing traffic.
    ///
    /// The datapath never changes another program's firewall rules. If a chain drops forwarded packets by default, it
    /// appends rules that accept the containers' outgoing traffic, unless a rule there already names its interfaces. Access
    /// to published ports is left to the administrator.
    pub async fn warnings(&self) -> Vec<String> {
        let found = self.run(State::warnings).await;
        found.map_or_else(Vec::new, |found| {
            found.unwrap_or_else(|error| vec![error.to_string()])
        })
    }

    /// Returns statistics on the netlink requests since the datapath was opened.
    pub async fn kernel_work(&self) -> KernelWork {
        self.run(|state| state.kernel_work())
            .await
            .unwrap_or_default()
    }

    /// Closes the datapath for all clones. The kernel state is left in place.
    pub async fn close(self) {
        // This job runs after all earlier jobs have finished.
        self.run(|_| ()).await;
        let _ = self.jobs.map(|jobs| jobs.send(Message::Close));
    }

    /// Removes every trace of the instance from the kernel, in the calling thread's network
    /// namespace. No datapath of the instance may be open. Safe when nothing exists.
    pub async fn remove_all(config: NetworkConfig) -> Vec<RemoveError> {
        if let Err(error) = config.check() {
            return vec![RemoveError::Config(error)];
        }
        let resolver = dns::remove_all(&config.dns_directory()).await.err();
        let resolver = resolver.map(|error| KernelError::new("DNS resolver", &error));
        let proxy = proxy::remove(&config).await.err();
        let errors = resolver
            .into_iter()
            .chain(proxy)
            .chain(leftovers::remove_all(&config));
        errors.map(RemoveError::Kernel).collect()
    }

    async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut State) -> T + Send + 'static,
    ) -> Option<T> {
        let (answer, answered) = oneshot::channel();
        let job = move |state: &mut State| {
            // If the caller was cancelled, the job still runs and its result is dropped.
            let _ = answer.send((job(state), state.dns.sync()));
        };
        self.jobs.as_ref()?.send(Message::Job(Box::new(job))).ok()?;
        let (result, synced) = answered.await.ok()?;
        if let Some(synced) = synced {
            // This fails only when the runtime shuts down.
            let _ = synced.await;
        }
        Some(result)
    }
}

/// Part of an instance's kernel state or files could not be removed.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    #[error("invalid network configuration")]
    Config(#[from] ConfigError),
    #[error("failed to remove this daemon's networks")]
    Kernel(#[source] KernelError),
}
