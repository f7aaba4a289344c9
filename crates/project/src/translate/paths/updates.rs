//! Decides whether a path's local changes are sent to files that a service can write to.

use shoal_api_types::wire::{Mount, ServiceSpec};
use shoal_types::project_files::{UPDATE_LABEL, Update};

use super::{
    decide::{self, Kind},
    earlier::Earlier,
    guess::Guess,
    source::{Setting, Source},
};
use crate::model::{
    desired::Desired,
    existing::Existing,
    spec::{is_shipped, mounts},
};

/// The value of [`UPDATE_LABEL`] for a volume that has had no content to update yet. A volume
/// without that label was filled once, and no record tells its shipped files from the service's.
pub(crate) const LATER: &str = "later";

/// Returns the rule for the source's local content, or `None` if that updates nothing.
pub(crate) fn rule(source: &Source, kind: &Kind, earlier: &Earlier) -> Option<Update> {
    let chosen = match source.setting {
        Some(Setting::Keep) => Some(Update::Keep),
        Some(Setting::Replace) => Some(Update::Replace),
        Some(Setting::Shared) => Some(Update::Stop),
        Some(_) => return None,
        None => None,
    };

    match kind {
        Kind::Shipped if source.is_writable() => chosen.or(Some(Update::Stop)),
        Kind::Data { volume, root, .. } if *root == source.id && source.local.has_content() => {
            let deployed = earlier.label_of(volume, UPDATE_LABEL);
            let is_data = source.guess() != Some(Guess::Files)
                || deployed
                    .and_then(|rule| Update::parse(rule))
                    .is_some_and(Update::is_data);
            match chosen {
                // The node would protect the data, but each deployment would restart its service.
                None if source.is_local_state
                    || (earlier.was_filled_once(volume) && source.is_edited != Some(true)) =>
                {
                    None
                }
                None if is_data => Some(Update::Data),
                Some(Update::Keep) if is_data => Some(Update::KeepData),
                _ => chosen.or(Some(Update::Stop)),
            }
        }
        _ => None,
    }
}

/// Leaves the paths that release 0.4.0 mounted read-only as they are until their service changes,
/// so that an upgrade restarts no database. Returns the plan's lines about them.
pub(crate) fn keep_read_only(desired: &mut Desired, existing: &Existing) -> Vec<String> {
    let program = |spec: &ServiceSpec| {
        let mut container = spec
            .task_template
            .container_spec
            .clone()
            .unwrap_or_default();
        container.env.sort();
        (container.command, container.args, container.env)
    };

    let mut lines = Vec::new();
    for new in desired.services.iter_mut().map(|service| &mut service.spec) {
        let Some(old) = existing.service(&new.name).map(|old| &old.spec) else {
            continue;
        };
        let former: Vec<_> = mounts(new).iter().cloned().map(as_read_only).collect();
        // The digest of a registry's image may not be resolved yet.
        let has_same_image = old.image().strip_prefix(new.image()).is_some_and(|rest| {
            let rest = rest.strip_prefix(":latest").unwrap_or(rest);
            rest.is_empty() || rest.starts_with('@')
        });

        if former != mounts(new)
            && former.len() == mounts(old).len()
            && former
                .iter()
                .filter(|mount| is_shipped(mount))
                .all(|mount| mounts(old).contains(mount))
            && has_same_image
            && program(old) == program(new)
        {
            new.container_mut().mounts = former;
            lines.push(format!(
                "The shipped files of {} stay read-only until they or its image change. To make a path writable now, set {}: {{PATH: keep}}",
                new.name,
                decide::KEY
            ));
        }
    }
    lines
}

fn as_read_only(mut mount: Mount) -> Mount {
    if is_shipped(&mount)
        && let Some(options) = &mut mount.volume_options
        && Update::of(&options.labels) == Some(Update::Stop)
    {
        options.labels.remove(UPDATE_LABEL);
        mount.read_only = true;
    }
    mount
}
