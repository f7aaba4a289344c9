//! The `Mounts` field of `inspect` and `ps`.

use std::path::Path;

use serde_json::Value;
use shoal_engine::clean_path;

use crate::{
    engine::{ContainerInfo, ContainerMount},
    wire,
};

/// Lists the mounts. As in Docker, those of `--tmpfs` only appear in `HostConfig.Tmpfs`.
pub(super) fn mounts(container: &ContainerInfo) -> Vec<wire::MountPoint> {
    let request = container.request.as_ref();
    let host = request.map_or(&Value::Null, |request| &request["HostConfig"]);
    let is_listed = |mount: &&ContainerMount| {
        let mut tmpfs = host["Tmpfs"].as_object().into_iter().flatten();
        !tmpfs.any(|(target, _)| is_at(mount, target))
    };
    let shown = |mount: &ContainerMount| wire::MountPoint {
        kind: mount.kind.to_owned(),
        name: mount.name.clone(),
        source: mount.source.clone(),
        destination: mount.target.clone(),
        driver: if mount.kind == "volume" { "local" } else { "" }.to_owned(),
        mode: mode(mount, host).to_owned(),
        rw: !mount.read_only,
        propagation: mount.propagation.clone(),
    };
    container
        .mounts
        .iter()
        .filter(is_listed)
        .map(shown)
        .collect()
}

fn is_at(mount: &ContainerMount, target: &str) -> bool {
    clean_path(Path::new(target)) == Path::new(&mount.target)
}

/// The options of the mount in `Binds`. A volume in `Binds` or `Mounts` without options has `z`.
fn mode<'a>(mount: &ContainerMount, host: &'a Value) -> &'a str {
    let list = |key: &str| host[key].as_array().into_iter().flatten();
    let in_binds = list("Binds").filter_map(Value::as_str).map(|bind| {
        let (_, rest) = bind.split_once(':').unwrap_or(("", bind));
        rest.split_once(':').unwrap_or((rest, ""))
    });
    let in_mounts = list("Mounts").filter_map(|mount| Some((mount["Target"].as_str()?, "")));
    match in_binds
        .chain(in_mounts)
        .find(|(target, _)| is_at(mount, target))
    {
        Some((_, "")) if mount.kind == "volume" => "z",
        Some((_, options)) => options,
        None => "",
    }
}
