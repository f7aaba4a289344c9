//! Root rotations while daemons crash, networks split, leaders change, messages are delayed and nodes join.
//!
//! The state and the leader's decisions are real. A root is one byte, and a connection succeeds if each end trusts the root
//! that signed the other's certificate. At every tick, each member must be able to connect to each manager. After the
//! faults end, the rotation must finish, and every node must trust only the new root.

use std::net::IpAddr;

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_manager::for_simulation::{advance_rotation, required_roots};
use shoal_raft_store::{Change, Command, State};
use shoal_transport::ca;
use shoal_types::{
    ClusterId, NodeId, Timestamp, Version,
    object::{Cluster, RootRotation, Trust},
};

use crate::cluster;

/// The number of ticks with faults, and the number of ticks that the swarm then has to converge.
const CHAOS: u32 = 600;
const RECOVERY: u32 = 200;
/// The longest crash, partition or delay, in ticks.
const MAX_FAULT: u32 = 40;
const MANAGERS: usize = 3;
const MAX_HOSTS: usize = 7;
/// The number of distinct roots. It is small, so that rotations often return to an earlier root.
const ROOTS: u8 = 3;

/// A bug in the code around the decisions, which the invariants must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutant {
    /// A former leader issues certificates without confirming its leadership.
    StaleLeader,
    /// A node reports its roots before it saves them.
    ReportBeforeSave,
    /// The leader does not wait for nodes that are offline.
    SkipOffline,
}

impl Mutant {
    pub const ALL: [Self; 3] = [Self::StaleLeader, Self::ReportBeforeSave, Self::SkipOffline];
}

/// A broken invariant.
#[derive(Debug)]
pub struct Violation {
    pub seed: u64,
    pub tick: u32,
    pub detail: String,
}

/// Trusted roots, starting with the one that signed the node's certificate.
type Roots = Vec<u8>;

#[derive(Debug)]
struct Host {
    id: NodeId,
    saved: Roots,
    /// The fingerprints in the last assignments that arrived.
    required: Vec<String>,
    /// The response to a renewal, and the tick at which it is saved.
    renewal: Option<(Roots, u32)>,
    down_until: u32,
    partitioned_until: u32,
}

impl Host {
    fn is_online(&self, now: u32) -> bool {
        now >= self.down_until && now >= self.partitioned_until
    }

    fn accepts(&self, other: &Self) -> bool {
        self.saved.contains(&other.saved[0])
    }
}

struct World {
    rng: StdRng,
    now: u32,
    mutant: Option<Mutant>,
    state: State,
    leader: Option<usize>,
    /// The roots in the state of the last leader that was deposed.
    stale: Option<Roots>,
    hosts: Vec<Host>,
    rotations: u32,
}

/// Runs one seed, and returns the number of rotations.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Result<u32, Violation> {
    let mut world = World {
        rng: StdRng::seed_from_u64(seed),
        now: 0,
        mutant,
        state: State::default(),
        leader: None,
        stale: None,
        hosts: Vec::new(),
        rotations: 0,
    };
    let trust = Trust {
        root_certificate: vec![0],
        ..Trust::default()
    };
    let founded = Cluster::new(ClusterId::from_random([1; 17]), trust);
    world.commit(Change::CreateCluster(Box::new(founded)));
    for _ in 0..MANAGERS {
        world.join();
    }
    for tick in 0..CHAOS + RECOVERY {
        world.now = tick;
        world.tick();
        let is_last = tick == CHAOS + RECOVERY - 1;
        let problem = world.lockout();
        if let Some(detail) = problem.or_else(|| is_last.then(|| world.divergence())?) {
            return Err(Violation { seed, tick, detail });
        }
    }
    Ok(world.rotations)
}

fn fingerprints(roots: &[u8]) -> Vec<String> {
    roots.chunks(1).map(ca::fingerprint).collect()
}

impl World {
    fn cluster(&self) -> &Cluster {
        self.state.cluster().expect("the first change created it")
    }

    fn roots(&self) -> Roots {
        self.cluster().trusted_roots().concat()
    }

    fn fault(&mut self, one_in: u32) -> bool {
        self.now < CHAOS && self.rng.random_ratio(1, one_in)
    }

    fn commit(&mut self, change: Change) {
        let command = Command {
            at: Timestamp::EPOCH,
            changes: vec![change],
        };
        let version = Version(self.state.version().0 + 1);
        let applied = self.state.apply(version, &command);
        applied.expect("each change is based on the newest state");
    }

    fn tick(&mut self) {
        self.inject_fault();
        self.elect();
        if self.leader.is_some() {
            self.lead();
        }
        for index in 0..self.hosts.len() {
            self.run_host(index);
        }
    }

    fn inject_fault(&mut self) {
        let index = self.rng.random_range(0..self.hosts.len());
        let until = self.now + self.rng.random_range(1..MAX_FAULT);
        if self.fault(30) {
            let host = &mut self.hosts[index];
            (host.down_until, host.renewal) = (until, None);
        } else if self.fault(25) {
            self.hosts[index].partitioned_until = until;
        }
    }

