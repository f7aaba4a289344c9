//! Computes the plans that run in the fork. The update is production's own plan under other names,
//! so the two cannot differ in what they change.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::DataKind,
    convert::{fork_network, fork_service},
    wire::{FileReference, NetworkInspect, Service, ServiceSpec, Variable},
};
use shoal_types::fork::Fork;

use super::readiness::Expectations;
use crate::{
    error::{Error, Result},
    model::{
        existing::{Existing, Snapshot},
        history::{History, Record},
        internals,
        places::{Storage, with_volumes_of},
        pre_start,
        spec::{files, has_stopped, mounts, runs_once, with_network_names},
        step::{Content, Operation, Plan, Step, Submission, Until},
    },
    plan::{
        differences::changed,
        rehearsal::starts_tasks,
        undo::{undo_applications, was_running},
    },
    translate::{
        forked::missing_networks,
        one_shot::{may_be_migration, serves},
    },
};

/// The cluster's monitoring period in the fork, in nanoseconds. The client watches instead.
const MONITOR: i64 = 1_000_000;

pub(crate) struct Mapping<'a> {
    pub fork: &'a Fork,
    /// The objects of the fork, after its current version has become ready.
    pub copy: &'a Existing,
    /// The networks of production.
    pub networks: &'a [NetworkInspect],
    /// The stored variables of production, and those of the fork.
    pub variables: [&'a [Variable]; 2],
    pub plan: &'a Plan,
}

