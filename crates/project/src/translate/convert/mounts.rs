//! Converts the mounts of a Compose service.

use std::collections::BTreeMap;

use shoal_api_types::wire::{
    self, BindOptions, DriverConfig, ImageOptions, TmpfsOptions, VolumeOptions,
};
use shoal_compose::{
    Mount, Project, Service, Volume,
    syntax::{BadValue, size::Bytes},
};
use shoal_types::project_files::PATH_LABEL;

use super::errors::{Result, ServiceErrors, defined};
use crate::model::stack::Stack;

/// The shared memory directory, which has 64 MiB by default.
const SHARED_MEMORY: &str = "/dev/shm";

impl Stack<'_> {
    /// Converts `volumes`, then `tmpfs` and `shm_size`. A volume takes precedence over a tmpfs with the same target.
    pub fn mounts(
        &self,
        service: &Service,
        project: &Project,
        errors: &mut ServiceErrors,
    ) -> Vec<wire::Mount> {
        let mut mounts = Vec::new();
        for (index, mount) in service.volumes.0.iter().enumerate() {
            let converted = self.mount(mount, &project.volumes);
            mounts.push(errors.take(&format!("volumes.{index}"), converted));
        }
        let is_free = |target: &str| {
            let mut volumes = service.volumes.0.iter();
            !volumes.any(|mount| mount.target.trim_end_matches('/') == target)
        };
        for (index, text) in service.tmpfs.iter().enumerate() {
            let (target, options) = text.split_once(':').unwrap_or((text, ""));
            let target = target.trim_end_matches('/');
            if is_free(target) {
                mounts.push(errors.take(&format!("tmpfs.{index}"), tmpfs(target, options)));
            }
        }
        let size = service.shm_size.as_str();
        if !size.is_empty() && is_free(SHARED_MEMORY) {
            let options = format!("mode=1777,size={size}");
            mounts.push(errors.take("shm_size", tmpfs(SHARED_MEMORY, &options)));
        }
        mounts
    }

    fn mount(&self, mount: &Mount, volumes: &BTreeMap<String, Volume>) -> Result<wire::Mount> {
        let kind = mount.kind.as_str();
        let options = [
            ("bind", mount.bind.is_some()),
            ("volume", mount.volume.is_some()),
            ("image", mount.image.is_some()),
            ("tmpfs", mount.tmpfs.is_some()),
            ("cluster", mount.cluster.is_some()),
        ];
        let own = if kind == "npipe" { "bind" } else { kind };
        // Compose writes `:z` of a volume as bind options, and `:nocopy` of a bind as volume options. They have no effect.
        let is_allowed = |name: &str| {
            name == own || matches!((name, own), ("bind", "volume") | ("volume", "bind"))
        };
        if let Some((other, _)) = options
            .iter()
            .find(|(name, given)| *given && !is_allowed(name))
        {
            return Err(BadValue::new(format!(
                "{other} options are incompatible with type {kind}"
            )));
        }
        let mut out = wire::Mount {
            kind: kind.to_owned(),
            source: mount.source.clone(),
            target: mount.target.clone(),
            read_only: mount.read_only,
            consistency: mount.consistency.clone(),
            ..wire::Mount::default()
        };
        match kind {
            "tmpfs" if !mount.source.is_empty() => {
                return Err(BadValue::new("invalid tmpfs source, source must be empty"));
            }
            "bind" | "npipe" | "image" | "cluster" if mount.source.is_empty() => {
                return Err(BadValue::new(format!(
                    "invalid {kind} source, source cannot be empty"
                )));
            }
            "volume" if mount.source.is_empty() => {
                // Docker ignores the options of an anonymous volume, but shipped files need them.
                if mount
                    .volume
                    .iter()
                    .any(|given| given.labels.contains_key(PATH_LABEL))
                {
                    out.volume_options = Some(self.volume_options(mount, &Volume::default()));
                }
            }
            "volume" => {
                let volume = defined("volume", &mount.source, volumes)?;
                out.source = self.name(&volume.name, &mount.source);
                out.volume_options = Some(self.volume_options(mount, volume));
            }
            "bind" | "npipe" => {
                out.bind_options = mount.bind.as_ref().map(|bind| BindOptions {
                    propagation: bind.propagation.clone(),
                    create_mountpoint: bind.create_host_path,
                    non_recursive: bind.recursive == "disabled",
                    ..BindOptions::default()
                });
            }
            "tmpfs" => {
                out.tmpfs_options = mount.tmpfs.as_ref().map(|tmpfs| TmpfsOptions {
                    size_bytes: tmpfs.size,
                    mode: tmpfs.mode,
                    options: Vec::new(),
                });
            }
            "image" => {
                let subpath = mount.image.as_ref().map(|image| image.subpath.clone());
                out.image_options = subpath.map(|subpath| ImageOptions { subpath });
            }
            "cluster" => {
                out.cluster_options.get_or_insert_default();
                if !mount.source.starts_with("group:") {
                    let volume = defined("volume", &mount.source, volumes)?;
                    out.source = self.name(&volume.name, &mount.source);
                }
            }
            _ => {
                return Err(BadValue::new(
                    "volume type must be volume, bind, tmpfs, npipe, or cluster",
                ));
            }
        }
        Ok(out)
    }

    fn volume_options(&self, mount: &Mount, volume: &Volume) -> VolumeOptions {
        let given = mount.volume.clone().unwrap_or_default();
        let mut options = VolumeOptions {
            no_copy: given.no_copy,
            subpath: given.subpath,
            ..VolumeOptions::default()
        };
        if !volume.external.external {
            let mut labels = volume.labels.clone();
            labels.extend(given.labels);
            options.labels = self.labels(&labels);
            let driver = DriverConfig {
                name: volume.driver.clone(),
                options: volume.driver_opts.clone(),
            };
            options.driver_config = (driver != DriverConfig::default()).then_some(driver);
        }
        options.labels.extend(volume.protect.labels());
        options
    }
}

/// Parses the options of a tmpfs. Options without an API field are passed through.
fn tmpfs(target: &str, options: &str) -> Result<wire::Mount> {
    let (mut parsed, mut read_only) = (TmpfsOptions::default(), false);
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("size", size) if !size.ends_with('%') => {
                let size: Bytes = size.parse().map_err(|error| format!("{option}: {error}"))?;
                parsed.size_bytes = size.0;
            }
            ("mode", mode) => {
                let bits = u32::from_str_radix(mode, 8);
                parsed.mode = bits.map_err(|_| format!("{option}: not an octal number"))?;
            }
            ("ro", _) => read_only = true,
            ("" | "rw", _) => {}
            _ => parsed
                .options
                .push(option.splitn(2, '=').map(str::to_owned).collect()),
        }
    }
    Ok(wire::Mount {
        kind: "tmpfs".to_owned(),
        target: target.to_owned(),
        read_only,
        tmpfs_options: (parsed != TmpfsOptions::default()).then_some(parsed),
        ..wire::Mount::default()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_option_of_a_tmpfs_is_lost() {
        let mount = tmpfs("/t", "rw,exec,size=50%,mode=700,uid=7").unwrap();
        let others = json!([["exec"], ["size", "50%"], ["uid", "7"]]);
        assert_eq!(
            json!(mount.tmpfs_options),
            json!({"Mode": 0o700, "Options": others})
        );
    }
}
