//! Four nodes and a leader that runs the real state, planner and replicator.

use std::{
    collections::{BTreeMap, VecDeque},
    mem,
    time::Duration,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    NodeId, RaftId, Timestamp, Version,
    format::FeatureLevel,
    object::{ManagerStatus, Replication, Volume},
    spec::{Mount, MountKind, ServiceMode, ServiceSpec},
    wire::{LeaseRequest, ReplicaRequest},
};

use super::{agent::Host, ledger::Ledger};
use crate::{
    planner::Planner,
    testing,
    volumes::{
        self,
        replicas::{
            jobs::{Answer, Call, Fault},
            replicator::{Proposal, Replicator},
            request::{FailoverError, FailoverPlan},
            tracker::Now,
        },
    },
};

const MAX_LOSS: u32 = 20;
/// The length of a lease on the slowest clock.
const LONGEST_LEASE: u32 = 25;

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
    late: Vec<(u32, Proposal)>,
    jobs: BTreeMap<u64, (VecDeque<Call>, Vec<Answer>)>,
}

pub(super) struct World {
    pub(super) state: State,
    pub(super) tick: u32,
    /// How far the wall clock was set forward.
    pub(super) skipped: Duration,
    pub(super) names: &'static [&'static str],
    pub(super) hosts: BTreeMap<NodeId, Host>,
    pub(super) leader: Leader,
    pub(super) ledger: Ledger,
    pub(super) rng: StdRng,
    pub(super) has_faults: bool,
    pub(super) automatic_failovers: u32,
    pub(super) answer: Option<Result<FailoverPlan, FailoverError>>,
    grants: Vec<Message>,
    /// The calls that were under way when their jobs were cancelled.
    strays: Vec<Call>,
}

/// Returns a service whose volumes have the options `copies` and `failover`.
pub(super) fn spec(names: &[&str], copies: u8, failover: &str) -> ServiceSpec {
    let mut options = vec![("copies", copies.to_string())];
    if copies > 1 {
        options.extend([
            ("every", "5s".to_owned()),
            ("failover", failover.to_owned()),
        ]);
    }
    if failover == "auto" {
        options.push(("max-loss", format!("{MAX_LOSS}s")));
    }

    let mut spec = testing::service_spec("db", ServiceMode::Replicated { replicas: 1 });
    spec.task.restart.delay = Duration::ZERO;
    for name in names {
        let labels = options
            .iter()
            .map(|(key, value)| (format!("shoal.protect.{key}"), value.clone()));
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Volume {
                name: (*name).to_owned(),
                no_copy: false,
                labels: labels.collect(),
                driver_options: BTreeMap::new(),
                subpath: String::new(),
            },
            target: format!("/{name}").into(),
            read_only: false,
        });
    }
    spec
}

