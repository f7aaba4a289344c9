//! Computes the steps that take a stack from its existing objects to the desired ones.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::DataKind,
    wire::{Service, ServiceSpec, UpdateState},
};
use shoal_compose::Condition;

use crate::{
    model::{
        changes,
        desired::{Dependency, Desired, DesiredService},
        existing::Existing,
        pre_start,
        spec::{self, has_stopped, is_compose},
        step::{Operation, Plan, Reason, Step, Submission, Until},
    },
    text::printable::one_line,
    translate::one_shot::{may_be_migration, serves},
};

/// The command whose rules apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// `stack deploy` updates every service.
    Stack { detach: bool },
    /// `shoal deploy` leaves unchanged services alone, and waits for every dependency.
    Project,
}

/// Returns the steps of a deployment. The images of `desired` must be pinned already.
pub fn plan(desired: &Desired, existing: &Existing, mode: Mode, prunes: bool) -> Plan {
    let detach = mode == Mode::Stack { detach: true };
    let mut planner = Planner {
        desired,
        existing,
        mode,
        awaits_conditions: desired.awaits_conditions(detach),
        plan: Plan::default(),
        awaited: BTreeMap::new(),
        unwatched: BTreeMap::new(),
    };

    planner.prune(prunes);
    planner.networks_and_data();
    for service in &desired.services {
        planner.dependencies(service);
        planner.service(service);
    }

    if !detach {
        // Unchanged services come last, because an update of another service can restart them.
        let mut names: Vec<_> = desired
            .services
            .iter()
            .map(|s| s.spec.name.as_str())
            .collect();
        names.sort_by_key(|name| planner.unwatched.contains_key(name));
        for name in names {
            planner.wait(name, planner.success(name));
        }
    }
    planner.plan
}

struct Planner<'a> {
    desired: &'a Desired,
    existing: &'a Existing,
    mode: Mode,
    awaits_conditions: bool,
    plan: Plan,
    /// The furthest point that the steps so far have waited for, by service.
    awaited: BTreeMap<&'a str, Until>,
    /// The unchanged services that no step has waited for yet.
    unwatched: BTreeMap<&'a str, &'a Service>,
}

impl<'a> Planner<'a> {
    fn prune(&mut self, prunes: bool) {
        let services = self.existing.services.iter();
        let (removed, kept): (Vec<_>, Vec<_>) =
            services.partition(|old| self.desired.removes(&old.spec.name, prunes));
        self.plan.remove(removed, self.mode == Mode::Project);
        self.plan.hand_over(&self.desired.renamed);

        let kept = kept.into_iter().map(|old| &old.spec);
        for old in kept.filter(|old| self.desired.is_obsolete(&old.name)) {
            let name = &old.name;
            self.plan.notes.push(format!(
                "Keep service {name}, which is not in the Compose files (--prune removes it)"
            ));

            let specs = self.desired.services.iter().map(|service| &service.spec);
            for new in specs.filter(|new| self.existing.service(&new.name).is_none()) {
                if let Some(source) = (&written(old) & &written(new)).first() {
                    self.plan.notes.push(format!(
                        "WARNING: {name} and {} will both write to {source}. If you have renamed the service, pass --prune",
                        new.name
                    ));
                }
            }
        }
    }

    fn networks_and_data(&mut self) {
        let steps = &mut self.plan.steps;
        for network in &self.desired.networks {
            if !self.existing.has_network(network) {
                steps.push(Step::CreateNetwork(Box::new(network.clone())));
            }
        }

        for kind in DataKind::ALL {
            for spec in self.desired.data(kind) {
                let content = self.existing.content(kind, &spec.name);
                steps.push(Step::Store(kind, Box::new(spec.clone()), content));
            }
        }
    }

    fn dependencies(&mut self, service: &'a DesiredService) {
        if !self.awaits_conditions {
            return;
        }
        // A dependency may still fail in its monitor, and the undo would not take this step back.
        if self.is_irreversible(service) {
            let young = self
                .awaited
                .iter()
                .filter(|(_, until)| **until == Until::Healthy);
            for name in young.map(|(name, _)| *name).collect::<Vec<_>>() {
                self.wait(name, Until::Ready);
            }
        }
        for dependency in &service.depends_on {
            if let Some(until) = self.condition(service, dependency) {
                self.wait(&dependency.service, until);
            }
            if dependency.is_required {
                self.plan.steps.push(Step::Require {
                    service: service.spec.name.clone(),
                    dependency: dependency.service.clone(),
                });
            }
        }
    }

