//! Several machines on one switch, in one swarm.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr},
    sync::Arc,
    thread,
};

use anyhow::Result;
use serde_json::Value;

use crate::{
    Host, Inventory, Network, Output,
    network::{Switch, host_address, with_v6},
    wait_for,
};

/// The port that managers listen on.
const CLUSTER_PORT: u16 = 2377;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Worker,
    Manager,
}

impl Role {
    pub fn word(self) -> &'static str {
        match self {
            Self::Worker => "worker",
            Self::Manager => "manager",
        }
    }
}

/// A row of `node ls`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeLine {
    pub id: String,
    pub hostname: String,
    /// `Ready`, `Down`…
    pub status: String,
    /// `Active`, `Pause`, `Drain`.
    pub availability: String,
    /// `Leader`, `Reachable`, `Unreachable`; empty for a worker.
    pub manager: String,
}

/// A task, as reported by a manager.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskLine {
    pub id: String,
    pub node: String,
    pub slot: u64,
    /// The observed state, such as `running` or `failed`.
    pub state: String,
    pub desired: String,
    /// 0 if the task is not running.
    pub pid: u32,
}

impl TaskLine {
    /// Returns whether both the desired and the observed state are `running`.
    pub fn runs(&self) -> bool {
        self.state == "running" && self.desired == "running" && self.pid > 0
    }
}

/// The hosts `node1`, `node2`… on one switch, and an external client. Methods identify a host by
/// its index, starting at 0.
///
/// On drop, every running host leaves the swarm, and the test fails if a host has leaked anything.
/// If the test is already failing, the hosts' logs are kept and printed.
#[derive(Debug)]
pub struct Cluster {
    hosts: Vec<Host>,
    /// Each host's inventory just after its daemon started.
    before: Vec<Inventory>,
    client: Network,
    switch: Arc<Switch>,
}

impl Cluster {
    /// The address of [`Self::client`], for a daemon's flags.
    pub const CLIENT: Ipv4Addr = Switch::client_address();

    /// Starts `count` hosts that are not in a swarm.
    #[track_caller]
    pub fn new(count: usize) -> Self {
        Self::with_hosts(count, |_, host| Ok(host))
    }

    /// Like [`Self::new`], but `change` configures each host before it starts.
    #[track_caller]
    pub fn with_hosts(count: usize, change: impl Fn(usize, Host) -> Result<Host>) -> Self {
        let switch = Arc::new(Switch::new().expect("create a switch"));
        let hosts = (0..count)
            .map(|i| {
                let host = Host::plugged(&switch, i, &format!("node{}", i + 1))?;
                change(i, host)
            })
            .collect::<Result<Vec<_>>>();
        let mut cluster = Self {
            hosts: hosts.expect("create the hosts"),
            before: Vec::new(),
            client: switch.client().expect("create a client"),
            switch,
        };
        // Start the hosts in parallel, because startup is mostly waiting.
        thread::scope(|scope| {
            for host in &mut cluster.hosts {
                scope.spawn(|| host.start());
            }
        });
        cluster.before = cluster.inventory();
        cluster
    }

    /// Creates a swarm and waits until all nodes are ready. The managers have the lowest indexes.
    #[track_caller]
    pub fn formed(managers: usize, workers: usize) -> Self {
        let cluster = Self::new(managers + workers);
        cluster.form(managers);
        cluster
    }

    /// Joins all hosts into a swarm. The first `managers` hosts become managers.
    #[track_caller]
    pub fn form(&self, managers: usize) {
        self.init(0, &[]);
        for i in 1..self.len() {
            let role = if i < managers {
                Role::Manager
            } else {
                Role::Worker
            };
            self.join(i, role, 0);
        }
        self.wait_ready(0, self.len());
        let all = |nodes: &Vec<NodeLine>| {
            let votes = nodes
                .iter()
                .filter(|node| ["Leader", "Reachable"].contains(&node.manager.as_str()));
            votes.count() == managers
        };
        wait_for("every manager to be reachable", || self.nodes(0), all);
    }

    pub fn len(&self) -> usize {
        self.hosts.len()
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }

    pub fn host(&self, i: usize) -> &Host {
        &self.hosts[i]
    }

    pub fn host_mut(&mut self, i: usize) -> &mut Host {
        &mut self.hosts[i]
    }

    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    pub fn hosts_mut(&mut self) -> &mut [Host] {
        &mut self.hosts
    }

    pub fn addr(&self, i: usize) -> Ipv4Addr {
        assert!(i < self.len(), "there is no host {i}");
        host_address(i)
    }

