//! Finds database servers that run on the same files. Their lock files do not prevent that, because
//! each container has its own process IDs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState,
    database::{BASE_LABEL, Database},
    object::{NodeState, Service, Task},
    spec::{MountKind, ServiceMode, stack_of},
    template,
};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
};

/// A data directory: its node unless all nodes share it, and its path in a volume or on the host.
type Place = (Option<NodeId>, PathBuf);

struct Server<'a> {
    service: &'a Service,
    /// The image was built on a database's, so its default command may be another program.
    is_presumed: bool,
}

impl Server<'_> {
    fn stack(&self) -> Option<&str> {
        stack_of(&self.service.spec.labels)
    }

    fn short_name(&self) -> &str {
        let name = &self.service.spec.name;
        name.strip_prefix(self.stack().unwrap_or_default())
            .unwrap_or(name)
    }

    fn competes_with(&self, other: &Self) -> bool {
        !(self.is_presumed || other.is_presumed) || self.short_name() == other.short_name()
    }
}

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    let mut places = BTreeMap::<Place, Vec<Server<'_>>>::new();
    for service in state.services() {
        for task in state.tasks_of(service.id) {
            if let Some((place, server)) = server(state, service, task) {
                places.entry(place).or_default().push(server);
            }
        }
    }

    for ((_, path), mut servers) in places {
        servers.sort_by_key(|own| (own.service.meta.created_at, own.service.id));
        while let Some(newest) = servers.pop() {
            if let Some(first) = servers.iter().find(|other| newest.competes_with(other)) {
                report(findings, &path, first, &newest);
            }
        }
    }
}

fn report(findings: &mut Findings<'_>, path: &Path, first: &Server<'_>, second: &Server<'_>) {
    let (service, name) = (second.service, &second.service.spec.name);
    let is_replica = first.service.id == service.id;
    let other = if is_replica {
        "another of its tasks"
    } else if first.stack() == second.stack() {
        &first.service.spec.name
    } else {
        // The tokens of this stack can read the message.
        "a service outside its project"
    };

    let message = format!(
        "runs a second database server on {}, beside {other}. That corrupts the data: stop one \
         server now, and then check the database or restore it",
        path.display()
    );
    let command = match service.spec.mode {
        ServiceMode::Replicated { .. } => {
            format!("shoal service scale {name}={}", u8::from(is_replica))
        }
        _ => format!("shoal service rm {}", quoted(name)),
    };
    findings.add_service(ProblemKind::DatabaseShared, service, &message, command);
}

fn server<'a>(state: &State, service: &'a Service, task: &Task) -> Option<(Place, Server<'a>)> {
    // A task that waits for its first health check already has the files open.
    let container = &task.spec.container;
    if container.mounts.is_empty()
        || !matches!(task.status.state, TaskState::Starting | TaskState::Running)
    {
        return None;
    }

    let words: Vec<_> = container
        .command
        .iter()
        .chain(&container.args)
        .map(String::as_str)
        .collect();
    let base = service.spec.labels.get(BASE_LABEL);
    let database = Database::served_by(base.unwrap_or(&container.image), &words)?;

    let place = match Database::chosen_directory(&words, &container.env) {
        Some(directory) => locate(state, task, directory),
        None => database
            .directories()
            .find_map(|own| locate(state, task, own)),
    };
    let is_presumed = base.is_some() && words.is_empty();
    Some((
        place?,
        Server {
            service,
            is_presumed,
        },
    ))
}

/// Returns where the task writes `directory`, unless no other task can reach it.
fn locate(state: &State, task: &Task, directory: &str) -> Option<Place> {
    let node = state
        .node(&task.node?)
        .filter(|node| node.status.state != NodeState::Down)?;
    let expand = |text: &str| PathBuf::from(template::expanded(text, task, &node.description));
    let directory = expand(directory);

    let mounts = task.spec.container.mounts.iter();
    let above = mounts.filter(|mount| directory.starts_with(&mount.target));
    let mount = above
        .max_by_key(|mount| &mount.target)
        .filter(|mount| !mount.read_only)?;

    let (is_remote, mut path) = match &mount.kind {
        MountKind::Bind(bind) => (false, expand(&bind.source.to_string_lossy())),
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
        } if !name.is_empty() => {
            let kind = driver_options.get("type").map(String::as_str);
            (
                matches!(kind, Some("nfs" | "nfs4" | "cifs")),
                expand(name).join(expand(subpath)),
            )
        }
        _ => return None,
    };
    path.push(directory.strip_prefix(&mount.target).ok()?);
    Some(((!is_remote).then_some(node.id), path.components().collect()))
}
