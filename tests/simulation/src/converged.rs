//! Checks convergence after the faults end, and the consistency of the responses that users
//! received.

use std::{collections::BTreeMap, sync::Arc};

use rand::{SeedableRng, rngs::StdRng};
use shoal_manager::for_simulation::{Planner, assignments};
use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    object::{NodeState, Service, Task, TaskSlot, UpdateState},
    spec::ServiceMode,
};

use crate::{
    cluster, data,
    users::{Answer, is_good},
    world::World,
};

impl World {
    /// Finds a service that lacks tasks without reporting a reason, or a machine that is not a
    /// node.
    pub(crate) fn unexplained(&self) -> Option<String> {
        let state = self.witness.state();
        for (host, machine) in self.hosts.iter().enumerate() {
            let node = state.node(&machine.node).map(|node| node.status.state);
            if node != Some(NodeState::Ready) {
                return Some(format!("host {host} is {node:?}"));
            }
        }
        state
            .services()
            .find_map(|service| unfilled(state, service))
    }

    /// Describes the first thing that has not converged.
    pub(crate) fn unsettled(&self) -> Option<String> {
        let Some(leader) = self.leader() else {
            return Some("there is no leader".to_owned());
        };
        let Some(manager) = self.hosts[leader].manager.as_ref() else {
            return Some("the leader is no manager".to_owned());
        };
        let state = &manager.state;
        for (host, machine) in self.hosts.iter().enumerate() {
            if let Some(manager) = &machine.manager
                && manager.state != *state
            {
                let (is, should) = (manager.state.version(), state.version());
                let log = manager.replica.summary();
                let its = self.hosts[leader]
                    .manager
                    .as_ref()
                    .map(|m| m.replica.summary());
                return Some(format!(
                    "manager {host} is at {is} ({log}), the leader at {should} ({its:?})"
                ));
            }
        }
        let unexplained = self.unexplained();
        if unexplained.is_some() {
            return unexplained;
        }
        if let Some(volume) = state.volumes().find(|volume| volume.body.moving.is_some()) {
            return Some(format!("{} is moving: {:?}", volume.name, volume.body));
        }
        if let Some(missing) = self.missing_copies(state) {
            return Some(missing);
        }
        if state.nodes().count() != self.hosts.len() {
            return Some("there are more nodes than machines".to_owned());
        }
        if let Some(task) = state
            .tasks()
            .find(|task| state.service(&task.service).is_none())
        {
            return Some(format!("{} outlives its service", task.name()));
        }
        for (host, machine) in self.hosts.iter().enumerate() {
            let set = assignments(state, machine.node);
            if let Some(difference) = self.differences(host, &set) {
                return Some(format!("host {host}: {difference}"));
            }
        }
        None
    }

    /// Finds a change that a newly elected leader would make although the cluster is idle.
    pub(crate) fn undone(&self) -> Option<String> {
        let leader = self.leader()?;
        let state = &self.hosts[leader].manager.as_ref()?.state;
        // Only the current leader knows how long tasks have run, so a new one may judge an active
        // update differently.
        if state.services().any(|service| is_updating(service)) {
            return None;
        }
        let mut rng = StdRng::seed_from_u64(1);
        let now = self.wall(leader).max(state.clock());
        let plan = Planner::new(state).decide(state, Vec::new(), now, &mut rng);
        let changes = plan.commands.iter().flat_map(|command| &command.changes);
        let changes: Vec<String> = changes.map(|change| format!("{change:?}")).collect();
        (!changes.is_empty()).then(|| changes.join("\n"))
    }

