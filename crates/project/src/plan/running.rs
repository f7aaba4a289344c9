//! Reads the state of a running or abandoned deployment from the project's services and tasks.
//!
//! No step of a deployment is stored, so whoever watches or ends it has only these, and its start.

use shoal_api_types::wire::{AbortRequest, Service, Task, TaskState, Time, UpdateState};

use crate::{
    model::{existing::Snapshot, history::Record, pre_start, spec},
    translate::one_shot,
};

#[derive(Clone, Copy)]
pub(crate) struct Running<'a> {
    pub now: &'a Snapshot,
    /// The start of the deployment.
    pub since: Time,
}

/// What a deployment is still waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    None,
    Update,
    Migration,
}

impl<'a> Running<'a> {
    /// Returns the services that the deployment has created or updated.
    pub(crate) fn changed(self) -> impl Iterator<Item = &'a Service> {
        let services = self.now.services.iter();
        services.filter(move |own| own.updated_at >= self.since)
    }

    fn tasks(self, service: &'a Service) -> impl Iterator<Item = &'a Task> {
        (self.now.tasks.iter()).filter(|task| task.service_id == service.id)
    }

    pub(crate) fn new_tasks(self, service: &'a Service) -> impl Iterator<Item = &'a Task> {
        self.tasks(service)
            .filter(move |task| task.created_at >= self.since)
    }

    /// Returns the changed services that run a command which ends.
    pub(crate) fn migrations(self) -> impl Iterator<Item = &'a Service> {
        self.changed().filter(move |service| {
            if service.spec.mode.is_job() {
                return service.spec.runs_when_updated();
            }

            // A worker may look like a migration in the file, but its earlier tasks kept running.
            let had = |states: &[TaskState]| {
                let mut tasks = self.tasks(service);
                tasks.any(|own| own.created_at < self.since && states.contains(&own.status.state))
            };
            let is_worker =
                had(&[TaskState::Running, TaskState::Shutdown]) && !had(&[TaskState::Complete]);
            (spec::runs_once(&service.spec) || one_shot::may_be_migration(&service.spec))
                && !one_shot::serves(&service.spec)
                && !is_worker
        })
    }

    fn is_migration(self, service: &Service) -> bool {
        self.migrations().any(|own| own.id == service.id)
    }

    /// Returns the migrations that have not ended.
    pub(crate) fn open_migrations(self) -> impl Iterator<Item = &'a Service> {
        self.migrations().filter(move |service| {
            let mut tasks = self.new_tasks(service).peekable();
            // The leader creates the task of a new job a moment after the job.
            let is_new = tasks.peek().is_none() && pre_start::is_job(&service.spec);
            is_new || tasks.any(|task| !task.status.state.is_terminal())
        })
    }

    /// Returns what a cancellation does to the tasks. A task that is not ready may be migrating in
    /// its entrypoint, but it is not killed, because it may as well be a database that starts.
    pub(crate) fn abort(self) -> AbortRequest {
        let mut request = AbortRequest::default();
        for service in self.changed() {
            let is_migration = self.is_migration(service);
            for task in self.new_tasks(service) {
                match task.status.state {
                    TaskState::Starting | TaskState::Running if is_migration => {
                        request.stop.push(task.id.clone());
                    }
                    TaskState::Starting => request.disconnect.push(task.id.clone()),
                    _ => {}
                }
            }
        }
        request
    }

    /// Returns whether stopping the tasks of an open migration would leave it to run later.
    pub(crate) fn would_run_again(self, service: &'a Service) -> bool {
        let policy = service.spec.task_template.restart_policy.as_ref();
        let is_started =
            |task: &Task| matches!(task.status.state, TaskState::Starting | TaskState::Running);
        policy.is_none_or(|own| own.condition != "none") || !self.new_tasks(service).any(is_started)
    }

    pub(crate) fn work(self) -> Work {
        let is_updating = |service: &'a Service| {
            let is_starting = |task: &Task| {
                !task.status.state.is_terminal() && task.status.state != TaskState::Running
            };
            matches!(
                service.update_state(),
                UpdateState::Updating | UpdateState::RollbackStarted
            ) || self.new_tasks(service).any(is_starting)
        };
        // One that is restarted after a failure may be a new worker, which never ends.
        if self.open_migrations().any(|own| spec::runs_once(&own.spec)) {
            Work::Migration
        } else if self.changed().any(is_updating) {
            Work::Update
        } else {
            Work::None
        }
    }

    /// Returns what has certainly gone wrong since the deployment `last`.
    pub(crate) fn failure(self, last: &Record) -> Option<String> {
        let has_failed = |service: &&'a Service| {
            let states: Vec<_> = self
                .new_tasks(service)
                .map(|own| &own.status.state)
                .collect();
            let has = |state: TaskState| states.contains(&&state);
            let is_stopped = *service.update_state() == UpdateState::Paused
                || service.update_state().is_rollback();
            (has(TaskState::Failed) || has(TaskState::Rejected))
                && (is_stopped || !(has(TaskState::Running) || has(TaskState::Complete)))
        };
        if let Some(service) = self.changed().find(has_failed) {
            return Some(format!("{} has failed", service.spec.name));
        }

        // The checks cannot ask a service that is gone, as between the two steps of its rename.
        let missing = (last.services.iter()).filter(|old| self.now.service(&old.name).is_none());
        let missing: Vec<_> = missing.map(|old| old.name.as_str()).collect();
        let created = self.changed().filter(|own| own.created_at >= self.since);
        (missing.len() > created.filter(|own| !spec::runs_once(&own.spec)).count())
            .then(|| format!("{} was removed without a successor", missing.join(", ")))
    }

    /// Describes a changed service in a few words.
    pub(crate) fn progress(self, service: &'a Service) -> String {
        let running = self
            .tasks(service)
            .filter(|own| own.status.state == TaskState::Running);
        let (new, old): (Vec<_>, Vec<_>) = running.partition(|own| own.created_at >= self.since);
        if self.is_migration(service) {
            let newest = self.new_tasks(service).max_by_key(|own| own.created_at);
            return newest.map_or_else(String::new, |own| own.status.state.to_string());
        }
        format!(
            "{} new and {} earlier replicas are running",
            new.len(),
            old.len()
        )
    }
}