impl Mapping<'_> {
    pub(crate) fn update(&self) -> Result<Plan> {
        let (fork, mut steps) = (self.fork, Vec::new());
        for step in &self.plan.steps {
            match step {
                _ if fork
                    .setup
                    .exclude
                    .iter()
                    .any(|name| step.service() == Some(name)) => {}
                Step::Remove(old) => {
                    steps.extend(self.copy_of(&old.spec).map(Box::new).map(Step::Remove));
                }
                Step::AwaitStop(old) => {
                    steps.extend(self.copy_of(&old.spec).map(Box::new).map(Step::AwaitStop));
                }
                Step::CreateNetwork(network) => {
                    steps.push(Step::CreateNetwork(Box::new(fork_network(fork, network)?)));
                }
                Step::Store(kind, spec, content) => {
                    let mut spec = spec.clone();
                    spec.name = fork.rename(&spec.name);
                    fork.relabel(&mut spec.labels);
                    if !matches!(content, Content::Same(_))
                        || self.copy.data(*kind, &spec.name).is_none()
                    {
                        steps.push(Step::Store(*kind, spec, Content::Replaced));
                    }
                }
                Step::PreStart(new) => {
                    let new = self.submission(new, &mut steps)?;
                    // The copy of a job that an earlier deployment has left must not count as a run.
                    let service = new.spec.name.clone();
                    let jobs = (0..new.pre_start.len())
                        .map(|index| pre_start::job_name(&service, index))
                        .collect();
                    steps.extend([Step::RemoveJobs { service, jobs }, Step::PreStart(new)]);
                }
                Step::Submit(new) if starts_tasks(new, self.networks) => {
                    let new = self.submission(new, &mut steps)?;
                    steps.push(Step::Submit(new));
                }
                Step::Await(name, until) => steps.push(Step::Await(fork.rename(name), *until)),
                // Any failure ends the update, all services are examined after it, and the jobs
                // stay for their output.
                Step::Submit(_)
                | Step::Keep(_)
                | Step::Require { .. }
                | Step::RemoveJobs { .. }
                | Step::Point { .. }
                | Step::Snapshot(_) => {}
                Step::Variables(_)
                | Step::Revert { .. }
                | Step::Edit(..)
                | Step::Hold(..)
                | Step::Release(_)
                | Step::AwaitSurplus { .. }
                | Step::AwaitNoTasks
                | Step::AwaitDependencies(_)
                | Step::AwaitRunning(_)
                | Step::CopyVolume { .. }
                | Step::CopyData(..)
                | Step::CopyVariables(_) => {
                    return Err(Error::message(
                        "only the deployment of a running project can be rehearsed",
                    ));
                }
            }
        }
        Ok(Plan {
            steps,
            ..Plan::default()
        })
    }

    fn copy_of(&self, spec: &ServiceSpec) -> Option<Service> {
        self.copy.service(&self.fork.rename(&spec.name)).cloned()
    }

    /// Also adds the creation of the networks that stand in for newly used external ones.
    /// The executor skips a network that an earlier step has created.
    fn submission(&self, new: &Submission, steps: &mut Vec<Step>) -> Result<Box<Submission>> {
        let mut mapped = Box::new(Submission {
            old: self.copy_of(&new.spec),
            spec: fork_service(
                self.fork,
                &with_network_names(new.spec.clone(), self.networks),
            )?,
            ..new.clone()
        });
        let networks = missing_networks(self.fork, &mapped.spec, &self.copy.networks)?;
        steps.extend(networks.into_iter().map(Box::new).map(Step::CreateNetwork));

        let container = mapped.spec.container_mut();
        let of_steps = mapped
            .pre_start
            .iter_mut()
            .flat_map(|step| &mut step.variables);
        for file in container.secrets.iter_mut().chain(of_steps) {
            (file.secret_name, file.secret_id) = self.file(new, DataKind::Secret, file)?;
        }
        for file in &mut container.configs {
            (file.config_name, file.config_id) = self.file(new, DataKind::Config, file)?;
        }

        // Production does not wait for a command that nothing depends on, but its result counts.
        // A worker that is between two tasks there also looks stopped, but it runs on the copy.
        let is_command = new.old.as_ref().map_or_else(
            || runs_once(&new.spec) && may_be_migration(&new.spec),
            |old| has_stopped(old) && !mapped.old.as_ref().is_some_and(was_running),
        );
        let is_dependency = self.plan.steps.iter().any(
            |step| matches!(step, Step::Require { dependency, .. } if *dependency == new.spec.name),
        );
        if is_command && !serves(&new.spec) {
            mapped.operation = Operation::Completion;
        }

        // Without a health check, only the monitoring period gives a dependency time to start.
        let mut containers = new.spec.task_template.container_spec.iter();
        let needs_time =
            is_dependency && containers.all(|container| container.healthcheck.is_none());
        let usual = new
            .spec
            .update_config
            .as_ref()
            .map_or(internals::MONITOR, |update| update.monitor);
        set_monitor(&mut mapped.spec, if needs_time { usual } else { MONITOR });
        Ok(mapped)
    }

    /// Returns the name and ID of a secret or config in the fork. An empty ID is looked up later.
    fn file(
        &self,
        new: &Submission,
        kind: DataKind,
        file: &FileReference,
    ) -> Result<(String, String)> {
        // The service may keep content that a newer object has replaced.
        if new
            .old
            .iter()
            .any(|old| files(&old.spec, kind).contains(file))
            && let Some(copy) = self.copy_of(&new.spec)
            && let Some(kept) = files(&copy.spec, kind)
                .iter()
                .find(|other| other.target() == file.target())
        {
            return Ok((kept.source().to_owned(), kept.id().to_owned()));
        }

        let [originals, copies] = self.variables;
        if let Some(Variable { spec, .. }) = originals
            .iter()
            .find(|variable| variable.pattern.is_empty() && variable.secret_name == file.source())
        {
            let is_current = originals.iter().any(|variable| variable.id == file.id());
            let copy = copies.iter().find(|copy| {
                is_current && copy.spec.name == spec.name && copy.spec.service == spec.service
            });
            let copy = copy.ok_or_else(|| {
                Error::message(format!(
                    "the stored variable {} has another value than the plan: run shoal deploy",
                    spec.name
                ))
            })?;
            return Ok((copy.secret_name.clone(), copy.id.clone()));
        }

        let name = self.fork.rename(file.source());
        let is_stored = |step: &Step| matches!(step, Step::Store(other, spec, _) if *other == kind && spec.name == file.source());
        if self.plan.steps.iter().any(is_stored) || self.copy.data(kind, &name).is_some() {
            return Ok((name, String::new()));
        }
        Ok((file.source().to_owned(), file.id().to_owned()))
    }
}

