//! The host's side of the datapath: its ends of the uplinks, and the table of published ports.

mod access;
mod blocked;
mod bus;
mod closed;
mod firewall;
mod firewalld;
mod forwarding;
mod networkd;
mod published;
mod uplinks;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
    sync::Arc,
};

use crate::{
    config::NetworkConfig,
    mtu::Mtu,
    netlink::{
        Connections, KernelError, KernelWork, Socket,
        nft::{self, Transaction},
    },
    sys,
    tables::{self, Content, Tables, bridge::BridgeRules, content_of, host::Entry},
};

pub(crate) use access::NearEnd;
pub use blocked::{Blocked, blocked_ranges};

/// The MTU to use if the host has no default route.
const ETHERNET_MTU: u32 = 1500;

/// The sockets and cached state for the namespace in which the datapath was opened. Its methods run on the datapath's
/// thread, which is in that namespace.
#[derive(Debug)]
pub(crate) struct Host {
    config: NetworkConfig,
    namespace: OwnedFd,
    table: nft::Table,
    pub(crate) route: Socket,
    nft: Socket,
    /// The cached contents of Shoal's table, and the ruleset generation at which they were read.
    known: Option<(u32, Arc<Content>)>,
    /// Whether the cached generation must be checked against the kernel.
    is_doubted: bool,
    /// The entries from which `known` was built, if they are known.
    published: Option<Vec<Entry>>,
    /// The generation at which other programs' chains were last correct, and whether any network needed rules there.
    accepted: Option<(u32, bool)>,
    /// Whether any network needed rules in other programs' chains at the last apply.
    is_forwarding: bool,
    /// The firewall settings that blocked containers at the last apply, each with its fix.
    pub(crate) faults: Vec<String>,
    /// The same for published ports.
    pub(crate) closed_ports: Vec<String>,
    ports: published::PublishedPorts,
    firewalld: firewalld::Firewalld,
    /// The requested bridge names for which systemd-networkd was last configured.
    unmanaged: Option<BTreeSet<String>>,
    /// The IPv4 and IPv6 sets of interfaces between which forwarding is blocked.
    strangers: Content,
    /// The elements of the VXLAN filter's sets. Empty if the filter is disabled.
    vxlan: Content,
    /// This instance's bridges, or `None` before the first apply.
    bridges: Option<Vec<BridgeRules>>,
    /// Whether the rules that `known` was read with must be replaced, for example because another release wrote them.
    is_outdated: bool,
}

impl Host {
    pub(crate) fn open(config: &NetworkConfig) -> io::Result<Self> {
        let mut table = tables::host::table(config);
        let uplinks = config.uplink_prefix();
        let can_write_packets = !shoal_process::is_in_user_namespace();
        if can_write_packets {
            tables::host::hide_inner_hop(&mut table, &uplinks);
        }
        let pool = config.uplink_pool.into();
        tables::bridge::add_rules(&mut table, &uplinks, pool, can_write_packets);
        if config.vxlan_nodes_only {
            tables::vxlan::add_filter(&mut table);
        }
        Ok(Self {
            table,
            config: config.clone(),
            namespace: sys::current_namespace()?,
            route: Socket::route()?,
            nft: Socket::netfilter()?,
            known: None,
            is_doubted: true,
            published: None,
            accepted: None,
            is_forwarding: false,
            faults: Vec::new(),
            closed_ports: Vec::new(),
            ports: published::PublishedPorts::open(config.firewall_file.clone()),
            firewalld: firewalld::Firewalld::new(config),
            unmanaged: None,
            strangers: forwarding::strangers(config),
            vxlan: Content::new(),
            bridges: None,
            is_outdated: false,
        })
    }

    pub(crate) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    pub(crate) fn kernel_work(&self) -> KernelWork {
        self.route.work + self.nft.work
    }

    /// Returns the MTUs of the default route's interface and of all interfaces that have addresses.
    pub(crate) fn mtu(&mut self) -> Result<Mtu, KernelError> {
        let routes = self.route.routes()?;
        let default = routes
            .iter()
            .filter(|(route, _)| route.to.prefix == 0)
            .min_by_key(|(route, _)| (route.to.addr.is_ipv6(), route.metric))
            .and_then(|(route, _)| route.interface);
        let links = self.route.links()?;
        let link = links.iter().find(|link| Some(link.index) == default);
        let out = link.map_or(ETHERNET_MTU, |link| link.mtu);
        // Skip loopback, because traffic for its addresses uses another interface.
        let carrying: BTreeMap<_, _> = links
            .iter()
            .filter(|link| link.name != "lo")
            .map(|link| (link.index, link.mtu))
            .collect();
        let addresses = self.route.addresses()?.into_iter();
        let at = addresses.filter_map(|(on, addr, _)| Some((addr, *carrying.get(&on)?)));
        Ok(Mtu {
            out,
            at: at.collect(),
            narrow: BTreeMap::new(),
        })
    }

    /// Deletes the conntrack entries of connections to these addresses.
    pub(crate) fn forget_connections_to(
        &mut self,
        addrs: &[IpAddr],
        which: Connections,
    ) -> Result<(), KernelError> {
        self.nft.forget_connections_to(addrs, which)
    }

    /// Deletes the UDP flows to these host ports. Otherwise, a continuous sender would keep reaching the old
    /// destination.
    fn forget_datagrams(&mut self, ports: &BTreeSet<u16>) -> Result<(), KernelError> {
        let addresses = self.route.addresses()?;
        let here: BTreeSet<IpAddr> = addresses.into_iter().map(|(_, addr, _)| addr).collect();
        let is_here = |addr: IpAddr| addr.is_loopback() || here.contains(&addr);
        self.nft.forget_datagrams_to(ports, is_here)
    }

