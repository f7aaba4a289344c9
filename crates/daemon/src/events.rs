//! What happens to containers, as Docker's events (moby `daemon/events.go`).

use std::collections::BTreeMap;

use shoal_engine::{
    events::{Event, Happening, Subject, VolumeMounted},
    image::Reference,
};
use shoal_engine_api::engine::LocalEvent;
use shoal_types::Timestamp;

use super::translate;

/// `is_own`: whether a network of this id belongs to this node alone.
pub(crate) fn local_event(event: Event, is_own: impl Fn(&str) -> bool) -> LocalEvent {
    let Event { at, of, what } = event;
    let container = |action: &str, more: Map| {
        let mut attributes = of.labels.clone();
        attributes.insert("image".to_owned(), of.image.clone());
        attributes.insert("name".to_owned(), of.name.clone());
        attributes.extend(more);
        make(at, "container", action, of.id.to_string(), attributes)
    };
    let network = |action, id: String, name: String| {
        let kind = if is_own(&id) { "bridge" } else { "overlay" };
        let more = [("name", name), ("type", kind.to_owned()), user(&of)];
        make(at, "network", action, id, map(more))
    };
    let driver = ("driver", "local".to_owned());
    let volume = |action, name, more| make(at, "volume", action, name, more);
    let exec = |action: String, id: String| container(&action, map([("execID", id)]));
    match what {
        Happening::Pulled { labels } => {
            let reference = &of.image;
            let parsed = Reference::parse(reference).map(Reference::with_default_tag);
            let (id, name) = parsed.map_or_else(
                |_| (reference.clone(), reference.clone()),
                |parsed| (parsed.familiar(), parsed.familiar_name()),
            );
            let mut attributes = labels;
            attributes.insert("name".to_owned(), name);
            make(at, "image", "pull", id, attributes)
        }
        Happening::VolumeCreated { volume: name } => volume("create", name, map([driver])),
        Happening::Created => container("create", Map::new()),
        Happening::Connected { network: id, name } => network("connect", id, name),
        Happening::Mounted(VolumeMounted {
            name,
            target,
            read_only,
        }) => {
            let more = [
                driver,
                user(&of),
                ("destination", target.display().to_string()),
                ("read/write", (!read_only).to_string()),
                ("propagation", String::new()),
            ];
            volume("mount", name, map(more))
        }
        Happening::Started => container("start", Map::new()),
        Happening::Health(status) => {
            let status = translate::health_status(status);
            container(&format!("health_status: {status}"), Map::new())
        }
        Happening::Signalled { signal } => container("kill", map([("signal", signal.to_string())])),
        Happening::OutOfMemory => container("oom", Map::new()),
        Happening::Disconnected { network: id, name } => network("disconnect", id, name),
        Happening::Unmounted { volume: name } => volume("unmount", name, map([driver, user(&of)])),
        Happening::Died { code, lived } => {
            let more = [
                ("exitCode", code.to_string()),
                ("execDuration", lived.as_secs().to_string()),
            ];
            container("die", map(more))
        }
        Happening::Stopped => container("stop", Map::new()),
        Happening::VolumeRemoved { volume: name } => volume("destroy", name, map([driver])),
        Happening::Removed => container("destroy", Map::new()),
        Happening::Paused => container("pause", Map::new()),
        Happening::Unpaused => container("unpause", Map::new()),
        Happening::Restarted => container("restart", Map::new()),
        Happening::Renamed { from } => container("rename", map([("oldName", format!("/{from}"))])),
        Happening::Updated => container("update", Map::new()),
        Happening::Attached => container("attach", Map::new()),
        Happening::Detached => container("detach", Map::new()),
        Happening::Resized { rows, columns } => {
            let more = [("height", rows.to_string()), ("width", columns.to_string())];
            container("resize", map(more))
        }
        Happening::ExecCreated { exec: id, command } => exec(format!("exec_create: {command}"), id),
        Happening::ExecStarted { exec: id, command } => exec(format!("exec_start: {command}"), id),
        Happening::ExecDied { exec: id, code } => {
            let more = [("execID", id), ("exitCode", code.to_string())];
            container("exec_die", map(more))
        }
        Happening::Committed => container("commit", Map::new()),
        Happening::Exported => container("export", Map::new()),
        Happening::Copied { out, path } => {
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
fn user(of: &Subject) -> (&'static str, String) {
    ("container", of.id.to_string())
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
