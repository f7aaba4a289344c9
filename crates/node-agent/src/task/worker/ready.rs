//! Runs the [readiness probe](crate::task::readiness) of a task with routes, and then its [later probes](recheck).

use std::net::Ipv4Addr;

use shoal_engine::driver::Workload as _;
use shoal_types::{TaskState, text::error_chain};
use tracing::warn;

use super::Worker;
use crate::task::{
    first_start::{FirstStart, Place},
    host_paths,
    readiness::{Probe, Readiness},
    recheck,
};

impl Worker {
    pub(super) fn readiness(&self) -> Readiness {
        match &self.probe {
            Some(probe) => probe.latest(),
            None if self.needs_probe() => Readiness::Waiting(String::new()),
            None => Readiness::Ready,
        }
    }

    /// A task that a previous agent saw running need not become ready again, because a failure would stop a task that serves.
    pub(super) fn needs_probe(&self) -> bool {
        self.state() == TaskState::Starting && !self.ran_before && self.can_probe()
    }

    fn can_probe(&self) -> bool {
        let local = self.local();
        !local.task.extensions.routes.is_empty()
            && !local.task.attachments.is_empty()
            && !self.context.engine.runtime().is_fake()
    }

    /// Starts, replaces or stops the probe of the running container whose first process is `pid`.
    pub(super) fn update_probe(&mut self, pid: u32) {
        let task = self.task();
        let routes = &task.extensions.routes;
        let is_serving = self.state() == TaskState::Running && self.can_probe();
        match task
            .attachments
            .first()
            .filter(|_| is_serving || self.needs_probe())
        {
            Some(_)
                if self
                    .probe
                    .as_ref()
                    .is_some_and(|probe| probe.routes == *routes) => {}
            Some(first) if is_serving => self.probe = Some(self.recheck(pid, first.addr)),
            Some(first) => {
                let start_period = self.health_check().map(|(check, _)| check.start_period);
                self.probe = Some(Probe::start(
                    pid,
                    first.addr,
                    routes.clone(),
                    start_period.unwrap_or_default(),
                ));
            }
            None => self.probe = None,
        }
        if self.state() == TaskState::Running && !routes.is_empty() {
            self.mark_healthy();
        }
    }

    fn recheck(&self, pid: u32, addr: Ipv4Addr) -> Probe {
        let (id, assignments) = (self.id, self.assignments.clone());
        if self.ran_before {
            // The saved assignments do not show whether the previous agent reported a failure.
            let status = self.local().status.clone();
            self.context.outbox.put(id, status);
        }

        let routes = self.task().extensions.routes.clone();
        recheck::start(pid, addr, routes, move || {
            let set = assignments.borrow();
            Some(
                set.as_ref()?
                    .extensions
                    .silent_tasks
                    .as_ref()?
                    .contains(&id),
            )
        })
    }

    pub(super) fn find_first_start(&self, is_starting: bool) -> FirstStart {
        let (context, task) = (&self.context, self.task());
        let mounted = self.container.events.subject.volumes.iter();
        let volumes = mounted
            .filter(|volume| !volume.read_only)
            .flat_map(|volume| Place::all_of_volume(context.engine.volumes(), &volume.name));
        let directories = host_paths::mounted_by(&task)
            .filter(|(_, read_only)| !read_only)
            .filter_map(|(path, _)| Place::of_host(context.engine.volumes(), path));
        FirstStart::find(&task, volumes.chain(directories), is_starting)
    }

    pub(super) fn watch_first_start(&mut self, pid: u32) {
        let mut own = self
            .first_start
            .take()
            .unwrap_or_else(|| self.find_first_start(false));
        own.watch(pid, self.state() == TaskState::Running);
        self.first_start = Some(own);
    }

    /// Records that the task may keep its traffic when the agent restarts.
    pub(super) fn mark_healthy(&self) {
        let was_healthy = std::mem::replace(&mut self.local().was_healthy, true);
        if !was_healthy && let Err(error) = self.context.saved.store_healthy(&self.id) {
            let error = error_chain(&error);
            warn!(error, "failed to save that the task is healthy");
        }
    }
}