    /// Returns how far `dependency` must get before `service` is deployed.
    fn condition(&self, service: &DesiredService, dependency: &Dependency) -> Option<Until> {
        let success = match self.success(&dependency.service) {
            Until::Ready if self.mode == Mode::Project && !self.is_irreversible(service) => {
                Until::Healthy
            }
            success => success,
        };
        if !needs_only_start(service, dependency) {
            return Some(success);
        }
        match self.mode {
            Mode::Stack { .. } => None,
            // Under Swarm's rules, a task cannot be reached until it is healthy.
            Mode::Project if !is_compose(&service.spec) => Some(success),
            // Compose restarts a program that finds its database closed, but an update would fail.
            Mode::Project if self.existing.service(&service.spec.name).is_some() => {
                Some(Until::WarmedUp)
            }
            Mode::Project => Some(Until::Started),
        }
    }

    /// Returns whether deploying the service may migrate data, or convert its own files.
    fn is_irreversible(&self, service: &DesiredService) -> bool {
        let spec = &service.spec;
        let old = self.existing.service(&spec.name);
        !service.pre_start.is_empty()
            || self.desired.must_complete(&spec.name)
            || spec.runs_when_updated()
            || (may_be_migration(spec) && !serves(spec))
            || old.is_some_and(|old| old.spec.image() != spec.image() && !written(spec).is_empty())
    }

    fn success(&self, name: &str) -> Until {
        if self.desired.must_complete(name) {
            Until::Completed
        } else {
            Until::Ready
        }
    }

    fn wait(&mut self, name: &'a str, until: Until) {
        if let Some(old) = self.unwatched.remove(name) {
            let position = self.start_of_checks();
            let step = Step::Keep(Box::new(old.clone()));
            self.plan.steps.insert(position, step);
        }
        if self.awaited.get(name) < Some(&until) {
            self.awaited.insert(name, until);
            self.plan.steps.push(Step::Await(name.to_owned(), until));
        }
    }

    /// Returns the index of the trailing steps that only check unchanged services. Those checks
    /// cannot affect each other, so they start together, and one poll can finish them all.
    fn start_of_checks(&self) -> usize {
        let steps = &self.plan.steps;
        let is_settled = |name: &str| {
            steps.iter().any(|step| {
                matches!(step, Step::Keep(old) if old.spec.name == name && !is_rolling_out(old))
            })
        };

        let last = steps.iter().rposition(|step| match step {
            Step::Await(name, _) => !is_settled(name),
            Step::Require { .. } => false,
            _ => true,
        });
        last.map_or(0, |index| index + 1)
    }

    fn service(&mut self, service: &'a DesiredService) {
        let (name, existing) = (&service.spec.name, self.existing);
        let old = existing.service(name);
        let submission = Box::new(self.submission(service, old));
        if let Some(old) = old
            && existing.settled.contains(name)
            && submission.is_repetition(&existing.networks)
        {
            if self.desired.must_complete(name) || old.spec.runs_when_updated() || has_stopped(old)
            {
                self.awaited.insert(name, Until::Completed);
            } else {
                self.unwatched.insert(name, old);
            }
            return;
        }

        let revision = old.and_then(|old| old.spec.labels.get(pre_start::LABEL));
        let is_new = revision != submission.spec.labels.get(pre_start::LABEL);
        let runs_steps = !service.pre_start.is_empty() && (is_new || existing.lacks_migrations);
        if runs_steps {
            self.plan.steps.push(Step::PreStart(submission.clone()));
        }

        match old {
            Some(old)
                if self.mode == Mode::Project
                    && changes::is_current(old, &submission.spec, &existing.networks) =>
            {
                self.unwatched.insert(name, old);
            }
            _ => self.plan.steps.push(Step::Submit(submission)),
        }

        let jobs: Vec<_> = service.step_names().collect();
        if runs_steps || jobs.iter().any(|job| existing.service(job).is_some()) {
            let service = name.clone();
            self.plan.steps.push(Step::RemoveJobs { service, jobs });
        }
    }

