//! The keys of a file that `shoal deploy` reads differently than `stack deploy`.

use std::path::Path;

use shoal_image_name::dockerfile::is_remote;

use super::{
    absolute,
    check::Warnings,
    fault::Faults,
    field::Field,
    model::Build,
    node::{Data, Node},
    startup::Dependency,
    values::string_or_list,
};

/// The service keys that only `shoal deploy` implements, and that `docker stack` parses and ignores.
const IN_SWARM_SCHEMA: [&str; 9] = [
    "devices",
    "domainname",
    "ipc",
    "links",
    "network_mode",
    "networks.*.ipv4_address",
    "pid",
    "privileged",
    "userns_mode",
];

/// The service keys that only `shoal deploy` implements, and that `docker stack` does not know.
const ONLY_IN_COMPOSE: [&str; 11] = [
    "cgroup",
    "cpu_period",
    "cpu_quota",
    "cpu_shares",
    "cpuset",
    "deploy.resources.reservations.devices",
    "gpus",
    "platform",
    "runtime",
    "uts",
    "volumes_from",
];

/// The keys below `build` that have an effect.
const BUILD_KEYS: [&str; 14] = [
    "additional_contexts",
    "args",
    "cache_from",
    "context",
    "dockerfile",
    "dockerfile_inline",
    "extra_hosts",
    "labels",
    "network",
    "no_cache",
    "pull",
    "secrets",
    "ssh",
    "target",
];

/// Checks each `build` section, and drops the warnings about the keys that only `stack deploy` ignores.
pub(super) fn check_builds(root: &Node, warnings: &mut Warnings) -> Faults {
    let is_dropped = |key: &str| {
        matches!(
            key,
            "build" | "container_name" | "develop" | "expose" | "pull_policy"
        )
    };
    warnings.0.retain(|(key, _), _| !is_dropped(key));
    let mut faults = Faults::default();
    for service in root.get("services").map_or(&[][..], Node::entries) {
        let build = service.value.get("build");
        let Some(build) = build.filter(|build| build.as_text().is_none()) else {
            continue;
        };
        if let Err(invalid) = Build::read(build) {
            faults.add(invalid.under("build").under(&service.key).under("services"));
        }
        for entry in build.entries() {
            if !BUILD_KEYS.contains(&entry.key.as_str()) && !entry.key.starts_with("x-") {
                let key = format!("build.{}", entry.key);
                warnings.add(&key, "is not supported, and is ignored", entry.line);
            }
        }
    }
    faults
}

/// Warns about invalid values that are ignored, because earlier releases accepted them.
pub(super) fn warn_invalid_values(root: &Node, warnings: &mut Warnings) {
    let services = root.get("services").map_or(&[][..], Node::entries);
    for entry in services.iter().flat_map(|service| service.value.entries()) {
        let value = &entry.value;
        let (is_valid, message) = match (entry.key.as_str(), &value.data) {
            ("platform" | "pull_policy", _) => {
                (value.as_text().is_some(), "is ignored: it must be a string")
            }
            ("depends_on", Data::Map(entries)) => (
                entries
                    .iter()
                    .all(|entry| Dependency::read(&entry.value).is_ok()),
                "has options that are ignored: condition must be a string, and required a boolean",
            ),
            ("depends_on", _) => (
                string_or_list(value).is_ok(),
                "is ignored: it must be a list of services or a mapping",
            ),
            _ => continue,
        };
        if !is_valid {
            warnings.add(&entry.key, message, entry.line);
        }
    }
}

/// Resolves the paths of a build against `directory`. A missing context stays empty, because it is
/// the directory of the project that uses the service, and not that of an extended file.
pub(super) fn complete_build(build: &mut Build, directory: &Path) {
    let resolve = |path: &mut String| {
        if !is_remote(path) && !path.contains("://") && !path.starts_with("service:") {
            *path = absolute(directory, path).to_string_lossy().into_owned();
        }
    };
    if !build.context.is_empty() {
        resolve(&mut build.context);
    }
    build.additional_contexts.values_mut().for_each(resolve);
}

/// Returns whether `shoal deploy` implements the key at `path`, although `stack deploy` does not.
pub fn is_implemented(path: &str) -> bool {
    let key = path.strip_prefix("services.*.").unwrap_or_default();
    IN_SWARM_SCHEMA.contains(&key) || ONLY_IN_COMPOSE.contains(&key)
}

/// Returns whether `stack config` omits an ignored value, as Docker does.
pub(super) fn is_omitted(path: &str, value: &Node) -> bool {
    let key = path.strip_prefix("services.*.").unwrap_or_default();
    ONLY_IN_COMPOSE.contains(&key) || (key == "privileged" && !bool::read(value).unwrap_or(false))
}

/// Checks the type of an implemented key, where the model accepts any value for `stack deploy`.
pub(super) fn check_value(path: &str, value: &mut Node) -> Faults {
    let key = path.strip_prefix("services.*.").unwrap_or_default();
    if matches!(key, "gpus" | "deploy.resources.reservations.devices") {
        return check_device_requests(value);
    }
    if let ("devices", Data::List(items)) = (key, &mut value.data) {
        items.iter_mut().for_each(shorten_device);
    }

    let checked = match key {
        "devices" | "links" => Vec::<String>::read(value).map(drop),
        "privileged" => bool::read(value).map(drop),
        "networks.*.ipv4_address" => Ok(()),
        _ if IN_SWARM_SCHEMA.contains(&key) => String::read(value).map(drop),
        _ => Ok(()),
    };
    checked.err().unwrap_or_default()
}

/// Refuses unknown keys. With a misspelled `count`, the request would select every GPU.
fn check_device_requests(requests: &Node) -> Faults {
    const KEYS: [&str; 5] = ["capabilities", "count", "device_ids", "driver", "options"];
    let mut faults = Faults::default();
    if let Data::List(items) = &requests.data {
        for entry in items.iter().flat_map(Node::entries) {
            let key = entry.key.as_str();
            if !KEYS.contains(&key) && !key.starts_with("x-") {
                faults.add(entry.fault(format!(
                    "has the unknown key {key}; use {}",
                    KEYS.join(", ")
                )));
            }
        }
    }
    faults
}

/// Rewrites a valid device from the long syntax to the short one.
fn shorten_device(device: &mut Node) {
    let parts = ["source", "target", "permissions"].map(|key| device.get(key)?.as_text());
    let given: Vec<&str> = parts.into_iter().flatten().collect();
    match parts[0] {
        // `docker compose config` also gives a CDI name a target.
        Some(name) if !name.starts_with('/') => device.data = Data::Text(name.to_owned()),
        Some(_) if given.len() == device.entries().len() => {
            device.data = Data::Text(given.join(":"));
        }
        _ => {}
    }
}
