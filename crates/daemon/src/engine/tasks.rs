//! Containers of tasks in the API: the commands they accept, and their `HostConfig`.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use shoal_engine::EngineError;
use shoal_engine_api::engine::TaskCommand;
use shoal_node_agent::TaskContainer;
use shoal_types::{
    object::{NodeDescription, Task},
    spec::{Privileges, PublishMode, SeccompMode},
    template::expanded,
};

pub(super) async fn run(container: TaskContainer, command: TaskCommand) -> Result<(), EngineError> {
    match command {
        TaskCommand::Start => container.start().await,
        TaskCommand::Stop { signal, timeout } => container.stop(signal.as_deref(), timeout).await,
        TaskCommand::Restart { signal, timeout } => {
            container.restart(signal.as_deref(), timeout).await
        }
        TaskCommand::Kill { signal } => container.kill(&signal).await,
        TaskCommand::Pause => container.pause().await,
        TaskCommand::Unpause => container.unpause().await,
        TaskCommand::Remove { force, volumes } => container.remove(force, volumes).await,
        TaskCommand::Update(update) => container.update(*update).await,
    }
}

/// The service's settings in the form of a container create request, with the fields that `update` has changed.
pub(crate) fn request(
    task: &Task,
    node: &NodeDescription,
    updated: &serde_json::Map<String, Value>,
) -> Value {
    let (spec, limits) = (&task.spec, &task.spec.limits);
    let mut host = json!({
        "Memory": limits.memory_bytes,
        "MemorySwap": shoal_node_agent::memory_and_swap(spec),
        "MemorySwappiness": spec.swap.swappiness,
        "MemoryReservation": spec.reservations.memory_bytes,
        "NanoCpus": limits.nano_cpus,
        "PidsLimit": Some(limits.pids).filter(|pids| *pids > 0),
        "PortBindings": port_bindings(task),
        "SecurityOpt": security_options(&spec.container.privileges),
        "Isolation": "default",
    });
    if !spec.container.mounts.is_empty() {
        let sent = shoal_api_types::convert::task_spec_out(spec, false).container_spec;
        host["Mounts"] = json!(sent.map(|container| container.mounts));
        expand(&mut host["Mounts"], task, node);
    }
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

/// Ports in host mode. Ports of the routing mesh belong to the service.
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
