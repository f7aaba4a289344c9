//! Validates the protection that the labels of a service's volumes request.

use shoal_types::{
    spec::{MountKind, Protect, ServiceMode, ServiceSpec, VolumePolicy},
    template::{self, Scope},
};

use super::error::{Result, SpecError};

/// Refuses protection that could not take effect, and marks a spec that requests any.
pub(super) fn apply(spec: &mut ServiceSpec) -> Result<()> {
    let mut is_requested = false;
    for (n, mount) in spec.task.container.mounts.iter().enumerate() {
        let (MountKind::Volume { name, labels, .. } | MountKind::PluginVolume { name, labels, .. }) =
            &mount.kind
        else {
            continue;
        };
        let invalid = |reason: &str| {
            let field = format!("TaskTemplate.ContainerSpec.Mounts[{n}].VolumeOptions.Labels");
            SpecError::invalid(field, format!("cannot protect volume {name:?}: {reason}"))
        };

        let protect = Protect::from_labels(labels).map_err(|error| invalid(&error.to_string()))?;
        if protect.is_none() {
            continue;
        }
        if let Some(reason) = obstacle(spec, &mount.kind) {
            return Err(invalid(reason));
        }
        is_requested = true;
    }

    spec.extensions.protects_volumes = is_requested;
    Ok(())
}

/// Returns why the volume would get no home.
fn obstacle(spec: &ServiceSpec, volume: &MountKind) -> Option<&'static str> {
    let name = match volume {
        MountKind::Volume {
            name,
            driver_options,
            ..
        } if driver_options.is_empty() => name,
        _ => return Some("it has a driver or driver options; remove them or the protection"),
    };

    if name.is_empty() {
        Some("it is anonymous; give it a name")
    } else if template::scope(name) == Scope::Task {
        Some("its name depends on the task or the node; use {{.Task.Slot}} instead")
    } else if matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob) {
        Some("a global service has a separate volume on each node; use a replicated service")
    } else if spec.extensions.volume_policy == Some(VolumePolicy::Any) {
        Some("the label shoal.volumes=any lets tasks start without their data; remove it")
    } else {
        None
    }
}
