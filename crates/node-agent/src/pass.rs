//! One pass of the agent as a pure function: from the newest assignment set and the node's state to a list of effects.
//!
//! The agent and the simulation both execute the effects in order, and report each result to [`Progress::record`]. The order
//! carries the guarantees:
//!
//! 1. A set is saved before any of it starts, so that a restarted agent knows everything that runs.
//! 2. Networks change before tasks do. A backend leaves its VIP before its task stops, and a task's networks exist before it
//!    starts.
//! 3. Containers are swept only for a set from a manager, because a saved set may be older than the running containers.
//!
//! When the cluster's epoch changes, as after a restore, the pass reports every task whose state is
//! newer than the managers know.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use shoal_engine::datapath::{HostBinding, HostPort, NetworkState, PortUser};
use shoal_types::{
    Desired, Generation, NetworkId, ServiceId, TaskId, TaskState, TaskStatus,
    object::{Task, TaskSlot},
    spec::PortConfig,
    wire::Assignments,
};

use crate::{network, restart};

/// The delay before retrying a network configuration that failed.
const NETWORK_RETRY: Duration = Duration::from_millis(500);
/// The delay before retrying to reserve published ports that were in use.
const PORT_RETRY: Duration = Duration::from_secs(1);

/// The input of [`pass`].
pub struct View<'a> {
    /// The newest assignment set.
    pub set: &'a Arc<Assignments>,
    /// The tasks of the [current](Progress::current) set that have a worker or may get one. The
    /// others wait for room.
    pub admitted: &'a [Arc<Task>],
    pub progress: &'a Progress,
    pub data_addr: Option<IpAddr>,
    /// The kernel supports WireGuard.
    pub can_encrypt: bool,
    /// The data addresses of nodes that do not answer probes.
    pub silent_nodes: &'a BTreeSet<IpAddr>,
    /// The published ports that the last [`Effect::ReservePorts`] found in use.
    pub taken_ports: &'a BTreeMap<HostPort, PortUser>,
    pub workers: BTreeMap<TaskId, WorkerView>,
    /// The saved final statuses of tasks. They are used only for tasks that have no worker.
    pub ended: &'a BTreeMap<TaskId, TaskStatus>,
    /// The bound ports of each task that publishes ports in host mode.
    pub host_ports: &'a BTreeMap<TaskId, Vec<PortConfig>>,
}

/// The state of a task's worker.
pub struct WorkerView {
    /// The task as the worker last saw it.
    pub task: Arc<Task>,
    /// The desired state that was last sent to the worker. It is `None` once the task is no longer assigned to this node.
    pub desired: Option<Desired>,
    pub state: TaskState,
    /// The task state that load balancing uses. It also takes the container's health into account.
    pub reachable: TaskState,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the assignment set to disk.
    Save(Arc<Assignments>),
    /// Reserve these published ports and release all others. This fails if any of the ports is in use. It is always the last
    /// effect of a pass, and the next pass must run immediately.
    ReservePorts(BTreeSet<HostBinding>),
    /// Apply the networks. `problems` explain which nodes are unreachable.
    ApplyNetworks {
        networks: Vec<NetworkState>,
        problems: Vec<String>,
    },
    /// Give the engine the overlay network addresses that the assignment set holds for standalone containers.
    AttachContainers(Arc<Assignments>),
    /// Tell the worker that its task is no longer assigned.
    Retire(TaskId),
    /// Send the worker its task's new desired state.
    Update(Arc<Task>),
    /// Start a worker with this initial status.
    Start(Arc<Task>, Box<TaskStatus>),
    /// Find out which volumes were left mounted before the agent restarted.
    ScanMounts,
    /// Unmount the volumes that are no longer in use.
    ReleaseVolumes,
    /// Report the current status of these tasks, because the agent has restarted or the managers
    /// were restored from a backup.
    Report(Vec<TaskId>),
    /// Remove the containers and records of tasks that are not in the assignment set.
    Sweep(Arc<Assignments>),
    /// Update the router, and then tell the manager that this generation is applied.
    Acknowledge(Generation),
}

/// Returns the effects that reconcile the node with its assignment set.
pub fn pass(view: &View) -> Vec<Effect> {
    let progress = view.progress;
    if progress.is_holding(view.set) {
        return Vec::new();
    }
    let is_loaded = is_same(&progress.loaded, view.set);
    let set = progress.current(view.set);
    let mut effects = Vec::new();
    if !is_same(&progress.saved, set) {
        effects.push(Effect::Save(set.clone()));
    }

    effects.extend(change_networks(view, set));
    if matches!(effects.last(), Some(Effect::ReservePorts(_))) {
        return effects;
    }
    effects.push(Effect::AttachContainers(set.clone()));

    let ahead = assign_tasks(view, &mut effects);
    if !progress.has_scanned_mounts {
        effects.push(Effect::ScanMounts);
    }
    effects.push(Effect::ReleaseVolumes);
    let has_reported = progress.has_reported && progress.epoch == set.generation.epoch();
    if let Some(ahead) = ahead.filter(|_| !is_loaded && !has_reported) {
        effects.push(Effect::Report(ahead));
    }
    if !is_loaded && !progress.has_swept {
        effects.push(Effect::Sweep(set.clone()));
    }
    effects.push(Effect::Acknowledge(set.generation));
    effects
}

