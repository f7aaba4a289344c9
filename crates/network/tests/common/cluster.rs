//! Several hosts on one link, each with its own datapath, and an external client.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::fd::AsRawFd,
    path::Path,
};

use shoal_network::{Datapath, NetworkConfig, NetworkState, Overlay};
use shoal_types::TaskId;
use tokio::runtime::Runtime;

use super::{Container, apart, ip, network, sh, texts};

/// The MTU between the hosts. It is unusual, so that a hard-coded 1500 fails.
pub(crate) const WIRE_MTU: u32 = 1400;
pub(crate) const PORT: u16 = 4789;
/// The external client's address.
pub(crate) const OUTSIDE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 250);

/// Returns the IPv6 address of the machine with this IPv4 address.
pub(crate) fn v6(addr: Ipv4Addr) -> Ipv6Addr {
    Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, addr.octets()[3].into())
}

pub(crate) struct Cluster {
    pub(crate) hosts: Vec<Host>,
    pub(crate) client: Container,
}

/// A host, in a namespace of its own.
pub(crate) struct Host {
    pub(crate) addr: Ipv4Addr,
    pub(crate) inside: Container,
    pub(crate) config: NetworkConfig,
    /// The runtime's threads are in the host's network namespace.
    runtime: Option<Runtime>,
}

/// Runs `test` with `count` hosts. The test's own namespace connects them.
pub(crate) fn in_cluster<F: Future<Output = ()>>(
    count: usize,
    test: impl FnOnce(Cluster) -> F + Send,
) {
    apart(async |dir| test(Cluster::new(dir.path(), count)).await);
}

impl Cluster {
    fn new(dir: &Path, count: usize) -> Self {
        sh("ip link set lo up; ip link add wire type bridge; ip link set wire up");
        let hosts = (0..count).map(|n| Host::new(dir, n)).collect();
        let client = Container::new();
        plug(&client, "p-client", OUTSIDE);
        Self { hosts, client }
    }

    /// Adds a node on the same machine as `other`, with its own address and datapath.
    pub(crate) fn add_beside(&mut self, other: usize) {
        let last = u8::try_from(11 + self.hosts.len()).unwrap();
        let addr = Ipv4Addr::new(198, 51, 100, last);
        let other = &self.hosts[other];
        let ns = other.inside.ns.try_clone().unwrap();
        other.sh(&format!("ip addr add {addr}/24 dev eth0"));
        let exec_root = other.config.exec_root.with_extension("beside");
        fs::create_dir(&exec_root).unwrap();
        let config = NetworkConfig {
            exec_root,
            instance: "test2".to_owned(),
            ..other.config.clone()
        };
        let host = Host::with(Container { ns }, addr, config);
        self.hosts.push(host);
    }

    /// Opens every host's datapath.
    pub(crate) async fn open(&self) -> Vec<Datapath> {
        let mut datapaths = Vec::new();
        for host in &self.hosts {
            datapaths.push(host.open().await);
        }
        datapaths
    }

    /// Returns the overlay of host `here`. `places` maps each address to its host.
    pub(crate) fn overlay(&self, vni: u32, here: usize, places: &[(&str, usize)]) -> Overlay {
        let addr = |host: usize| self.hosts[host].addr;
        let elsewhere = places.iter().filter(|(_, host)| *host != here);
        // An address that moves to another host belongs to another container.
        let owner = |(a, host): &(&str, usize)| {
            let random = [u8::try_from(*host).unwrap(); 17];
            (ip(a), TaskId::from_random(random))
        };
        Overlay {
            vni,
            port: PORT,
            local: addr(here).into(),
            peers: (0..self.hosts.len())
                .filter(|host| *host != here)
                .map(|host| addr(host).into())
                .collect(),
            remote: elsewhere
                .map(|(a, host)| (ip(a), addr(*host).into()))
                .collect(),
            owners: places.iter().map(owner).collect(),
            stranded: BTreeSet::new(),
            silent: BTreeSet::new(),
            keys: None,
            behind_nat: BTreeSet::new(),
        }
    }

