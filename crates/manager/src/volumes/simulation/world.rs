//! Four nodes and a leader that runs the real state, planner and replicator.

use std::{
    collections::{BTreeMap, VecDeque},
    env, mem,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    NodeId, RaftId, ServiceId, Timestamp, Version,
    format::FeatureLevel,
    object::{ManagerStatus, Replication, Volume},
    spec::{Availability, ServiceSpec},
    wire::LeaseRequest,
};

use super::{agent::Host, disk::Data, ledger::Ledger, points::Points, project::FILES};
use crate::{
    planner::Planner,
    testing,
    volumes::{
        protection::forecast::failover_obstacles,
        replicas::{
            jobs::{Answer, Call},
            replicator::{Proposal, Replicator},
            request::{FailoverError, FailoverPlan},
            tracker::Now,
        },
    },
};

/// A lease request or its grant, on its way.
pub(super) struct Message {
    pub(super) due: u32,
    pub(super) node: NodeId,
    pub(super) run: u32,
    pub(super) request: LeaseRequest,
}

/// The memory that is lost with the leadership.
#[derive(Default)]
pub(super) struct Leader {
    /// There is no quorum before this tick.
    pub(super) since: u32,
    pub(super) replicator: Replicator,
    pub(super) requests: Vec<Message>,
    planner: Planner,
    /// Proposals that have timed out, with the tick at which they are committed after all.
    pub(super) late: Vec<(u32, Proposal)>,
    pub(super) jobs: BTreeMap<u64, (VecDeque<Call>, Vec<Answer>)>,
}

pub(super) struct World {
    pub(super) state: State,
    pub(super) tick: u32,
    /// How far the wall clock was set forward.
    pub(super) skipped: Duration,
    /// The volumes of the database.
    pub(super) names: &'static [&'static str],
    /// The number of copies that later deployments request.
    pub(super) copies: u8,
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) leader: Leader,
    pub(super) ledgers: BTreeMap<String, Ledger>,
    /// The content of the backup target, by volume and ID.
    pub(super) backups: BTreeMap<(String, String), Data>,
    /// A user has overruled the managers, so copies may be left that only a user can clear up.
    pub(super) has_overrides: bool,
    /// When a user last chose the data of a single volume, which may not match the others.
    pub(super) separated_at: Option<u32>,
    /// The obstacles to automatic failover in the plan of the last deployment.
    pub(super) promise: Option<BTreeMap<String, String>>,
    pub(super) points: Points,
    pub(super) rng: StdRng,
    pub(super) has_faults: bool,
    pub(super) automatic_failovers: u32,
    pub(super) answer: Option<Result<FailoverPlan, FailoverError>>,
    pub(super) grants: Vec<Message>,
    /// The calls that were under way when their jobs were cancelled.
    pub(super) strays: Vec<Call>,
}

