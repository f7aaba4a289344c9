//! Keeps a second server of a well-known database away from the files of the first. Their lock
//! files do not do that, because each container has its own process IDs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use shoal_raft_store::State;
use shoal_types::{
    Desired, NodeId,
    database::{BASE_LABEL, Database, allows_many_writers},
    host_path,
    object::{Task, TaskSlot},
    spec::{ContainerSpec, Mount, MountKind, ServiceSpec, stack_of},
    template,
};

use crate::volumes::nodes::{is_lost, node_name};

type Labels = BTreeMap<String, String>;

/// A data directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    /// `None` if all nodes share the directory.
    node: Option<NodeId>,
    /// The path in a volume, on the host or on a file server.
    pub(crate) path: PathBuf,
}

/// An assigned task that runs a database server on files which other tasks can reach.
pub(crate) struct Server<'a> {
    pub(crate) task: &'a Task,
    pub(crate) place: Place,
    labels: &'a Labels,
    /// The name of its service.
    name: &'a str,
}

impl<'a> Server<'a> {
    pub(crate) fn of(state: &'a State, task: &'a Task) -> Option<Self> {
        let container = &task.spec.container;
        if container.mounts.is_empty() {
            return None;
        }
        let (name, labels) = match state.service(&task.service) {
            Some(service) => (&service.spec.name, &service.spec.labels),
            None => (&task.service_name, &*task.service_labels),
        };
        let (mount, below) = data_mount(container, labels)?;

        let node = state.node(&task.node?)?;
        let expand = |text: &str| template::expanded(text, task, &node.description);
        let (is_shared, source) = source(mount, expand)?;
        let path = source.join(expand(&below.to_string_lossy()));
        let place = Place {
            node: (!is_shared).then_some(node.id),
            path: path.components().collect(),
        };
        Some(Self {
            task,
            place,
            labels,
            name,
        })
    }

    /// Returns whether the two must not run at the same time.
    pub(crate) fn competes_with(&self, other: &Self) -> bool {
        self.place == other.place
            && (!(self.is_presumed() || other.is_presumed())
                || self.short_name() == other.short_name())
    }

    /// Names the service of `other` in a message that the tokens of this server's stack can read.
    pub(crate) fn describe(&self, other: &Self) -> &'a str {
        if self.task.service == other.task.service {
            "another of its tasks"
        } else if stack_of(self.labels) == stack_of(other.labels) {
            other.name
        } else {
            "a service outside its project"
        }
    }

    /// The image was built on a database's, so its default command may be another program.
    fn is_presumed(&self) -> bool {
        let container = &self.task.spec.container;
        self.labels.contains_key(BASE_LABEL)
            && container.command.is_empty()
            && container.args.is_empty()
    }

    fn short_name(&self) -> &str {
        let stack = stack_of(self.labels).unwrap_or_default();
        self.name.strip_prefix(stack).unwrap_or(self.name)
    }
}

/// Returns the writable mount with the data directory of the container's server, and the path below it.
fn data_mount<'a>(container: &'a ContainerSpec, labels: &Labels) -> Option<(&'a Mount, &'a Path)> {
    if container.mounts.is_empty() || allows_many_writers(labels) {
        return None;
    }
    let words = container.command.iter().chain(&container.args);
    let words: Vec<_> = words.map(String::as_str).collect();
    let database = Database::served_by(labels.get(BASE_LABEL).unwrap_or(&container.image), &words)?;

    match Database::chosen_directory(&words, &container.env) {
        // A shell may give each task another directory.
        Some(directory) if directory.contains('$') => None,
        Some(directory) => locate(container, directory),
        None => database
            .directories()
            .find_map(|own| locate(container, own)),
    }
}

fn locate<'a>(container: &'a ContainerSpec, directory: &'a str) -> Option<(&'a Mount, &'a Path)> {
    let directory = Path::new(directory);
    let mounts = container.mounts.iter();
    let above = mounts.filter(|mount| directory.starts_with(&mount.target));
    let mount = above.max_by_key(|mount| &mount.target)?;
    let below = directory.strip_prefix(&mount.target).ok()?;
    (!mount.read_only).then_some((mount, below))
}