    fn submission(&self, service: &DesiredService, old: Option<&Service>) -> Submission {
        let must_complete = self.desired.must_complete(&service.spec.name);
        let mut submission = Submission {
            old: old.cloned(),
            spec: service.unresolved(),
            pre_start: service.pre_start.clone(),
            operation: if must_complete {
                Operation::Completion
            } else {
                Operation::Rollout
            },
            reason: Reason::Unchanged,
        };

        // Like a job, it runs with each deployment. Otherwise a failure would be permanent.
        let repeats = must_complete && self.awaits_conditions && old.is_some();
        // `docker compose up` starts stopped containers again.
        let restarts = self.mode == Mode::Project
            && is_compose(&service.spec)
            && old.is_some_and(has_stopped)
            && !self.existing.completed.contains(&service.spec.name);
        let is_forced = repeats || restarts;
        submission.spec.task_template.force_update += u64::from(is_forced);
        // The new revision continues the old one's count of restarts.
        let revision = old.and_then(|old| old.spec.labels.get(pre_start::LABEL));
        if let Some(revision) = revision.filter(|_| !service.pre_start.is_empty()) {
            let labels = &mut submission.spec.labels;
            labels.insert(pre_start::LABEL.to_owned(), revision.clone());
        }
        submission.spec = self.existing.bind(&submission);

        let old = old.map(|old| &old.spec);
        let mut lines = changes::Description::of(
            old.map(|old| service.baseline.as_ref().unwrap_or(old)),
            &submission.spec,
            &self.existing.networks,
            &service.spelling,
        );
        let forced = service.spec.task_template.force_update;
        if let Some(paths) = self.desired.edited.get(&service.spec.name) {
            let paths = paths.join(", ");
            lines.push(&format!(
                "restarts to read {}, which an undo does not restore",
                one_line(&paths)
            ));
        } else if old.is_some_and(|old| old.task_template.force_update < forced) {
            lines.push("the image was rebuilt");
        }
        let is_same = old.is_some() && lines.all.is_empty();
        if is_same && (is_forced || submission.spec.runs_when_updated()) {
            submission.reason = Reason::Rerun;
        } else if !is_same || self.mode == Mode::Project {
            if is_forced {
                lines.push("runs again");
            }
            submission.reason = Reason::Changed(lines);
        }
        submission
    }
}

fn is_rolling_out(service: &Service) -> bool {
    matches!(
        service.update_state(),
        UpdateState::Updating | UpdateState::RollbackStarted
    )
}

/// Returns the volumes and host paths that a service can write to.
fn written(spec: &ServiceSpec) -> BTreeSet<&str> {
    let mounts = spec::mounts(spec).iter();
    let writable = mounts.filter(|mount| spec::holds_data(mount) && !mount.read_only);
    writable.map(|mount| mount.source.as_str()).collect()
}

/// A `pre_start` step is not restarted, so it needs its service's dependencies to be ready.
fn needs_only_start(service: &DesiredService, dependency: &Dependency) -> bool {
    dependency.condition == Condition::Started && service.pre_start.is_empty()
}

/// Moves the services that wait for a dependency's health behind those that need only its start.
/// One of the latter may be what makes it healthy, as the initializer of a replica set does.
pub(crate) fn initializers_first(services: &mut Vec<DesiredService>) {
    let mut ordered = Vec::with_capacity(services.len());
    while !services.is_empty() {
        let pending: BTreeSet<_> = services.iter().map(|service| &service.spec.name).collect();
        let started = services.iter().flat_map(|service| {
            service
                .depends_on
                .iter()
                .filter(|on| needs_only_start(service, on))
        });
        let uninitialized: BTreeSet<_> = started.map(|on| &on.service).collect();

        let next = services.iter().position(|service| {
            service.depends_on.iter().all(|on| {
                !pending.contains(&on.service)
                    && (needs_only_start(service, on) || !uninitialized.contains(&on.service))
            })
        });
        ordered.push(services.remove(next.unwrap_or(0)));
    }
    *services = ordered;
}
