//! Decides from repeated samples whether all services of the fork work. This module does no IO.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_api_types::wire::{HealthResult, Service, Task, TaskState, Time};
use shoal_types::behavior::Status;

use crate::{
    error::ServiceFailure,
    model::{existing::Snapshot, program::Image},
    run::watch::task_cause,
};

/// How long a new or restored version without a health check must keep running, by default.
const MONITOR: Duration = Duration::from_secs(10);
/// The same for the version that production already runs.
const SHORT_MONITOR: Duration = Duration::from_secs(3);
/// How long a route may take to become ready, as in production.
const ROUTE_TIMEOUT: Duration = Duration::from_mins(5);

/// The status of a port that accepts connections, but does not answer HTTP.
pub(crate) const NOT_HTTP: u16 = 0;

/// The status of each page in the current version, by its URL.
pub(crate) type Baseline = BTreeMap<String, u16>;

/// What production expects of the services, by their names in the fork.
#[derive(Debug, Clone, Default)]
pub(crate) struct Expectations {
    /// The services that run in production, and that the plan does not run to their end.
    pub servers: BTreeSet<String>,
    /// The values of `update_config.monitor` in the plan, other than the default.
    pub monitors: BTreeMap<String, Duration>,
    /// The pages and ports that work in production.
    pub pages: Baseline,
    /// Those whose loss is accepted.
    pub accepted: BTreeSet<String>,
}

impl Expectations {
    /// Adds the pages that `production` was seen to serve.
    pub(crate) fn with_pages(
        mut self,
        production: &shoal_api_types::wire::Checks,
        accept: &[String],
    ) -> Self {
        for service in &production.services {
            for (name, status) in service
                .pages
                .iter()
                .filter(|(_, own)| !Status(**own).is_failure())
            {
                let port = name.strip_prefix("port ");
                let url =
                    port.map_or_else(|| name.clone(), |_| format!("{name} of {}", service.name));
                if accept.contains(&format!("lost:{}:{}", service.name, port.unwrap_or(name))) {
                    self.accepted.insert(url.clone());
                }
                self.pages.insert(url, *status);
            }
        }
        self
    }

    pub(crate) fn longest_monitor(&self) -> Duration {
        self.monitors.values().max().copied().unwrap_or_default()
    }
}

/// One service at one moment.
pub(crate) struct Sample<'a> {
    pub service: &'a Service,
    /// Oldest first.
    pub tasks: Vec<&'a Task>,
    pub is_routed: bool,
    /// What the newest task's container has shown, or why it could not be examined.
    pub container: Result<Container, String>,
}

impl Sample<'_> {
    /// Returns whether the caller was not allowed to request the service's routes.
    pub(crate) fn lacks_pages(&self) -> bool {
        self.is_routed
            && self
                .container
                .as_ref()
                .is_ok_and(|container| container.pages.is_empty())
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Container {
    /// The last results of the health check, if there is one.
    pub health: Option<Vec<HealthResult>>,
    pub pages: Vec<Page>,
    /// The published ports. They only have to work as well as in the current version.
    pub ports: Vec<Page>,
}

#[derive(Debug, Clone)]
pub(crate) struct Page {
    pub url: String,
    /// The error says why the route is not ready.
    pub status: Result<u16, String>,
    /// It may fail in both versions: it is a published port, or its route has a readiness probe.
    pub is_optional: bool,
}

enum Condition {
    Ready,
    /// It works, but has not done so for long enough.
    Unproven,
    Starting(String),
    /// It may recover when its dependencies have started.
    Faulty(String),
}

#[derive(Debug, PartialEq)]
pub(crate) enum Progress {
    Ready,
    /// Has the most likely obstacle.
    Waiting(Option<ServiceFailure>),
    Failed(ServiceFailure),
}

#[derive(Default)]
pub(crate) struct Readiness<'a> {
    /// The fork before the plan of this phase.
    before: Option<&'a Snapshot>,
    pub baseline: Option<&'a Baseline>,
    expected: Expectations,
    monitor: Option<Duration>,
    /// When each task was first seen running, with the start of its last health check then.
    running: BTreeMap<String, (Duration, Time)>,
    crashed: BTreeSet<String>,
    /// The changed services of the last sample that have no health check and no working page.
    pub untested: Vec<String>,
    /// The last time at which a service was still starting.
    pub started_at: Duration,
    /// The time of the last sample.
    pub observed_at: Duration,
}

impl<'a> Readiness<'a> {
    pub(crate) fn new(monitor: Option<Duration>) -> Self {
        Self {
            monitor,
            ..Self::default()
        }
    }

