//! Keeps a stack that expires from writing to the data of another stack.

use std::path::{Path, PathBuf};

use shoal_raft_store::State;
use shoal_types::{
    object::kind,
    spec::{Mount, MountKind, ServiceSpec, stack_of},
};

use super::inventory::{self, is_named_after, outside_user};
use crate::{ControlError, projects::stack_record::expires, volumes::groups::is_data};

/// A place that holds data.
#[derive(Debug, PartialEq, Eq)]
enum Place<'a> {
    Volume(&'a str),
    /// A host path, a disk, or a server's export.
    Path(PathBuf),
}

impl<'a> Place<'a> {
    fn of(mount: &'a Mount) -> Vec<Self> {
        let (name, options) = match &mount.kind {
            MountKind::Bind(bind)
                if is_data(Path::new(
                    &bind.source.to_string_lossy().replace("{{.Task.Slot}}", "1"),
                )) =>
            {
                return vec![Self::Path(bind.source.clone())];
            }
            MountKind::Volume {
                name,
                driver_options,
                ..
            }
            | MountKind::PluginVolume {
                name,
                driver_options,
                ..
            } => (name, driver_options),
            _other => return Vec::new(),
        };

        let mut flags = options.get("o").into_iter().flat_map(|all| all.split(','));
        let server = flags.find_map(|flag| flag.strip_prefix("addr="));
        let device = options.get("device").filter(|device| device.contains('/'));
        let device = device.map(|device| match server {
            Some(server) if device.starts_with(':') => {
                Self::Path(format!("{server}{device}").into())
            }
            _ => Self::Path(device.into()),
        });
        let volume = (!name.is_empty()).then_some(Self::Volume(name));
        volume.into_iter().chain(device).collect()
    }

    /// Returns whether a write to this place can change the data of `mount`. A reader of a
    /// directory above it, such as a backup service, does not own it.
    fn reaches(&self, mount: &Mount) -> bool {
        Place::of(mount).iter().any(|other| match (self, other) {
            (Self::Path(own), Place::Path(other)) => {
                other.starts_with(own) || (own.starts_with(other) && !mount.read_only)
            }
            _ => self == other,
        })
    }

    fn is_written_by(&self, spec: &ServiceSpec) -> bool {
        written(spec).any(|place| place == *self)
    }
}

fn written(spec: &ServiceSpec) -> impl Iterator<Item = Place<'_>> {
    let mounts = spec.task.container.mounts.iter();
    mounts.filter(|mount| writes(mount)).flat_map(Place::of)
}

/// A node updates the shipped files in a volume even for a read-only mount.
fn writes(mount: &Mount) -> bool {
    !mount.read_only
        || inventory::named_volume(mount).is_some_and(|(_, labels)| {
            labels.contains_key(shoal_types::project_files::UPDATE_LABEL)
        })
}

/// Fails if `spec` would make an expiring stack and another one write to the same data.
pub(crate) fn check_separation(state: &State, spec: &ServiceSpec) -> Result<(), ControlError> {
    // A service from an earlier release can still be scaled down.
    let stored = state.service_named(&spec.name);
    let is_unchanged = stored.is_some_and(|stored| stored.spec.task == spec.task);
    let Some(stack) = stack_of(&spec.labels).filter(|_| !is_unchanged) else {
        return Ok(());
    };

    for place in written(spec) {
        let (what, fix) = match &place {
            Place::Volume(name) => (
                format!("volume {name}"),
                "Declare the volume without name and external",
            ),
            Place::Path(path) => (
                path.display().to_string(),
                "Use a named volume or another directory",
            ),
        };
        let is_new = !inventory::services(state, stack).any(|own| place.is_written_by(&own.spec));

        let message = if expires(state, stack) {
            let owner = user(state, stack, &place)
                .or_else(|| is_new.then(|| former_user(state, stack, &place))?);
            owner.map(|owner| format!(
                "{stack} expires, so it cannot write to {what}, which has the data of {owner}. {fix}, or add :ro"
            ))
        } else {
            is_new.then(|| expiring_writer(state, &place)).flatten().map(|other| format!(
                "{other} expires, and writes to {what}. {fix}, or first run shoal stack rm --volumes {other}"
            ))
        };
        if let Some(message) = message {
            return Err(ControlError::invalid(
                "TaskTemplate.ContainerSpec.Mounts",
                message,
            ));
        }
    }
    Ok(())
}

/// Describes a service outside `stack` that has its data in `place`.
fn user(state: &State, stack: &str, place: &Place<'_>) -> Option<String> {
    let is_own = matches!(place, Place::Volume(name) if is_named_after(state, name, stack));
    let mut others = state
        .services()
        .filter(|other| stack_of(&other.spec.labels) != Some(stack));
    let found = others.find(|other| {
        // Others may borrow the stack's own volume, as an external one.
        let declares = |mount| {
            inventory::named_volume(mount).is_some_and(|(_, labels)| stack_of(labels).is_some())
        };
        let mut mounts = other.spec.task.container.mounts.iter();
        mounts.any(|mount| place.reaches(mount) && (!is_own || declares(mount)))
    });
    found.map(|other| format!("service {}", other.spec.name))
}

/// Describes a removed service or stack that has left its data in `place`.
fn former_user(state: &State, stack: &str, place: &Place<'_>) -> Option<String> {
    let name = match place {
        Place::Volume(name) if is_named_after(state, name, stack) => return None,
        Place::Volume(name) => *name,
        Place::Path(path) => {
            let overlaps = |other: &Path| other.starts_with(path) || path.starts_with(other);
            let mut others = state
                .list::<kind::Homes>()
                .filter(|homes| homes.name != stack);
            let found = others.find(|homes| homes.body.paths.keys().any(|other| overlaps(other)));
            return found.map(|homes| format!("stack {}", homes.name));
        }
    };

    if let Some(user) = outside_user(state, stack, name) {
        return Some(format!("service {user}"));
    }
    // A record forgets a removed writer once another service reads the volume.
    let mut own = inventory::services(state, stack).flat_map(|own| &own.spec.task.container.mounts);
    let is_own = state.volume(name).is_some() && !own.any(|mount| place.reaches(mount));
    let was_used = state
        .volume_copies(name)
        .any(|(_, copy)| copy.has_task_data && !copy.is_empty);
    (was_used && !is_own).then(|| "an earlier service".to_owned())
}

/// Returns an expiring stack that writes to `place`, unless the name shows whose volume it is.
fn expiring_writer<'a>(state: &'a State, place: &Place<'_>) -> Option<&'a str> {
    let mut stacks = state.projects().map(|stored| stored.name.as_str());
    stacks.find(|stack| {
        expires(state, stack)
            && !matches!(place, Place::Volume(name) if is_named_after(state, name, stack))
            && inventory::services(state, stack)
                .flat_map(|other| &other.spec.task.container.mounts)
                .any(|mount| writes(mount) && place.reaches(mount))
    })
}
