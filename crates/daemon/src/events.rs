//! What happens to containers, as Docker's events (moby `daemon/events.go`).

use std::collections::BTreeMap;

use shoal_engine::{
    events::{Event, EventKind, Subject, VolumeMounted},
    image::Reference,
};
use shoal_engine_api::engine::LocalEvent;
use shoal_types::Timestamp;

use super::translate;

/// `is_own`: whether a network of this id belongs to this node alone.
pub(crate) fn local_event(event: Event, is_own: impl Fn(&str) -> bool) -> LocalEvent {
    let Event { at, subject, kind } = event;
    let container = |action: &str, more: Map| {
        let mut attributes = subject.labels.clone();
        attributes.insert("image".to_owned(), subject.image.clone());
        attributes.insert("name".to_owned(), subject.name.clone());
        attributes.extend(more);
        make(at, "container", action, subject.id.to_string(), attributes)
    };
    let network = |action, id: String, name: String| {
        let kind = if is_own(&id) { "bridge" } else { "overlay" };
        let more = [("name", name), ("type", kind.to_owned()), user(&subject)];
        make(at, "network", action, id, map(more))
    };
    let driver = ("driver", "local".to_owned());
    let volume = |action, name, more| make(at, "volume", action, name, more);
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
            make(at, "image", "pull", id, attributes)
        }
        EventKind::VolumeCreated { volume: name } => volume("create", name, map([driver])),
        EventKind::Created => container("create", Map::new()),
        EventKind::Connected { network: id, name } => network("connect", id, name),
        EventKind::Mounted(VolumeMounted {
            name,
            target,
            read_only,
        }) => {
            let more = [
                driver,
                user(&subject),
                ("destination", target.display().to_string()),
                ("read/write", (!read_only).to_string()),
                ("propagation", String::new()),
            ];
            volume("mount", name, map(more))
        }
        EventKind::Started => container("start", Map::new()),
        EventKind::Health(status) => {
            let status = translate::health_status(status);
            container(&format!("health_status: {status}"), Map::new())
        }
        EventKind::Signalled { signal } => container("kill", map([("signal", signal.to_string())])),
        EventKind::OutOfMemory => container("oom", Map::new()),
        EventKind::Disconnected { network: id, name } => network("disconnect", id, name),
        EventKind::Unmounted { volume: name } => {
            volume("unmount", name, map([driver, user(&subject)]))
        }
        EventKind::Died { code, lived } => {
            let more = [
                ("exitCode", code.to_string()),
                ("execDuration", lived.as_secs().to_string()),
            ];
            container("die", map(more))
        }
        EventKind::Stopped => container("stop", Map::new()),
        EventKind::VolumeRemoved { volume: name } => volume("destroy", name, map([driver])),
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

type Map = BTreeMap<String, String>;

fn map<const N: usize>(pairs: [(&str, String); N]) -> Map {
    Map::from(pairs.map(|(key, value)| (key.to_owned(), value)))
}

/// The container that uses a network or a volume.
fn user(subject: &Subject) -> (&'static str, String) {
    ("container", subject.id.to_string())
}

fn make(
    at: Timestamp,
    kind: &'static str,
    action: &str,
    id: String,
    attributes: Map,
) -> LocalEvent {
    LocalEvent {
        at,
        kind,
        action: action.to_owned(),
        id,
        attributes,
    }
}
