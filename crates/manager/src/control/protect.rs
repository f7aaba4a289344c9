//! Refuses protection that the cluster cannot provide.

use shoal_raft_store::State;
use shoal_types::{
    ServiceId,
    spec::{MountKind, Protect, ServiceSpec},
};

use super::error::ControlError;
use crate::schedule::Constraint;

/// Mounts that the service already has are accepted, so that it can be updated during an outage.
pub(super) fn validate(
    state: &State,
    id: Option<ServiceId>,
    spec: &ServiceSpec,
) -> Result<(), ControlError> {
    let stored = id.and_then(|id| state.service(&id));
    for mount in &spec.task.container.mounts {
        if let MountKind::Volume { name, .. } = &mount.kind
            && let Some(protect) = Protect::of_mount(&mount.kind)
            && !stored.is_some_and(|old| old.spec.task.container.mounts.contains(mount))
            && let Some(reason) = obstacle(state, spec, name, protect.is_image())
        {
            let message = format!("cannot protect volume {name:?}: {reason}");
            let field = "TaskTemplate.ContainerSpec.Mounts";
            return Err(ControlError::invalid(field, message));
        }
    }
    Ok(())
}

fn obstacle(state: &State, spec: &ServiceSpec, name: &str, is_image: bool) -> Option<String> {
    let home = state.volume(name).and_then(|volume| volume.body.home);
    let mut copies = state.volume_copies(name);
    if let Some((node, _)) =
        copies.find(|(node, copy)| copy.has_options && home.is_none_or(|home| home == node.id))
    {
        let node = &node.description.hostname;
        return Some(format!(
            "it has driver options on {node}; use another volume, or remove the protection"
        ));
    }

    let candidates: Vec<_> = state
        .nodes()
        .filter(|node| match home {
            Some(home) => node.id == home,
            None => Constraint::all_match(&spec.task.placement.constraints, node),
        })
        .map(|node| &node.description)
        .collect();
    let first = candidates.first()?;
    let node = &first.hostname;
    let lacks_btrfs = candidates
        .iter()
        .all(|node| node.extensions.missing_programs.contains("btrfs"));
    (is_image && lacks_btrfs).then(|| {
        if first.extensions.is_unprivileged {
            format!(
                "{node} runs in a user namespace, which cannot mount btrfs; set engine: directory"
            )
        } else if let Some(feature) = &first.extensions.missing_kernel_feature {
            format!(
                "the kernel of {node} provides no {feature}; change that, or set engine: directory"
            )
        } else {
            format!("{node} lacks the package btrfs-progs; install it, or set engine: directory")
        }
    })
}
