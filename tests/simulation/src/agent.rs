//! An agent on a modelled kernel. It runs the real pass, task machine and outbox, as `agent`, `session` and `task::worker`
//! do in a daemon.

mod router;
mod session;
mod worker;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use rand::{RngExt, seq::IndexedRandom};
use shoal_backoff::Backoff;
use shoal_node_agent::{
    datapath::NetworkState,
    for_simulation::{
        Effect, Nodes, Outbox, Progress, View, WorkerView, desired, gone, pass, with_own_statuses,
    },
};
use shoal_types::{
    Generation, TaskId, TaskState, TaskStatus, Timestamp,
    object::{NodeDescription, Task},
    wire::Assignments,
};

pub(crate) use self::router::Router;
use crate::{
    kernel::Phase,
    mutants::Mutant,
    world::{Event, What, World},
};

const BACKOFF: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(8));
const RESYNC: Duration = Duration::from_secs(15);
/// The number of consecutive failures of an effect after which the task fails.
const ATTEMPTS: u32 = 8;
const EFFECT_RETRY: Duration = Duration::from_millis(200);

/// A rebooted node that reaches no manager restarts its tasks after this time. It is shorter than
/// in a real daemon, so that it expires before the faults end.
const ALONE_AFTER: Duration = Duration::from_secs(4);
/// Writes reach the disk within this time. A power cut may lose newer ones.
const WRITEBACK: Duration = Duration::from_secs(5);

/// An agent's persistent state.
#[derive(Clone, Default)]
struct Records {
    set: Option<Arc<Assignments>>,
    ended: BTreeMap<TaskId, TaskStatus>,
}

pub(crate) struct Agent {
    saved: Records,
    /// The time of the last flush, and the records that it made durable.
    flushed: (Timestamp, Records),
    /// Whether the records were written since the last boot.
    is_of_this_boot: bool,
    // The remaining fields are in memory.
    pub(crate) assignments: Option<Arc<Assignments>>,
    /// The assignments came from a manager, not from the saved records.
    is_confirmed: bool,
    progress: Progress,
    workers: BTreeMap<TaskId, Worker>,
    outbox: Outbox,
    session: Option<Session>,
    backoff: Backoff,
    preferred: Option<usize>,
    moved: bool,
    pass_scheduled: bool,
    /// The operator has made the node leave the swarm.
    pub(crate) left: bool,
    /// The highest generation that the agent has received, or that an earlier agent has saved.
    pub(crate) newest: Generation,
}

struct Session {
    stream: u64,
    period: Option<Duration>,
    /// The last description that was sent in this session.
    described: Option<NodeDescription>,
}

struct Worker {
    wanted: Option<Arc<Task>>,
    task: Arc<Task>,
    status: TaskStatus,
    busy: Option<Busy>,
    failures: u32,
}

struct Busy {
    token: u64,
    what: Work,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    Prepare,
    Start,
    Stop,
    /// The delay after a failure.
    Pause,
}

impl Agent {
    pub(crate) fn new() -> Self {
        Self {
            saved: Records::default(),
            flushed: (Timestamp::EPOCH, Records::default()),
            is_of_this_boot: false,
            assignments: None,
            is_confirmed: false,
            progress: Progress::default(),
            workers: BTreeMap::new(),
            outbox: Outbox::default(),
            session: None,
            backoff: Backoff::new(BACKOFF.0, BACKOFF.1),
            preferred: None,
            moved: false,
            pass_scheduled: false,
            left: false,
            newest: Generation(0),
        }
    }

    pub(crate) fn crash(&mut self) {
        // Forget assignments that were received but not saved. The agent has not acted on them.
        let saved = self.saved.set.as_ref();
        *self = Self {
            newest: saved.map_or(Generation(0), |set| set.generation),
            saved: std::mem::take(&mut self.saved),
            flushed: std::mem::take(&mut self.flushed),
            is_of_this_boot: self.is_of_this_boot,
            left: self.left,
            ..Self::new()
        };
    }