/// Everything that the desired networks are computed from.
#[derive(Debug)]
struct NetworkInputs {
    set: Arc<Assignments>,
    nodes: network::Nodes,
    gone: BTreeSet<(NetworkId, Ipv4Addr)>,
    host_ports: BTreeMap<TaskId, Vec<PortConfig>>,
    taken_ports: BTreeMap<HostPort, PortUser>,
    /// The networks that result from them have been applied.
    is_applied: bool,
}

/// Returns the next effect that the networks need. Most passes follow a step of a task that changes
/// none of their inputs, and must not cost time for each of the node's networks.
fn change_networks(view: &View, set: &Arc<Assignments>) -> Option<Effect> {
    let progress = view.progress;
    let nodes = network::Nodes::of(set, view.data_addr)
        .encrypting(set, view.can_encrypt)
        .avoiding(view.silent_nodes);
    let workers = view.workers.values();
    let gone = network::gone(set, workers.map(|worker| (&*worker.task, worker.reachable)));

    let mut inputs = progress.network_inputs.lock();
    let is_unchanged = inputs.as_ref().is_some_and(|last| {
        last.is_applied
            && Arc::ptr_eq(&last.set, set)
            && (&last.nodes, &last.gone) == (&nodes, &gone)
            && (&last.host_ports, &last.taken_ports) == (view.host_ports, view.taken_ports)
    });
    if is_unchanged && progress.reserved.is_some() && progress.networks.is_some() {
        return None;
    }
    *inputs = None;

    let mut names = progress.names.lock();
    let mut networks = network::desired(set, &gone, view.host_ports, &nodes, &mut names);
    let published = network::published(&networks);
    if progress.reserved.as_ref() != Some(&published) {
        return Some(Effect::ReservePorts(published));
    }
    network::skip_taken(&mut networks, view.taken_ports);

    let is_applied = progress.networks.as_ref() == Some(&networks);
    let problems = nodes.problems.clone();
    *inputs = Some(NetworkInputs {
        set: set.clone(),
        nodes,
        gone,
        host_ports: view.host_ports.clone(),
        taken_ports: view.taken_ports.clone(),
        is_applied,
    });
    (!is_applied).then_some(Effect::ApplyNetworks { networks, problems })
}

/// Adds the effects that retire, update and start workers. Returns the tasks whose local state is newer than their state in
/// the set, or `None` while a task waits for its slot.
fn assign_tasks(view: &View, effects: &mut Vec<Effect>) -> Option<Vec<TaskId>> {
    let assigned: BTreeSet<TaskId> = view.admitted.iter().map(|task| task.id).collect();
    for (id, worker) in &view.workers {
        if worker.desired.is_some() && !assigned.contains(id) {
            effects.push(Effect::Retire(*id));
        }
    }
    let occupied = occupied_slots(view);
    let (mut ahead, mut is_complete) = (Vec::new(), true);
    for task in view.admitted {
        let is_successor = task.desired.wants_run() && !task.status.state.is_terminal();
        if is_successor && occupied.contains(&(task.service, &task.slot)) {
            is_complete = false;
            continue;
        }
        let state = if let Some(worker) = view.workers.get(&task.id) {
            // A corrected route must reach the readiness probe.
            let has_new_routes = worker.task.extensions.routes != task.extensions.routes;
            let has_new_writers = worker.task.is_single_writer() != task.is_single_writer();
            if worker.desired != Some(task.desired) || has_new_routes || has_new_writers {
                effects.push(Effect::Update(task.clone()));
            }
            worker.state
        } else {
            let status = initial_status(view, task);
            let state = status.state;
            effects.push(Effect::Start(task.clone(), Box::new(status)));
            state
        };
        if state > task.status.state {
            ahead.push(task.id);
        }
    }
    is_complete.then_some(ahead)
}

/// Returns the slots of tasks that are still active here although the managers regard them as ended. Outdated saved assignments
/// start such tasks after a power failure. The managers do not wait for them, so the node must delay their successors.
fn occupied_slots<'a>(view: &'a View) -> BTreeSet<(ServiceId, &'a TaskSlot)> {
    let unfinished = view
        .admitted
        .iter()
        .filter(|t| !t.status.state.is_terminal());
    let unfinished: BTreeSet<TaskId> = unfinished.map(|task| task.id).collect();
    let workers = view.workers.values();
    workers
        .filter(|worker| !worker.state.is_terminal() && !unfinished.contains(&worker.task.id))
        .map(|worker| (worker.task.service, &worker.task.slot))
        .collect()
}

