//! The test topology: two connected nodes with containers on Shoal's datapath, and two containers on a plain bridge and VXLAN
//! interface.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    net::Ipv4Addr,
    os::fd::{AsRawFd, OwnedFd},
    path::Path,
    process::Command,
    thread::{self, JoinHandle},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use shoal_network::{
    ContainerEndpoints, Datapath, Driver, Endpoint, NetworkConfig, NetworkState, Overlay, Vip,
};
use tokio::runtime::Runtime;

use super::{CLIENT, HERE, PLAIN, THERE};

const NETWORK: &str = "bench";
const NODES: [Ipv4Addr; 2] = [
    Ipv4Addr::new(198, 51, 100, 1),
    Ipv4Addr::new(198, 51, 100, 2),
];
/// Lets a client that opens many connections reuse its ports after one second.
const CLIENT_SETTINGS: [(&str, &str); 2] =
    [("ip_local_port_range", "1024 65535"), ("tcp_tw_reuse", "1")];

/// A network namespace. It exists until this value is dropped and nothing runs in it.
#[derive(Debug)]
pub(crate) struct Namespace(OwnedFd);

impl Namespace {
    fn new() -> Result<Self> {
        let made = thread::spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            sh("ip link set lo up")?;
            Ok::<_, anyhow::Error>(File::open("/proc/thread-self/ns/net")?.into())
        });
        let made = made
            .join()
            .map_err(|_| anyhow::anyhow!("a thread panicked"))?;
        Ok(Self(made.context("create a network namespace")?))
    }

    /// Opens the namespace of a process.
    pub(crate) fn of(pid: u32) -> Result<Self> {
        Ok(Self(File::open(format!("/proc/{pid}/ns/net"))?.into()))
    }

    /// Lets a client in this namespace open many connections without running out of ports.
    pub(crate) fn reuse_ports(&self) -> Result<()> {
        for (name, value) in CLIENT_SETTINGS {
            self.sh(&format!("echo '{value}' > /proc/sys/net/ipv4/{name}"))?;
        }
        Ok(())
    }

    /// Runs a closure on a thread inside the namespace.
    pub(super) fn thread<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<JoinHandle<T>> {
        let namespace = self.0.try_clone()?;
        Ok(thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("the namespace is open");
            work()
        }))
    }

    fn sh(&self, line: &str) -> Result<()> {
        let line = line.to_owned();
        let done = self.thread(move || sh(&line))?.join();
        done.map_err(|_| anyhow::anyhow!("a thread panicked"))?
    }

    /// Returns the path by which other programs can open the namespace.
    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}

fn sh(line: &str) -> Result<()> {
    let output = Command::new("sh").args(["-ec", line]).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{line}: {said}");
    Ok(())
}

pub(super) struct World {
    nodes: Vec<Node>,
    pub(super) client: Namespace,
    pub(super) here: Namespace,
    pub(super) there: Namespace,
    /// The client's container and the server's container.
    pub(super) plain: [Namespace; 2],
}

struct Node {
    namespace: Namespace,
    config: NetworkConfig,
    /// The datapath's threads run in the node's namespace.
    runtime: Runtime,
    datapath: Option<Datapath>,
}

impl World {
    pub(super) fn new(dir: &Path) -> Result<Self> {
        let [first, second] = [Namespace::new()?, Namespace::new()?];
        let wire = format!(
            "ip link add eth0 type veth peer name eth0 netns {}",
            second.path()
        );
        first.sh(&wire)?;
        for (node, addr) in [(&first, NODES[0]), (&second, NODES[1])] {
            node.sh(&format!(
                "ip addr add {addr}/24 dev eth0; ip link set eth0 up"
            ))?;
        }
        let plain = [plain(&first, 0)?, plain(&second, 1)?];
        let mut nodes = vec![
            Node::new(first, &dir.join("first"))?,
            Node::new(second, &dir.join("second"))?,
        ];
        for (node, state) in nodes.iter_mut().zip(states(Vec::new())) {
            node.apply(state)?;
        }
        let [client, here, there] = [
            nodes[0].attach(CLIENT)?,
            nodes[0].attach(HERE)?,
            nodes[1].attach(THERE)?,
        ];
        for client in [&client, &plain[0]] {
            client.reuse_ports()?;
        }
        Ok(Self {
            nodes,
            client,
            here,
            there,
            plain,
        })
    }

    /// Configures these VIPs on both nodes.
    pub(super) fn apply(&mut self, vips: Vec<Vip>) -> Result<()> {
        for (node, state) in self.nodes.iter_mut().zip(states(vips)) {
            node.apply(state)?;
        }
        Ok(())
    }

    pub(super) fn apply_one(&mut self, node: usize, state: NetworkState) -> Result<()> {
        self.nodes[node].apply(state)
    }

