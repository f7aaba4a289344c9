//! Decides whether a deployment is rehearsed.

use shoal_api_types::wire::{NetworkInspect, ServiceSpec};
use shoal_compose::rehearse::Settings;
use shoal_types::spec::ContainerOptions;

use crate::{
    error::{Error, Result},
    model::{
        changes,
        desired::Desired,
        existing::Existing,
        internals::REHEARSE_LABEL,
        options::Rehearsal,
        places::Storage,
        spec::{self, routes},
        step::{Plan, Step, Submission},
    },
    translate::rehearse::KEY,
};

#[derive(Debug, PartialEq)]
pub enum Decision {
    Off,
    /// A rehearsal was requested, but is left out for this reason.
    Skip(&'static str),
    Rehearse(Settings),
}

impl Rehearsal {
    /// `expires` is whether the stack is a preview or a fork.
    pub fn decide(
        self,
        desired: &Desired,
        existing: &Existing,
        plan: &Plan,
        storage: &Storage,
        expires: bool,
    ) -> Result<Decision> {
        let label = desired
            .specs()
            .find_map(|spec| spec.labels.get(REHEARSE_LABEL));
        if self == Self::Never || (self == Self::Configured && label.is_none()) {
            return Ok(Decision::Off);
        }
        if expires && self == Self::Configured {
            return Ok(Decision::Skip(
                "x-rehearse does not apply to previews and forks",
            ));
        }

        if existing.services.is_empty() {
            // A removal may have left the volumes, whose data would be migrated without a trial.
            let mut mounts = desired.specs().flat_map(spec::mounts);
            let has_data = storage.volumes.is_some()
                && mounts.any(|mount| mount.kind == "volume" && storage.has_files(&mount.source));
            if has_data || self == Self::Only {
                return Err(Error::message(
                    "cannot rehearse: the project is not deployed, so there is nothing to copy. Deploy it once with --no-rehearse",
                ));
            }

            // The cluster does not know whether a path of the host has files.
            let mut places = desired.specs().flat_map(|spec| storage.written(spec));
            return Ok(Decision::Skip(
                if places.any(|place| place.is_host_path()) {
                    "this is the first deployment, so there is nothing to copy. It uses any data in its host paths without a trial"
                } else {
                    "this is the first deployment, so there is nothing to copy"
                },
            ));
        }

        let matters = |step: &Step| match step {
            Step::Submit(new) => {
                starts_tasks(new, &existing.networks)
                    || new
                        .old
                        .iter()
                        .any(|old| routes(&old.spec) != routes(&new.spec))
            }
            Step::PreStart(_) | Step::Remove(_) => true,
            _ => false,
        };
        // `--rehearse=only` is also the way to try a new check.
        if self != Self::Only && !plan.steps.iter().any(matters) {
            return Ok(Decision::Skip("the plan changes no container or route"));
        }

        if !existing.stopped.is_empty() {
            return Err(Error::message(
                "cannot rehearse: the project is stopped. Run shoal project start first, or pass --no-rehearse",
            ));
        }

        let settings = serde_json::from_str(label.map_or("{}", String::as_str));
        settings.map(Decision::Rehearse).map_err(|error| {
            Error::message(format!(
                "invalid label {REHEARSE_LABEL}: {error}. Remove it, and set {KEY}"
            ))
        })
    }
}

/// Returns whether the submission changes what runs, apart from the number of replicas.
pub(crate) fn starts_tasks(new: &Submission, networks: &[NetworkInspect]) -> bool {
    let is_stopped = |spec: &ServiceSpec| spec.mode.replicas() == Some(0);
    new.old.as_ref().is_none_or(|old| {
        let mut spec = old.spec.clone();
        spec.task_template.clone_from(&new.spec.task_template);
        // These labels configure the containers.
        spec.labels
            .retain(|key, _| !ContainerOptions::is_label(key));
        let options = new.spec.labels.clone().into_iter();
        spec.labels
            .extend(options.filter(|(key, _)| ContainerOptions::is_label(key)));

        new.spec.runs_when_updated()
            || is_stopped(&old.spec) != is_stopped(&new.spec)
            || !changes::is_current(old, &spec, networks)
    })
}
