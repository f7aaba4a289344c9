//! Describes a task's container in the engine's types, for `ps` and `inspect`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_engine::{
    clock::from_jiff,
    image::Image,
    runtime::{ContainerState, Phase},
    standalone::{
        Attachment, Desired, End, Goal, GoalState, Lookup, Membership, Observed, RestartPolicy,
        Run, Status,
    },
};
use shoal_types::{
    object::{NetworkAttachment, NodeDescription, Task},
    spec::{Privileges, PublishMode, SeccompMode},
    template::expanded,
};

use crate::task::{blueprint, ports, worker::LocalStatus};

/// Returns the record that the container would have if it were standalone. It is never stored.
pub(super) fn record(
    local: &LocalStatus,
    image: Option<&Image>,
    node: &NodeDescription,
) -> Option<Desired> {
    let task = &local.task;
    let mut blueprint = blueprint::blueprint(task, image, node).ok()?;
    blueprint.spec.labels = blueprint::labels(task, None);
    if !blueprint.spec.mounts.is_empty() {
        // These mounts appear in `HostConfig.Mounts`.
        let mut mounts = json!(blueprint.spec.mounts);
        expand(&mut mounts, task, node);
        blueprint.spec.mounts = serde_json::from_value(mounts).ok()?;
    }
    let limits = &mut blueprint.limits;
    for (field, limit) in [
        ("Memory", &mut limits.memory_bytes),
        ("NanoCpus", &mut limits.nano_cpus),
        ("PidsLimit", &mut limits.pids),
    ] {
        *limit = local
            .updated
            .get(field)
            .and_then(Value::as_u64)
            .unwrap_or(*limit);
    }
    let membership = |(number, attachment): (u32, &NetworkAttachment)| Membership {
        network: attachment.network.to_string(),
        name: String::new(),
        links: Vec::new(),
        lookup: Lookup::Done,
        scope: Some(shoal_engine::network::Scope::Swarm),
        number,
        addr: Some(attachment.addr),
        addr6: None,
        mac: None,
        priority: 0,
        interface: None,
        options: Default::default(),
        aliases: attachment.aliases.clone(),
    };
    // Omit the ports that the container does not bind: routing mesh ports, and host-mode ports that are not bound yet.
    let unbound = task.endpoint.ports.iter();
    let unbound =
        unbound.filter(|port| port.mode != PublishMode::Host || local.status.ports.is_empty());
    Some(Desired {
        blueprint,
        created: task.meta.created_at,
        image_id: image.map(|image| image.id.to_string()).unwrap_or_default(),
        networks: (0..).zip(&task.attachments).map(membership).collect(),
        ports: unbound.map(|port| ports::binding(task, port)).collect(),
        links: Vec::new(),
        restart: RestartPolicy::No,
        auto_remove: false,
        request: request(task, &local.updated),
        goal: Goal::new(GoalState::Running, 0, String::new()),
    })
}

/// Combines the runtime's state with the task's addresses, ports and health.
pub(super) fn observed(local: &LocalStatus, state: &ContainerState) -> Observed {
    let attach = |(number, attachment): (u32, &NetworkAttachment)| Attachment {
        network: attachment.network.to_string(),
        requested_as: String::new(),
        number,
        addr: attachment.addr,
        addr6: None,
        internal: false,
        is_lan: false,
    };
    let mut run = Run {
        attachments: (0..).zip(&local.task.attachments).map(attach).collect(),
        ports: local
            .status
            .ports
            .iter()
            .map(|port| ports::binding(&local.task, port))
            .collect(),
        ..Run::default()
    };
    let (status, pid) = match &state.phase {
        Phase::Created { pid } => (Status::Created, *pid),
        Phase::Running(started) => {
            run.started = Some(from_jiff(started.started_at));
            let status = if state.paused {
                Status::Paused
            } else {
                Status::Running
            };
            (status, started.pid)
        }
        Phase::Exited(exit) => {
            run.started = exit.started_at.map(from_jiff);
            run.end = Some(End {
                at: from_jiff(exit.at),
                code: exit.code,
                oom_killed: exit.oom_killed,
                error: exit.reason.clone().unwrap_or_default(),
                ..End::default()
            });
            (Status::Exited, 0)
        }
    };
    Observed {
        status,
        run,
        pid,
        health: local.health.clone(),
        ..Observed::default()
    }
}

/// Returns the service's settings in the form of a container create request, including any changes made by `docker update`.
fn request(task: &Task, updated: &serde_json::Map<String, Value>) -> Value {
    let (spec, limits) = (&task.spec, &task.spec.limits);
    let mut host = json!({
        "Memory": limits.memory_bytes,
        "MemorySwap": shoal_engine::blueprint::memory_and_swap(spec),
        "MemorySwappiness": spec.swap.swappiness,
        "MemoryReservation": spec.reservations.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": Some(limits.pids).filter(|pids| *pids > 0),
        "PortBindings": port_bindings(task),
        "SecurityOpt": security_options(&spec.container.privileges),
        "Isolation": "default",
        "Privileged": spec.extensions.options.privileged,
    });
    for (key, value) in updated {
        host[key] = value.clone();
    }
    let timeout = spec.container.stop_grace.as_secs();
    json!({"HostConfig": host, "StopTimeout": timeout})
}

/// Expands the templates in every string of `value`.
fn expand(value: &mut Value, task: &Task, node: &NodeDescription) {
    match value {
        Value::String(text) => *text = expanded(text, task, node),
        Value::Array(items) => items.iter_mut().for_each(|item| expand(item, task, node)),
        Value::Object(fields) => fields.values_mut().for_each(|v| expand(v, task, node)),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// Returns the ports that the task publishes in host mode. Routing mesh ports are omitted, because they belong to the service.
fn port_bindings(task: &Task) -> BTreeMap<String, Vec<Value>> {
    let mut bindings = BTreeMap::<_, Vec<_>>::new();
    let ports = task.endpoint.ports.iter();
    for port in ports.filter(|port| port.mode == PublishMode::Host) {
        let published = Some(port.published).filter(|number| *number != 0);
        let published = published.map(|n| n.to_string()).unwrap_or_default();
        let key = format!("{}/{}", port.target, port.protocol);
        let binding = json!({"HostIp": "", "HostPort": published});
        bindings.entry(key).or_default().push(binding);
    }
    bindings
}

fn security_options(privileges: &Privileges) -> Option<Vec<String>> {
    let mut options = match &privileges.seccomp {
        SeccompMode::Default => Vec::new(),
        SeccompMode::Unconfined => vec!["seccomp=unconfined".to_owned()],
        SeccompMode::Custom(json) => vec![format!("seccomp={}", String::from_utf8_lossy(json))],
    };
    if privileges.apparmor_disabled {
        options.push("apparmor=unconfined".to_owned());
    }
    if privileges.no_new_privileges {
        options.push("no-new-privileges=true".to_owned());
    }
    Some(options).filter(|options| !options.is_empty())
}