impl World {
    /// Returns a cluster in which `spec` runs and its replicas are current.
    pub(super) fn new(seed: u64, names: &'static [&'static str], spec: ServiceSpec) -> Self {
        let mut world = Self {
            state: State::default(),
            tick: 0,
            skipped: Duration::ZERO,
            names,
            copies: 2,
            hosts: BTreeMap::new(),
            leader: Leader::default(),
            ledgers: BTreeMap::new(),
            backups: BTreeMap::new(),
            has_overrides: false,
            separated_at: None,
            promise: None,
            points: Points::default(),
            rng: StdRng::seed_from_u64(seed),
            has_faults: false,
            automatic_failovers: 0,
            answer: None,
            grants: Vec::new(),
            strays: Vec::new(),
        };

        let mut changes = testing::cluster_changes();
        for number in 1..=4 {
            let mut node = testing::node(number);
            node.description.extensions.feature_level = FeatureLevel::CURRENT;
            node.manager = Some(ManagerStatus {
                raft: RaftId(number.into()),
                addr: String::new(),
            });
            world.hosts.insert(node.id, Host::default());
            changes.push(Change::CreateNode(Box::new(node)));
        }
        assert!(world.commit(changes));

        world.change_leader(0);
        world.deploy(spec);
        world.run(15);
        world
    }

    /// Each leader's monotonic clock has another origin.
    pub(super) fn now(&self) -> Now {
        Now {
            steady: Timestamp::from_unix(i64::from(self.tick) - i64::from(self.leader.since), 0),
            wall: Timestamp::from_unix(1000 + i64::from(self.tick), 0).after(self.skipped),
        }
    }

    pub(super) fn host(&mut self, node: NodeId) -> &mut Host {
        self.hosts.get_mut(&node).unwrap()
    }

    pub(super) fn ledger(&mut self, name: &str) -> &mut Ledger {
        self.ledgers
            .entry(name.to_owned())
            .or_insert_with(Ledger::new)
    }

    /// Returns the time of the database's last write.
    pub(super) fn last_write(&self) -> u32 {
        self.ledgers[self.names[0]].last_write()
    }

    pub(super) fn names_of(&self, service: &str) -> &'static [&'static str] {
        if service == "db" { self.names } else { FILES }
    }

    pub(super) fn volume(&self) -> &Volume {
        self.state.volume(self.names[0]).unwrap()
    }

    pub(super) fn home(&self) -> NodeId {
        self.volume().body.home.unwrap()
    }

    pub(super) fn record(&self) -> &Replication {
        self.volume().extensions.replication.as_ref().unwrap()
    }

    pub(super) fn has_leader(&self) -> bool {
        self.tick >= self.leader.since
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.tick >= self.leader.since.max(self.hosts[&node].silent_until)
    }

    pub(super) fn happens(&mut self, probability: f64) -> bool {
        self.has_faults && self.rng.random_bool(probability)
    }

    pub(super) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.rng.random_range(0..choices.len())].clone()
    }

    /// Returns the current tick, or sometimes one that is up to `limit` later.
    pub(super) fn delayed(&mut self, limit: u32) -> u32 {
        let delay = if self.happens(0.2) {
            self.rng.random_range(1..=limit)
        } else {
            0
        };
        self.tick + delay
    }

    pub(super) fn commit(&mut self, changes: Vec<Change>) -> bool {
        if env::var_os("SHOAL_TRACE").is_some() {
            for change in &changes {
                println!("{} {change:?}", self.tick);
            }
        }

        let (version, at) = (Version(self.state.version().0 + 1), self.now().wall);
        let Ok((_, changed)) = self.state.apply(version, &Command { at, changes }) else {
            return false;
        };
        for change in &changed {
            self.leader.planner.observe(change);
        }
        true
    }

    /// Creates or updates a service, and notes what the plan has promised.
    pub(super) fn deploy(&mut self, spec: ServiceSpec) {
        let spec = Box::new(spec);
        let change = match self.state.service_named(&spec.name) {
            Some(old) => Change::UpdateServiceSpec {
                id: old.id,
                version: old.meta.version,
                spec,
            },
            None => Change::CreateService {
                id: ServiceId::from_random(self.rng.random()),
                spec,
            },
        };
        assert!(self.commit(vec![change]));

        let services = ["db", "web"].map(str::to_owned);
        let groups = crate::DryRun::new(&self.state).groups(&services);
        self.promise = Some(failover_obstacles(&self.state, &services, &groups));
    }

    pub(super) fn edit_service(&mut self, name: &str, edit: impl FnOnce(&mut ServiceSpec)) {
        let mut spec = self.state.service_named(name).unwrap().spec.clone();
        edit(&mut spec);
        self.deploy(spec);
    }

    pub(super) fn set_availability(&mut self, id: NodeId, availability: Availability) {
        let node = self.state.node(&id).unwrap();
        let (version, mut spec) = (node.meta.version, node.spec.clone());
        spec.availability = availability;
        self.commit(vec![Change::UpdateNodeSpec { id, version, spec }]);
    }

    /// Replaces the managers with those of a backup.
    pub(super) fn restore_managers(&mut self, backup: State) {
        (self.state, self.promise, self.has_overrides) = (backup, None, true);
        self.change_leader(2);
        self.strays.clear();
    }

    pub(super) fn force_new_cluster(&mut self) {
        let mut cluster = Box::new((**self.state.cluster().unwrap()).clone());
        cluster.epoch += 1;
        let version = cluster.meta.version;
        assert!(self.commit(vec![Change::UpdateCluster { version, cluster }]));
        self.change_leader(2);
    }

    /// Notes that a user has chosen other data for the volume, and has stopped its former writer.
    pub(super) fn give_up_data(&mut self, name: &str) {
        self.ledger(name).allowed_loss = u32::MAX;
        (self.has_overrides, self.separated_at) = (true, Some(self.tick));
        for host in self.hosts.values_mut() {
            host.kill_users_of(name);
        }
    }

    pub(super) fn change_leader(&mut self, election: u32) {
        let old = mem::take(&mut self.leader);
        self.strays.extend(
            old.jobs
                .into_values()
                .filter_map(|(mut calls, _)| calls.pop_front()),
        );
        self.leader.since = self.tick + election;
        self.leader.planner = Planner::new(&self.state);
    }

    pub(super) fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.tick += 1;
            for number in 1..=4 {
                self.step_host(testing::node_id(number));
            }

            let strays = mem::take(&mut self.strays);
            if self.has_leader() {
                self.replicate();
                self.run_jobs();
                self.run_transfers();
                self.run_operations();
                self.advance_project_restore();
                self.plan();
            }
            for call in strays {
                drop(self.call(&call));
            }

            let tick = self.tick;
            for grant in self.grants.extract_if(.., |grant| grant.due <= tick) {
                let host = self.hosts.get_mut(&grant.node).unwrap();
                if host.run == grant.run {
                    host.accept(&grant.request, tick);
                }
            }
        }
    }

    pub(super) fn plan(&mut self) {
        let now = self.now().wall;
        let plan = self
            .leader
            .planner
            .decide(&self.state, Vec::new(), now, &mut self.rng);
        for command in plan.commands {
            assert!(self.commit(command.changes));
        }
    }
}
