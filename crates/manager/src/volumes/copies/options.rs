//! Refuses new driver options for an existing volume, which its node would ignore.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    object::VolumeCopy,
    spec::{MountKind, ServiceSpec, stack_of},
};

use crate::ControlError;

/// A volume's plugin, if any, and its options.
type Driver<'a> = (Option<&'a str>, &'a BTreeMap<String, String>);

/// Returns the named volumes of `spec` that are not external.
fn declared(spec: &ServiceSpec) -> impl Iterator<Item = (&String, Driver<'_>)> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter_map(|mount| match &mount.kind {
        MountKind::Volume {
            name,
            labels,
            driver_options,
            ..
        }
        | MountKind::PluginVolume {
            name,
            labels,
            driver_options,
            ..
        } if !name.is_empty() && stack_of(labels).is_some() => {
            Some((name, (mount.kind.plugin(), driver_options)))
        }
        _other => None,
    })
}

/// Checks a service of `shoal deploy` against the state before its deployment.
pub fn check_volume_options(state: &State, spec: &ServiceSpec) -> Result<(), ControlError> {
    for (name, wanted) in declared(spec).filter(|_| spec.extensions.compose) {
        let deployed: Vec<_> = state
            .services()
            .flat_map(|service| declared(&service.spec))
            .filter_map(|(other, driver)| (other == name).then_some(driver))
            .collect();
        let (plugin, options) = wanted;
        // A user may have created the volume with options that the files never had.
        if deployed.contains(&wanted) || (deployed.is_empty() && options.is_empty()) {
            continue;
        }

        let is_literal = plugin.is_none() && !options.values().any(|value| value.contains("{{"));
        let differs = |copy: &VolumeCopy| match copy.options_digest {
            _ if !copy.has_options => plugin.is_some() || !options.is_empty(),
            Some(digest) if is_literal => Some(digest) != VolumeCopy::digest_of(options),
            _ => !deployed.is_empty(),
        };
        let is_instance = |other: &String| match name.split_once("{{") {
            Some((prefix, _)) => !deployed.is_empty() && other.starts_with(prefix),
            None => other == name,
        };
        let holders = state.nodes().filter(|node| {
            let mut copies = node.description.extensions.volumes.iter();
            copies.any(|(other, copy)| is_instance(other) && differs(copy))
        });

        let nodes: Vec<_> = holders
            .map(|node| node.description.hostname.as_str())
            .collect();
        if !nodes.is_empty() {
            let message = format!(
                "volume {name} exists on {} with other driver options, which cannot change. To use the new driver_opts, give the volume another name. Otherwise restore the old ones",
                nodes.join(", ")
            );
            return Err(ControlError::invalid(
                "TaskTemplate.ContainerSpec.Mounts",
                message,
            ));
        }
    }
    Ok(())
}