    /// Returns the time that the kernel has spent on a node's datapath.
    pub(super) fn kernel_took(&self, node: usize) -> Result<Duration> {
        let node = &self.nodes[node];
        let datapath = node.datapath.as_ref().context("the datapath is closed")?;
        Ok(node.runtime.block_on(datapath.kernel_work()).took)
    }

    /// Removes the whole topology.
    pub(super) fn end(self) -> Result<()> {
        self.nodes.into_iter().try_for_each(Node::end)
    }
}

/// Returns the desired configuration of each node.
pub(super) fn states(vips: Vec<Vip>) -> Vec<NetworkState> {
    let places = [(CLIENT, 0), (HERE, 0), (THERE, 1)];
    let state = |here: usize| NetworkState {
        id: NETWORK.to_owned(),
        name: NETWORK.to_owned(),
        subnet: "10.0.0.0/16".parse().expect("a subnet"),
        gateway: Ipv4Addr::new(10, 0, 0, 1),
        internal: false,
        driver: Driver::Overlay,
        mtu: None,
        ipv6: true,
        subnet6: None,
        vips: vips.clone(),
        published: Vec::new(),
        names: BTreeMap::new().into(),
        is_inbound_only: false,
        group_names: Default::default(),
        overlay: Some(Overlay {
            vni: 4097,
            port: 4789,
            local: NODES[here].into(),
            peers: BTreeSet::from([NODES[1 - here].into()]),
            remote: places
                .iter()
                .filter(|(_, node)| *node != here)
                .map(|(addr, node)| (*addr, NODES[*node].into()))
                .collect(),
            owners: Default::default(),
            stranded: BTreeSet::new(),
            silent: BTreeSet::new(),
            keys: None,
            behind_nat: BTreeSet::new(),
        }),
    };
    vec![state(0), state(1)]
}

impl Node {
    fn new(namespace: Namespace, dir: &Path) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let config = NetworkConfig {
            exec_root: dir.to_owned(),
            instance: "bench".to_owned(),
            uplink_pool: "100.64.0.0/16".parse()?,
            dns_upstreams: Vec::new(),
            dns_process: false,
            userland_proxy: false,
            vxlan_nodes_only: false,
            metadata_addresses: Vec::new(),
            firewall_file: None,
        };
        let runtime = namespace.thread(|| {
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime.worker_threads(1).enable_all().build()
        })?;
        let runtime = runtime
            .join()
            .map_err(|_| anyhow::anyhow!("a thread panicked"))??;
        let open = runtime.spawn(Datapath::open(config.clone()));
        let datapath = Some(runtime.block_on(open)??);
        Ok(Self {
            namespace,
            config,
            runtime,
            datapath,
        })
    }

    fn apply(&self, state: NetworkState) -> Result<()> {
        let datapath = self.datapath.as_ref().context("the datapath is closed")?;
        let errors = self.runtime.block_on(datapath.apply(vec![state]));
        ensure!(errors.is_empty(), "the datapath refused: {errors:?}");
        Ok(())
    }

    fn attach(&self, addr: Ipv4Addr) -> Result<Namespace> {
        let container = Namespace::new()?;
        let endpoint = Endpoint {
            number: 0,
            mac: None,
            interface: None,
            options: Default::default(),
            network: NETWORK.to_owned(),
            addr,
        };
        let group = ContainerEndpoints {
            owner: addr.to_string(),
            endpoints: vec![endpoint],
            ..ContainerEndpoints::default()
        };
        let datapath = self.datapath.as_ref().context("the datapath is closed")?;
        let attached = datapath.attach(container.0.try_clone()?, group);
        self.runtime.block_on(attached)?;
        Ok(container)
    }

    fn end(mut self) -> Result<()> {
        if let Some(datapath) = self.datapath.take() {
            self.runtime.block_on(datapath.close());
        }
        let removed = self.runtime.spawn(Datapath::remove_all(self.config));
        let errors = self.runtime.block_on(removed)?;
        ensure!(errors.is_empty(), "not everything was removed: {errors:?}");
        drop(self.namespace);
        Ok(())
    }
}

/// Creates a container on a bridge with a VXLAN interface, as other orchestrators do.
fn plain(node: &Namespace, number: usize) -> Result<Namespace> {
    let container = Namespace::new()?;
    let (local, remote) = (NODES[number], NODES[1 - number]);
    node.sh(&format!(
        "ip link add plain type bridge; ip link set plain up; \
         ip link add plain-vxlan mtu 1450 type vxlan id 99 dstport 4790 local {local} remote {remote}; \
         ip link set plain-vxlan master plain up; \
         ip link add plain-veth mtu 1450 master plain up type veth peer name eth0 mtu 1450 netns {}",
        container.path()
    ))?;
    let last = PLAIN.octets()[3];
    let addr = Ipv4Addr::new(10, 99, 0, if number == 1 { last } else { last - 1 });
    container.sh(&format!(
        "ip addr add {addr}/24 dev eth0; ip link set eth0 up"
    ))?;
    Ok(container)
}
