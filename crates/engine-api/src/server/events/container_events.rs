//! Converts the events of the engine and the daemon to Docker's format (moby `daemon/events.go`).

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use shoal_engine::{
    clock,
    events::{Event, EventKind, Subject, VolumeMounted},
    image::Reference,
};
use shoal_types::Timestamp;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;

use crate::{
    NodeInfo,
    wire::{self, Map},
};

/// Streams the engine's events, and a `reload` event for each change of `info`. An engine has only one listener.
pub(in crate::server) fn stream(
    engine: &shoal_engine::Engine,
    info: watch::Receiver<NodeInfo>,
) -> BoxStream<'static, wire::Event> {
    let reloads = stream::unfold(info, |mut info| async {
        info.changed().await.ok()?;
        let event = reloaded(&info.borrow_and_update());
        Some((event, info))
    });
    let events = stream::iter(engine.events().listen()).flat_map(ReceiverStream::new);
    let own = engine.clone();
    let events = events.map(move |event| convert(event, &own));
    stream::select(events, reloads).boxed()
}

fn reloaded(info: &NodeInfo) -> wire::Event {
    let labels = info
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let list = |items: Vec<String>| serde_json::Value::from(items).to_string();
    let attributes = map([
        ("name", info.hostname.clone()),
        ("debug", info.debug.to_string()),
        ("labels", list(labels.collect())),
        (
            "insecure-registries",
            list(info.insecure_registries.clone()),
        ),
        ("registry-mirrors", list(info.registry_mirrors.clone())),
    ]);
    local_event(
        clock::now(),
        "daemon",
        "reload",
        info.id.clone(),
        attributes,
    )
}

fn driver_of(engine: &shoal_engine::Engine, network: &str) -> &'static str {
    let networks = engine.networks();
    match networks.known(network).and_then(|known| known.lan) {
        Some(lan) => lan.mode.driver().name(),
        None if networks.get(network).is_some() => "bridge",
        None => "overlay",
    }
}

fn convert(event: Event, engine: &shoal_engine::Engine) -> wire::Event {
    let Event { at, subject, kind } = event;
    let container = |action: &str, more: Map| {
        let mut attributes = subject.labels.clone();
        attributes.insert("image".to_owned(), subject.image.clone());
        attributes.insert("name".to_owned(), subject.name.clone());
        attributes.extend(more);
        local_event(at, "container", action, subject.id.to_string(), attributes)
    };
    let network = |action, id: String, name: String| {
        let kind = driver_of(engine, &id);
        let more = [("name", name), ("type", kind.to_owned()), user(&subject)];
        local_event(at, "network", action, id, map(more))
    };
    let volume = |action, name: String, mut more: Map| {
        // A volume that is already removed counts as local.
        let found = engine.volumes().get(&name).ok();
        let plugin = found.and_then(|volume| volume.plugin);
        more.insert(
            "driver".to_owned(),
            plugin.unwrap_or_else(|| "local".to_owned()),
        );
        local_event(at, "volume", action, name, more)
    };
    let exec = |action: String, id: String| container(&action, map([("execID", id)]));
    match kind {
        EventKind::Pulled { labels } => {
            let reference = &subject.image;
            let parsed = Reference::parse(reference).map(Reference::with_default_tag);
            let (id, name) = parsed.map_or_else(
                |_| (reference.clone(), reference.clone()),
                |parsed| (parsed.familiar(), parsed.familiar_name()),
            );
            let mut attributes = labels;
            attributes.insert("name".to_owned(), name);
            local_event(at, "image", "pull", id, attributes)
        }
        EventKind::VolumeCreated { volume: name } => volume("create", name, Map::new()),
        EventKind::Created => container("create", Map::new()),
        EventKind::Connected { network: id, name } => network("connect", id, name),
        EventKind::Mounted(VolumeMounted {
            name,
            target,
            read_only,
        }) => {
            let more = [
                user(&subject),
                ("destination", target.display().to_string()),
                ("read/write", (!read_only).to_string()),
                ("propagation", String::new()),
            ];
            volume("mount", name, map(more))
        }
        EventKind::Started => container("start", Map::new()),
        EventKind::Health(status) => {
            let status = status.as_str();
            container(&format!("health_status: {status}"), Map::new())
        }
        EventKind::Signalled { signal } => container("kill", map([("signal", signal.to_string())])),
        EventKind::OutOfMemory => container("oom", Map::new()),
        EventKind::Disconnected { network: id, name } => network("disconnect", id, name),
        EventKind::Unmounted { volume: name } => volume("unmount", name, map([user(&subject)])),
        EventKind::Died { code, lived } => {
            let more = [
                ("exitCode", code.to_string()),
                ("execDuration", lived.as_secs().to_string()),
            ];
            container("die", map(more))
        }
        EventKind::Stopped => container("stop", Map::new()),
        EventKind::VolumeRemoved { volume: name } => volume("destroy", name, Map::new()),
        EventKind::Removed => container("destroy", Map::new()),
        EventKind::Paused => container("pause", Map::new()),
        EventKind::Unpaused => container("unpause", Map::new()),
        EventKind::Restarted => container("restart", Map::new()),
        EventKind::Renamed { from } => container("rename", map([("oldName", format!("/{from}"))])),
        EventKind::Updated => container("update", Map::new()),
        EventKind::Attached => container("attach", Map::new()),
        EventKind::Detached => container("detach", Map::new()),
        EventKind::Resized { rows, columns } => {
            let more = [("height", rows.to_string()), ("width", columns.to_string())];
            container("resize", map(more))
        }
        EventKind::ExecCreated { exec: id, command } => exec(format!("exec_create: {command}"), id),
        EventKind::ExecStarted { exec: id, command } => exec(format!("exec_start: {command}"), id),
        EventKind::ExecDetached { exec: id } => exec("exec_detach".to_owned(), id),
        EventKind::ExecDied { exec: id, code } => {
            let more = [("execID", id), ("exitCode", code.to_string())];
            container("exec_die", map(more))
        }
        EventKind::Committed => container("commit", Map::new()),
        EventKind::Exported => container("export", Map::new()),
        EventKind::Copied { out, path } => {
            let action = if out {
                "archive-path"
            } else {
                "extract-to-dir"
            };
            container(action, map([("path", path)]))
        }
    }
}

fn map<const N: usize>(pairs: [(&str, String); N]) -> Map {
    Map::from(pairs.map(|(key, value)| (key.to_owned(), value)))
}

/// The container that uses a network or a volume.
fn user(subject: &Subject) -> (&'static str, String) {
    ("container", subject.id.to_string())
}

/// Builds an event of this node. Events of containers and images also have the fields of API versions before 1.22.
pub(in crate::server) fn local_event(
    at: Timestamp,
    kind: &str,
    action: &str,
    id: String,
    attributes: Map,
) -> wire::Event {
    let mut event = new_event(kind, action, id, attributes, "local", at);
    if matches!(kind, "container" | "image") {
        action.clone_into(&mut event.status);
        event.id = event.actor.id.clone();
    }
    if kind == "container" {
        event.from = event
            .actor
            .attributes
            .get("image")
            .cloned()
            .unwrap_or_default();
    }
    event
}

pub(in crate::server) fn new_event(
    kind: &str,
    action: &str,
    id: String,
    attributes: Map,
    scope: &str,
    at: Timestamp,
) -> wire::Event {
    wire::Event {
        kind: kind.to_owned(),
        action: action.to_owned(),
        actor: wire::Actor { id, attributes },
        scope: scope.to_owned(),
        time: at.0.div_euclid(1_000_000_000),
        time_nano: at.0,
        ..wire::Event::default()
    }
}
