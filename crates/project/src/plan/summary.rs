//! Arranges a plan for people: its hazards, data changes and downtime come before its steps.

use shoal_api_types::wire::{NetworkInspect, Service, ServiceSpec};

use super::safety;
use crate::model::{
    changes,
    hazard::Hazard,
    places::{Storage, prefix_of},
    spec,
    step::{Plan, Step, Submission},
};

pub struct Summary<'a> {
    pub plan: &'a Plan,
    pub hazards: &'a [Hazard],
    pub storage: &'a Storage,
    pub networks: &'a [NetworkInspect],
    pub is_verbose: bool,
}

impl Summary<'_> {
    pub fn lines(&self) -> Vec<String> {
        let hazards = self.hazards.iter().map(safety::line);
        let downtime = self
            .plan
            .steps
            .iter()
            .filter_map(|step| self.downtime(step));
        let sections: [(_, Vec<_>); 3] = [
            ("Hazards:", hazards.collect()),
            (
                "Data:",
                self.plan
                    .data
                    .iter()
                    .cloned()
                    .chain(
                        self.plan
                            .steps
                            .iter()
                            .filter_map(|step| self.unused_slots(step)),
                    )
                    .collect(),
            ),
            ("Downtime:", downtime.collect()),
        ];

        let mut lines = Vec::new();
        for (title, items) in sections.into_iter().filter(|(_, items)| !items.is_empty()) {
            lines.push(title.to_owned());
            lines.extend(items.iter().map(|item| format!("  {item}")));
        }
        for step in &self.plan.steps {
            lines.extend(match step {
                Step::Submit(new) => new.lines(self.is_verbose),
                _ => step.lines(),
            });
        }
        lines.extend(self.plan.notes.iter().cloned());
        lines
    }

    /// Describes the files of the replicas that a step removes.
    fn unused_slots(&self, step: &Step) -> Option<String> {
        let Step::Submit(new) = step else { return None };
        let (old, count) = (new.old.as_ref()?, new.spec.mode.replicas().unwrap_or(1));
        let prefix = prefix_of(old).filter(|_| old.replicas() > Some(count))?;
        let has_files = self
            .storage
            .slots(&prefix)
            .any(|name| self.storage.has_files(name));
        has_files.then(|| {
            format!(
                "The own files of the removed replicas of {} stay unused in the volumes {prefix}*",
                new.spec.name
            )
        })
    }

    fn downtime(&self, step: &Step) -> Option<String> {
        let runs = |old: &Service| {
            !spec::runs_once(&old.spec)
                && !old.spec.mode.is_job()
                && old
                    .service_status
                    .iter()
                    .any(|status| status.running_tasks > 0)
        };
        match step {
            Step::Remove(old) if runs(old) => Some(format!(
                "{} stops before the other services change",
                old.spec.name
            )),
            Step::Submit(new) => {
                let Submission { old, spec, .. } = &**new;
                let old = old.as_ref().filter(|old| runs(old))?;
                let update = spec.update_config.clone().unwrap_or_default();
                let writes_shipped_files = spec::mounts(spec)
                    .iter()
                    .any(|mount| spec::is_shipped(mount) && !mount.read_only);
                let stops_first = update.order != "start-first"
                    || (self.storage.has_anonymous_volumes(old) && !writes_shipped_files);
                let stops_all = spec.mode.global.is_none()
                    && (spec.mode.replicas().unwrap_or(1) <= update.parallelism
                        || update.parallelism == 0);

                let updated = ServiceSpec {
                    task_template: spec.task_template.clone(),
                    ..old.spec.clone()
                };
                (stops_first && stops_all && !changes::is_same(&old.spec, &updated, self.networks))
                    .then(|| format!("{} is unavailable while it restarts", spec.name))
            }
            _ => None,
        }
    }
}
