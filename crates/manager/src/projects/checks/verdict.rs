//! Judges a project from the answers of its nodes. This module does no IO.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    TaskId, TaskState, Timestamp,
    behavior::{Baseline, Behavior, Facts, LABEL, Loss, LossKind, unmounted_prefix},
    database::Database,
    object::Task,
};

use super::{
    compare::{Intent, compare, left_behind},
    subject::{self, Request, Subject, fingerprint},
};
use crate::{
    projects::deployments::{data, facts, records},
    routing::is_running,
};

/// How long a new task may take to open its ports, and to stop answering with errors. Both grow by
/// twice the time that the service has needed before.
const PORT_GRACE: Duration = Duration::from_mins(1);
const ERROR_GRACE: Duration = Duration::from_secs(10);
const MAX_STARTUP: Duration = Duration::from_mins(2);

/// A new image may convert its data before it listens, and an undo would interrupt that.
const UPGRADE_GRACE: Duration = Duration::from_mins(4);

/// The subject of a [`LossKind::FirstStart`].
const FIRST_START: &str = "first-start";

pub(super) type Answers = BTreeMap<TaskId, Behavior>;

#[derive(Debug, Default)]
pub struct Verdict {
    pub services: Vec<Sighting>,
    pub findings: Vec<Finding>,
    /// What to remember.
    pub(super) facts: Facts,
}

#[derive(Debug, Default)]
pub struct Sighting {
    pub name: String,
    pub behavior: Behavior,
    /// What could not be checked, and why.
    pub unchecked: String,
    pub is_unreachable: bool,
}

#[derive(Debug)]
pub struct Finding {
    pub loss: Loss,
    /// The task whose output may explain it.
    pub task: Option<TaskId>,
    /// A service is still starting, so the fact may return.
    pub is_pending: bool,
}

pub(super) fn judge(
    state: &State,
    stack: &str,
    request: &Request,
    answers: &Answers,
    now: Timestamp,
) -> Verdict {
    let subjects = subject::all(state, stack, request);
    let project = Project {
        state,
        stack,
        request,
        answers,
        subjects: &subjects,
        now,
    };
    let mut verdict = Verdict {
        facts: facts::of(state, stack).cloned().unwrap_or_default(),
        ..Verdict::default()
    };
    let earlier = std::mem::take(&mut verdict.facts.losses);
    verdict.facts.services.retain(|name, _| {
        state
            .service_named(name)
            .is_some_and(|own| subject::is_enabled(own))
    });

    project.recall_originals(&mut verdict);

    for subject in &subjects {
        let mut sighting = Sighting {
            name: subject.name.clone(),
            ..Sighting::default()
        };
        let is_compared = project.examine(subject, &mut sighting, &mut verdict);
        project.give_up_databases(&mut sighting, &mut verdict.facts);
        verdict.services.push(sighting);

        // Only an observation or a user ends a problem.
        let unknown = earlier.iter().filter(|loss| {
            loss.service == subject.name
                && (!is_compared || (!request.pages && loss.kind == LossKind::Page))
        });
        verdict.facts.losses.extend(
            unknown
                .filter(|loss| {
                    subject::is_enabled(subject.service) && !request.accept.contains(&loss.id())
                })
                .cloned(),
        );
    }

    verdict.findings.sort_by_key(|finding| finding.loss.kind);
    for Finding {
        loss, is_pending, ..
    } in &verdict.findings
    {
        let is_among = |all: &[Loss]| all.iter().any(|other| other.id() == loss.id());
        // Other problems describe a task that does not run.
        if loss.kind != LossKind::Task
            && ((request.confirm && !is_pending) || is_among(&earlier))
            && !is_among(&verdict.facts.losses)
        {
            verdict.facts.losses.push(loss.clone());
        }
    }
    verdict
        .facts
        .losses
        .sort_by_key(|loss| (loss.kind, loss.id()));
    verdict
}

struct Project<'a> {
    state: &'a State,
    stack: &'a str,
    request: &'a Request,
    answers: &'a Answers,
    subjects: &'a [Subject<'a>],
    now: Timestamp,
}

