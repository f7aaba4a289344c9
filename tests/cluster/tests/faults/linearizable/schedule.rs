//! Injects overlapping faults in a random order. A seed repeats the choices, but not their timing
//! or the winners of elections.

use std::{
    collections::BTreeMap,
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, Host, NodeLine, Role, wait_for};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::SliceRandom as _};

use super::api;

/// Three faults can cost five managers their quorum.
const MAX_ACTIVE: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    /// Separates one or two managers from the others.
    Partition,
    /// Drops the traffic between one manager and two others in one direction.
    OneWayCut,
    Freeze,
    Kill,
    PowerCut,
    /// Cuts the power of all managers at once.
    Blackout,
    /// Demotes a manager, or promotes the one that was demoted.
    RoleChange,
}

impl Fault {
    const ROUND: [Self; 8] = [
        Self::Partition,
        Self::OneWayCut,
        Self::Freeze,
        Self::Kill,
        Self::PowerCut,
        Self::Blackout,
        Self::RoleChange,
        Self::RoleChange,
    ];

    fn is_in_network(self) -> bool {
        matches!(self, Self::Partition | Self::OneWayCut)
    }
}

/// Runs `act` on all hosts at the same time.
pub(super) fn on_all(cluster: &mut Cluster, act: fn(&mut Host)) {
    thread::scope(|scope| {
        for host in cluster.hosts_mut() {
            scope.spawn(move || act(host));
        }
    });
}

pub(super) struct Schedule<'a> {
    cluster: &'a mut Cluster,
    node_ids: Vec<String>,
    random: StdRng,
    began: Instant,
    /// The faults that are not repaired yet, oldest first, and their hosts.
    active: Vec<(Fault, usize)>,
    demoted: Option<usize>,
    counts: BTreeMap<Fault, usize>,
}

impl<'a> Schedule<'a> {
    pub(super) fn new(cluster: &'a mut Cluster, seed: u64) -> Self {
        Self {
            node_ids: (0..cluster.len()).map(|i| cluster.node_id(i)).collect(),
            cluster,
            random: StdRng::seed_from_u64(seed),
            began: Instant::now(),
            active: Vec::new(),
            demoted: None,
            counts: BTreeMap::new(),
        }
    }

    pub(super) fn counts(&self) -> &BTreeMap<Fault, usize> {
        &self.counts
    }

    /// Injects each kind of fault, and ends with all managers in the quorum.
    pub(super) fn run_round(&mut self) {
        let mut faults = Fault::ROUND;
        faults.shuffle(&mut self.random);
        for fault in faults {
            let kept = self.random.random_range(1..MAX_ACTIVE);
            while self.active.len() > kept {
                self.repair_oldest();
            }
            self.inject(fault);

            // After a short pause, the next fault hits an election or a change of membership.
            thread::sleep(Duration::from_millis(self.random.random_range(0..4000)));
        }

        while !self.active.is_empty() {
            self.repair_oldest();
        }
        let votes = |node: &NodeLine| ["Leader", "Reachable"].contains(&node.manager.as_str());
        let voters = || self.cluster.nodes(0).into_iter().filter(votes).count();
        wait_for("all managers", voters, |count| *count == self.cluster.len());
    }

    fn inject(&mut self, fault: Fault) {
        let host = self.choose_host();
        let mut others: Vec<usize> = (0..self.cluster.len()).filter(|i| *i != host).collect();
        others.shuffle(&mut self.random);
        let coin = self.random.random_bool(0.5);

        match fault {
            Fault::Partition if coin => self.cluster.isolate(&[host]),
            Fault::Partition => self.cluster.isolate(&[host, others[0]]),
            Fault::OneWayCut if coin => self.cluster.cut_one_way(&[host], &others[..2]),
            Fault::OneWayCut => self.cluster.cut_one_way(&others[..2], &[host]),
            Fault::Freeze => self.cluster.host(host).freeze(),
            Fault::Kill => self.cluster.host_mut(host).kill_daemon(),
            Fault::PowerCut => self.cluster.host_mut(host).cut_power(),
            Fault::Blackout => {
                on_all(self.cluster, |host| {
                    if host.network().exists() {
                        host.cut_power();
                    }
                });
                on_all(self.cluster, Host::boot);
                self.active.retain(|(fault, _)| fault.is_in_network());
            }
            Fault::RoleChange => self.change_role(host),
        }

        if !matches!(fault, Fault::Blackout | Fault::RoleChange) {
            self.active.push((fault, host));
            self.log(&format!("{fault:?} of node{}", host + 1));
        } else if fault == Fault::Blackout {
            self.log("booted after a blackout");
        }
        *self.counts.entry(fault).or_default() += 1;
    }