    /// Changes the address of host `i` to the one that host `number` would have.
    #[track_caller]
    pub fn renumber(&self, i: usize, number: usize) -> Ipv4Addr {
        let addr = host_address(number);
        let renumbered = Switch::renumber(self.hosts[i].network(), addr);
        renumbered.expect("change the host's address");
        addr
    }

    /// Returns the host's IPv6 address.
    pub fn addr6(&self, i: usize) -> Ipv6Addr {
        with_v6(self.addr(i))
    }

    /// `http://ADDRESS:PORT/` of a host.
    pub fn url(&self, i: usize, port: u16) -> String {
        format!("http://{}:{port}/", self.addr(i))
    }

    pub fn hostname(i: usize) -> String {
        format!("node{}", i + 1)
    }

    /// A network outside of the cluster, behind a router that reaches every host.
    pub fn client(&self) -> &Network {
        &self.client
    }

    pub fn client_addr6(&self) -> Ipv6Addr {
        with_v6(self.client_addr())
    }

    pub fn client_addr(&self) -> Ipv4Addr {
        Switch::client_address()
    }

    // Membership.

    #[track_caller]
    pub fn init(&self, i: usize, flags: &[&str]) -> String {
        let addr = self.addr(i).to_string();
        let host = &self.hosts[i];
        let mut args = [&["swarm", "init", "--advertise-addr", &addr], flags].concat();
        if flags.contains(&"--force-new-cluster") {
            return host.shoal(&args);
        }

        // The ports and the MTU of a test must not depend on whether its kernel has WireGuard.
        if host.is_current() && !flags.iter().any(|flag| flag.starts_with("--encrypt")) {
            args.push("--encrypt=false");
        }
        let output = host.shoal(&args);
        // The setting would keep the oldest releases from joining.
        if self.hosts().iter().all(Host::is_current) {
            host.decline_backups();
        }
        output
    }

    /// Fetches the join token for a role from host `via`.
    #[track_caller]
    pub fn token(&self, via: usize, role: Role) -> String {
        let token = self.hosts[via].shoal(&["swarm", "join-token", "--quiet", role.word()]);
        token.trim().to_owned()
    }

    #[track_caller]
    pub fn join(&self, i: usize, role: Role, via: usize) -> String {
        let token = self.token(via, role);
        self.try_join(i, &token, &self.cluster_addr(via))
            .success(&format!("joining node{} as a {}", i + 1, role.word()))
    }

    /// Joins host `i` to the swarm. `remote` is a manager's `HOST:PORT`.
    pub fn try_join(&self, i: usize, token: &str, remote: &str) -> Output {
        let addr = self.addr(i).to_string();
        self.hosts[i].try_shoal(&[
            "swarm",
            "join",
            "--token",
            token,
            "--advertise-addr",
            &addr,
            remote,
        ])
    }

    /// Returns the address of the cluster port of host `i`.
    pub fn cluster_addr(&self, i: usize) -> String {
        format!("{}:{CLUSTER_PORT}", self.addr(i))
    }

    /// Returns the node ID of host `i`, or an empty string if it is not in a swarm.
    #[track_caller]
    pub fn node_id(&self, i: usize) -> String {
        let id = self.hosts[i].shoal(&["info", "--format", "{{.Swarm.NodeID}}"]);
        id.trim().to_owned()
    }

    // Queries of the cluster state. `via` is the manager to query.

    /// Lists the nodes. The list is empty if the request fails.
    pub fn nodes(&self, via: usize) -> Vec<NodeLine> {
        let format = "{{.ID}}|{{.Hostname}}|{{.Status}}|{{.Availability}}|{{.ManagerStatus}}";
        let output = self.hosts[via].try_shoal(&["node", "ls", "--format", format]);
        output
            .stdout
            .lines()
            .filter_map(|line| {
                let [id, hostname, status, availability, manager] =
                    line.split('|').collect::<Vec<_>>().try_into().ok()?;
                Some(NodeLine {
                    id: id.to_owned(),
                    hostname: hostname.to_owned(),
                    status: status.to_owned(),
                    availability: availability.to_owned(),
                    manager: manager.to_owned(),
                })
            })
            .collect()
    }

    /// Returns the `node ls` row of host `i`.
    #[track_caller]
    pub fn node(&self, via: usize, i: usize) -> NodeLine {
        let nodes = self.nodes(via);
        let found = nodes
            .iter()
            .find(|node| node.hostname == Self::hostname(i))
            .cloned();
        found.unwrap_or_else(|| panic!("node{} is not in {nodes:#?}", i + 1))
    }

    /// Waits until exactly `count` nodes are ready.
    #[track_caller]
    pub fn wait_ready(&self, via: usize, count: usize) -> Vec<NodeLine> {
        wait_for(
            &format!("{count} ready nodes"),
            || self.nodes(via),
            |nodes| nodes.iter().filter(|node| node.status == "Ready").count() == count,
        )
    }

