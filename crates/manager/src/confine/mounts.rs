//! Checks the mounts of a container.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    spec::{Bind, LOCAL_DRIVER, Mount, MountKind, Tmpfs, stack_of},
    template,
};

use super::rules::{Checked, Confinement, has_prefix};

pub(super) const FIELD: &str = "TaskTemplate.ContainerSpec.Mounts";
/// The label with the host path that `shoal migrate` has copied into a volume.
const MIGRATED_FROM: &str = "shoal.migrated.from";

impl Confinement<'_> {
    pub(super) fn mount(self, state: &State, mount: &Mount, discover_socket: bool) -> Checked {
        let Mount {
            kind,
            target: _,
            read_only,
        } = mount;
        match kind {
            MountKind::Bind(bind) if discover_socket && bind.is_api_socket() => {
                self.require(&Allow::Discover, FIELD, "mount the discover socket")
            }
            MountKind::Bind(Bind {
                source,
                propagation: _,
                non_recursive: _,
                create_mountpoint: _,
            }) => {
                let (path, read_only) = (source.clone(), *read_only);
                self.require(&Allow::Bind { path, read_only }, FIELD, "mount a host path")
            }
            MountKind::Tmpfs(Tmpfs {
                size_bytes: _,
                mode: _,
                options: _,
            }) => Ok(()),
            // The node checks the image.
            MountKind::Image { image, subpath } => {
                self.literal(image).and_then(|()| self.literal(subpath))
            }
            MountKind::Volume {
                name,
                no_copy: _,
                labels,
                driver_options,
                subpath,
            }
            | MountKind::PluginVolume {
                driver: _,
                name,
                no_copy: _,
                labels,
                driver_options,
                subpath,
            } => {
                // The local driver's options can describe a bind mount or a disk. Only a quota is harmless.
                if kind.plugin().is_some() || driver_options.keys().any(|key| key != "size") {
                    let driver = kind.plugin().unwrap_or(LOCAL_DRIVER);
                    let needed = Allow::VolumeDriver(driver.to_owned());
                    self.require(&needed, FIELD, "use a volume driver or its options")?;
                }
                self.literal(subpath)?;
                self.inner_labels(FIELD, labels)?;
                self.volume_name(state, name)
            }
        }
    }

    /// Refuses a new claim that a volume replaces a host path. An administrator's deployment would
    /// mount the token's files in place of that path, even in a privileged service.
    pub(super) fn migrated_path(self, state: &State, mount: &Mount) -> Checked {
        let Some((name, path)) = migrated(mount) else {
            return Ok(());
        };

        let own = state.services().filter(|s| self.owns(&s.spec.labels));
        let specs = own.flat_map(|service| {
            let previous = service.previous.as_ref().map(|previous| &*previous.spec);
            previous.into_iter().chain([&service.spec])
        });
        let mut stored = specs.flat_map(|spec| &spec.task.container.mounts);
        if stored.any(|other| migrated(other) == Some((name, path))) {
            return Ok(());
        }

        let needed = Allow::Bind {
            path: path.into(),
            read_only: false,
        };
        self.require(&needed, FIELD, "replace a host path with a volume")
    }

    /// Refuses a template, whose result is unknown until a task exists.
    fn literal(self, text: &str) -> Checked {
        if !text.contains("{{") {
            return Ok(());
        }
        let action = format_args!("use the template {text} in a mount");
        Err(self.refusal(FIELD, action, "write the value itself"))
    }

    /// Checks the name of a volume. Its node checks the stored label.
    pub fn volume_name(self, state: &State, name: &str) -> Checked {
        let needed = Allow::Volume(name.to_owned());
        if name.is_empty() || self.allows(&needed) {
            return Ok(());
        }
        let Some(expanded) = in_first_slot(name) else {
            let action = format_args!("use the template {name} as the name of a volume");
            return Err(self.refusal(FIELD, action, "only {{.Task.Slot}} is allowed"));
        };
        // A task that merely names another stack's volume could claim it, or cause its move.
        let is_foreign = |mount: &Mount| {
            matches!(
                &mount.kind,
                MountKind::Volume { name: other, labels, .. } | MountKind::PluginVolume { name: other, labels, .. }
                    if stack_of(labels).is_some_and(|stack| stack != self.stack)
                        && in_first_slot(other).is_some_and(|other| other == expanded)
            )
        };
        let mut mounts = state.services().flat_map(|s| &s.spec.task.container.mounts);
        let has_own_prefix =
            has_prefix(name, self.stack) && !self.has_longer_prefix(state, &expanded);
        if has_own_prefix && !mounts.any(is_foreign) {
            return Ok(());
        }
        self.require(&needed, FIELD, "mount a volume outside the stack")
    }
}

/// Returns the name of the mount's volume, and the host path that it replaces.
fn migrated(mount: &Mount) -> Option<(&str, &str)> {
    match &mount.kind {
        MountKind::Volume { name, labels, .. } | MountKind::PluginVolume { name, labels, .. } => {
            Some((name.as_str(), labels.get(MIGRATED_FROM)?.as_str()))
        }
        MountKind::Bind(_) | MountKind::Tmpfs(_) | MountKind::Image { .. } => None,
    }
}

/// Returns the name that a volume has in slot 1, without comments. Returns `None` if it has another template than the slot.
pub(super) fn in_first_slot(name: &str) -> Option<String> {
    let slot = |expression: &str| match expression {
        ".Task.Slot" => Ok("1".to_owned()),
        _ => Err(()),
    };
    template::fill(name, drop, slot).ok()
}