/// Returns whether all nodes share the mount's files, and their path. Two volumes with different
/// names can mount the same directory of the host or of a file server.
fn source(mount: &Mount, expand: impl Fn(&str) -> String) -> Option<(bool, PathBuf)> {
    let path = |path: &Path| PathBuf::from(expand(&path.to_string_lossy()));
    let (name, subpath, options) = match &mount.kind {
        MountKind::Bind(bind) => return Some((false, path(&bind.source))),
        MountKind::Volume {
            name,
            subpath,
            driver_options,
            ..
        }
        | MountKind::PluginVolume {
            name,
            subpath,
            driver_options,
            ..
        } if !name.is_empty() => (name, subpath, driver_options),
        _ => return None,
    };

    let option = |key| options.get(key).map_or("", String::as_str);
    let is_shared = matches!(option("type"), "nfs" | "nfs4" | "cifs");
    let root = if is_shared && !option("device").is_empty() {
        let mut flags = option("o").split(',');
        let server = flags.find_map(|flag| flag.strip_prefix("addr="));
        let server = server.filter(|_| option("device").starts_with(':'));
        format!("{}{}", server.unwrap_or_default(), option("device")).into()
    } else {
        PathBuf::from(host_path::of_options(options).unwrap_or_else(|| Path::new(name)))
    };
    Some((is_shared, path(&root).join(expand(subpath))))
}

/// Returns whether the container can write to a file server.
pub(super) fn writes_to_file_server(container: &ContainerSpec) -> bool {
    let mut written = container.mounts.iter().filter(|mount| !mount.read_only);
    written.any(|mount| source(mount, str::to_owned).is_some_and(|(is_shared, _)| is_shared))
}

/// Returns whether the tasks of `spec` are servers whose files outlive them.
pub(crate) fn is_server(spec: &ServiceSpec) -> bool {
    data_mount(&spec.task.container, &spec.labels)
        .is_some_and(|(mount, _)| source(mount, str::to_owned).is_some())
}

/// Returns whether two assigned tasks would be servers on the same files.
pub(crate) fn compete(state: &State, task: &Task, other: &Task) -> bool {
    task.id != other.id
        && Server::of(state, task)
            .is_some_and(|own| Server::of(state, other).is_some_and(|o| own.competes_with(&o)))
}

/// Returns why `task` must not get the node that was chosen for it.
///
/// `is_restarting` tells whether the slot of an ended task is about to get its next one.
pub(crate) fn obstacle(
    state: &State,
    task: &Task,
    is_restarting: impl Fn(&Task) -> bool,
) -> Option<String> {
    let own = Server::of(state, task)?;
    let nearby: Vec<&Arc<Task>> = match own.place.node {
        Some(node) => state.tasks_on(node).collect(),
        None => state.tasks().collect(),
    };
    let mut rivals: Vec<Server<'_>> = nearby
        .into_iter()
        .filter_map(|other| Server::of(state, other))
        .filter(|other| own.competes_with(other))
        .collect();
    rivals.retain(|other| !other.task.status.state.is_terminal() || is_last(state, other.task));

    let is_own_slot = |other: &Task| other.service == task.service && other.slot == task.slot;
    let has_run_here = rivals.iter().any(|other| is_own_slot(other.task));
    let rival = rivals.iter().find(|other| {
        let other = other.task;
        if !other.status.state.is_terminal() {
            // The orchestrator starts a prepared task only after its predecessor has ended.
            let is_reachable = other.node.is_some_and(|node| !is_lost(state, node));
            return !(is_own_slot(other) && task.desired == Desired::Ready && is_reachable);
        }
        // A waiting task must not take the files from a server that is only being restarted.
        !is_own_slot(other)
            && (other.desired.wants_run() || is_restarting(other))
            && (!has_run_here || seniority(state, other) < seniority(state, task))
    })?;
    Some(explain(state, &own, rival))
}

/// Returns whether no later task of the slot has had a node.
fn is_last(state: &State, task: &Task) -> bool {
    let mut slot = state.tasks_in_slot(task.service, &task.slot);
    !slot.any(|other| other.node.is_some() && other.meta.created_at > task.meta.created_at)
}

/// Orders two slots that have both run on the files, so that they do not wait for each other.
fn seniority<'a>(state: &State, task: &'a Task) -> impl Ord + use<'a> {
    let created_at = state.service(&task.service).map(|own| own.meta.created_at);
    (created_at, task.service, &task.slot)
}

fn explain(state: &State, own: &Server<'_>, rival: &Server<'_>) -> String {
    let (path, other) = (own.place.path.display(), rival.task);
    let has_ended = other.status.state.is_terminal();
    if let Some(node) = other
        .node
        .filter(|node| !has_ended && is_lost(state, *node))
    {
        let node = node_name(state, node);
        return format!(
            "a database server may still be running on {path} on {node}, which is down. \
             If that machine is off: shoal node rm --force {node}"
        );
    }
    if !has_ended && !other.desired.wants_run() {
        return format!("the previous database server on {path} is still stopping");
    }

    let fix = if other.service == own.task.service && matches!(other.slot, TaskSlot::Slot(_)) {
        "Scale the service to 1, or give each replica its own volume"
    } else {
        "Give it its own volume"
    };
    format!(
        "a second database server would corrupt {path}, which {} uses. {fix}. If the servers can \
         share their files, set the service label shoal.writers=many",
        own.describe(rival)
    )
}
