//! Connection draining: the leader delays stopping a task until its requests have finished.

use shoal_manager::for_simulation::Confirmed;
use shoal_types::{
    Generation, NodeId, TaskId, TaskState,
    object::NodeState,
    wire::{AgentMessage, Assignments},
};

use super::COALESCE;
use crate::{
    mutants::Mutant,
    world::{What, World},
};

/// Tracks how far one node has got in applying its assignments.
#[derive(Default)]
pub(super) struct Progress {
    examined: Generation,
    applied: Generation,
    busy: Vec<TaskId>,
}

impl World {
    /// Records the progress that `message` reports, if any.
    pub(super) fn note_progress(&mut self, host: usize, node: NodeId, message: &AgentMessage) {
        let (generation, busy) = match message {
            AgentMessage::Applied(generation) => (*generation, Vec::new()),
            AgentMessage::Busy { generation, tasks } => (*generation, tasks.clone()),
            _other => return,
        };
        let Some(lead) = self.lead(host) else { return };
        if let Some(session) = lead.sessions.get_mut(&node) {
            (session.progress.applied, session.progress.busy) = (generation, busy);
        }
        let is_waiting = lead
            .sessions
            .values()
            .any(|session| session.stops.end().is_some());
        if is_waiting && !std::mem::replace(&mut lead.telling, true) {
            self.later(host, COALESCE, What::Tell);
        }
    }

    /// Returns the assignment generations that the nodes have confirmed. In the simulation, every
    /// node runs a router.
    fn confirmed(&self, host: usize, node: NodeId) -> Option<Confirmed> {
        let manager = self.hosts[host].manager.as_ref()?;
        let sessions = &manager.lead.as_ref()?.sessions;
        let mut confirmed = Confirmed {
            by_others: Generation(u64::MAX),
            by_routers: Generation(u64::MAX),
            ..Confirmed::default()
        };
        for live in manager
            .state
            .nodes()
            .filter(|node| node.status.state != NodeState::Down)
        {
            let session = sessions.get(&live.id);
            let applied = session.map_or(Generation(0), |session| match &session.sent {
                Some(sent) if session.progress.applied >= sent.generation => {
                    session.progress.examined
                }
                Some(_) => session.progress.applied,
                None => Generation(0),
            });
            confirmed.by_routers = confirmed.by_routers.min(applied);
            if live.id != node {
                confirmed.by_others = confirmed.by_others.min(applied);
            }
            if let Some(session) = session.filter(|_| !self.is(Mutant::IgnoreOpenRequests)) {
                confirmed.busy.extend(&session.progress.busy);
            }
        }
        Some(confirmed)
    }

    /// Edits `next` so that tasks that are still draining keep running. Checks that the remaining
    /// stops are safe.
    pub(super) fn hold_stops(
        &mut self,
        host: usize,
        node: NodeId,
        next: &mut Assignments,
    ) -> Option<()> {
        let (now, confirmed) = (self.now, self.confirmed(host, node)?);
        let manager = self.hosts[host].manager.as_mut()?;
        let state = manager.state.clone();
        let session = manager.lead.as_mut()?.sessions.get_mut(&node)?;
        session.progress.examined = next.generation;
        let sent = session.sent.as_ref();
        if sent.is_none() && state.node(&node)?.status.state == NodeState::Down {
            return None;
        }
        let before = session.stops.end();
        session.stops.hold_back(sent, next, now, || confirmed);
        let end = session.stops.end().filter(|end| Some(*end) != before);
        let stopping = next.tasks.iter().filter(|task| {
            let was_wanted = |sent: &Assignments| {
                sent.tasks
                    .iter()
                    .any(|t| t.id == task.id && t.desired.wants_run())
            };
            !task.desired.wants_run()
                && task.status.state == TaskState::Running
                && sent.is_none_or(was_wanted)
        });
        let stopping: Vec<_> = stopping.collect();
        for task in stopping {
            let drain = task.extensions.routes.iter().map(|route| route.drain).max();
            let since = self.witness.stopped_at(&task.id);
            let must_wait = drain
                .zip(since)
                .is_some_and(|(drain, since)| now < since.after(drain));
            let user = self.hosts.iter().position(|machine| {
                let is_live = state
                    .node(&machine.node)
                    .is_some_and(|node| node.status.state != NodeState::Down);
                must_wait && is_live && machine.router.uses(&task.id, now)
            });
            if let Some(user) = user {
                let detail = format!("the router of host {user} still uses {}", task.name());
                self.violate("no stop before the drain", detail);
            }
        }
        self.later(host, end?.since(now), What::Tell);
        Some(())
    }
}