    /// Simulates a power cut. With `unflushed`, records that were not flushed are lost.
    pub(crate) fn lose_power(&mut self, unflushed: bool) {
        self.is_of_this_boot = false;
        if unflushed {
            self.saved = self.flushed.1.clone();
            let set = self.saved.set.as_ref();
            self.newest = set.map_or(Generation(0), |set| set.generation);
        }
    }

    /// Makes the saved assignments unreadable.
    pub(crate) fn lose_records(&mut self) {
        self.saved.set = None;
        self.newest = Generation(0);
    }

    fn save(&mut self, set: &Assignments, now: Timestamp) {
        if now.since(self.flushed.0) > WRITEBACK {
            self.flushed = (now, self.saved.clone());
        }
        let own = |task: &TaskId| Some(self.workers.get(task)?.status.clone());
        self.saved.set = Some(Arc::new(with_own_statuses(set, own)));
        let ended = &mut self.saved.ended;
        ended.retain(|id, _| set.tasks.iter().any(|task| task.id == *id));
        self.is_of_this_boot = true;
    }
}

impl World {
    fn agent(&mut self, host: usize) -> &mut Agent {
        &mut self.hosts[host].agent
    }

    pub(crate) fn agent_starts(&mut self, host: usize) {
        let agent = self.agent(host);
        if let Some(saved) = &agent.saved.set {
            agent.assignments = Some(saved.clone());
            agent.progress = Progress::new(Some(saved.clone()), !agent.is_of_this_boot);
            if !agent.is_of_this_boot {
                self.later(host, ALONE_AFTER, What::Alone);
            }
            self.schedule_agent_pass(host);
        }
        self.later(host, RESYNC, What::Resync);
        let pause = self.between(0, 100_000);
        self.later(host, pause, What::Dial);
    }

    /// Restarts the saved tasks, because no manager has responded since the reboot.
    pub(crate) fn goes_on_alone(&mut self, host: usize) {
        let agent = self.agent(host);
        let Some(set) = agent
            .assignments
            .clone()
            .filter(|set| agent.progress.is_holding(set))
        else {
            return;
        };
        agent.progress.run_offline();
        // The node cannot know whether these tasks have been replaced.
        self.witness.doubt(set.tasks.iter().map(|task| task.id));
        self.note(|| format!("host {host} resumes without a manager"));
        self.schedule_agent_pass(host);
    }

    // The agent's pass, which updates networks before tasks.

    pub(crate) fn schedule_agent_pass(&mut self, host: usize) {
        if !std::mem::replace(&mut self.agent(host).pass_scheduled, true) {
            let pause = self.effect(200, 2_000, host);
            self.later(host, pause, What::AgentPass);
        }
    }

    /// Returns a random duration for an effect, scaled by the host's slowness.
    fn effect(&mut self, from: u64, to: u64, host: usize) -> Duration {
        let slow = self.hosts[host].slow;
        self.between(from, to) * slow
    }

    pub(crate) fn network_retry(&mut self, host: usize) {
        if self.agent(host).progress.retry_after().is_some() {
            self.schedule_agent_pass(host);
        }
    }

    pub(crate) fn agent_resync(&mut self, host: usize) {
        self.agent(host).progress.resync();
        self.schedule_agent_pass(host);
        self.later(host, RESYNC, What::Resync);
    }

    pub(crate) fn agent_pass(&mut self, host: usize) {
        let networks_fail = self.hiccups && self.rng.random_ratio(1, 60);
        let agent = self.agent(host);
        agent.pass_scheduled = false;
        let Some(set) = agent.assignments.clone() else {
            return;
        };
        let mut late = None;
        let mut is_partial = true;
        while is_partial {
            let effects = self.plan(host, &set);
            is_partial = matches!(effects.last(), Some(Effect::ReservePorts(_)));
            for effect in effects {
                match effect {
                    Effect::ApplyNetworks { networks, .. }
                        if self.is(Mutant::StopBeforeRemoval) =>
                    {
                        late = Some(networks);
                    }
                    effect => self.execute(host, effect, networks_fail),
                }
            }
        }
        // With this mutant, networks are updated after tasks instead of before them.
        if let Some(networks) = late.filter(|late| *late != self.hosts[host].kernel.tables) {
            if self.rng.random_ratio(1, 2) {
                self.schedule_agent_pass(host);
            } else {
                self.hosts[host].kernel.tables = networks;
            }
        }
    }

