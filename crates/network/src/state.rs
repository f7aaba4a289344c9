//! The datapath's state, and the logic that makes the kernel match the desired set. It runs on the datapath's thread, so
//! every call blocks and calls never overlap.

mod apply_network;
mod attach;
mod bridges;
mod derived_ipv6;
mod differences;
pub(crate) mod leftovers;
mod ports;
mod resume;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
    os::{
        fd::{BorrowedFd, OwnedFd},
        unix::fs::DirBuilderExt,
    },
    sync::Arc,
};

use shoal_types::spec::Ipv4Net;

use crate::{
    bridge::{Bridges, States},
    check::{self, Checked},
    config::{NetworkConfig, Slot},
    dns::Dns,
    encrypted::{self, EncryptedTunnel},
    error::ApplyError,
    host::Host,
    lan::{Lans, Parents},
    loopback,
    model::{Endpoint, NetworkState},
    mtu::Mtu,
    netlink::{Connections, KernelError, KernelWork, Net, link::Mac},
    overlay::between_nodes,
    path::Paths,
    proxy::Proxy,
    reach::Reach,
    reserved::Reserved,
    routed::Network,
    shared_host::{self, Underlay},
    tables::{self, host::Entry},
};

/// The networks and attachments on this node.
#[derive(Debug)]
pub(crate) struct State {
    pub(crate) config: NetworkConfig,
    pub(crate) host: Host,
    /// The host's MTUs at the last check, which new interfaces use.
    pub(crate) mtu: Mtu,
    paths: Paths,
    reach: Reach,
    pub(crate) reserved: Reserved,
    /// The host table's entries for programs that listen on a published port at a specific address.
    left: Vec<tables::host::Entry>,
    /// The state of each network that containers can attach to, regardless of its driver.
    states: BTreeMap<String, Arc<NetworkState>>,
    bridges: Bridges,
    lans: Lans,
    /// The routed networks.
    pub(crate) networks: BTreeMap<String, Network>,
    /// The namespace that carries traffic between nodes; `None` means the host's.
    underlay: Option<Underlay>,
    /// The WireGuard tunnel for encrypted networks.
    pub(crate) sealed: EncryptedTunnel,
    /// The other nodes at the time when this host's addresses were last read.
    peers: BTreeSet<IpAddr>,
    addresses: BTreeSet<IpAddr>,
    pub(crate) dns: Dns,
    proxy: Proxy,
    /// Owners of the addresses that were attached through this datapath, by network and address.
    pub(crate) attached: BTreeMap<(String, Ipv4Addr), Attached>,
    /// The owner and the index of the bridge port that was detached last.
    detached_port: Option<(String, u32)>,
    /// The uplinks in use when stray ones were last removed from the host. Cached because listing
    /// the host's interfaces takes longer than an endpoint change.
    swept: Option<BTreeSet<Slot>>,
    /// The kernel work counted for networks that have been removed.
    past_work: KernelWork,
    /// Whether a state has been applied. Before that, there is no desired state to differ from.
    applied: bool,
    /// The number of periodic comparisons so far.
    checks: usize,
    /// Whether the current apply has read `mtu`.
    is_mtu_fresh: bool,
}

/// The owner of an attached address.
#[derive(Debug)]
pub(crate) struct Attached {
    pub(crate) owner: String,
    pub(crate) mac: Mac,
    /// Whether this network has the container's default route.
    is_default: bool,
    is_default6: bool,
    pub(crate) container: Arc<Container>,
}

/// A container's most recent attachment.
#[derive(Debug)]
pub(crate) struct Container {
    /// The container's namespace, which is needed to recompute its routes when it leaves one of several networks, to add an
    /// address in the ingress network, or to delete a macvlan or ipvlan interface. Otherwise it is `None`, so that the
    /// namespace is freed as soon as its processes exit.
    pub(crate) namespace: Option<OwnedFd>,
    pub(crate) endpoints: Vec<Endpoint>,
}

