//! A worker for each task, and what the workers have said.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use parking_lot::Mutex;
use shoal_engine::driver;
use shoal_types::{NetworkId, TaskId, TaskState, spec::PortConfig, wire::Assignments};
use tokio::{sync::watch, task::JoinSet};
use tracing::{Instrument, info_span};

use super::{Entry, Inner, commands::TaskContainer};
use crate::{
    network,
    task::{
        ports,
        requests::Requests,
        worker::{Assignment, Shown, Worker},
    },
};

impl Inner {
    /// Addresses of this node's own tasks that must not get new connections.
    pub(super) fn gone(&self, set: &Assignments) -> BTreeSet<(NetworkId, Ipv4Addr)> {
        let tasks = self.tasks();
        let shown: Vec<Shown> = tasks.values().map(|e| e.shown.lock().clone()).collect();
        network::gone(set, shown.iter().map(|s| (&*s.task, s.reachable())))
    }

    /// The ports of the node that its tasks have taken for themselves.
    pub(super) fn ports(&self, set: &Assignments) -> BTreeMap<TaskId, Vec<PortConfig>> {
        let tasks = self.tasks();
        let with_ports = set
            .tasks
            .iter()
            .filter(|task| ports::wanted(task).next().is_some());
        with_ports
            .map(|task| {
                let shown = tasks
                    .get(&task.id)
                    .map(|e| e.shown.lock().status.ports.clone());
                let ports = shown.unwrap_or_else(|| self.saved.ports_of(&task.id));
                (task.id, ports)
            })
            .collect()
    }

    /// Gives every worker its task as it is now wanted; starts and retires workers.
    pub(super) fn hand_out(self: &Arc<Self>, set: &Assignments, workers: &mut JoinSet<()>) {
        let mut tasks = self.tasks();
        let wanted: BTreeSet<TaskId> = set.tasks.iter().map(|task| task.id).collect();
        for (id, entry) in tasks.iter() {
            if !wanted.contains(id) {
                entry.wanted.send_if_modified(|now| {
                    let changed = matches!(now, Assignment::Task(_));
                    *now = Assignment::Nothing;
                    changed
                });
            }
        }
        for task in &set.tasks {
            if let Some(entry) = tasks.get(&task.id) {
                entry.wanted.send_if_modified(|now| match now {
                    Assignment::Task(old) if old.desired == task.desired => false,
                    _ => {
                        *now = Assignment::Task(task.clone());
                        true
                    }
                });
                continue;
            }
            // A task that has ended does not start again, whatever the managers last said of it.
            let ended = (!task.status.state.is_terminal()).then(|| self.saved.end_of(&task.id));
            let mut status = ended.flatten().unwrap_or_else(|| task.status.clone());
            if ports::wanted(task).next().is_some() && !status.state.is_terminal() {
                status.ports = self.saved.ports_of(&task.id);
            }
            let shown = Shown {
                task: task.clone(),
                image: None,
                health: None,
                was_healthy: status.state == TaskState::Running || self.saved.is_healthy(&task.id),
                status,
                is_removed: false,
                updated: self.saved.updated_of(&task.id),
            };
            let shown = Arc::new(Mutex::new(shown));
            let (sender, receiver) = watch::channel(Assignment::Task(task.clone()));
            let requests = Arc::new(Requests::default());
            let (tools, changed) = (self.tools.clone(), self.changed.clone());
            let mut worker = Worker::new(tools, receiver, shown.clone(), changed, requests.clone());
            let span = info_span!("task", task.id = %task.id, service.id = %task.service);
            let remaining = Remaining {
                inner: self.clone(),
                id: task.id,
            };
            workers.spawn(
                async move {
                    // Goes with the future, whether the worker ends, panics or is dropped.
                    let _remaining = remaining;
                    driver::drive(&mut worker).await;
                }
                .instrument(span),
            );
            let container = TaskContainer::new(self.clone(), task.clone(), shown.clone(), requests);
            tasks.insert(
                task.id,
                Entry {
                    wanted: sender,
                    shown,
                    _registration: container.register(),
                },
            );
        }
    }
}

/// A task's entry, which goes when its worker is done, or has panicked: the next pass then starts
/// another worker, if the task is still wanted.
struct Remaining {
    inner: Arc<Inner>,
    id: TaskId,
}

impl Drop for Remaining {
    fn drop(&mut self) {
        self.inner.tasks().remove(&self.id);
        self.inner.changed.send_modify(|count| *count += 1);
    }
}