    /// Checks that each acknowledged write is in the log exactly once, at its reported index, and
    /// that no two writes replaced the same version of an object.
    ///
    /// The log orders all writes. Each response has a log index, which is never below an index that
    /// was reported before the request began; this is checked as responses arrive. Reads obey the
    /// same rule, and an optimistic write succeeds only directly after the version that it names.
    /// Each object is therefore a linearizable register.
    pub(crate) fn check_history(&mut self) {
        let mut replaced: BTreeMap<_, u64> = BTreeMap::new();
        let mut wrong = None;
        for (number, op) in &self.users.ops {
            let Some(Answer::Done(version)) = op.answer else {
                continue;
            };
            if self.witness.effect(version.0) != op.proposal {
                let is = self.witness.effect(version.0);
                let text = format!("{:?} was told {version}, where {is:?} is", op.proposal);
                wrong = wrong.or(Some(("acknowledged writes persist", text)));
            }
            if self.witness.changed(version.0)
                && let Some(names) = op.ask.names()
                && let Some(other) = replaced.insert(names.clone(), *number)
            {
                let text = format!("{other} and {number} both replaced {names:?}");
                wrong = wrong.or(Some(("no lost update", text)));
            }
        }
        if let Some((invariant, text)) = wrong {
            self.violate(invariant, text);
        }
    }
}

/// Describes how a service differs from its spec, unless the service reports a reason.
fn unfilled(state: &State, service: &Service) -> Option<String> {
    let tasks: Vec<&Arc<Task>> = state.tasks_of(service.id).collect();
    let mut places: BTreeMap<&TaskSlot, Vec<&Task>> = BTreeMap::new();
    for task in &tasks {
        places.entry(&task.slot).or_default().push(task);
    }
    let updating = is_updating(service);
    let name = &service.spec.name;
    let good = is_good(service);
    if service.spec.extensions.schedule.is_some() {
        // The users remove a job after its first run in the healed cluster.
        return Some(format!("{name} has not run: {:?}", service.extensions.runs));
    }
    if let Some((place, kept)) = places
        .iter()
        .find(|(_, kept)| kept.len() > cluster::HISTORY)
        && good
        && !updating
    {
        return Some(format!(
            "{} tasks are kept in {place:?} of {name}",
            kept.len()
        ));
    }
    let explained = tasks
        .iter()
        .any(|task| !task.status.err.is_empty() || task.status.state == TaskState::Complete);
    if !good && explained {
        return None;
    }
    let stopping = tasks
        .iter()
        .find(|task| !task.desired.wants_run() && !task.status.state.is_terminal());
    if let Some(task) = stopping {
        return Some(format!(
            "{} should stop but is {}",
            task.name(),
            task.status.state
        ));
    }
    let running = tasks.iter().filter(|task| {
        task.desired.wants_run()
            && task.status.state == TaskState::Running
            && task.spec == service.spec.task
    });
    let running = running.count();
    let wanted = match service.spec.mode {
        ServiceMode::Replicated { replicas } => usize::try_from(replicas).unwrap_or(usize::MAX),
        _global => state.nodes().count(),
    };
    if running == wanted && !updating {
        return None;
    }
    // A service may have too few tasks if it reports why.
    let paused = service.update.as_ref().is_some_and(|update| {
        matches!(
            update.state,
            UpdateState::Paused | UpdateState::RollbackPaused
        ) && !update.message.is_empty()
    });
    let excused = paused || !service.err.is_empty() || {
        // No node has room for the task, and its status says so.
        let waits = tasks
            .iter()
            .filter(|task| task.node.is_none() && task.desired.wants_run());
        let waits: Vec<_> = waits.collect();
        !waits.is_empty()
            && waits.iter().all(|task| !task.status.err.is_empty())
            && !data::waits_at_home(state, service)
    };
    (!excused).then(|| {
        let states: Vec<String> = tasks
            .iter()
            .map(|task| {
                format!(
                    "{:?} {:?} {} on {:?} spec {} {} {:?}",
                    task.slot,
                    task.desired,
                    task.status.state,
                    task.node,
                    task.spec_version,
                    task.spec.container.image,
                    task.status.err
                )
            })
            .collect();
        format!(
            "{running} of {wanted} tasks of {name} run; spec {} {}; update {:?};\n  {}",
            service.spec_version,
            service.spec.task.container.image,
            service.update,
            states.join("\n  ")
        )
    })
}

fn is_updating(service: &Service) -> bool {
    service.update.as_ref().is_some_and(|update| {
        matches!(
            update.state,
            UpdateState::Updating | UpdateState::RollbackStarted
        )
    })
}