    /// Marks the cached table as possibly stale.
    pub(crate) fn doubt(&mut self) {
        self.is_doubted = true;
    }

    /// Returns the table's contents, no older than the last [`Host::doubt`]. Returns `None` if the table is missing.
    pub(crate) fn content(&mut self) -> Result<Option<Arc<Content>>, KernelError> {
        if let Some((_, content)) = self.known.as_ref().filter(|_| !self.is_doubted) {
            return Ok(Some(content.clone()));
        }
        let generation = nft::generation(&mut self.nft).inspect_err(|_| self.known = None)?;
        if self
            .known
            .as_ref()
            .is_none_or(|(known, _)| *known != generation)
        {
            self.known = None;
            let found = nft::dump(&mut self.nft, &self.table.name)?;
            let differs = |found: &nft::Found| !found.differences(&self.table).is_empty();
            self.is_outdated = found.as_ref().is_some_and(differs);
            self.known = found.map(|found| (generation, content_of(&self.table, &found).into()));
            self.published = None;
        }
        self.is_doubted = false;
        Ok(self.known.as_ref().map(|(_, content)| content.clone()))
    }

    /// Sets the elements of the VXLAN filter, which the next [`Host::apply_ports`] writes.
    pub(crate) fn set_vxlan_filter(&mut self, elements: Content) {
        if self.vxlan != elements {
            self.vxlan = elements;
            self.published = None;
        }
    }

    /// Sets the bridges whose rules the next [`Host::apply_ports`] and [`Host::accept_forwarded`] write.
    pub(crate) fn set_bridges(&mut self, bridges: Vec<BridgeRules>) {
        if self.bridges.as_ref() != Some(&bridges) {
            self.bridges = Some(bridges);
            self.published = None;
            self.accepted = None;
        }
    }

    /// Returns the elements of all sets other than the published ports.
    fn other_elements(&self, current: &Content) -> Content {
        let mut content = self.strangers.clone();
        content.extend(self.vxlan.clone());
        if let Some(bridges) = &self.bridges {
            content.extend(tables::bridge::elements(bridges, current));
        }
        content
    }

    /// Publishes `entries`. Elements of `kept` remain unless an entry uses their port.
    pub(crate) fn apply_ports(
        &mut self,
        entries: &[Entry],
        kept: Content,
    ) -> Result<(), KernelError> {
        let is_more_kept = kept.values().any(|elements| !elements.is_empty());
        let is_same = self.published.as_deref() == Some(entries);
        if self.known.is_some() && is_same && !is_more_kept {
            return Ok(());
        }
        self.doubt();
        let current = self.content()?;
        let mut wanted = tables::host::ports(entries);
        tables::fill(&mut wanted, kept);
        let empty = Content::new();
        let old = current.as_deref().unwrap_or(&empty);
        wanted.extend(self.other_elements(old));
        self.published = None;
        // If the table is missing, nothing is cached, and the next call reads it again.
        let before = self.known.as_ref().map(|(generation, _)| *generation);
        let mut transaction = Transaction::new(&self.table);
        let is_replaced = current.is_none() || self.is_outdated;
        if is_replaced {
            if nft::tables(&mut self.nft)?.contains(&self.table.name) {
                transaction.delete_table();
            }
            transaction.create_table();
        }
        let from = if is_replaced { &empty } else { old };
        tables::change(&mut transaction, from, &wanted);
        let datagrams = tables::host::changed_datagrams(old, &wanted);
        let batch = transaction.finish();
        if !batch.is_empty() {
            self.known = None;
            self.nft.apply(batch)?;
            self.is_outdated = false;
            let now = nft::generation(&mut self.nft)?;
            // The caches stay valid only if no other program changed the ruleset meanwhile.
            let is_next = |at: u32| nft::next_generation(at) == now;
            let accepted = self.accepted.filter(|(at, _)| is_next(*at));
            self.accepted = accepted.map(|(_, are_any)| (now, are_any));
            if before.is_some_and(is_next) {
                self.known = Some((now, wanted.into()));
            }
        }
        if !datagrams.is_empty() {
            self.forget_datagrams(&datagrams)?;
        }
        if self.known.is_some() && !is_more_kept {
            self.published = Some(entries.to_vec());
        }
        Ok(())
    }

    pub(crate) fn port_differences(
        &mut self,
        entries: &[Entry],
        tables: Tables,
    ) -> Result<Vec<String>, KernelError> {
        let mut wanted = tables::host::ports(entries);
        let untouched = match tables {
            Tables::All => None,
            Tables::Touched => self.content()?.filter(|_| !self.is_outdated),
        };
        let mut differences = Vec::new();
        if let Some(content) = untouched {
            wanted.extend(self.other_elements(&content));
            differences.extend(tables::differences(&content, &wanted));
        } else {
            let Some(found) = nft::dump(&mut self.nft, &self.table.name)? else {
                self.known = None;
                return Ok(vec![format!("table {} is missing", self.table.name)]);
            };
            differences.extend(found.differences(&self.table));
            let content = content_of(&self.table, &found);
            wanted.extend(self.other_elements(&content));
            differences.extend(tables::differences(&content, &wanted));
        }
        if !differences.is_empty() {
            self.known = None;
        }
        Ok(differences)
    }

    pub(crate) fn delete_table(&mut self) -> Result<(), KernelError> {
        self.known = None;
        if !nft::tables(&mut self.nft)?.contains(&self.table.name) {
            return Ok(());
        }
        let mut transaction = Transaction::new(&self.table);
        transaction.delete_table();
        self.nft.apply(transaction.finish())
    }
}
