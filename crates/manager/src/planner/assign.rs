//! Allocates addresses to tasks and assigns them to nodes.

use std::sync::Arc;

use rand::Rng;
use shoal_raft_store::Change;
use shoal_types::{
    Desired, TaskId, TaskState, Timestamp,
    object::{Task, TaskSlot},
};

use super::{CHANGES_PER_PASS, Placers, Planner, is_waiting, predecessors::Predecessors};
use crate::{
    IdMap,
    draft::Draft,
    orchestrate::relief,
    schedule::{Placer, Request},
    volumes::{
        anonymous, groups::mounts_former_data, operations, replicas, servers, unconfirmed_writer,
    },
};

impl Planner {
    /// Assigns addresses and nodes to new tasks, and to waiting tasks if a retry is due.
    #[expect(clippy::vec_box, reason = "commands hold boxed tasks")]
    pub(super) fn assign_tasks(
        &mut self,
        draft: &mut Draft,
        new_tasks: Vec<Box<Task>>,
        rng: &mut impl Rng,
    ) {
        let mut placers = IdMap::default();
        let retries = std::mem::take(&mut self.retry);
        // A retry ends before the next one starts, so that it reaches the newest tasks too.
        self.retries_again |= retries;
        if self.retrying.is_empty() && std::mem::take(&mut self.retries_again) {
            self.retrying.clone_from(&self.waiting);
        }
        let next = std::iter::from_fn(|| self.retrying.pop_first());
        let waiting: Vec<TaskId> = next.take(CHANGES_PER_PASS).collect();

        let unplaced = waiting.iter().filter_map(|id| draft.state.task(id));
        let unplaced = unplaced
            .map(Arc::as_ref)
            .chain(new_tasks.iter().map(Box::as_ref));
        self.predecessors = Predecessors::discount(&draft.state, &mut self.index, unplaced);
        for id in waiting {
            self.advance(draft, id, &mut placers, rng);
        }
        if retries {
            for copy in self.reassign_unstarted(draft, &mut placers, rng) {
                self.create(draft, Box::new(copy));
            }
        }
        for mut task in new_tasks {
            self.try_to_allocate(draft, &mut task);
            if task.status.state == TaskState::Pending {
                self.try_to_assign(draft, &mut task, &mut placers, rng);
            }
            self.create(draft, task);
        }
        self.predecessors = Predecessors::default();
        self.index.count_again(&draft.state);
    }

    /// Adds a new task. Its addresses cannot conflict with others, because the allocator never returns an address twice in one
    /// pass and new tasks are handled last.
    fn create(&mut self, draft: &mut Draft, task: Box<Task>) {
        let (id, service, is_waiting) = (task.id, task.service, is_waiting(&task));
        self.allocator.note_task(&task, draft.now);
        // The later tasks of this pass must see a database server.
        let created = if servers::Server::of(&draft.state, &task).is_some() {
            draft.push(Change::CreateTask(task)).map(drop)
        } else {
            draft.create(task)
        };
        match created {
            Ok(()) => {
                self.tentative.push((id, service));
                if is_waiting {
                    self.waiting.insert(id);
                }
            }
            Err(rejection) => {
                tracing::debug!(error = %rejection, "dropped a planned task that the state rejects");
                self.index.remove_task(id);
            }
        }
    }

    pub(super) fn advance(
        &mut self,
        draft: &mut Draft,
        id: TaskId,
        placers: &mut Placers,
        rng: &mut impl Rng,
    ) {
        let Some(task) = draft
            .state
            .task(&id)
            .cloned()
            .filter(|task| is_waiting(task))
        else {
            self.waiting.remove(&id);
            return;
        };
        let mut next = (*task).clone();
        if next.status.state == TaskState::New {
            self.try_to_allocate(draft, &mut next);
            if next.status.state == TaskState::Pending {
                let attachments = next.attachments.clone();
                if !self.push(draft, Change::AllocateTask { id, attachments }) {
                    return;
                }
            }
        }
        if next.status.state == TaskState::Pending {
            self.try_to_assign(draft, &mut next, placers, rng);
            if let Some(node) = next.node {
                let (generic, volumes) = (next.generic, next.extensions.volumes);
                let change = if volumes.is_empty() {
                    Change::AssignTask { id, node, generic }
                } else {
                    Change::AssignTaskWithVolumes {
                        id,
                        node,
                        generic,
                        volumes,
                    }
                };
                if !self.push(draft, change) {
                    self.index.remove_task(id);
                }
                return;
            }
        }
        if next.status.err != task.status.err {
            let err = next.status.err;
            self.push(draft, Change::ExplainTask { id, err });
        }
    }