    pub(crate) fn expecting(self, expected: Expectations) -> Self {
        Self { expected, ..self }
    }

    /// For the phase after a plan has changed the fork.
    pub(crate) fn after(self, before: &'a Snapshot, baseline: &'a Baseline) -> Self {
        Self {
            before: Some(before),
            baseline: Some(baseline),
            ..self
        }
    }

    /// `now` is the time since the first call.
    pub(crate) fn observe(&mut self, samples: &[Sample<'_>], now: Duration) -> Progress {
        self.observed_at = now;
        let untested = samples.iter().filter(|sample| self.is_untested(sample));
        self.untested = untested.map(|own| own.service.spec.name.clone()).collect();

        let (mut is_ready, mut fault, mut obstacle) = (true, None, None);
        for sample in samples {
            let failure = |cause, task: Option<&Task>| ServiceFailure {
                service: sample.service.spec.name.clone(),
                cause,
                task: task.map(|task| task.id.clone()),
                details: String::new(),
            };
            let newest = sample.tasks.last().copied();

            let crash = self.last_crash(sample);
            if let Some(task) = crash {
                let crashed = failure(task_cause(task), crash);
                if self.is_updated(sample.service) && self.earlier(task).is_none() {
                    return Progress::Failed(crashed);
                }
                if self.crashed.insert(task.id.clone()) || crash == newest {
                    fault = Some(crashed);
                }
            }

            match (self.condition(sample, crash.is_some(), now), crash) {
                (Condition::Ready, _) => continue,
                (Condition::Unproven, _) => {}
                (Condition::Starting(_), Some(task)) => {
                    obstacle = Some(failure(task_cause(task), crash));
                }
                (Condition::Starting(why), None) => {
                    self.started_at = now;
                    obstacle.get_or_insert_with(|| failure(why, newest));
                }
                (Condition::Faulty(why), _) => {
                    fault.get_or_insert_with(|| failure(why, newest));
                }
            }
            is_ready = false;
        }

        let mut recovery_timeout = 2 * self.monitor.unwrap_or(MONITOR);
        if self.before.is_some() {
            recovery_timeout += self.expected.longest_monitor();
        }
        match fault {
            None if is_ready => Progress::Ready,
            Some(fault) if now >= self.started_at + recovery_timeout => Progress::Failed(fault),
            fault => Progress::Waiting(fault.or(obstacle)),
        }
    }

    /// Returns whether a server of the current version has crashed, and may stay down. The fork
    /// starts all services at once, so it may only have missed its database.
    pub(crate) fn needs_restart(&self, sample: &Sample<'_>) -> bool {
        let spec = &sample.service.spec;
        let policy = spec.task_template.restart_policy.as_ref();
        self.before.is_none()
            && self.expected.servers.contains(&spec.name)
            && policy.is_some_and(|own| own.condition == "none" || own.max_attempts > Some(0))
            && self.last_crash(sample).is_some_and(|task| {
                sample.tasks.last() == Some(&task)
                    && task.spec.force_update == spec.task_template.force_update
            })
    }

    fn is_untested(&self, sample: &Sample<'_>) -> bool {
        let works = |port: &Page| matches!(port.status, Ok(200..400));
        sample
            .tasks
            .last()
            .is_some_and(|task| self.earlier(task).is_none())
            && sample.container.as_ref().is_ok_and(|own| {
                own.health.is_none() && own.pages.is_empty() && !own.ports.iter().any(works)
            })
    }

    fn earlier(&self, task: &Task) -> Option<&Task> {
        self.before?.tasks.iter().find(|old| old.id == task.id)
    }

    fn is_updated(&self, service: &Service) -> bool {
        let old = self
            .before
            .and_then(|before| before.service(&service.spec.name));
        old.is_some_and(|old| old.spec.task_template != service.spec.task_template)
    }

    /// The replaced version may crash after a migration, so its tasks do not count.
    fn last_crash<'t>(&self, sample: &Sample<'t>) -> Option<&'t Task> {
        let newest = sample
            .tasks
            .last()
            .filter(|task| !self.has_finished(sample, task))?;
        sample.tasks.iter().copied().rfind(|task| {
            matches!(
                task.status.state,
                TaskState::Failed | TaskState::Rejected | TaskState::Complete
            ) && (task.spec == newest.spec || self.before.is_none())
                && self
                    .earlier(task)
                    .is_none_or(|old| !old.status.state.is_terminal())
        })
    }

    fn condition(&mut self, sample: &Sample<'_>, has_crashed: bool, now: Duration) -> Condition {
        let Some(task) = sample.tasks.last() else {
            return Condition::Starting("it has no task".to_owned());
        };
        let container = match &sample.container {
            _ if self.has_finished(sample, task) => return Condition::Ready,
            Ok(container) => container,
            Err(why) => return Condition::Starting(why.clone()),
        };

        // A manager that lags behind the leader refuses a new container for a moment.
        if sample.lacks_pages() && self.before.is_some() && self.earlier(task).is_none() {
            return Condition::Starting("the token may not connect to it".to_owned());
        }

        let checks = container.health.as_deref().unwrap_or_default();
        let first = (
            now,
            checks.last().map(|check| check.start).unwrap_or_default(),
        );
        let (since, known) = *self.running.entry(task.id.clone()).or_insert(first);
        if let Some(check) = checks.last().filter(|check| check.exit_code != 0) {
            return Condition::Faulty(format!(
                "its health check fails with status {}\n{}",
                check.exit_code, check.output
            ));
        }
        if let Some(condition) = container
            .pages
            .iter()
            .chain(container.ports.iter().filter(|port| {
                self.before.is_some() || self.expected.pages.contains_key(&port.url)
            }))
            .find_map(|page| self.page(page, now < since + ROUTE_TIMEOUT))
        {
            return condition;
        }

        // Production does not show this port to work, possibly because its node is too old.
        let timeout = self.monitor.unwrap_or(MONITOR);
        if self.before.is_none()
            && now < since.max(self.started_at) + timeout
            && container
                .ports
                .iter()
                .any(|port| !matches!(port.status, Ok(..500)))
        {
            return Condition::Unproven;
        }

        // A health check that was under way may have started before the plan had ended.
        let is_kept = self.earlier(task).is_some();
        let is_stale = container.health.is_some()
            && self.before.is_some()
            && checks.iter().filter(|check| check.start > known).count() < 2;

        let is_proven = if self.before.is_some() {
            self.monitor.is_none() && container.health.is_some()
        } else {
            container.health.is_some() || !container.pages.is_empty()
        };
        let is_bystander = is_kept && Image::of(&sample.service.spec).is_database();
        let monitor = match self.monitor.unwrap_or(MONITOR) {
            monitor if self.before.is_some() => monitor,
            monitor => monitor.min(SHORT_MONITOR),
        };
        // A crash while the copy's database started says nothing about the service.
        let is_watched = (has_crashed && self.before.is_some()) || !(is_proven || is_bystander);

        let own = self.expected.monitors.get(&sample.service.spec.name);
        let is_monitored =
            self.before.is_some() && !is_kept && own.is_some_and(|own| now < since + *own);

        if is_stale || is_monitored || (is_watched && now < since.max(self.started_at) + monitor) {
            return Condition::Unproven;
        }
        Condition::Ready
    }

    /// Returns `None` if the page works as well as in the current version.
    fn page(&self, page: &Page, may_be_starting: bool) -> Option<Condition> {
        let url = &page.url;
        let before = self
            .baseline
            .unwrap_or(&self.expected.pages)
            .get(url)
            .copied();
        let place = if self.baseline.is_none() {
            ", as in production"
        } else {
            ""
        };
        let why = match (&page.status, before) {
            _ if self.expected.accepted.contains(url) => return None,
            (Err(why), _) => format!("{url} is not ready: {why}"),
            (Ok(500..), None | Some(500..)) if page.is_optional => return None,
            (Ok(status @ 500..), None) => format!("{url} {}", Status(*status)),
            (Ok(status), Some(before))
                if *status >= 500 || Status(*status).is_worse_than(Status(before)) =>
            {
                format!("{url} {} instead of {before}{place}", Status(*status))
            }
            _ => return None,
        };

        Some(
            if may_be_starting && matches!(page.status, Err(_) | Ok(502..=504)) {
                Condition::Starting(why)
            } else {
                Condition::Faulty(why)
            },
        )
    }

    /// Returns whether `task` has run a one-time command to its end.
    fn has_finished(&self, sample: &Sample<'_>, task: &Task) -> bool {
        let spec = &sample.service.spec;
        let mut earlier = self.before.iter().flat_map(|before| &before.tasks);
        let replaces_server = self.expected.servers.contains(&spec.name)
            && earlier.any(|old| {
                old.service_id == task.service_id
                    && old.id != task.id
                    && old.status.state == TaskState::Running
            });

        let policy = spec.task_template.restart_policy.as_ref();
        task.status.state == TaskState::Complete
            && !sample.is_routed
            && !replaces_server
            && policy
                .is_some_and(|policy| matches!(policy.condition.as_str(), "none" | "on-failure"))
    }
}