/// A task that has ended never starts again, even if its end has not been reported to the managers.
fn initial_status(view: &View, task: &Task) -> TaskStatus {
    if task.status.state.is_terminal() {
        return task.status.clone();
    }
    let mut status = view.ended.get(&task.id).unwrap_or(&task.status).clone();
    if let Some(ports) = view.host_ports.get(&task.id)
        && !status.state.is_terminal()
    {
        status.ports.clone_from(ports);
    }
    status
}

/// The results of earlier passes since the agent started.
#[derive(Debug, Default)]
pub struct Progress {
    /// The assignment set that was read from disk when the agent started.
    loaded: Option<Arc<Assignments>>,
    /// Whether the tasks in `loaded` must wait for a manager to answer, because the machine was rebooted.
    is_held: bool,
    /// The assignment set that is used instead of `loaded` if no manager answered after a reboot.
    offline: Option<Arc<Assignments>>,
    saved: Option<Arc<Assignments>>,
    /// The ports that were last reserved, or `None` if the reservation must be repeated.
    reserved: Option<BTreeSet<HostBinding>>,
    has_taken_ports: bool,
    /// The networks that were last applied to the kernel, or `None` if they must be applied again.
    networks: Option<Vec<NetworkState>>,
    has_failed_networks: bool,
    /// These two only save work, and never change the result of a pass.
    names: parking_lot::Mutex<network::NameCache>,
    network_inputs: parking_lot::Mutex<Option<NetworkInputs>>,
    has_scanned_mounts: bool,
    /// The cluster's epoch in the last pass.
    epoch: u64,
    /// The managers of that epoch have been sent every status that they lacked.
    has_reported: bool,
    has_swept: bool,
}

impl Progress {
    /// Creates the initial state. `loaded` is the saved assignment set, and `was_rebooted` is whether the machine has rebooted
    /// since that set was saved.
    pub fn new(loaded: Option<Arc<Assignments>>, was_rebooted: bool) -> Self {
        Self {
            saved: loaded.clone(),
            loaded,
            is_held: was_rebooted,
            ..Self::default()
        }
    }

    /// Whether `set` is from before a reboot and must not run yet.
    pub fn is_holding(&self, set: &Arc<Assignments>) -> bool {
        self.is_held && is_same(&self.loaded, set)
    }

    /// Returns the set that the node runs while `newest` is the newest.
    pub fn current<'a>(&'a self, newest: &'a Arc<Assignments>) -> &'a Arc<Assignments> {
        let offline = self.offline.as_ref();
        offline
            .filter(|_| is_same(&self.loaded, newest))
            .unwrap_or(newest)
    }

    /// Stops waiting for a manager after a reboot, and restarts the saved tasks.
    pub fn run_offline(&mut self) {
        self.is_held = false;
        self.offline = self.loaded.as_deref().map(restart::alone).map(Arc::new);
    }

    /// Makes the next pass reserve ports and apply networks, even if they have not changed.
    pub fn resync(&mut self) {
        (self.reserved, self.networks) = (None, None);
    }

    /// Makes the next pass report every task whose local state is newer than the managers'.
    pub fn report_again(&mut self) {
        self.has_reported = false;
    }

    /// Returns the delay after which a pass must run even if nothing changes.
    pub fn retry_after(&self) -> Option<Duration> {
        let networks = self.has_failed_networks.then_some(NETWORK_RETRY);
        networks.or_else(|| self.has_taken_ports.then_some(PORT_RETRY))
    }

    /// Records the result of an effect. A later pass repeats an effect that failed.
    pub fn record(&mut self, effect: Effect, succeeded: bool) {
        match effect {
            Effect::Save(set) if succeeded => self.saved = Some(set),
            Effect::ReservePorts(ports) => {
                (self.reserved, self.has_taken_ports) = (Some(ports), !succeeded);
            }
            Effect::ApplyNetworks { networks, .. } => {
                (self.networks, self.has_failed_networks) =
                    (succeeded.then_some(networks), !succeeded);
                if let Some(inputs) = self.network_inputs.get_mut() {
                    inputs.is_applied = succeeded;
                }
            }
            Effect::ScanMounts => self.has_scanned_mounts = succeeded,
            // This precedes the report in every pass.
            Effect::AttachContainers(set) if set.generation.epoch() != self.epoch => {
                (self.epoch, self.has_reported) = (set.generation.epoch(), false);
            }
            Effect::Report(_) => self.has_reported = succeeded,
            Effect::Sweep(_) => self.has_swept = succeeded,
            Effect::Acknowledge(_) if self.has_taken_ports => self.reserved = None,
            _ => {}
        }
    }
}

fn is_same(known: &Option<Arc<Assignments>>, set: &Arc<Assignments>) -> bool {
    known.as_ref().is_some_and(|known| Arc::ptr_eq(known, set))
}

#[cfg(test)]
mod tests;
