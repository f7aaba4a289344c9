//! Lists the written data that backups omit although no user has excluded it.

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
};

use shoal_raft_store::State;
use shoal_types::{
    coverage::Selector,
    host_path,
    object::{Node, Service, VolumeCopy},
    spec::{Mount, MountKind, ServiceMode, stack_of},
    template::{self, Scope},
};

use super::rules::{excludes_service, saved_paths, skips_preview, verdict};
use crate::volumes::{anonymous, claimable_volumes, directories, mounts, split};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Unsaved {
    /// `None` for an anonymous volume that ends with its container.
    pub(crate) data: Option<Selector>,
    /// A service or a standalone container.
    pub(crate) owner: Selector,
    pub(crate) reason: Reason,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reason {
    HostPath,
    /// The directory is to be saved, but its service is stopped and its node is unknown.
    NotLocated,
    File,
    Plugin,
    Options,
    NoHome,
    OutsideHome,
}

impl Unsaved {
    /// Returns the narrowest selector that excludes the data.
    pub(crate) fn selector(&self) -> &Selector {
        self.data.as_ref().unwrap_or(&self.owner)
    }
}

impl fmt::Display for Unsaved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data = match &self.data {
            Some(Selector::Volume(name)) => name.clone(),
            Some(path) => path.to_string(),
            None => "an anonymous volume".to_owned(),
        };
        let reason = match self.reason {
            Reason::HostPath => "is a host path",
            Reason::NotLocated => "is on no known node",
            Reason::File => "is a single file",
            Reason::Plugin => "belongs to a plugin",
            Reason::Options => "has driver options",
            Reason::NoHome => "has no home",
            Reason::OutsideHome => "is a copy outside the volume's home",
        };
        write!(
            f,
            "{data} of {} {reason}",
            self.owner.to_string().replacen(':', " ", 1)
        )
    }
}

pub(crate) fn all(state: &State) -> BTreeSet<Unsaved> {
    let mut found: BTreeSet<_> = state
        .services()
        .flat_map(|service| of_service(state, service))
        .collect();
    found.extend(state.nodes().flat_map(|node| of_node(state, node)));
    found.retain(|unsaved| !is_excluded(state, unsaved));
    found
}

/// Describes everything that the next backup omits.
pub fn data_without_backup(state: &State) -> Vec<String> {
    let lost = state
        .volumes()
        .filter(|volume| volume.extensions.awaits_restore);
    let lost = lost.map(|volume| format!("{} waits for a restore", volume.name));
    all(state)
        .iter()
        .map(Unsaved::to_string)
        .chain(lost)
        .collect()
}

/// Returns a plan's lines about the backups of `services`. `state` has their new specs.
pub fn backup_notes(state: &State, services: &[String]) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    if !state.has_backups() {
        return notes;
    }

    for service in services.iter().filter_map(|name| state.service_named(name)) {
        let preview = stack_of(&service.spec.labels)
            .filter(|stack| skips_preview(state, stack) && state.fork_of(stack).is_none());
        notes.extend(preview.map(|stack| {
            format!("Backups omit this preview. To save it: shoal backup include stack:{stack}")
        }));

        let mut new = saved_paths(state, service);
        new.retain(|path| !is_located(state, service, path));
        notes.extend(
            new.iter()
                .map(|path| format!("Include the host path {} in backups", path.display())),
        );

        let mut found = of_service(state, service);
        found.retain(|unsaved| !is_excluded(state, unsaved));
        notes.extend(
            found
                .iter()
                .map(|unsaved| format!("WARNING: not backed up: {unsaved}; see shoal status")),
        );
    }
    notes
}

/// Returns the paths that `service` writes to, and that a user has neither included nor excluded.
pub(crate) fn undecided_paths(state: &State, service: &Service) -> impl Iterator<Item = PathBuf> {
    let mut found = of_service(state, service);
    found.retain(|unsaved| unsaved.reason == Reason::HostPath && !is_excluded(state, unsaved));
    found.into_iter().filter_map(|unsaved| match unsaved.data? {
        Selector::Path(path) => Some(path),
        _ => None,
    })
}

fn is_excluded(state: &State, unsaved: &Unsaved) -> bool {
    let own = unsaved.data.as_ref().and_then(|data| verdict(state, data));
    match (own, &unsaved.owner) {
        (Some(is_included), _) => !is_included,
        (None, Selector::Service(name)) => state
            .service_named(name)
            .is_none_or(|service| excludes_service(state, service)),
        (None, owner) => verdict(state, owner) == Some(false),
    }
}

fn of_service(state: &State, service: &Service) -> Vec<Unsaved> {
    if service.spec.is_one_off() || state.fork_in(&service.spec.labels).is_some() {
        return Vec::new();
    }

    let mounts = service
        .spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| !mount.read_only);
    let mut found: Vec<_> = mounts
        .flat_map(|mount| of_mount(state, service, mount))
        .collect();
    // Turning backups on gives these volumes a home, except those of a global service.
    if state.has_backups() {
        found.extend(of_copies(
            state,
            anonymous::copies(state, &service.anonymous_prefix()),
        ));
    }

    let unsaved = |(data, reason)| Unsaved {
        data: Some(data),
        owner: Selector::Service(service.spec.name.clone()),
        reason,
    };
    found.into_iter().map(unsaved).collect()
}