/// Returns the volumes and host paths that only the new version mounts. They may have data.
pub(crate) fn added_data(plan: &Plan, current: &[Service], storage: &Storage) -> Vec<String> {
    let data = |spec: &ServiceSpec| {
        let binds = mounts(spec)
            .iter()
            .filter(|mount| mount.kind == "bind")
            .map(|mount| mount.source.clone());
        let places = storage
            .places(spec)
            .into_iter()
            .map(|place| place.device.unwrap_or(place.source));
        binds.chain(places).collect::<Vec<_>>()
    };

    let old: BTreeSet<_> = current
        .iter()
        .flat_map(|old| data(&with_volumes_of(old.spec.clone(), Some(old))))
        .collect();
    let new: BTreeSet<_> = changed(plan).flat_map(|new| data(&new.spec)).collect();
    new.difference(&old).cloned().collect()
}

pub(crate) fn expectations(fork: &Fork, plan: &Plan, current: &[Service]) -> Expectations {
    let mut expected = Expectations::default();
    let running = current.iter().filter(|old| !has_stopped(old));
    expected
        .servers
        .extend(running.map(|old| fork.rename(&old.spec.name)));

    for step in &plan.steps {
        let Step::Submit(new) = step else { continue };
        let name = fork.rename(&new.spec.name);
        if new.operation == Operation::Completion {
            expected.servers.remove(&name);
        } else if let Some(update) = &new.spec.update_config
            && update.monitor != internals::MONITOR
        {
            expected
                .monitors
                .insert(name, Duration::from_nanos(update.monitor.unsigned_abs()));
        }
    }
    expected
}

/// Returns the spec that gives `service` a new task.
pub(crate) fn restarted(service: &Service) -> ServiceSpec {
    let mut spec = service.spec.clone();
    // Production's plan may add one, and must still replace the task.
    spec.task_template.force_update = spec.task_template.force_update.wrapping_add(1000);
    set_monitor(&mut spec, MONITOR);
    spec
}

fn set_monitor(spec: &mut ServiceSpec, monitor: i64) {
    if !spec.mode.is_job() {
        let update = spec.update_config.get_or_insert_default();
        (update.monitor, update.delay, update.max_failure_ratio) = (monitor, 0, 0.0);
        "pause".clone_into(&mut update.failure_action);
    }
}

/// Returns the steps that run `command` once as the job `name`, with the settings of `service`.
pub(crate) fn check(service: &ServiceSpec, name: String, command: &[String]) -> Plan {
    let mut job = pre_start::Step::default().job(service, 0);
    job.name.clone_from(&name);
    // An entrypoint could ignore its arguments, and succeed.
    job.container_mut().command = command.to_vec();

    let submission = Submission {
        operation: Operation::Completion,
        ..Submission::new(None, job)
    };
    Plan {
        steps: vec![
            Step::Submit(Box::new(submission)),
            Step::Await(name, Until::Completed),
        ],
        ..Plan::default()
    }
}

/// Returns the steps with which production would undo the update.
pub(crate) fn rollback(
    before: &Snapshot,
    now: &Snapshot,
    names: &[String],
    applications: &[String],
) -> Plan {
    let history = History {
        records: vec![Record::default()],
        ..History::default()
    };
    let mut plan =
        undo_applications(before, now, names, &history, applications).unwrap_or_default();

    for step in &mut plan.steps {
        // The cluster's own rollback would wait for production's monitoring period.
        if let Step::Revert { service, .. } = &*step
            && let Some(old) = before.service(&service.spec.name)
        {
            *step = Step::Submit(Box::new(Submission::new(Some(service), old.spec.clone())));
        }
        if let Step::Submit(new) = step {
            set_monitor(&mut new.spec, MONITOR);
        }
    }
    plan
}