    fn plan(&self, host: usize, set: &Arc<Assignments>) -> Vec<Effect> {
        let agent = &self.hosts[host].agent;
        let workers = agent.workers.iter().map(|(id, worker)| {
            let view = WorkerView {
                task: worker.task.clone(),
                desired: worker.wanted.as_ref().map(|task| task.desired),
                state: worker.status.state,
                reachable: worker.status.state,
            };
            (*id, view)
        });
        pass(&View {
            set,
            admitted: &agent.progress.current(set).tasks,
            progress: &agent.progress,
            data_addr: Some(self.hosts[host].data_addr),
            can_encrypt: true,
            silent_nodes: &BTreeSet::new(),
            taken_ports: &BTreeMap::new(),
            workers: workers.collect(),
            ended: &agent.saved.ended,
            host_ports: &BTreeMap::new(),
        })
    }

    fn execute(&mut self, host: usize, effect: Effect, networks_fail: bool) {
        let (now, sweeps) = (self.now, !self.is(Mutant::NoSweep));
        let reports = !(self.is(Mutant::NoReportAfterRestore) && self.was_restored());
        let machine = &mut self.hosts[host];
        let agent = &mut machine.agent;
        let mut succeeded = true;
        match &effect {
            Effect::Save(set) => agent.save(set, now),
            Effect::ApplyNetworks { networks, .. } => {
                (machine.kernel.torn, succeeded) = (networks_fail, !networks_fail);
                if succeeded {
                    machine.kernel.tables.clone_from(networks);
                }
            }
            Effect::Retire(id) => self.assign(host, *id, None),
            Effect::Update(task) => self.assign(host, task.id, Some(task.clone())),
            Effect::Start(task, status) => {
                let worker = Worker {
                    wanted: None,
                    task: task.clone(),
                    status: (**status).clone(),
                    busy: None,
                    failures: 0,
                };
                agent.workers.insert(task.id, worker);
                self.assign(host, task.id, Some(task.clone()));
            }
            Effect::Report(tasks) if reports => {
                for id in tasks {
                    agent.outbox.put(*id, agent.workers[id].status.clone());
                }
                self.send_statuses(host);
            }
            Effect::Sweep(set) if sweeps => self.sweep(host, set),
            // The model has no ports, volumes or standalone containers, and its managers do not wait for acknowledgements.
            _ => {}
        }
        let progress = &mut self.agent(host).progress;
        progress.record(effect, succeeded);
        if let Some(pause) = progress.retry_after().filter(|_| !succeeded) {
            self.later(host, pause, What::NetworkRetry);
        }
    }

    fn assign(&mut self, host: usize, id: TaskId, task: Option<Arc<Task>>) {
        if let Some(worker) = self.worker(host, id) {
            worker.wanted = task;
        }
        let pause = self.between(10, 300);
        self.later(host, pause, What::Step(id));
    }

    /// Removes the containers of tasks that were unassigned while the agent was down.
    fn sweep(&mut self, host: usize, set: &Assignments) {
        let wanted: BTreeSet<TaskId> = set.tasks.iter().map(|task| task.id).collect();
        let containers = &mut self.hosts[host].kernel.containers;
        let forgotten: Vec<TaskId> = containers
            .keys()
            .copied()
            .filter(|task| !wanted.contains(task))
            .collect();
        for task in forgotten {
            self.hosts[host].kernel.containers.remove(&task);
            self.container_exited(host, task);
        }
    }

    /// Makes a random running container exit.
    pub(crate) fn kill_something(&mut self) {
        let running = self.hosts.iter().enumerate().flat_map(|(host, machine)| {
            let programs = machine.kernel.containers.iter();
            let running = programs.filter(|(_, program)| program.phase == Phase::Running);
            running.map(move |(task, program)| (host, *task, program.start))
        });
        let running: Vec<(usize, TaskId, u64)> = running.collect();
        if let Some((host, task, start)) = running.choose(&mut self.rng).copied() {
            let exit = Event::Exit {
                host,
                task,
                start,
                code: 137,
            };
            self.after(Duration::ZERO, exit);
        }
    }

