//! Finds room for a retiring node's tasks, and waits for their successors.

use std::collections::BTreeSet;

use shoal_types::{
    NodeId, Slot, TaskState,
    object::{Service, Task},
    spec::{Availability, ServiceMode},
};

use super::plan::{Action, Planner};
use crate::{schedule::Request, volumes::mounts::next_task};

impl<'a> Planner<'a> {
    pub(super) fn live_tasks(&self) -> Vec<&'a Task> {
        let tasks = self.state.tasks_on(self.node.id).map(|task| &**task);
        tasks
            .filter(|task| !task.status.state.is_terminal())
            .collect()
    }

    /// Returns the replicas that still need a place on another node.
    pub(super) fn unplaced_tasks(&self) -> Vec<&'a Task> {
        let (state, mut tasks) = (self.state, self.live_tasks());
        tasks.retain(|task| {
            task.desired.wants_run()
                && !self.booked.contains(&task.id)
                && state
                    .service(&task.service)
                    .is_some_and(|own| is_replicated(own))
                && !state.tasks_in_slot(task.service, &task.slot).any(|other| {
                    other.desired.wants_run() && other.node.is_some() && other.node != task.node
                })
        });
        tasks
    }

    /// Reserves room on `node` for all of `tasks`, or for none.
    pub(super) fn book(&mut self, tasks: &[&Task], node: NodeId) -> bool {
        for (count, task) in tasks.iter().enumerate() {
            // A change of the placement does not replace the tasks that still meet it.
            let mut successor = Task::clone(task);
            if let Some(service) = self.state.service(&task.service) {
                successor.spec.clone_from(&service.spec.task);
            }

            let info = self.index.get(node);
            if info.is_none_or(|info| {
                Request::of(&successor)
                    .rejected_by(&self.index, info)
                    .is_some()
            }) {
                for earlier in &tasks[..count] {
                    self.index.remove_task(earlier.id);
                }
                return false;
            }
            self.index.remove_task(task.id);
            self.index.set_task(&Task {
                node: Some(node),
                ..successor
            });
        }

        self.booked.extend(tasks.iter().map(|task| task.id));
        true
    }

    /// A drain would interrupt a migration or a dump.
    pub(super) fn await_jobs(&mut self) {
        let mut jobs = self.live_tasks();
        jobs.retain(|task| {
            !self.is_down()
                && self
                    .state
                    .service(&task.service)
                    .is_some_and(|own| own.spec.mode.is_job())
        });

        if !jobs.is_empty() && self.node.spec.availability == Availability::Active {
            self.step(
                Action::Set(Availability::Pause),
                "start no further tasks on the node".to_owned(),
            );
        }
        for job in jobs {
            self.step(
                Action::Await,
                format!("wait until the job {} has ended", job.service_name),
            );
        }
    }

    pub(super) fn await_tasks(&mut self) {
        let (state, mut stranded) = (self.state, self.stranded_services());
        let volumes = self
            .plan
            .stranded
            .iter()
            .filter_map(|name| state.volume(name));
        stranded.extend(volumes.flat_map(|own| own.body.users.keys().map(String::as_str)));
        let mut awaited = BTreeSet::new();
        for task in state.tasks_on(self.node.id) {
            let (name, has_ended) = (task.service_name.as_str(), task.status.state.is_terminal());
            if self.is_down() && !has_ended && task.is_single_writer() {
                let text = format!(
                    "service {name} allows one writer, and may still run there. Power the server off"
                );
                if self.abandons() {
                    // Its next task starts only when the node has been removed.
                    stranded.insert(name);
                    self.plan.notes.insert(text);
                } else {
                    self.lose(text);
                }
            }

            // A task that has failed by itself says nothing about the retirement.
            let lacks_successor = task.status.state != TaskState::Failed
                && state
                    .service(&task.service)
                    .is_some_and(|own| is_replicated(own))
                && state.tasks_in_slot(task.service, &task.slot).any(|other| {
                    other.desired.wants_run() && other.status.state < TaskState::Running
                });
            // A node with a stalled disk never confirms that a task has stopped.
            let is_abandoned = self.is_down() || (self.node.is_sick() && !task.desired.wants_run());
            if (!(has_ended || is_abandoned) || lacks_successor) && !stranded.contains(name) {
                awaited.insert(name);
            }
        }

        if !awaited.is_empty() {
            let names = Vec::from_iter(awaited).join(", ");
            self.step(
                Action::Await,
                format!("wait until these services run on other nodes: {names}"),
            );
        }
    }

    /// Reports and returns the services that no other node can run, even if they are stopped.
    fn stranded_services(&mut self) -> BTreeSet<&'a str> {
        let (targets, mut stranded) = (self.targets(), BTreeSet::new());
        for service in self.state.services() {
            let (spec, request) = (&service.spec, Request::of(&next_task(service, Slot(1))));
            let runs_again = !spec.mode.is_job() || spec.extensions.schedule.is_some();
            if runs_again
                && request.suits(self.node)
                && !targets.iter().any(|own| request.suits(own))
            {
                stranded.insert(spec.name.as_str());
                self.lose(format!(
                    "service {} suits no other active node, by its platform, devices and constraints [{}]. Change those, \
                     or label another node: shoal node update --label-add KEY=VALUE NODE",
                    spec.name, spec.task.placement.constraints.join(", ")
                ));
            }
        }

        for task in self.unplaced_tasks() {
            let name = task.service_name.as_str();
            if !targets.iter().any(|own| self.book(&[task], own.id)) && stranded.insert(name) {
                self.lose(format!(
                    "service {name} fits on no other node, by its reservations, ports and replicas per node. \
                     Scale it down, or add a server: shoal node add USER@HOST"
                ));
            }
        }
        stranded
    }
}

pub(super) fn is_replicated(service: &Service) -> bool {
    matches!(service.spec.mode, ServiceMode::Replicated { .. })
}