    fn elect(&mut self) {
        let online = (0..MANAGERS).filter(|index| self.hosts[*index].is_online(self.now));
        let online: Vec<usize> = online.collect();
        let has_quorum = online.len() * 2 > MANAGERS;
        match self.leader {
            Some(leader) if has_quorum && online.contains(&leader) => {}
            Some(_) => (self.leader, self.stale) = (None, Some(self.roots())),
            None => self.leader = has_quorum.then(|| online[0]),
        }
    }

    fn lead(&mut self) {
        if self.mutant == Some(Mutant::SkipOffline) {
            for index in 0..self.hosts.len() {
                if !self.hosts[index].is_online(self.now) {
                    self.report(index, &self.roots());
                }
            }
        }
        let change = advance_rotation(&self.state, &mut self.rng);
        // A node may join between the decision and its commit.
        if self.hosts.len() < MAX_HOSTS && self.fault(if change.is_some() { 8 } else { 200 }) {
            self.join();
        }
        match change {
            // A leader may fail before its change commits.
            Some(change) => {
                if !self.fault(3) {
                    self.commit(change);
                }
            }
            None => self.start_rotation(),
        }
    }

    fn start_rotation(&mut self) {
        if self.cluster().extensions.root_rotation.is_some() || !self.fault(10) {
            return;
        }
        let mut cluster = Box::new(self.cluster().clone());
        let next = (cluster.trust.root_certificate[0] + self.rng.random_range(1..ROOTS)) % ROOTS;
        let (next, key) = (vec![next], vec![next]);
        cluster.extensions.root_rotation = Some(RootRotation::Distributing { next, key });
        let version = cluster.meta.version;
        self.commit(Change::UpdateCluster { version, cluster });
        self.rotations += 1;
    }

    fn join(&mut self) {
        let (id, index) = (NodeId::from_random(self.rng.random()), self.hosts.len());
        let manager = (index < MANAGERS).then_some(index);
        let node = cluster::node(id, index, manager, IpAddr::from([10, 0, 0, 1]));
        self.commit(Change::CreateNode(Box::new(node)));
        self.hosts.push(Host {
            id,
            saved: self.roots(),
            required: Vec::new(),
            renewal: None,
            down_until: 0,
            partitioned_until: 0,
        });
    }

    fn report(&mut self, index: usize, roots: &[u8]) {
        let (id, reported) = (self.hosts[index].id, fingerprints(roots));
        let known = &self
            .state
            .node(&id)
            .expect("no node is removed")
            .description;
        if known.extensions.trusted_roots != reported {
            let mut description = Box::new(known.clone());
            description.extensions.trusted_roots = reported;
            self.commit(Change::SetNodeDescription { id, description });
        }
    }

    fn run_host(&mut self, index: usize) {
        let (now, host) = (self.now, &mut self.hosts[index]);
        if let Some((roots, _)) = host.renewal.take_if(|(_, at)| now >= *at) {
            host.saved = roots;
        }
        // Nodes run at different speeds.
        if !host.is_online(now) || self.leader.is_none() || self.rng.random_ratio(2, 3) {
            return;
        }
        if !self.fault(3) {
            self.hosts[index].required = required_roots(self.cluster());
        }
        let host = &self.hosts[index];
        let is_outdated = !host.required.is_empty() && host.required != fingerprints(&host.saved);
        let is_idle = host.renewal.is_none();
        let reported = match &host.renewal {
            Some((roots, _)) if self.mutant == Some(Mutant::ReportBeforeSave) => roots.clone(),
            _ => host.saved.clone(),
        };
        if !self.fault(3) {
            self.report(index, &reported);
        }
        // Certificates also become due for renewal without a rotation.
        if is_idle && (is_outdated || self.fault(20)) && !self.fault(4) {
            let is_stale = self.mutant == Some(Mutant::StaleLeader) && self.fault(4);
            let stale = self.stale.clone().filter(|_| is_stale);
            let roots = stale.unwrap_or_else(|| self.roots());
            let longest = if self.fault(5) { MAX_FAULT } else { 3 };
            let at = now + self.rng.random_range(1..longest);
            self.hosts[index].renewal = Some((roots, at));
        }
    }

    fn lockout(&self) -> Option<String> {
        self.hosts[..MANAGERS].iter().find_map(|manager| {
            let mut hosts = self.hosts.iter();
            let host = hosts.find(|host| !host.accepts(manager) || !manager.accepts(host))?;
            Some(format!("{host:?} cannot connect to {manager:?}"))
        })
    }

    fn divergence(&self) -> Option<String> {
        let (cluster, roots) = (self.cluster(), self.roots());
        let is_converged = cluster.extensions.root_rotation.is_none()
            && self.hosts.iter().all(|host| host.saved == roots);
        (!is_converged)
            .then(|| format!("the rotation did not finish: {cluster:?}, {:?}", self.hosts))
    }
}