impl World {
    /// Returns a cluster in which `spec` runs and its replicas are current.
    pub(super) fn new(seed: u64, names: &'static [&'static str], spec: ServiceSpec) -> Self {
        let mut world = Self {
            state: State::default(),
            tick: 0,
            skipped: Duration::ZERO,
            names,
            hosts: BTreeMap::new(),
            leader: Leader::default(),
            ledger: Ledger::new(),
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
        let (id, spec) = (testing::service_id(1), Box::new(spec));
        changes.push(Change::CreateService { id, spec });
        assert!(world.commit(changes));

        world.change_leader(0);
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

    pub(super) fn volume(&self) -> &Volume {
        self.state.volume(self.names[0]).unwrap()
    }

    pub(super) fn home(&self) -> NodeId {
        self.volume().body.home.unwrap()
    }

    pub(super) fn record(&self) -> &Replication {
        self.volume().extensions.replication.as_ref().unwrap()
    }

    pub(super) fn is_connected(&self, node: NodeId) -> bool {
        self.tick >= self.leader.since.max(self.hosts[&node].silent_until)
    }

    pub(super) fn happens(&mut self, probability: f64) -> bool {
        self.has_faults && self.rng.random_bool(probability)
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
        let (version, at) = (Version(self.state.version().0 + 1), self.now().wall);
        let Ok((_, changed)) = self.state.apply(version, &Command { at, changes }) else {
            return false;
        };
        for change in &changed {
            self.leader.planner.observe(change);
        }
        true
    }

    pub(super) fn update(&mut self, spec: ServiceSpec) {
        let service = self.state.service_named("db").unwrap();
        let (id, version, spec) = (service.id, service.meta.version, Box::new(spec));
        assert!(self.commit(vec![Change::UpdateServiceSpec { id, version, spec }]));
    }

    pub(super) fn start_move(&mut self, to: NodeId) -> bool {
        let (id, now) = (self.volume().id, self.now().wall);
        let changes = volumes::move_volume(&self.state, self.names[0], to, id, now);
        changes.is_ok_and(|changes| self.commit(changes))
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
            if self.tick >= self.leader.since {
                self.replicate();
                self.run_jobs();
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

    fn plan(&mut self) {
        for transfer in volumes::transfers(&self.state) {
            assert!(transfer.volumes.iter().all(|volume| volume.is_replicated));
            if !self.happens(0.5) {
                self.commit(vec![transfer.succeeded()]);
            }
        }

        let now = self.now().wall;
        let plan = self
            .leader
            .planner
            .decide(&self.state, Vec::new(), now, &mut self.rng);
        for command in plan.commands {
            assert!(self.commit(command.changes));
        }
    }

    /// Makes the same calls as a pass of the leader's loop.
    fn replicate(&mut self) {
        let (tick, now) = (self.tick, self.now());
        let leader = &mut self.leader;
        let mut requests: Vec<_> = leader.requests.extract_if(.., |r| r.due <= tick).collect();
        requests.retain(|request| self.hosts[&request.node].run == request.run);
        leader.replicator.observe(&self.state, now.steady);
        for message in &requests {
            leader
                .replicator
                .request_lease(message.node, &message.request, now.steady);
        }

        let plan = leader.replicator.decide(&self.state, now);
        let jobs = plan.jobs.into_iter();
        leader
            .jobs
            .extend(jobs.map(|(id, calls)| (id, (calls.into(), Vec::new()))));
        for proposal in plan.proposals {
            let due = self.delayed(6);
            self.leader.late.push((due, proposal));
        }
        let due: Vec<_> = self
            .leader
            .late
            .extract_if(.., |(due, _)| *due <= tick)
            .collect();
        for (_, proposal) in due {
            self.commit_proposal(proposal);
        }

        self.leader.replicator.observe(&self.state, now.steady);
        for mut message in requests {
            let granted =
                self.leader
                    .replicator
                    .grant(&self.state, message.node, &message.request, now);
            if granted.len() == message.request.volumes.len() {
                message.due = self.delayed(40);
                self.grants.push(message);
            }
        }
    }

    fn commit_proposal(&mut self, proposal: Proposal) {
        let is_committed = !proposal.changes.is_empty() && self.commit(proposal.changes);
        if let (true, Some(Ok(plan))) = (is_committed, &proposal.failover) {
            let (tick, host) = (self.tick, self.hosts.get_mut(&plan.from).unwrap());
            let loss = match (proposal.request, host.is_flushed) {
                (Some(_), _) => u32::MAX,
                (None, true) => 0,
                (None, false) => MAX_LOSS + LONGEST_LEASE,
            };
            self.ledger.allowed_loss = self.ledger.allowed_loss.max(loss);
            self.automatic_failovers += u32::from(proposal.request.is_none());

            // The command tells the user to do this.
            if proposal.request.is_some() && !plan.is_fenced {
                host.power_off(tick + 5);
            }
        }
        if proposal.request.is_some() {
            self.answer = proposal.failover;
        }
    }

    fn run_jobs(&mut self) {
        let now = self.now().steady;
        'jobs: for (id, (mut calls, mut answers)) in mem::take(&mut self.leader.jobs) {
            if self
                .leader
                .replicator
                .pending()
                .all(|pending| pending != id)
            {
                self.strays.extend(calls.pop_front());
                continue;
            }

            while !self.happens(0.25) {
                let outcome = match calls.pop_front().map(|call| self.call(&call)) {
                    Some(Ok(answer)) => {
                        answers.extend(answer);
                        continue;
                    }
                    Some(Err(fault)) => Err(fault),
                    None => Ok(answers),
                };
                self.leader.replicator.finish(id, outcome, now);
                continue 'jobs;
            }
            self.leader.jobs.insert(id, (calls, answers));
        }
    }

    fn call(&mut self, call: &Call) -> Result<Option<Answer>, Fault> {
        match call {
            Call::Ask(node, request) => self.ask(*node, request, None),
            Call::Relay([(from, send), (to, receive)]) => {
                self.ask(*from, send, None)?;
                self.ask(*to, receive, Some(*from))
            }
            Call::Fetch(..) => Ok(None),
        }
    }

    fn ask(
        &mut self,
        node: NodeId,
        request: &ReplicaRequest,
        sender: Option<NodeId>,
    ) -> Result<Option<Answer>, Fault> {
        let fault = |message: &str, is_reported| Fault {
            node,
            message: message.to_owned(),
            is_reported,
        };
        if self.tick < self.hosts[&node].silent_until {
            return Err(fault("unreachable", false));
        }

        let mut offered = BTreeMap::new();
        if let (Some(sender), ReplicaRequest::Receive { name, .. }) = (sender, request) {
            // Only the last volume fails, so that the replica has a part of the round.
            if self.tick < self.hosts[&node].full_until && self.names.ends_with(&[name.as_str()]) {
                return Err(fault("disk full", true));
            }
            offered.clone_from(&self.host(sender).disk.image(name).snapshots);
        }

        let now = self.now().wall;
        let host = self.host(node);
        let result = host
            .disk
            .execute(request, &offered, host.task.is_some(), now);
        if self.happens(0.02) {
            return Err(fault("the answer was lost", false));
        }
        result.map_err(|message| fault(message, true))
    }
}