    // Membership.

    /// The operator makes the node leave: all of its tasks stop, and nothing of them remains.
    pub(crate) fn leave(&mut self, host: usize) {
        if !self.hosts[host].up {
            self.after(Duration::from_secs(1), Event::Leave(host));
            return;
        }
        self.note(|| format!("host {host} leaves"));
        let agent = self.agent(host);
        agent.left = true;
        agent.assignments = Some(Arc::default());
        agent.saved = Records::default();
        agent.newest = Generation(0);
        let session = agent.session.take();
        if let Some(session) = session {
            self.hang_up(session.stream, host);
        }
        self.schedule_agent_pass(host);
        self.after(Duration::from_secs(2), Event::Rejoin(host));
    }

    /// Joins as a new node, once the old node's tasks are gone.
    pub(crate) fn rejoin(&mut self, host: usize) {
        let machine = &self.hosts[host];
        let left = (machine.agent.workers.len(), machine.kernel.containers.len());
        if !machine.up || left != (0, 0) {
            self.note(|| format!("host {host} has {left:?} tasks and containers left"));
            // The daemon restarted during the leave, before or after it saved the empty set. The operator repeats the command.
            let agent = &self.hosts[host].agent;
            let set = agent.assignments.as_ref();
            let is_leaving = set.is_some_and(|set| set.tasks.is_empty());
            if self.hosts[host].up && (!is_leaving || agent.workers.is_empty()) {
                self.after(Duration::ZERO, Event::Leave(host));
                return;
            }
            self.after(Duration::from_secs(1), Event::Rejoin(host));
            return;
        }
        self.join_as_new(host);
    }

    pub(crate) fn has_joined(&mut self, host: usize, node: shoal_types::NodeId) {
        self.hosts[host].node = node;
        let agent = self.agent(host);
        agent.left = false;
        agent.assignments = None;
        agent.saved = Records::default();
        agent.progress.resync();
        self.later(host, Duration::from_millis(5), What::Dial);
    }

    /// Describes how the kernel of `host` differs from the final desired state.
    pub(crate) fn differences(&self, host: usize, set: &Assignments) -> Option<String> {
        let machine = &self.hosts[host];
        let nodes = Nodes::of(set, Some(machine.data_addr));
        let shown = set.tasks.iter().map(|task| (&**task, task.status.state));
        let wanted = desired(
            set,
            &gone(set, shown),
            &BTreeMap::new(),
            &nodes,
            &mut Default::default(),
        );
        if machine.kernel.tables != wanted {
            let of = |tables: &[NetworkState]| {
                let tables = tables.iter();
                tables
                    .map(|t| format!("{t:?}"))
                    .collect::<Vec<_>>()
                    .join("\n  ")
            };
            return Some(format!(
                "tables:\n  {}\nwanted:\n  {}",
                of(&machine.kernel.tables),
                of(&wanted)
            ));
        }
        let known: BTreeMap<TaskId, &Arc<Task>> = set.tasks.iter().map(|t| (t.id, t)).collect();
        for (id, program) in &machine.kernel.containers {
            let Some(task) = known.get(id) else {
                return Some(format!("container of {id} has no task"));
            };
            let runs = task.status.state == TaskState::Running;
            if runs != (program.phase == Phase::Running) {
                return Some(format!(
                    "{id} is {:?}, its task {}",
                    program.phase, task.status.state
                ));
            }
        }
        let lost = set.tasks.iter().find(|task| {
            task.status.state == TaskState::Running && !machine.kernel.is_running(&task.id)
        });
        lost.map(|task| format!("{} does not run", task.id))
    }

    /// Sets the time at which a frozen host resumes.
    pub(crate) fn thaw(&mut self, host: usize, at: Timestamp) {
        self.hosts[host].frozen_until = at;
    }
}