#[cfg(test)]
mod tests {
    use shoal_api_types::wire::{RestartPolicy, ServiceSpec};
    use shoal_types::Timestamp;

    use super::*;

    fn at(second: i64) -> Time {
        Timestamp::from_unix(second, 0).into()
    }

    /// Adds a service with a command, and its tasks with their times of creation.
    fn add(now: &mut Snapshot, name: &str, restart: &str, tasks: &[(i64, TaskState)]) {
        let mut service = Service {
            id: name.to_owned(),
            created_at: at(tasks[0].0),
            updated_at: at(tasks[tasks.len() - 1].0),
            ..Service::default()
        };
        service.spec.name = name.to_owned();
        service.spec.container_mut().args = vec!["run".to_owned()];
        service.spec.task_template.restart_policy = Some(RestartPolicy {
            condition: restart.to_owned(),
            ..RestartPolicy::default()
        });
        now.services.push(service);

        for (second, state) in tasks {
            let mut task = Task {
                id: format!("{name}.{second}"),
                service_id: name.to_owned(),
                created_at: at(*second),
                ..Task::default()
            };
            task.status.state = state.clone();
            now.tasks.push(task);
        }
    }

    fn running(now: &Snapshot) -> Running<'_> {
        Running {
            now,
            since: at(100),
        }
    }

    #[test]
    fn a_cancellation_stops_migrations_but_no_worker_or_server() {
        use TaskState::{Complete, Running, Shutdown, Starting};
        let mut now = Snapshot::default();
        add(
            &mut now,
            "migrate",
            "none",
            &[(1, Complete), (101, Running)],
        );
        add(
            &mut now,
            "seed",
            "on-failure",
            &[(1, Complete), (101, Running)],
        );
        add(
            &mut now,
            "worker",
            "on-failure",
            &[(1, Shutdown), (101, Running)],
        );
        add(&mut now, "untouched", "none", &[(1, Running)]);
        add(&mut now, "web", "any", &[(1, Running), (101, Starting)]);

        let request = running(&now).abort();
        assert_eq!(request.stop, ["migrate.101", "seed.101"]);
        assert_eq!(request.disconnect, ["web.101"]);
        assert!(!running(&now).would_run_again(&now.services[0]));
        assert!(running(&now).would_run_again(&now.services[1]));
        assert_eq!(running(&now).work(), Work::Migration);
    }

    #[test]
    fn a_failed_task_or_half_a_rename_is_a_failure() {
        let last = Record {
            services: vec![ServiceSpec {
                name: "web".to_owned(),
                ..ServiceSpec::default()
            }],
            ..Record::default()
        };
        let failure = |name, tasks: &[(i64, TaskState)]| {
            let mut now = Snapshot::default();
            add(&mut now, name, "any", tasks);
            running(&now).failure(&last)
        };

        assert_eq!(failure("site", &[(101, TaskState::Running)]), None);
        assert_eq!(
            failure("web", &[(1, TaskState::Failed), (101, TaskState::Running)]),
            None
        );
        assert_eq!(
            failure("site", &[(101, TaskState::Failed)]).unwrap(),
            "site has failed"
        );
        assert_eq!(
            failure("db", &[(1, TaskState::Running)]).unwrap(),
            "web was removed without a successor"
        );
    }
}