    /// Moves the task from `New` to `Pending`, or records why it cannot.
    pub(super) fn try_to_allocate(&mut self, draft: &Draft, task: &mut Task) {
        let service = draft.state.service(&task.service);
        let unallocated = service.map_or("", |service| service.err.as_str());
        if !unallocated.is_empty() {
            unallocated.clone_into(&mut task.status.err);
            return;
        }
        let ports = &task.endpoint.ports;
        let allocated = self.allocator.attachments(&draft.state, &task.spec, ports);
        let allocated = allocated.and_then(|attachments| {
            self.allocator
                .check_spare(&draft.state, task, &attachments)?;
            Ok(attachments)
        });
        match allocated {
            Ok(attachments) => {
                task.attachments = attachments;
                task.status.state = TaskState::Pending;
                task.status.message = "pending task scheduling".into();
                task.status.err.clear();
            }
            Err(error) => task.status.err = error.for_task(),
        }
    }

    /// Moves the task from `Pending` to `Assigned`, or records why it cannot.
    pub(super) fn try_to_assign(
        &mut self,
        draft: &mut Draft,
        task: &mut Task,
        placers: &mut Placers,
        rng: &mut impl Rng,
    ) {
        let held = operations::hold(&draft.state, task)
            .or_else(|| replicas::exclusion(&draft.state, task));
        if let Some(reason) = held.or_else(|| crate::recovery::held_task(&draft.state, task)) {
            task.status.err = reason;
            return;
        }

        let now = draft.now;
        let is_heir = task.extensions.keeps_anonymous && matches!(task.slot, TaskSlot::Slot(_));
        let service = draft.state.service(&task.service);
        let service =
            service.filter(|service| is_heir && anonymous::are_inherited(&draft.state, service));
        let unplaced = (!task.spec.container.mounts.is_empty()).then(|| task.clone());
        let mut placed = match service.cloned() {
            Some(service) => self.place_heir(draft, &service, task, placers, rng),
            None => self.choose_node(draft, task, placers, rng),
        };
        if let (Ok(()), Some(unplaced)) = (&placed, unplaced)
            && let Some(reason) = servers::obstacle(&draft.state, task, |other| {
                self.predecessors.has_successor(other)
            })
        {
            self.withdraw(task, &unplaced, placers);
            placed = Err(reason);
        }
        match placed {
            Ok(()) => {
                // This precedes the assignment, so a returning node cannot keep a replaced task.
                if let Some(id) = self.predecessors.lost(task) {
                    let desired = Desired::Shutdown;
                    self.push(draft, Change::SetTaskDesired { id, desired });
                }
                task.status.state = TaskState::Assigned;
                task.status.at = now;
                task.status.message = "scheduler assigned task to node".into();
                task.status.err.clear();
            }
            Err(err) => task.status.err = err,
        }
    }

    /// Chooses a node by the task's spec. Returns why the task must wait, if so.
    pub(super) fn choose_node(
        &mut self,
        draft: &mut Draft,
        task: &mut Task,
        placers: &mut Placers,
        rng: &mut impl Rng,
    ) -> Result<(), String> {
        if let Some(reason) = unconfirmed_writer(&draft.state, task) {
            Err(reason)
        } else if mounts_former_data(&draft.state, task) {
            Err("its service has other mounts now, so the update replaces it".to_owned())
        } else if let Some(decision) = self.groups.get(&task.service).cloned() {
            self.place_member(draft, task, &decision, rng)
        } else if task.not_before != Timestamp::EPOCH
            && self.index.is_stateless(task.service)
            && let Some(origin) = relief::origin_of_failed_move(&draft.state, task)
            && self.place_on(task, origin).is_ok()
        {
            Ok(())
        } else if task.spec.container.mounts.is_empty() {
            self.place(draft.now, task, placers)
        } else {
            self.place_with_mounts(draft, task, placers, rng)
        }
    }

    /// Chooses a node for a task that no volume binds to one. Returns why the task must wait, if so.
    pub(super) fn place(
        &mut self,
        now: Timestamp,
        task: &mut Task,
        placers: &mut Placers,
    ) -> Result<(), String> {
        let placed = match task.slot {
            TaskSlot::Node(node) => Placer::place_on(&mut self.index, task, node),
            TaskSlot::Slot(_) => placers
                .entry((task.service, task.spec_version))
                .or_insert_with(|| Placer::new(&self.index, Request::of(task), now))
                .place(&mut self.index, task),
        };
        placed.or_else(|reason| {
            let is_placed =
                self.predecessors.take_over(&mut self.index, task) || self.place_on_sick(task, now);
            is_placed.then_some(()).ok_or(reason)
        })
    }
}