impl State {
    pub(crate) fn open(config: NetworkConfig, dns: Dns) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        builder.recursive(true).mode(0o700).create(config.pins())?;
        let mut host = Host::open(&config)?;
        let mtu = host.mtu().map_err(|error| io::Error::from(error.errno()))?;
        let sealed = EncryptedTunnel::open(&config)?;
        Ok(Self {
            proxy: Proxy::new(&config, tokio::runtime::Handle::current()),
            bridges: Bridges::new(config.link_group()),
            lans: Lans::new(&config),
            config,
            host,
            mtu,
            paths: Paths::default(),
            reach: Reach::default(),
            reserved: Reserved::default(),
            left: Vec::new(),
            states: BTreeMap::new(),
            networks: BTreeMap::new(),
            underlay: None,
            sealed,
            peers: BTreeSet::new(),
            addresses: BTreeSet::new(),
            dns,
            attached: BTreeMap::new(),
            detached_port: None,
            swept: None,
            past_work: KernelWork::default(),
            applied: false,
            checks: 0,
            is_mtu_fresh: false,
        })
    }

    pub(crate) fn kernel_work(&self) -> KernelWork {
        let networks = self.networks.values().map(Network::kernel_work);
        networks.fold(self.past_work + self.host.kernel_work(), |all, one| {
            all + one
        })
    }

    pub(crate) fn apply(
        &mut self,
        mut desired: Vec<NetworkState>,
        others: fn(&str) -> bool,
    ) -> Vec<ApplyError> {
        let overlays = desired
            .iter_mut()
            .filter_map(|state| state.overlay.as_mut());
        overlays.for_each(loopback::use_aliases);
        let Checked {
            mut networks,
            refused: mut untouched,
            mut errors,
        } = check::check(desired, self.config.uplink_pool, |state| {
            self.mtu.can_ipv6(state)
        });
        let known = self.pinned().into_iter().flatten().map(|(id, _)| id);
        untouched.extend(known.filter(|id| others(id) && !networks.contains_key(id)));
        (self.applied, self.is_mtu_fresh) = (true, false);
        let mut through_host = networks.values().filter(|state| state.lan().is_none());
        if through_host.any(|state| state.has_egress()) {
            match self.host.enable_forwarding() {
                Ok(false) => {}
                Ok(true) => {
                    self.networks.values_mut().for_each(Network::forget_base);
                    self.bridges.forget();
                }
                Err(source) => errors.push(ApplyError::host("enable IP forwarding")(source)),
            }
        }
        self.choose_modes(&mut networks, &mut errors);
        self.omit_derived_ipv6(&mut networks);
        let bridges = networks.iter().filter(|(_, state)| state.is_linux_bridge());
        let bridges: States = bridges.map(|(id, s)| (id.clone(), s.clone())).collect();
        let keep = |id: &str| untouched.contains(id) || (others(id) && !networks.contains_key(id));
        self.apply_bridges(&bridges, &keep, &mut errors);
        errors.extend(self.apply_lans(&networks, &keep).err());
        self.free_vnis(&networks, &untouched, &mut errors);
        let content = self.host.content().ok().flatten().unwrap_or_default();
        if self.config.vxlan_nodes_only {
            let overlays = networks.values().filter_map(|state| state.overlay.as_ref());
            let current = (!untouched.is_empty()).then_some(&*content);
            self.host
                .set_vxlan_filter(tables::vxlan::elements(overlays, current));
        }
        let are_any = networks.values().any(|state| state.is_forwarded());
        let accepted = self.host.accept_forwarded(are_any).err();
        errors.extend(accepted.map(ApplyError::host("add firewall rules for outbound traffic")));
        let mut entries = self.bridge_ports();
        let sender = self.sender();
        if let Some(state) = self.underlay_wanted(&networks) {
            let state = Arc::new(state);
            match self.apply_underlay(&state, &content, &mut errors) {
                Ok(ports) => entries.extend(ports.host),
                Err(error) => {
                    errors.push(error);
                    untouched.insert(state.id.clone());
                }
            }
            networks.insert(state.id.clone(), state);
        } else if self.underlay.take().is_some() {
            self.networks.values_mut().for_each(Network::forget_base);
        }
        self.apply_encryption(&mut networks, &untouched, &mut errors);
        for (id, state) in networks.iter().filter(|(id, _)| *id != shared_host::ID) {
            if !state.is_routed() {
                continue;
            }
            match self.apply_network(id, state, &content, &mut errors) {
                Ok(ports) => entries.extend(ports.host),
                Err(error) => {
                    errors.push(error);
                    // The apply may have been partial, so compare everything next time.
                    if let Some(network) = self.networks.get_mut(id) {
                        network.forget_base();
                    }
                    untouched.insert(id.clone());
                }
            }
        }
        // A container's published port is reserved by a socket on its address, which looks like
        // another program's.
        let published: BTreeSet<_> = entries.iter().filter_map(Entry::one_address).collect();
        let left = self.reserved.left().difference(&published).copied();
        self.left = left.map(Entry::to_itself).collect();
        self.host.review_ports(&entries);
        entries.extend(&self.left);
        let kept = self.kept_ports(&untouched, &content);
        self.apply_proxy(&entries, &kept);
        self.apply_forwarder(&entries, &kept);
        let applied = self.host.apply_ports(&entries, kept);
        errors.extend(applied.err().map(ApplyError::host("publish ports")));
        if sender != self.sender() {
            let deleted = self.forget_node_connections(sender, &networks).err();
            errors.extend(deleted.map(ApplyError::host("delete stale conntrack entries")));
        }
        self.remove_others(&networks, &untouched, &mut errors);
        for state in self.states.values() {
            self.dns.set_zone(state);
        }
        self.dns
            .retain_zones(|id| networks.contains_key(id) || untouched.contains(id) || others(id));
        errors
    }

    /// Applies the `macvlan` and `ipvlan` networks. `keep` selects the networks to leave unchanged.
    fn apply_lans(
        &mut self,
        networks: &States,
        keep: &dyn Fn(&str) -> bool,
    ) -> Result<(), ApplyError> {
        let mut parents = Parents::new();
        for (id, state) in networks {
            if let Some(lan) = state.lan() {
                parents.insert(id.clone(), lan.parent.clone().unwrap_or_default());
                self.states.insert(id.clone(), state.clone());
            }
        }
        let applied = self.lans.apply(&mut self.host.route, &parents, keep);
        applied.map_err(ApplyError::host("update the parents of LAN networks"))
    }

    /// Returns the subnets that a network with host access cannot use.
    pub(crate) fn taken_subnets(&mut self) -> Vec<Ipv4Net> {
        let mut taken: BTreeSet<Ipv4Net> = match self.host.subnets() {
            Ok(subnets) => subnets.others.into_iter().filter_map(Net::v4).collect(),
            Err(error) => {
                tracing::warn!(%error, "failed to list the host's routes");
                BTreeSet::new()
            }
        };
        let servers = self.dns.upstreams();
        let servers = servers.iter().filter_map(|server| match server.ip() {
            IpAddr::V4(addr) if !addr.is_loopback() => Ipv4Net::containing(addr, 32),
            _ => None,
        });
        taken.extend(servers.chain([self.config.uplink_pool]));
        taken.into_iter().collect()
    }

    pub(crate) fn host_address(&self, network: &str) -> Option<Ipv4Addr> {
        if self.bridges.get(network).is_some() {
            return self.states.get(network).map(|state| state.gateway);
        }
        let uplink = self.networks.get(network)?.uplink()?;
        Some(self.config.uplink_addresses(uplink).0)
    }

    /// Returns the source address of packets to other nodes, if it is not the node's address.
    fn sender(&self) -> Option<Ipv4Addr> {
        self.underlay.as_ref().map(|underlay| underlay.local)
    }

    /// Like [`Self::sender`], for one network. Behind 1:1 NAT, the host does not have the node's
    /// public address, so the kernel chooses the source.
    fn sender_for(&self, state: &NetworkState) -> Option<Ipv4Addr> {
        let local = state.tunnel().filter(|_| !state.is_encrypted())?.local;
        let is_public = matches!(local, IpAddr::V4(ip) if !ip.is_private() && !ip.is_loopback());
        let is_translated = is_public && !self.addresses.contains(&local);
        self.sender()
            .or_else(|| is_translated.then_some(Ipv4Addr::UNSPECIFIED))
    }

    /// Deletes the host's unanswered tracked connections between nodes, so that other nodes'
    /// packets reach the current underlay. They arrive so often that the stale entries would never
    /// expire.
    fn forget_node_connections(
        &mut self,
        sender_before: Option<Ipv4Addr>,
        networks: &BTreeMap<String, Arc<NetworkState>>,
    ) -> Result<(), KernelError> {
        let tunnel = between_nodes(networks.values().map(AsRef::as_ref));
        let senders = sender_before.into_iter().chain(self.sender());
        let ends = senders
            .map(IpAddr::from)
            .chain(tunnel.map(|overlay| overlay.local));
        let ends: Vec<_> = ends.collect();
        self.host
            .forget_connections_to(&ends, Connections::Unanswered)
    }

    fn underlay_wanted(
        &mut self,
        networks: &BTreeMap<String, Arc<NetworkState>>,
    ) -> Option<NetworkState> {
        let overlay = between_nodes(networks.values().map(AsRef::as_ref))?;
        if self.peers != overlay.peers {
            self.peers.clone_from(&overlay.peers);
            self.look_at_addresses();
        }
        shared_host::network(networks, &self.addresses)
    }

    /// Reads the host's addresses, and keeps the previous ones on failure.
    fn look_at_addresses(&mut self) {
        if let Ok(addresses) = self.host.route.addresses() {
            self.addresses = addresses.into_iter().map(|(_, addr, _)| addr).collect();
        }
    }

    /// Connects encrypted networks to other nodes, or confines them to this node if that fails.
    fn apply_encryption(
        &mut self,
        networks: &mut BTreeMap<String, Arc<NetworkState>>,
        untouched: &BTreeSet<String>,
        errors: &mut Vec<ApplyError>,
    ) {
        let states = networks.values().map(AsRef::as_ref);
        let wanted = encrypted::Desired::of(states, self.underlay.is_some(), |local| {
            self.mtu.width(local)
        });
        let underlay = match &mut self.underlay {
            Some(underlay) => &mut underlay.route,
            None => &mut self.host.route,
        };
        let done = match &wanted {
            Some(wanted) => self.sealed.apply(wanted, underlay),
            // An untouched network may still need the tunnel.
            None if !untouched.is_empty() => Ok(()),
            None => self.sealed.remove(),
        };
        let Err(source) = done else { return };
        errors.push(ApplyError::host("encrypt traffic between nodes")(source));
        for state in networks.values_mut().filter(|state| state.is_encrypted()) {
            if let Some(overlay) = &mut Arc::make_mut(state).overlay {
                overlay.peers.clear();
                overlay.remote.clear();
            }
        }
    }

    /// Discards the cached state, so that the next apply compares everything. Tables are checked by their generation
    /// instead.
    pub(crate) fn recheck(&mut self) {
        self.host.doubt();
        self.networks.values_mut().for_each(Network::forget_base);
        self.bridges.forget();
        self.swept = None;
        self.sealed.forget();
        self.proxy.forget();
        self.refresh_mtu();
        self.look_at_addresses();
    }

    /// Reads the host's MTUs, and keeps the previous ones on failure: a stale MTU is better than no
    /// interface.
    fn refresh_mtu(&mut self) {
        if let Ok(mtu) = self.host.mtu() {
            let narrow = std::mem::take(&mut self.mtu.narrow);
            self.mtu = Mtu { narrow, ..mtu };
        }
    }

    /// Reads the MTUs once per apply, because that lists the uplinks of all networks.
    fn refresh_mtu_once(&mut self) {
        if !std::mem::replace(&mut self.is_mtu_fresh, true) {
            self.refresh_mtu();
        }
    }

    /// Probes the path MTU to the other nodes. If it has changed, the next apply updates the routes. Returns whether more
    /// results will arrive shortly.
    pub(crate) fn look_at_paths(&mut self) -> bool {
        self.refresh_mtu();
        let states = self.networks.values().filter_map(|n| n.state.as_deref());
        let overlay = between_nodes(states);
        let Some(overlay) = overlay else {
            return false;
        };
        let width = self.mtu.width(overlay.local);
        let seen = match self.paths.look(overlay, width) {
            Ok(seen) => seen,
            Err(error) => {
                tracing::warn!(%error, "failed to probe the path MTU to other nodes");
                return false;
            }
        };
        if seen.narrow != self.mtu.narrow {
            tracing::info!(nodes = ?seen.narrow, "the path MTU to other nodes is below the MTU of this node's interface");
            self.mtu.narrow = seen.narrow;
            self.networks.values_mut().for_each(Network::forget_base);
        }
        seen.is_new
    }

    /// Probes the other nodes and returns those that do not reply.
    pub(crate) fn silent_nodes(&mut self) -> BTreeSet<IpAddr> {
        let is_mesh = |network: &&mut Network| network.state.as_ref().is_some_and(|s| s.is_mesh());
        // Only the ingress network is certain to exist on every node.
        let Some(ingress) = self.networks.values_mut().find(is_mesh) else {
            return BTreeSet::new();
        };
        let silent = ingress
            .look_at_nodes(&mut self.reach)
            .unwrap_or_else(|error| {
                tracing::debug!(%error, "failed to probe the reachability of other nodes");
                BTreeSet::new()
            });
        silent.into_iter().map(loopback::original).collect()
    }
}

/// Returns the namespace that carries the traffic of `state`'s containers to other nodes.
fn underlay<'a>(
    state: &NetworkState,
    host: &'a Host,
    own: Option<&'a Underlay>,
    sealed: &'a EncryptedTunnel,
) -> BorrowedFd<'a> {
    let sealed = sealed.namespace().filter(|_| state.is_encrypted());
    sealed.unwrap_or_else(|| own.map_or_else(|| host.namespace(), Underlay::namespace))
}
