//! Checks the protection of volumes. A stolen token must not be able to weaken it.

use shoal_raft_store::State;
use shoal_types::spec::{Mount, MountKind, Protect};

use super::{
    mounts::{FIELD, in_first_slot},
    rules::{Checked, Confinement, has_prefix},
};
use crate::volumes::strength::{strongest, weaker_option};

const FIX: &str = "an administrator must deploy this change first";

impl Confinement<'_> {
    pub(super) fn protection(self, state: &State, service: &str, mount: &Mount) -> Checked {
        let (MountKind::Volume { name, .. }, Some(wanted)) =
            (&mount.kind, Protect::of_mount(&mount.kind))
        else {
            return Ok(());
        };

        let is_own = has_prefix(name, self.stack) && !self.has_longer_prefix(state, name);

        // A token must be able to undo its deployment. The record then keeps the stronger options.
        let is_undo = state.service_named(service).is_some_and(|stored| {
            let previous = stored.previous.as_ref().map(|previous| &*previous.spec);
            let mut specs = previous.into_iter().chain([&stored.spec]);
            specs.any(|spec| spec.task.container.mounts.contains(mount))
        });

        for (current, is_recorded) in current_policies(state, name) {
            let action = match weaker_option(state, wanted, current) {
                _ if !is_own && wanted != current => {
                    "change the protection of the external volume".to_owned()
                }
                Some(option) if !(is_undo && is_recorded) => {
                    format!("weaken the x-protect option \"{option}\" of volume")
                }
                _ => continue,
            };
            return Err(self.refusal(FIELD, format_args!("{action} {name}"), FIX));
        }
        Ok(())
    }
}

/// Returns the policies of all volumes that `name` may expand to, and whether a record holds each.
/// The result is never empty, because a volume without a record may still have backups.
fn current_policies(state: &State, name: &str) -> Vec<(Protect, bool)> {
    // A cluster that keeps all backups does so regardless of a volume's retention.
    let keep = state.backup_config().map(|config| config.body.keep);
    let unprotected = Protect {
        keep: keep.filter(|keep| !keep.all).unwrap_or_default(),
        ..Protect::directory()
    };

    let without_digits = |text: &str| text.replace(|c: char| c.is_ascii_digit(), "");
    let expanded = in_first_slot(name).filter(|expanded| expanded != name);
    let pattern = expanded.as_deref().map(without_digits);
    let mut policies: Vec<_> = state
        .volumes()
        .filter(|volume| volume.name == name || pattern == Some(without_digits(&volume.name)))
        .map(|volume| volume.extensions.protect.as_deref().copied())
        .map(|protect| (protect.unwrap_or(unprotected), protect.is_some()))
        .collect();

    if policies.is_empty() {
        // A service has no record of its volume until its first task is assigned.
        let mounts = state.services().flat_map(|s| &s.spec.task.container.mounts);
        let stored = mounts
            .filter(|m| matches!(&m.kind, MountKind::Volume { name: other, .. } if other == name))
            .filter_map(|mount| Protect::of_mount(&mount.kind))
            .reduce(|own, other| strongest(state, own, other));
        policies.push((stored.unwrap_or(unprotected), false));
    }
    policies
}