    #[track_caller]
    pub fn wait_status(&self, via: usize, i: usize, status: &str) {
        wait_for(
            &format!("node{} to be {status}", i + 1),
            || self.node_or_none(via, i),
            |node| node.as_ref().is_some_and(|node| node.status == status),
        );
    }

    fn node_or_none(&self, via: usize, i: usize) -> Option<NodeLine> {
        let nodes = self.nodes(via).into_iter();
        nodes
            .into_iter()
            .find(|node| node.hostname == Self::hostname(i))
    }

    /// Returns the index of the leader, according to host `via`.
    #[track_caller]
    pub fn leader(&self, via: usize) -> usize {
        let nodes = wait_for(
            "a leader",
            || self.nodes(via),
            |nodes| nodes.iter().any(|node| node.manager == "Leader"),
        );
        let leader = nodes.iter().find(|node| node.manager == "Leader");
        let name = &leader.expect("the wait found a leader").hostname;
        (0..self.len())
            .find(|i| Self::hostname(*i) == *name)
            .expect("the leader is one of the hosts")
    }

    /// Waits until host `via` reports a leader other than `old`.
    #[track_caller]
    pub fn wait_new_leader(&self, via: usize, old: usize) -> usize {
        let old = Self::hostname(old);
        wait_for(
            "another leader",
            || self.nodes(via),
            |nodes| {
                nodes
                    .iter()
                    .any(|node| node.manager == "Leader" && node.hostname != old)
            },
        );
        self.leader(via)
    }

    /// Lists a service's tasks, including stopped ones. The list is empty if the request fails.
    pub fn tasks(&self, via: usize, service: &str) -> Vec<TaskLine> {
        let host = &self.hosts[via];
        let ids = host.try_shoal(&["service", "ps", "--quiet", "--no-trunc", service]);
        let ids: Vec<&str> = ids.stdout.lines().collect();
        if ids.is_empty() {
            return Vec::new();
        }
        let tasks = host.inspect_tasks(&ids);
        let nodes = self.nodes(via);
        let mut tasks: Vec<TaskLine> = tasks
            .iter()
            .map(|task| {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                let node = text(&task["NodeID"]);
                let pid = task["Status"]["ContainerStatus"]["PID"].as_u64();
                TaskLine {
                    id: text(&task["ID"]),
                    node: nodes
                        .iter()
                        .find(|line| line.id == node)
                        .map_or(node, |line| line.hostname.clone()),
                    slot: task["Slot"].as_u64().unwrap_or_default(),
                    state: text(&task["Status"]["State"]),
                    desired: text(&task["DesiredState"]),
                    pid: pid.and_then(|pid| u32::try_from(pid).ok()).unwrap_or(0),
                }
            })
            .collect();
        tasks.sort_by(|a, b| (a.slot, &a.id).cmp(&(b.slot, &b.id)));
        tasks
    }

    /// Lists a service's tasks whose desired and observed states are `running`.
    pub fn running(&self, via: usize, service: &str) -> Vec<TaskLine> {
        let mut tasks = self.tasks(via, service);
        tasks.retain(TaskLine::runs);
        tasks
    }

    /// Waits until a service has exactly `count` running tasks, and no others waiting to start.
    #[track_caller]
    pub fn wait_running(&self, via: usize, service: &str, count: usize) -> Vec<TaskLine> {
        let mut tasks = wait_for(
            &format!("{count} running tasks of {service}"),
            || self.tasks(via, service),
            |tasks| {
                let meant = tasks.iter().filter(|task| task.desired == "running");
                meant.count() == count && tasks.iter().filter(|task| task.runs()).count() == count
            },
        );
        tasks.retain(TaskLine::runs);
        tasks
    }

    // Network faults. `Host` injects the faults of a single machine.

    /// Blocks traffic between `these` and `those` in both directions.
    #[track_caller]
    pub fn part(&self, these: &[usize], those: &[usize]) {
        self.cut_one_way(these, those);
        self.cut_one_way(those, these);
    }

    /// Blocks traffic between these hosts and all others.
    #[track_caller]
    pub fn isolate(&self, these: &[usize]) {
        let others: Vec<usize> = (0..self.len()).filter(|i| !these.contains(i)).collect();
        self.part(these, &others);
    }

    /// Blocks traffic from `from` to `to`, but not in the opposite direction.
    #[track_caller]
    pub fn cut_one_way(&self, from: &[usize], to: &[usize]) {
        self.switch
            .drop_frames(100, from, to)
            .expect("cut the network");
    }

    /// Drops `percent` percent of the frames between these hosts.
    #[track_caller]
    pub fn lose(&self, percent: u8, these: &[usize]) {
        self.switch
            .drop_frames(percent, these, these)
            .expect("inject packet loss");
    }

