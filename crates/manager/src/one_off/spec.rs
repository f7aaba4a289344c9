//! Derives the job of a one-off command from a service.

use std::path::Path;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, OneOff, ServiceId,
    database::Database,
    object::Service,
    project_files::MODES_LABEL,
    spec::{
        ContainerSpec, EndpointMode, HealthCheck, LogDriver, Mount, MountKind, RestartCondition,
        STACK_LABEL, ServiceMode, ServiceSpec, TaskSpec, VolumePolicy, stack_of,
    },
};

use super::jobs_of;
use crate::{
    ControlError,
    volumes::{
        claimable_volumes,
        groups::{ServiceGroup, writes_path_alone},
    },
};

/// The most one-off commands of one service at a time.
const MAX_JOBS: usize = 64;
/// Leaves room for the suffix in a name of 63 characters.
const MAX_STEM: usize = 50;

/// The settings in which a one-off command differs from its service. Empty ones are not set.
#[derive(Clone, Default)]
pub struct OneOffCommand {
    pub command: Vec<String>,
    /// An empty list removes the entrypoint.
    pub entrypoint: Option<Vec<String>>,
    pub env: Vec<String>,
    pub user: String,
    pub dir: String,
    pub init: Option<bool>,
    pub tty: bool,
    pub console_size: Option<[u16; 2]>,
}

/// Returns the job that runs `command` with the settings of `service`, and a warning for the user.
pub fn one_off_job(
    state: &State,
    service: &Service,
    command: OneOffCommand,
    suffix: u32,
) -> Result<(ServiceSpec, Option<String>), ControlError> {
    check(state, service, &command)?;
    let original = &service.spec;

    let mut task = TaskSpec::clone(&original.task);
    let node = recent_node(state, service).filter(|_| is_global(original));
    task.extensions.one_off = Some(Box::new(OneOff {
        service: service.id,
        service_name: original.name.clone(),
        slot: node.map_or_else(
            || u8::from(!original.mode.is_job()).to_string(),
            |node| node.to_string(),
        ),
        console_size: command.console_size,
    }));
    isolate(&mut task);
    keep_deployed_files(state, &mut task);
    set_command(&mut task.container, command);
    check_second_copy(state, service, &task)?;

    let stem: String = original.name.chars().take(MAX_STEM).collect();
    let mode = ServiceMode::ReplicatedJob {
        max_concurrent: 1,
        total_completions: 1,
    };
    let mut job = ServiceSpec::new(format!("{stem}-run-{suffix:08x}"), task, mode);
    job.endpoint.mode = EndpointMode::DnsRoundRobin;
    // Templates can read the user's own labels.
    job.labels.clone_from(&original.labels);
    job.labels.retain(|label, _| {
        label == MODES_LABEL || !(label.starts_with("shoal.") || label.starts_with("traefik."))
    });
    job.extensions.compose = original.extensions.compose;
    job.extensions
        .confined
        .clone_from(&original.extensions.confined);
    job.extensions.protects_volumes = original.extensions.protects_volumes;
    job.extensions.keeps_protection = original.extensions.protects_volumes;

    place(state, service, &mut job);
    let warning = limit_writers(state, service, &mut job);
    Ok((job, warning))
}

/// Keeps a command from the local checkout from updating the files in a running service's volume.
fn keep_deployed_files(state: &State, task: &mut TaskSpec) {
    for mount in &mut task.container.mounts {
        let mut others = state
            .services()
            .flat_map(|service| &service.spec.task.container.mounts);
        if let MountKind::Volume { name, labels, .. } = &mut mount.kind
            && !name.is_empty()
            && others.any(
                |other| matches!(&other.kind, MountKind::Volume { name: used, .. } if used == name),
            )
        {
            labels.remove(shoal_types::project_files::UPDATE_LABEL);
        }
    }
}

/// Like [`one_off_job`], for a service that is not deployed. The job is removed with `owner`.
pub fn undeployed_job(
    state: &State,
    owner: &Service,
    spec: ServiceSpec,
    command: OneOffCommand,
    suffix: u32,
) -> Result<(ServiceSpec, Option<String>), ControlError> {
    if stack_of(&spec.labels) != stack_of(&owner.spec.labels) {
        let message = format!("the spec must belong to the stack of {}", owner.spec.name);
        return Err(ControlError::invalid("Spec.Labels", message));
    }
    check(state, owner, &command)?;
    // The validation of a job assumes that its service has passed this check.
    crate::variables::validate(state, None, &spec)?;

    let service = Service {
        id: ServiceId::from_random([0; 17]),
        spec,
        previous: None,
        ..owner.clone()
    };
    let (mut job, mut warning) = one_off_job(state, &service, command, suffix)?;
    job.extensions.group_with = service.spec.extensions.group_with;
    if let Some(mark) = &mut job.task.extensions.one_off {
        mark.service = owner.id;
    }

    for other in state.services().filter(|other| !other.spec.is_one_off()) {
        let (own, theirs) = (&job.task.container, &other.spec.task.container);
        if !written(own).any(|data| written(theirs).any(|other| other == data)) {
            continue;
        }
        if own.image.split('@').next() == theirs.image.split('@').next() || starts_database(own) {
            check_second_copy(state, other, &job.task)?;
        }
        warning = warning.or_else(|| limit_writers(state, other, &mut job));
    }
    Ok((job, warning))
}

