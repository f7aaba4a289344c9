//! The `Mounts` field of `inspect` and `ps`.

use std::path::Path;

use serde_json::Value;
use shoal_engine::{
    Snapshot,
    blueprint::{MountPoint, MountSource},
    clean_path,
    volumes::Volume,
};
use shoal_types::spec::LOCAL_DRIVER;

use crate::{server::backend::Backend, wire};

/// Lists the mounts. As in Docker, those of `--tmpfs` only appear in `HostConfig.Tmpfs`.
pub(super) fn mounts(backend: &Backend, container: &Snapshot) -> Vec<wire::MountPoint> {
    let host = &container.desired.request["HostConfig"];
    let is_listed = |mount: &&MountPoint| {
        let mut tmpfs = host["Tmpfs"].as_object().into_iter().flatten();
        !tmpfs.any(|(target, _)| is_at(mount, target))
    };
    let shown = |mount: &MountPoint| {
        let volume = mount
            .volume_name()
            .and_then(|name| backend.engine.volumes().get(name).ok());
        let (kind, driver, propagation) = match &mount.source {
            MountSource::Bind(bind) if bind.propagation.is_empty() => ("bind", "", "rprivate"),
            MountSource::Bind(bind) => ("bind", "", bind.propagation.as_str()),
            MountSource::Volume(_) => (
                "volume",
                volume.as_ref().map_or(LOCAL_DRIVER, Volume::driver),
                "",
            ),
            MountSource::Tmpfs(_) => ("tmpfs", "", ""),
            MountSource::Image(_) => ("image", "", ""),
        };
        let source = backend.engine.volumes().source_of(mount);
        wire::MountPoint {
            kind: kind.to_owned(),
            name: mount.volume_name().unwrap_or_default().to_owned(),
            source: source.to_string_lossy().into_owned(),
            destination: mount.target.to_string_lossy().into_owned(),
            driver: driver.to_owned(),
            mode: mode(mount, container).to_owned(),
            rw: mount.is_writable(),
            propagation: propagation.to_owned(),
        }
    };
    let mounts = container.desired.blueprint.mounts.iter();
    mounts.filter(is_listed).map(shown).collect()
}

fn is_at(mount: &MountPoint, target: &str) -> bool {
    clean_path(Path::new(target)) == mount.target
}

/// The options of the mount in `Binds`. A volume in `Binds` or `Mounts` without options has `z`.
fn mode<'a>(mount: &MountPoint, container: &'a Snapshot) -> &'a str {
    let host = &container.desired.request["HostConfig"];
    let list = |key: &str| host[key].as_array().into_iter().flatten();
    let in_binds = list("Binds").filter_map(Value::as_str).map(|bind| {
        let (_, rest) = bind.split_once(':').unwrap_or(("", bind));
        rest.split_once(':').unwrap_or((rest, ""))
    });
    let in_mounts = list("Mounts").filter_map(|mount| Some((mount["Target"].as_str()?, "")));
    let of_service = container
        .spec()
        .mounts
        .iter()
        .filter_map(|mount| Some((mount.target.to_str()?, "")));
    match in_binds
        .chain(in_mounts)
        .chain(of_service)
        .find(|(target, _)| is_at(mount, target))
    {
        Some((_, "")) if mount.volume_name().is_some() => "z",
        Some((_, options)) => options,
        None => "",
    }
}