impl Project<'_> {
    /// Reports the replaced host paths of stopped services, and forgets the accepted ones of all
    /// services. Neither needs a task.
    fn recall_originals(&self, verdict: &mut Verdict) {
        for (name, baseline) in &mut verdict.facts.services {
            // A renamed service passes the problem on to its successor.
            let is_stopped = self.subjects.iter().all(|own| own.name != *name)
                && self
                    .state
                    .service_named(name)
                    .is_some_and(|own| own.is_published());

            let mounts = baseline.behavior.mounts.iter_mut();
            for (target, usage) in mounts.filter(|(_, own)| own.original.is_some()) {
                let loss = Loss {
                    service: name.clone(),
                    kind: LossKind::Write,
                    subject: target.clone(),
                    message: left_behind(&usage.source),
                };
                let ids = [loss.id(), format!("detach:{}", usage.source)];
                if ids.iter().any(|id| self.request.accept.contains(id)) {
                    usage.original = None;
                } else if is_stopped {
                    verdict.findings.push(Finding {
                        loss,
                        task: None,
                        is_pending: false,
                    });
                }
            }
        }
    }

    /// Remembers the databases outside volumes whose loss is accepted, and hides them from `sighting`.
    fn give_up_databases(&self, sighting: &mut Sighting, facts: &mut Facts) {
        let prefix = unmounted_prefix(&sighting.name);
        let ids = self.request.accept.iter();
        let accepted: Vec<_> = ids.filter_map(|id| id.strip_prefix(&prefix)).collect();
        if !accepted.is_empty() {
            let baseline = facts.services.entry(sighting.name.clone()).or_default();
            baseline
                .expendable
                .extend(accepted.into_iter().map(str::to_owned));
        }

        if let Some(baseline) = facts.services.get(&sighting.name) {
            let found = &mut sighting.behavior.unmounted_databases;
            found.retain(|path| !baseline.expendable.contains(path));
        }
    }

    /// Returns whether a running task was compared with the baseline.
    fn examine(
        &self,
        subject: &Subject<'_>,
        sighting: &mut Sighting,
        verdict: &mut Verdict,
    ) -> bool {
        if !subject::is_enabled(subject.service) {
            sighting.unchecked = format!("it has the label {LABEL}=false");
            return false;
        }

        if subject.service.extensions.asleep {
            "it is asleep".clone_into(&mut sighting.unchecked);
            return false;
        }

        let (mut baseline, seen) = (
            subject.baseline.clone().unwrap_or_default(),
            self.seen(subject),
        );
        let unfinished = seen.and_then(|seen| self.first_start(subject, &baseline.behavior, seen));
        let is_initialized = unfinished.is_none()
            && (seen.is_some_and(|seen| !seen.ports.is_empty())
                || !self.is_new(subject, UPGRADE_GRACE));
        verdict.findings.extend(unfinished);

        let running = subject.task.filter(|task| is_running(self.state, task));
        if let (Some(node), None) = (running.and_then(|task| self.state.node(&task.node?)), seen) {
            sighting.is_unreachable = true;
            sighting.unchecked = format!("node {} does not answer", node.description.hostname);
            return false;
        }

        // A database that listens has opened its data, even if its health check has yet to pass.
        let seen =
            seen.filter(|seen| seen.is_running && (running.is_some() || !seen.ports.is_empty()));
        if running.is_none() || seen.is_none() {
            verdict
                .findings
                .extend(self.missing_task(subject, &baseline.behavior));
        }
        let (Some(task), Some(seen)) = (subject.task.filter(|task| task.desired.wants_run()), seen)
        else {
            return false;
        };

        let mut intent = self.intent(subject, task, &baseline);
        if self.state.fork_of(self.stack).is_some() {
            adapt_to_copy(&mut baseline.behavior, &mut intent, seen);
        }
        let mut comparison = compare(&baseline.behavior, seen, &intent);
        sighting.behavior = seen.clone();
        if !comparison.unseen.is_empty() {
            sighting.unchecked = format!("it has not opened {} yet", comparison.unseen.join(", "));
        }

        if running.is_some() && !(self.is_starting(subject) && subject.baseline.is_some()) {
            for usage in comparison
                .next
                .mounts
                .values_mut()
                .filter(|_| !is_initialized)
            {
                usage.initializer.take_if(|id| {
                    baseline
                        .behavior
                        .mounts
                        .values()
                        .all(|old| old.initializer != Some(*id))
                });
            }
            let has_its_data = comparison.unseen.is_empty()
                && comparison
                    .losses
                    .iter()
                    .all(|(kind, ..)| *kind != LossKind::Data);
            let next = self.learn(subject, task, comparison.next, has_its_data);
            verdict.facts.services.insert(subject.name.clone(), next);
        }

        for (kind, name, message) in comparison.losses {
            let loss = Loss {
                service: subject.name.clone(),
                kind,
                subject: name,
                message,
            };
            verdict.findings.push(Finding {
                is_pending: self.is_pending(subject, &loss, seen),
                task: Some(task.id),
                loss,
            });
        }
        running.is_some()
    }

    fn learn(
        &self,
        subject: &Subject<'_>,
        task: &Task,
        mut behavior: Behavior,
        has_its_data: bool,
    ) -> Baseline {
        let mut next = subject.baseline.clone().unwrap_or_default();
        let (before, fingerprint) = (
            &next.behavior,
            format!("{}{}", fingerprint(&task.spec.container), task.id),
        );

        let fails = |own: &Behavior| {
            own.ports.is_empty() || own.pages.values().any(|(_, status)| status.is_failure())
        };
        let age = self.now.since(task.meta.updated_at);
        if next.fingerprint == fingerprint
            && fails(before)
            && !fails(&behavior)
            && age < 5 * MAX_STARTUP
        {
            next.startup = age.clamp(next.startup, MAX_STARTUP);
        }

        // Only the end of a first start can be accepted.
        for usage in behavior.mounts.values_mut() {
            usage.initializer.take_if(|id| !self.has_ended(*id));
        }
        if has_its_data {
            next.fingerprint = fingerprint;
        }
        Baseline {
            behavior,
            image: task.spec.container.image.clone(),
            ..next
        }
    }

    fn intent(&self, subject: &Subject<'_>, task: &Task, baseline: &Baseline) -> Intent {
        let clients = || {
            self.clients(subject)
                .map(|own| (&own.service.spec.task.container, &own.baseline))
        };
        let others = self
            .subjects
            .iter()
            .filter(|other| other.name != subject.name);
        let shared = others
            .filter_map(|other| self.seen(other))
            .flat_map(|seen| seen.mounts.values());
        let released = data::entries(self.state, self.stack)
            .into_iter()
            .filter(|entry| entry.service == subject.name);

        let accepted = |prefix: &str| {
            let ids = self.request.accept.iter();
            ids.filter_map(|id| Some(id.strip_prefix(prefix)?.to_owned()))
                .collect()
        };
        Intent {
            endpoints: subject.endpoints.keys().cloned().collect(),
            // A restarted server may have read an edited configuration file.
            is_unchanged: baseline
                .fingerprint
                .strip_prefix(&fingerprint(&task.spec.container))
                .is_some_and(|id| id == task.id.as_str() || baseline.behavior.ports.is_empty()),
            is_settled: !self.is_new(subject, UPGRADE_GRACE),
            has_clients: clients().next().is_some(),
            have_clients_changed: clients().all(|(spec, old)| {
                old.as_ref()
                    .is_none_or(|old| !old.fingerprint.starts_with(&fingerprint(spec)))
            }),
            named_ports: clients()
                .flat_map(|(spec, _)| subject::words(spec))
                .filter_map(|word| word.parse().ok())
                .collect(),
            released: released.map(|entry| entry.target).collect(),
            shared: shared
                .filter(|own| own.is_writable && !own.source.is_empty())
                .map(|own| own.source.clone())
                .collect(),
            accepted: accepted(&format!("lost:{}:", subject.name)),
            detached_paths: accepted("detach:"),
        }
    }

    /// An application that crashes while it waits for its database starts again without harm.
    fn first_start(
        &self,
        subject: &Subject<'_>,
        before: &Behavior,
        seen: &Behavior,
    ) -> Option<Finding> {
        let is_accepted = |id: &TaskId| {
            before
                .mounts
                .values()
                .any(|old| old.initializer == Some(*id))
        };
        let (usage, task) = seen
            .mounts
            .values()
            .find_map(|own| Some((own, own.initializer.filter(|id| !is_accepted(id))?)))?;

        let spec = &subject.service.spec;
        let is_server =
            subject::is_known_database(subject.service) || seen.image.database().is_some();
        // Only a running or recorded deployment has the dependencies.
        let may_have_clients = self.request.depends_on.is_empty()
            && subject.baseline.is_none()
            && subject.endpoints.is_empty()
            && records(self.state, self.stack).is_empty();
        let has_clients = may_have_clients || self.clients(subject).next().is_some();
        let is_backend = subject.servers.is_empty()
            && spec.extensions.routes.is_empty()
            && (has_clients || Database::of_image(&spec.task.container.image).is_some());
        // A server that never listens, as one with only a Unix socket, may have finished long ago.
        let has_failed = |own: Option<&Task>| own.is_some_and(|own| own.status.has_failed());
        let is_evident = !seen.ports.is_empty()
            || (has_failed(subject.task) && has_failed(self.state.task(&task).map(AsRef::as_ref)));
        if self.has_ended(task) && !is_evident && !self.is_new(subject, ERROR_GRACE) {
            return None;
        }

        let is_pending = !(self.has_ended(task) && is_evident);
        let is_database = if is_pending {
            is_server && !usage.directories.is_empty()
        } else {
            is_backend || (is_server && (has_clients || subject.servers.is_empty()))
        };

        let (place, removal) = if usage.source.starts_with('/') {
            (
                usage.source.clone(),
                format!("delete the files in {}", usage.source),
            )
        } else {
            let volume = usage.source.split('/').next().unwrap_or_default();
            (
                format!("volume {volume}"),
                format!("shoal volume rm {volume}"),
            )
        };
        let node = &self.state.node(&subject.task?.node?)?.description.hostname;
        let message = if is_pending {
            format!("is still initializing {place}")
        } else {
            format!(
                "did not finish its first start, so {place} may be only partly initialized. If you need none \
                 of its data, start again: run shoal service rm {}, then {removal} on {node} once its task has stopped, and deploy",
                spec.name
            )
        };
        let loss = Loss {
            service: subject.name.clone(),
            kind: LossKind::FirstStart,
            subject: FIRST_START.to_owned(),
            message,
        };
        (is_database && !self.request.accept.contains(&loss.id())).then_some(Finding {
            loss,
            task: Some(task),
            is_pending,
        })
    }

    /// A server that is not part of a change can crash because of it.
    fn missing_task(&self, subject: &Subject<'_>, before: &Behavior) -> Option<Finding> {
        let task = subject
            .task
            .filter(|task| !before.ports.is_empty() && task.status.state != TaskState::Complete)?;
        let loss = Loss {
            service: subject.name.clone(),
            kind: LossKind::Task,
            subject: "task".to_owned(),
            message: "no longer has a running task".to_owned(),
        };

        let is_pending = task.status.state == TaskState::Starting
            || self.subjects.iter().any(|own| self.is_new(own, PORT_GRACE));
        (!self.request.accept.contains(&loss.id())).then_some(Finding {
            loss,
            task: Some(task.id),
            is_pending,
        })
    }

    fn is_pending(&self, subject: &Subject<'_>, loss: &Loss, seen: &Behavior) -> bool {
        // A worker may restart all the time, but no page waits for it.
        let mut all = self.subjects.iter().filter(|own| {
            own.name == subject.name
                || own
                    .baseline
                    .as_ref()
                    .is_none_or(|old| !old.behavior.is_running || !old.behavior.ports.is_empty())
        });
        let is_error = seen
            .pages
            .get(&loss.subject)
            .is_some_and(|(_, status)| !status.may_be_starting());
        match loss.kind {
            LossKind::Route => false,
            LossKind::Data | LossKind::Write => {
                self.is_starting(subject)
                    || (seen.ports.is_empty() && self.is_new(subject, ERROR_GRACE))
            }
            // A page also fails while the service behind it starts.
            _ if is_error => all.any(|own| self.is_starting(own) || self.is_new(own, ERROR_GRACE)),
            _ => all.any(|own| self.is_starting(own) || self.is_new(own, PORT_GRACE)),
        }
    }

    /// Returns whether a new task has yet to open the ports that it is expected to have.
    fn is_starting(&self, subject: &Subject<'_>) -> bool {
        let listens = match &subject.baseline {
            Some(own) if own.behavior.is_running => !own.behavior.ports.is_empty(),
            _ => {
                self.clients(subject).next().is_some()
                    || subject::is_known_database(subject.service)
            }
        };
        let may_upgrade = subject.baseline.as_ref().is_some_and(|own| {
            own.image != subject.service.spec.task.container.image
                && own.behavior.mounts.values().any(|usage| usage.is_writable)
        });
        listens
            && self.is_new(
                subject,
                if may_upgrade {
                    UPGRADE_GRACE
                } else {
                    PORT_GRACE
                },
            )
            && self.seen(subject).is_none_or(|seen| seen.ports.is_empty())
    }

    fn is_new(&self, subject: &Subject<'_>, grace: Duration) -> bool {
        let startup = subject
            .baseline
            .as_ref()
            .map(|own| own.startup)
            .unwrap_or_default();
        subject.task.is_some_and(|task| {
            !task.status.state.is_terminal()
                && self.now.since(task.meta.updated_at) < grace + 2 * startup
        })
    }

    fn has_ended(&self, task: TaskId) -> bool {
        self.state
            .task(&task)
            .is_none_or(|task| task.status.state.is_terminal())
    }

    fn seen(&self, subject: &Subject<'_>) -> Option<&Behavior> {
        self.answers.get(&subject.task?.id)
    }

    fn clients(&self, server: &Subject<'_>) -> impl Iterator<Item = &Subject<'_>> {
        self.subjects
            .iter()
            .filter(move |own| own.servers.contains(server.service.spec.name.as_str()))
    }
}

/// A fork has no routes, and has other volumes at the same targets. Some of them are read-only.
fn adapt_to_copy(production: &mut Behavior, intent: &mut Intent, copy: &Behavior) {
    intent.endpoints = production.pages.keys().cloned().collect();
    production.mounts.retain(|target, usage| {
        let Some(own) = copy.mounts.get(target) else {
            return false;
        };
        usage.is_writable &= !usage.source.starts_with('/');
        usage.source.clone_from(&own.source);
        usage.original = None;
        true
    });
}