/// Returns the volumes and host paths that a container can write to.
fn written(container: &ContainerSpec) -> impl Iterator<Item = &Path> {
    let mounts = container
        .mounts
        .iter()
        .filter(|mount| is_lasting(mount) && !mount.read_only);
    mounts.filter_map(|mount| match &mount.kind {
        MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } => {
            Some(Path::new(name))
        }
        MountKind::Bind(bind) => Some(Path::new(&bind.source)),
        MountKind::Tmpfs(_) | MountKind::Image { .. } => None,
    })
}

fn check(state: &State, service: &Service, command: &OneOffCommand) -> Result<(), ControlError> {
    let (spec, name) = (&service.spec, &service.spec.name);
    let invalid = |field: &str, message: String| Err(ControlError::invalid(field, message));
    if spec.is_one_off() {
        return invalid("", format!("{name} is a one-off command: name its service"));
    }
    if jobs_of(state, service.id).count() >= MAX_JOBS {
        return invalid(
            "",
            format!("service {name} has {MAX_JOBS} one-off commands: wait until one ends"),
        );
    }
    if !command.dir.is_empty() && !command.dir.starts_with('/') {
        return invalid(
            "WorkingDir",
            "the working directory must be an absolute path".to_owned(),
        );
    }
    if command
        .env
        .iter()
        .any(|entry| key(entry).is_empty() || entry.contains('\0'))
    {
        return invalid(
            "Env",
            "invalid variable: expected NAME=VALUE without NUL".to_owned(),
        );
    }

    if command.command.is_empty() && command.entrypoint.as_ref().is_some_and(Vec::is_empty) {
        return invalid("Cmd", "an empty entrypoint needs a command".to_owned());
    }
    Ok(())
}

/// Refuses a second server on the same files. A lock file does not work across PID namespaces.
fn check_second_copy(state: &State, service: &Service, job: &TaskSpec) -> Result<(), ControlError> {
    let spec = &service.spec;
    let owns_data = spec.extensions.single_writer
        || !claimable_volumes(spec).is_empty()
        || writes_path_alone(state, service);
    let is_copy = |task: &TaskSpec| {
        let (own, other) = (&spec.task.container, &task.container);
        words(own).eq(words(other)) || starts_database(other)
    };

    let copies = jobs_of(state, service.id).filter(|other| is_copy(&other.spec.task));
    let mut tasks = copies
        .chain([service])
        .flat_map(|copy| state.tasks_of(copy.id));
    if owns_data && is_copy(job) && tasks.any(|task| !task.status.state.is_terminal()) {
        let message = format!(
            "service {} is running, and a second copy of its program could damage its data: name \
             another command, or scale the service to 0",
            spec.name
        );
        return Err(ControlError::invalid("Cmd", message));
    }
    Ok(())
}

fn words(container: &ContainerSpec) -> impl Iterator<Item = &String> {
    container.command.iter().chain(&container.args)
}

/// The image's default command is compared with the service's instead.
fn starts_database(container: &ContainerSpec) -> bool {
    let words: Vec<_> = words(container).map(String::as_str).collect();
    !words.is_empty() && Database::served_by(&container.image, &words).is_some()
}

/// Removes everything that would bring traffic to the task, restart it or keep its output.
fn isolate(task: &mut TaskSpec) {
    task.restart.condition = RestartCondition::None;
    for network in &mut task.networks {
        network.aliases.clear();
    }
    task.extensions.options.port_addresses.clear();
    // The service's own tasks may have reserved all of the node that has its data.
    task.reservations.nano_cpus = 0;
    task.reservations.memory_bytes = 0;
    // The output may be a database dump, or a console with passwords.
    task.log_driver = Some(LogDriver {
        name: LogDriver::NONE.to_owned(),
        options: Default::default(),
    });

    // A hostname is a DNS name, and other proxies find backends by labels or by this variable.
    let container = &mut task.container;
    container.hostname.clear();
    container.env.retain(|entry| key(entry) != "VIRTUAL_HOST");
    container
        .labels
        .retain(|label, _| label == STACK_LABEL || label == shoal_types::metadata::LABEL);
    let marks = [
        ("com.docker.compose.oneoff", "True"),
        ("traefik.enable", "false"),
    ];
    container
        .labels
        .extend(marks.map(|(label, value)| (label.to_owned(), value.to_owned())));
    container.health = Some(HealthCheck {
        test: vec!["NONE".to_owned()],
        interval: Default::default(),
        timeout: Default::default(),
        start_period: Default::default(),
        start_interval: Default::default(),
        retries: 0,
    });
}

