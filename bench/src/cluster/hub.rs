//! The switch that connects the nodes: bridges in a separate network namespace that ends with this process.

use std::{
    fs::File,
    net::Ipv4Addr,
    os::unix::process::CommandExt,
    process::{Child, Command, Stdio},
    thread,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use nix::sched::{CloneFlags, setns};

use super::delay_line;

/// The bridge for all nodes, and the bridge for nodes that are partitioned from the others.
const WHOLE: &str = "whole";
const ISLAND: &str = "island";

/// A switch with one port per node. Frames pass only between ports on the same bridge.
#[derive(Debug)]
pub(crate) struct Hub {
    holder: Child,
}

impl Hub {
    /// Returns the address of dockerd's registry, which runs on the first node.
    pub(crate) fn registry() -> String {
        format!("{}:5000", Self::address(0))
    }

    /// Call this from the main thread, like `Sandbox::start`.
    pub(crate) fn new() -> Result<Self> {
        let holder = Command::new("setpriv")
            .args(["--pdeathsig", "KILL", "unshare", "--net", "--"])
            .args(["sh", "-c", "ip link set lo up && exec sleep infinity"])
            .stdin(Stdio::null())
            .process_group(0)
            .spawn()
            .context("start setpriv (util-linux)")?;
        let hub = Self { holder };
        // Until the new namespace exists, the child's `/proc` entry shows this process's namespace.
        let own = std::fs::read_link("/proc/self/ns/net")?;
        while std::fs::read_link(netns(hub.pid())).context("the hub is not running")? == own {
            thread::sleep(Duration::from_millis(1));
        }
        for bridge in [WHOLE, ISLAND] {
            hub.ip(&format!(
                "link add {bridge} type bridge stp_state 0 forward_delay 0 mcast_snooping 0"
            ))?;
            hub.ip(&format!("link set {bridge} up"))?;
        }
        hub.ip(&format!(
            "address add {}/24 dev {WHOLE}",
            Self::own_address()
        ))?;
        Ok(hub)
    }

    /// The address of the benchmark's own clients.
    fn own_address() -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, 254)
    }

    /// The address of a node, numbered from 0.
    pub(crate) fn address(node: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 99, 0, u8::try_from(node + 1).unwrap_or(u8::MAX))
    }

    /// Returns the PID of a process in the hub's network namespace.
    pub(crate) fn pid(&self) -> u32 {
        self.holder.id()
    }

    /// Returns the total traffic that the switch has delivered to the nodes.
    pub(crate) fn sent_mebibytes(&self) -> Result<f64> {
        let devices = std::fs::read_to_string(format!("/proc/{}/net/dev", self.pid()))?;
        let mut bytes = 0.0;
        for (name, counters) in devices.lines().filter_map(|line| line.split_once(':')) {
            if name.trim_start().starts_with("port") {
                // Eight receive counters precede the transmitted bytes.
                let sent = counters.split_whitespace().nth(8);
                bytes += sent.context("read a port's counters")?.parse::<f64>()?;
            }
        }
        Ok(bytes / f64::from(1 << 20))
    }

    /// Adds `eth0` to the node whose init process is `init`.
    pub(crate) fn plug(&self, node: usize, init: u32) -> Result<()> {
        self.ip(&format!(
            "link add port{node} type veth peer name eth0 netns {init}"
        ))?;
        self.ip(&format!("link set port{node} master {WHOLE} up"))?;
        let inside = |words: &str| ip(init, words);
        inside("link set eth0 up")?;
        // Add the address last, because the sandbox waits for it.
        inside(&format!("address add {}/24 dev eth0", Self::address(node)))
    }

    /// Deletes the node's veth pair. The other nodes receive nothing more from it, not even TCP resets.
    pub(crate) fn unplug(&self, node: usize) -> Result<()> {
        self.ip(&format!("link del port{node}"))
    }

    /// Forgets the nodes' MAC addresses, which change with each boot.
    pub(crate) fn flush_neighbours(&self) -> Result<()> {
        self.ip(&format!("neighbour flush dev {WHOLE}"))
    }

    /// Partitions these nodes from all others. Their links stay up.
    pub(crate) fn cut_off(&self, nodes: &[usize]) -> Result<()> {
        self.lead_to(ISLAND, nodes)
    }

    /// Undoes [`Hub::cut_off`].
    pub(crate) fn heal(&self, nodes: &[usize]) -> Result<()> {
        self.lead_to(WHOLE, nodes)
    }

    /// Puts these nodes at a distance: their frames to and from all others take `one_way`.
    pub(crate) fn move_away(&self, nodes: &[usize], one_way: Duration) -> Result<()> {
        for (bridge, end) in [(WHOLE, "near"), (ISLAND, "far")] {
            self.ip(&format!("link add to-{end} type veth peer name {end}"))?;
            self.ip(&format!("link set to-{end} master {bridge} up"))?;
            self.ip(&format!("link set {end} up"))?;
        }

        let start = move || delay_line::start(["near", "far"], one_way);
        let started = within(self.pid(), start)?.join();
        started.map_err(|_| anyhow!("the thread panicked"))???;
        self.lead_to(ISLAND, nodes)
    }

    fn lead_to(&self, bridge: &str, nodes: &[usize]) -> Result<()> {
        nodes
            .iter()
            .try_for_each(|node| self.ip(&format!("link set port{node} master {bridge}")))
    }

    fn ip(&self, words: &str) -> Result<()> {
        ip(self.pid(), words)
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        if let Err(error) = self.holder.kill().and_then(|()| self.holder.wait()) {
            eprintln!("bench: failed to stop the hub: {error}");
        }
    }
}

fn netns(pid: u32) -> String {
    format!("/proc/{pid}/ns/net")
}

/// Runs `ip` in the network namespace of `pid`.
fn ip(pid: u32, words: &str) -> Result<()> {
    let output = Command::new("nsenter")
        .arg(format!("--net={}", netns(pid)))
        .args(["--", "ip"])
        .args(words.split(' '))
        .output()
        .context("start nsenter (util-linux)")?;
    if !output.status.success() {
        bail!(
            "ip {words}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}

/// Runs `work` on a thread in the network namespace of `pid`. Sockets created there stay in that namespace.
pub(crate) fn within<T: Send + 'static>(
    pid: u32,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<thread::JoinHandle<Result<T>>> {
    let namespace =
        File::open(netns(pid)).with_context(|| format!("process {pid} is not running"))?;
    Ok(thread::spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET).context("enter a network namespace")?;
        Ok(work())
    }))
}
