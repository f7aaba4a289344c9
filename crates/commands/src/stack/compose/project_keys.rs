//! The keys of a file that `shoal deploy` reads differently than `stack deploy`.

use std::{net::IpAddr, path::Path};

use shoal_image_name::dockerfile::is_remote;

use super::{
    absolute,
    check::Warnings,
    fault::Faults,
    field::Field,
    model::Build,
    node::{Data, Node},
};
use crate::opts::port;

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

/// Resolves the paths of a build against `directory`. `is_referenced` is true for an included or extended file, whose default
/// context is its own directory.
pub(super) fn complete_build(build: &mut Build, directory: &Path, is_referenced: bool) {
    let resolve = |path: &mut String| {
        if !is_remote(path) && !path.contains("://") && !path.starts_with("service:") {
            *path = absolute(directory, path).to_string_lossy().into_owned();
        }
    };
    if !build.context.is_empty() || (is_referenced && *build != Build::default()) {
        resolve(&mut build.context);
    }
    build.additional_contexts.values_mut().for_each(resolve);
}

/// Removes the ports that are bound to a loopback address. A cluster would publish them on all addresses.
pub(super) fn keep_private_ports(root: &mut Node, warnings: &mut Warnings) {
    let Some(Data::Map(services)) = child(root, "services") else {
        return;
    };
    for service in services {
        let Some(Data::List(ports)) = child(&mut service.value, "ports") else {
            continue;
        };
        ports.retain(|port| {
            let address = match port.as_text() {
                Some(text) => port::on_address(text).ok().map(|(address, _)| address),
                None => port.get("host_ip").and_then(Node::as_text),
            };
            let address = address.map(|text| text.trim_matches(['[', ']']).parse::<IpAddr>());
            let is_private = matches!(address, Some(Ok(address)) if address.is_loopback());
            if is_private {
                warnings.add(
                    "a port on a loopback address",
                    "is not published, because a cluster publishes on all addresses; other services can still reach it",
                    port.line,
                );
            }
            !is_private
        });
    }
}

fn child<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Data> {
    let Data::Map(entries) = &mut node.data else {
        return None;
    };
    let entry = entries.iter_mut().find(|entry| entry.key == key)?;
    Some(&mut entry.value.data)
}