    /// Returns each host's desired state of one network.
    pub(crate) fn network(
        &self,
        id: &str,
        subnet: &str,
        vni: u32,
        places: &[(&str, usize)],
    ) -> Vec<NetworkState> {
        (0..self.hosts.len())
            .map(|here| NetworkState {
                overlay: Some(self.overlay(vni, here, places)),
                ..network(id, subnet)
            })
            .collect()
    }
}

impl Host {
    fn new(dir: &Path, number: usize) -> Self {
        let last = u8::try_from(11 + number).unwrap();
        let addr = Ipv4Addr::new(198, 51, 100, last);
        let inside = Container::new();
        plug(&inside, &format!("p{number}"), addr);
        let exec_root = dir.join(number.to_string());
        fs::create_dir(&exec_root).unwrap();
        inside.run(|| sh(&format!("ip route add default via {OUTSIDE}")));
        let config = NetworkConfig {
            exec_root,
            instance: "test1".to_owned(),
            uplink_pool: "169.254.0.0/18".parse().unwrap(),
            dns_upstreams: Vec::new(),
            dns_process: false,
            userland_proxy: false,
            vxlan_nodes_only: false,
            metadata_addresses: Vec::new(),
            firewall_file: None,
        };
        Self::with(inside, addr, config)
    }

    fn with(inside: Container, addr: Ipv4Addr, config: NetworkConfig) -> Self {
        let runtime = inside.run(|| {
            tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap()
        });
        Self {
            addr,
            inside,
            config,
            runtime: Some(runtime),
        }
    }

    fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().unwrap()
    }

    pub(crate) async fn open(&self) -> Datapath {
        let open = Datapath::open(self.config.clone());
        self.runtime().spawn(open).await.unwrap().unwrap()
    }

    pub(crate) async fn remove_all(&self) {
        let removal = Datapath::remove_all(self.config.clone());
        let errors = self.runtime().spawn(removal).await.unwrap();
        assert!(errors.is_empty(), "{}", texts(&errors));
    }

    /// Runs a shell command in the host's network namespace.
    pub(crate) fn sh(&self, line: &str) -> String {
        self.inside.run(|| sh(line))
    }

    /// Runs a shell command in the namespace of a network.
    pub(crate) fn within(&self, network: &str, line: &str) -> String {
        let pin = self.config.exec_root.join("netns").join(network);
        self.sh(&format!("nsenter --net={} {line}", pin.display()))
    }

    /// Gives the host another address.
    pub(crate) fn readdress(&mut self, addr: Ipv4Addr) {
        let old = std::mem::replace(&mut self.addr, addr);
        self.sh(&format!(
            "ip addr del {old}/24 dev eth0; ip addr add {addr}/24 dev eth0; \
             ip route add default via {OUTSIDE}"
        ));
    }
}

/// Unmounts everything, even if the test failed.
impl Drop for Host {
    fn drop(&mut self) {
        let runtime = self.runtime.take().unwrap();
        let config = self.config.clone();
        tokio::task::block_in_place(|| {
            let removal = runtime.spawn(Datapath::remove_all(config));
            drop(tokio::runtime::Handle::current().block_on(removal));
        });
        runtime.shutdown_background();
    }
}

fn plug(into: &Container, port: &str, addr: Ipv4Addr) {
    let ns = format!("/proc/{}/fd/{}", std::process::id(), into.ns.as_raw_fd());
    sh(&format!(
        "ip link add {port} mtu {WIRE_MTU} master wire up type veth \
         peer name eth0 mtu {WIRE_MTU} netns {ns}"
    ));
    into.run(|| {
        sh(&format!(
            "ip link set lo up; ip addr add {addr}/24 dev eth0; ip link set eth0 up; \
             ip addr add {}/64 dev eth0 nodad",
            v6(addr)
        ));
    });
}

/// Returns `peers` without `addr`.
pub(crate) fn without(peers: &BTreeSet<IpAddr>, addr: Ipv4Addr) -> BTreeSet<IpAddr> {
    let others = peers.iter().copied();
    others.filter(|peer| *peer != IpAddr::from(addr)).collect()
}