    /// Sends the traffic of host `i` through the router, and sets the MTU of both that path and the
    /// host's interface.
    #[track_caller]
    pub fn narrow(&self, i: usize, mtu: u16) {
        let others = (0..self.len()).filter(|other| *other != i);
        let others: Vec<&Network> = others.map(|other| self.hosts[other].network()).collect();
        let narrowed = self.switch.narrow(i, self.hosts[i].network(), &others, mtu);
        narrowed.expect("lower the path MTU");
    }

    /// Lowers the MTU of the path from [`Cluster::narrow`] and drops fragments, without changing
    /// the MTU of any host's interface.
    #[track_caller]
    pub fn narrow_unseen(&self, i: usize, mtu: u16) {
        let others: Vec<usize> = (0..self.len()).filter(|other| *other != i).collect();
        let host = self.hosts[i].network();
        let narrowed = self.switch.narrow_unseen(i, host, &others, mtu);
        narrowed.expect("lower the path MTU");
    }

    /// Ends all partitions and packet loss.
    #[track_caller]
    pub fn heal(&self) {
        self.switch.heal().expect("heal the network");
    }

    /// Returns the inventory of each host.
    pub fn inventory(&self) -> Vec<Inventory> {
        self.hosts.iter().map(Host::inventory).collect()
    }

    /// Removes every running host from the swarm, and checks that it has leaked nothing.
    #[track_caller]
    fn end(&self) {
        let running = || (0..self.len()).filter(|i| self.hosts[*i].daemon_pid() > 0);
        let is_manager = |i: &usize| {
            let format = "{{.Swarm.ControlAvailable}}";
            let info = self.hosts[*i].try_shoal(&["info", "--format", format]);
            info.stdout.trim() == "true"
        };
        running().for_each(|i| self.hosts[i].resume());
        let (managers, others): (Vec<usize>, Vec<usize>) = running().partition(is_manager);
        let leave = |i: usize| {
            let left = self.hosts[i].try_shoal(&["swarm", "leave", "--force"]);
            let outside = left.stderr.contains("not part of a swarm");
            assert!(left.status.success() || outside, "node{}: {left:?}", i + 1);
        };
        thread::scope(|scope| {
            for i in others {
                scope.spawn(move || leave(i));
            }
        });
        // Managers leave one at a time, so that the rest keep a quorum.
        managers.into_iter().rev().for_each(leave);
        // This file records that the daemon enabled IP forwarding. Only a purge removes it.
        let kept = |change: &String| change.ends_with("/run/netns.forwarding");
        for i in running() {
            wait_for(
                &format!("node{} to have no leaks", i + 1),
                || self.hosts[i].inventory().changes_since(&self.before[i]),
                |changes| changes.iter().all(kept),
            );
        }
    }

    /// Runs a container on each host. This creates the default bridge, which stays until the daemon restarts without containers.
    #[track_caller]
    pub fn create_default_bridges(&self) {
        for host in &self.hosts {
            let id = host.shoal(&["run", "--detach", "shoal/hello"]);
            host.shoal(&["rm", "--force", id.trim()]);
        }
    }

    /// Creates each host's default bridge, and exempts it from the leak check. Call it before the
    /// swarm is formed.
    #[track_caller]
    pub fn keep_default_bridges(&mut self) {
        self.create_default_bridges();
        for host in &self.hosts {
            wait_for(
                "the container to be gone",
                || host.dns_clients(),
                BTreeSet::is_empty,
            );
        }
        self.before = self.inventory();
    }

    /// Tells the leak check that the hosts no longer run the release that they started with.
    pub fn is_upgraded(&mut self) {
        for before in &mut self.before {
            before.other_release = true;
        }
    }

    /// Imports an image on every host. `tar` creates its archive in the given directory.
    #[track_caller]
    pub fn import(&self, name: &str, tar: impl Fn(&std::path::Path) -> Result<std::path::PathBuf>) {
        let tar = tar(self.hosts[0].dir()).expect("create an image");
        thread::scope(|scope| {
            for host in &self.hosts {
                let tar = tar.to_str().expect("the path is UTF-8");
                scope.spawn(move || host.shoal(&["import", tar, name]));
            }
        });
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let failing = thread::panicking();
        // Heal the network, then purge the hosts in parallel. Each host prints its own log on drop.
        let _ = self.switch.heal();
        if !failing {
            self.end();
        }
        thread::scope(|scope| {
            for host in &mut self.hosts {
                scope.spawn(move || {
                    let purged = host.purge();
                    assert!(
                        purged.is_ok() || failing,
                        "failed to purge a host: {purged:?}"
                    );
                });
            }
        });
    }
}
