//! A model of a node's router: its backends, its open requests, and the reports about them.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use shoal_types::{Generation, TaskId, Timestamp, wire::AgentMessage};

use crate::{
    network::Payload,
    world::{What, World},
};

/// The state of the router process. It survives a daemon restart, but not a reboot.
#[derive(Debug, Default)]
pub(crate) struct Router {
    generation: Generation,
    backends: BTreeSet<TaskId>,
    /// For each removed backend, the time at which its last open request finishes.
    requests: BTreeMap<TaskId, Timestamp>,
    /// The last report, and the stream that it was sent on.
    reported: Option<(u64, AgentMessage)>,
}

impl Router {
    /// Returns whether stopping `task` now could fail a request.
    pub(crate) fn uses(&self, task: &TaskId, now: Timestamp) -> bool {
        self.backends.contains(task) || self.requests.get(task).is_some_and(|end| now < *end)
    }
}

impl World {
    /// Gives the router the agent's newest table, and reports its progress.
    pub(crate) fn router_tick(&mut self, host: usize) {
        let pause = self.between(20_000, 400_000);
        self.later(host, pause, What::RouterTick);
        let (now, machine) = (self.now, &mut self.hosts[host]);
        let (agent, router) = (&machine.agent, &mut machine.router);
        let set = agent.assignments.as_ref();
        let Some(set) = set.filter(|set| agent.is_confirmed && set.generation >= router.generation)
        else {
            return;
        };
        let services = set
            .extensions
            .router
            .iter()
            .flat_map(|table| &table.services);
        let backends = services
            .flat_map(|service| &service.routes)
            .flat_map(|route| &route.backends);
        let backends: BTreeSet<TaskId> = backends.map(|backend| backend.task).collect();
        for task in router.backends.difference(&backends) {
            // A negative time means that no request is open.
            let nanos = self.rng.random_range(-3_000_000_000_i64..3_000_000_000);
            router.requests.insert(*task, Timestamp(now.0 + nanos));
        }
        router.requests.retain(|_, end| now < *end);
        (router.generation, router.backends) = (set.generation, backends);

        let Some(session) = agent
            .session
            .as_ref()
            .filter(|session| session.period.is_some())
        else {
            return;
        };
        let (generation, stream) = (set.generation, session.stream);
        let tasks: Vec<TaskId> = router.requests.keys().copied().collect();
        let message = if tasks.is_empty() {
            AgentMessage::Applied(generation)
        } else {
            AgentMessage::Busy { generation, tasks }
        };
        let report = Some((stream, message.clone()));
        if router.reported != report {
            router.reported = report;
            self.send(stream, Payload::Agent(message));
        }
    }
}