fn set_command(container: &mut ContainerSpec, command: OneOffCommand) {
    match command.entrypoint {
        Some(entrypoint) => {
            container.command = [entrypoint, command.command].concat();
            container.args.clear();
        }
        None if command.command.is_empty() => {}
        None => container.args = command.command,
    }

    let names: std::collections::BTreeSet<&str> =
        command.env.iter().map(|entry| key(entry)).collect();
    container.env.retain(|entry| !names.contains(key(entry)));
    container.env.extend(command.env);
    if !command.user.is_empty() {
        container.user = command.user;
    }
    if !command.dir.is_empty() {
        container.dir = command.dir;
    }

    // Process 1 ignores the signals that it does not handle, including Ctrl-C.
    container.init = command.init.or(container.init).or(Some(true));
    container.tty = command.tty;
    container.open_stdin = true;
}

/// Sends the job to the service's data.
fn place(state: &State, service: &Service, job: &mut ServiceSpec) {
    let spec = &service.spec;
    let mounts = &spec.task.container.mounts;
    let policy = state.volume_policy(spec);
    let has_home = |mount: &Mount| matches!(&mount.kind, MountKind::Volume { name, .. } if state.volume(name).is_some());
    let follows = policy != VolumePolicy::Any
        && !is_global(spec)
        && (spec.extensions.compose
            || spec.extensions.protects_volumes
            || !claimable_volumes(spec).is_empty()
            || mounts.iter().any(has_home));
    // With a claim, a command would attract the replicas of a service that has a copy on each node.
    job.extensions.volume_policy = Some(if follows { policy } else { VolumePolicy::Any });

    let groups = ServiceGroup::all(state);
    if groups
        .iter()
        .any(|group| group.services().any(|member| member.id == service.id))
    {
        // The group follows the service's constraints, which a deployment may change meanwhile.
        job.extensions.group_with = vec![spec.name.clone()];
        job.task.placement.constraints.clear();
    } else if !follows
        && (is_global(spec) || mounts.iter().any(is_lasting))
        && let Some(node) = recent_node(state, service).or_else(|| node_with_copy(state, mounts))
    {
        job.task
            .placement
            .constraints
            .push(format!("node.id=={node}"));
    }
}

/// Lets the job write to a single writer's data only if nothing else does.
fn limit_writers(state: &State, service: &Service, job: &mut ServiceSpec) -> Option<String> {
    let is_written = |mount: &Mount| is_lasting(mount) && !mount.read_only;
    if !service.spec.extensions.single_writer || !job.task.container.mounts.iter().any(is_written) {
        return None;
    }
    if !is_active(state, service) {
        job.extensions.single_writer = true;
        job.labels
            .insert(ServiceSpec::WRITERS_LABEL.to_owned(), "one".to_owned());
        return None;
    }

    for mount in &mut job.task.container.mounts {
        mount.read_only |= is_lasting(mount);
    }
    Some(format!(
        "service {} allows only one writer, so its volumes are read-only for this command. To \
         write to them, scale the service to 0",
        service.spec.name
    ))
}

/// Returns whether other containers can see the mount's files.
pub(crate) fn is_lasting(mount: &Mount) -> bool {
    match &mount.kind {
        MountKind::Volume { name, .. } | MountKind::PluginVolume { name, .. } => !name.is_empty(),
        MountKind::Bind(_) => true,
        MountKind::Tmpfs(_) | MountKind::Image { .. } => false,
    }
}

fn is_active(state: &State, service: &Service) -> bool {
    state
        .tasks_of(service.id)
        .any(|task| task.desired.wants_run() && !task.status.state.is_terminal())
}

fn is_global(spec: &ServiceSpec) -> bool {
    matches!(spec.mode, ServiceMode::Global | ServiceMode::GlobalJob)
}

/// Returns the node of the service's first replica, or else the node that last had it.
fn recent_node(state: &State, service: &Service) -> Option<NodeId> {
    let placed = state
        .tasks_of(service.id)
        .filter(|task| task.node.is_some());
    let first = placed.min_by_key(|task| {
        (
            !crate::shown_desired(state, task).wants_run(),
            task.slot.clone(),
            std::cmp::Reverse(task.meta.created_at),
        )
    });
    first?.node
}

fn node_with_copy(state: &State, mounts: &[Mount]) -> Option<NodeId> {
    mounts.iter().find_map(|mount| match &mount.kind {
        MountKind::Volume { name, .. } => state.volume_copies(name).next().map(|(node, _)| node.id),
        _ => None,
    })
}

fn key(entry: &str) -> &str {
    entry.split_once('=').map_or(entry, |(name, _)| name)
}