fn of_mount(state: &State, service: &Service, mount: &Mount) -> Vec<(Selector, Reason)> {
    if let MountKind::Volume { name, .. } = &mount.kind
        && verdict(state, &Selector::Volume(name.clone())) == Some(false)
    {
        return Vec::new();
    }
    if let Some(path) = host_path::of_mount(&mount.kind) {
        let found =
            of_path(state, service, path).map(|reason| (Selector::Path(path.into()), reason));
        return found.into_iter().collect();
    }

    let (name, reason) = match &mount.kind {
        MountKind::PluginVolume { name, .. } if !name.is_empty() => (name, Reason::Plugin),
        MountKind::Volume {
            name,
            driver_options,
            ..
        } if !name.is_empty() => {
            if driver_options.is_empty() {
                return of_volume(state, service, name);
            }
            if driver_options
                .get("type")
                .is_some_and(|kind| kind == "tmpfs")
            {
                return Vec::new();
            }
            (name, Reason::Options)
        }
        _ => return Vec::new(),
    };
    vec![(Selector::Volume(name.clone()), reason)]
}

fn of_path(state: &State, service: &Service, path: &Path) -> Option<Reason> {
    // A template names another path for each task.
    if !host_path::is_data(Path::new(&path.to_string_lossy().replace("{{", ""))) {
        return None;
    }

    if directories::outermost(state, service, path).is_none() {
        return Some(Reason::HostPath);
    }
    if directories::all(state)
        .any(|(volume, own)| own == path && directories::is_file(state, volume))
    {
        return Some(Reason::File);
    }
    (service.replicas() == Some(0) && !is_located(state, service, path))
        .then_some(Reason::NotLocated)
}

fn is_located(state: &State, service: &Service, path: &Path) -> bool {
    directories::of_service(state, service).any(|(_, directory)| path.starts_with(directory))
}

/// Checks a plain local volume, whose `name` may be a template.
fn of_volume(state: &State, service: &Service, name: &str) -> Vec<(Selector, Reason)> {
    let (spec, mut names) = (&service.spec, BTreeSet::from([name.to_owned()]));
    if name.contains("{{") {
        names.extend(state.tasks_of(service.id).filter_map(|task| {
            template::expand(name, task, &state.node(&task.node?)?.description).ok()
        }));
    }

    let copies: Vec<_> = names
        .iter()
        .flat_map(|name| anonymous::copies(state, name).filter(move |(own, ..)| *own == name))
        .collect();
    if !copies.is_empty() || names.iter().any(|name| state.volume(name).is_some()) {
        let of_tasks = copies
            .into_iter()
            .filter(|(_, _, copy)| copy.has_task_data || copy.has_options);
        return of_copies(state, of_tasks);
    }

    // The volume does not exist yet, as in a plan.
    let is_grouped = spec.extensions.compose
        && !matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob);
    let gets_home = mounts::follows_homes(state, spec)
        && template::scope(name) != Scope::Task
        && (is_grouped
            || mounts::requests_protection(&spec.task)
            || claimable_volumes(spec).iter().any(|own| own == name));
    (!gets_home)
        .then(|| (Selector::Volume(name.to_owned()), Reason::NoHome))
        .into_iter()
        .collect()
}

fn of_copies<'a>(
    state: &State,
    copies: impl Iterator<Item = (&'a String, &'a Node, &'a VolumeCopy)>,
) -> Vec<(Selector, Reason)> {
    let found = copies.filter_map(|(name, node, copy)| {
        // `status` has other problems for the copy on a former home, unless tasks still use it.
        let is_former = copy.epoch != 0 && !split::is_node_local(state, name, node.id);
        let reason = of_copy(state, name, node).filter(|_| !copy.is_empty && !copy.was_sent)?;
        (reason != Reason::OutsideHome || !is_former)
            .then(|| (Selector::Volume(name.clone()), reason))
    });
    found.collect()
}

fn of_copy(state: &State, name: &str, node: &Node) -> Option<Reason> {
    let copy = node.description.extensions.volumes.get(name);
    match state.volume(name).and_then(|volume| volume.body.home) {
        _ if copy.is_some_and(|copy| copy.has_options) => Some(Reason::Options),
        None => Some(Reason::NoHome),
        Some(home) => (home != node.id).then_some(Reason::OutsideHome),
    }
}

fn of_node(state: &State, node: &Node) -> Vec<Unsaved> {
    let found = node
        .description
        .extensions
        .written_mounts
        .iter()
        .filter_map(|mount| {
            let reason = match &mount.data {
                Some(Selector::Volume(name)) => of_copy(state, name, node)?,
                Some(Selector::Path(path)) => {
                    let is_saved =
                        directories::saved_on(state, node.id).any(|(_, own)| path.starts_with(own));
                    (!is_saved).then_some(Reason::HostPath)?
                }
                _ => Reason::NoHome,
            };
            Some(Unsaved {
                data: mount.data.clone(),
                owner: mount.owner.clone(),
                reason,
            })
        });
    found.collect()
}