    fn repair_oldest(&mut self) {
        let (fault, host) = self.active.remove(0);
        match fault {
            Fault::Partition | Fault::OneWayCut => {
                self.cluster.heal();
                self.active.retain(|(fault, _)| !fault.is_in_network());
            }
            Fault::Freeze => self.cluster.host(host).resume(),
            Fault::Kill => self.cluster.host_mut(host).start(),
            Fault::PowerCut => self.cluster.host_mut(host).boot(),
            Fault::Blackout | Fault::RoleChange => unreachable!("{fault:?} needs no repair"),
        }
        self.log(&format!("repaired {fault:?} of node{}", host + 1));
    }

    /// Returns the hosts whose daemons run.
    fn running(&self) -> Vec<usize> {
        let mut hosts: Vec<usize> = (0..self.cluster.len()).collect();
        for (fault, host) in &self.active {
            hosts.retain(|own| fault.is_in_network() || own != host);
        }
        hosts
    }

    /// Chooses a running host. Two of three faults go to the leader, if there is one.
    fn choose_host(&mut self) -> usize {
        let running = self.running();
        let any = running[usize::from(self.random.random::<u8>()) % running.len()];
        if self.random.random_ratio(1, 3) {
            return any;
        }

        let leads = |host: &usize| {
            let node = self.read_node(*host, *host);
            node.is_some_and(|node| node["ManagerStatus"]["Leader"] == true)
        };
        running.into_iter().find(leads).unwrap_or(any)
    }

    fn read_node(&self, via: usize, host: usize) -> Option<serde_json::Value> {
        let path = format!("/nodes/{}", self.node_ids[host]);
        let answer = api::send(&api::socket(self.cluster.host(via)), &path, None, TIMEOUT).ok()?;
        (answer.status == 200 && !answer.is_stale).then_some(answer.body)
    }

    /// Repairs other faults until the leader accepts the role. It then changes the members of Raft
    /// in the background, during the next faults.
    fn change_role(&mut self, chosen: usize) {
        let (host, role) = match self.demoted {
            Some(host) => (host, Role::Manager),
            None => (chosen, Role::Worker),
        };
        let attempt = || {
            let mut managers = self.running().into_iter();
            let is_accepted = managers.any(|via| self.request_role(via, host, role));
            if !is_accepted && !self.active.is_empty() {
                self.repair_oldest();
            }
            is_accepted
        };
        wait_for("the new role", attempt, |is_accepted| *is_accepted);

        self.demoted = (role == Role::Worker).then_some(host);
        self.log(&format!("node{} becomes a {}", host + 1, role.word()));
    }

    fn request_role(&self, via: usize, host: usize, role: Role) -> bool {
        let Some(mut node) = self.read_node(via, host) else {
            return false;
        };
        if node["Spec"]["Role"] == role.word() {
            return true;
        }

        node["Spec"]["Role"] = role.word().into();
        let (id, version) = (&self.node_ids[host], &node["Version"]["Index"]);
        let path = format!("/nodes/{id}/update?version={version}");
        let socket = api::socket(self.cluster.host(via));
        api::send(&socket, &path, Some(&node["Spec"]), TIMEOUT).is_ok_and(|own| own.status == 200)
    }

    fn log(&self, event: &str) {
        eprintln!("{:.3?} {event}", self.began.elapsed());
    }
}
