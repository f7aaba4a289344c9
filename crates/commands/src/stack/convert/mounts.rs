//! Mounts of a service in the API's words.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{
    super::compose::{Mount, Project, Service, Volume},
    Result, Stack, Wrong,
};
use crate::{json::put, opts::Bytes};

/// What programs share memory through; a container has 64 MiB of it by itself.
const SHARED_MEMORY: &str = "/dev/shm";

impl Stack<'_> {
    /// Those of `volumes`, then what `tmpfs` and `shm_size` say where no volume is mounted.
    pub(super) fn mounts(
        &self,
        service: &Service,
        project: &Project,
        wrong: &mut Wrong,
    ) -> Vec<Value> {
        let mut mounts = Vec::new();
        for (index, mount) in service.volumes.0.iter().enumerate() {
            let made = self.mount(mount, &project.volumes.0);
            mounts.push(wrong.take(&format!("volumes.{index}"), made));
        }
        let is_free = |target: &str| {
            let mut volumes = service.volumes.0.iter();
            !volumes.any(|mount| mount.target.trim_end_matches('/') == target)
        };
        for (index, text) in service.tmpfs.0.iter().enumerate() {
            let (target, options) = text.split_once(':').unwrap_or((text, ""));
            let target = target.trim_end_matches('/');
            if is_free(target) {
                mounts.push(wrong.take(&format!("tmpfs.{index}"), tmpfs(target, options)));
            }
        }
        let size = service.shm_size.0.as_str();
        if !size.is_empty() && is_free(SHARED_MEMORY) {
            let options = format!("mode=1777,size={size}");
            mounts.push(wrong.take("shm_size", tmpfs(SHARED_MEMORY, &options)));
        }
        mounts
    }

    fn mount(&self, mount: &Mount, volumes: &BTreeMap<String, Volume>) -> Result<Value> {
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
            return Err(format!("{other} options are incompatible with type {kind}"));
        }
        let mut out = Map::new();
        out.insert("Type".into(), kind.into());
        put(&mut out, "Source", mount.source.as_str());
        put(&mut out, "Target", mount.target.as_str());
        put(&mut out, "ReadOnly", mount.read_only);
        put(&mut out, "Consistency", mount.consistency.as_str());
        match kind {
            "tmpfs" if !mount.source.is_empty() => {
                return Err("invalid tmpfs source, source must be empty".to_owned());
            }
            "bind" | "npipe" | "image" | "cluster" if mount.source.is_empty() => {
                return Err(format!("invalid {kind} source, source cannot be empty"));
            }
            "volume" if mount.source.is_empty() => {}
            "volume" => self.volume(&mut out, mount, volumes)?,
            "bind" | "npipe" => {
                if let Some(bind) = &mount.bind {
                    let mut options = Map::new();
                    put(&mut options, "Propagation", bind.propagation.as_str());
                    put(&mut options, "CreateMountpoint", bind.create_host_path);
                    put(&mut options, "NonRecursive", bind.recursive == "disabled");
                    out.insert("BindOptions".into(), Value::Object(options));
                }
            }
            "tmpfs" => {
                if let Some(tmpfs) = &mount.tmpfs {
                    let mut options = Map::new();
                    put(&mut options, "SizeBytes", tmpfs.size.0);
                    put(&mut options, "Mode", tmpfs.mode);
                    out.insert("TmpfsOptions".into(), Value::Object(options));
                }
            }
            "image" => {
                if let Some(image) = &mount.image {
                    let mut options = Map::new();
                    put(&mut options, "Subpath", image.subpath.as_str());
                    out.insert("ImageOptions".into(), Value::Object(options));
                }
            }
            "cluster" => {
                out.insert("ClusterOptions".into(), json!({}));
                if !mount.source.starts_with("group:") {
                    let volume = defined(volumes, &mount.source)?;
                    out["Source"] = self.name(&volume.name, &mount.source).into();
                }
            }
            _ => {
                return Err("volume type must be volume, bind, tmpfs, npipe, or cluster".to_owned());
            }
        }
        Ok(Value::Object(out))
    }

    fn volume(
        &self,
        out: &mut Map<String, Value>,
        mount: &Mount,
        volumes: &BTreeMap<String, Volume>,
    ) -> Result<()> {
        let volume = defined(volumes, &mount.source)?;
        out["Source"] = self.name(&volume.name, &mount.source).into();
        let mut options = Map::new();
        let mut labels = volume.labels.0.clone();
        if let Some(given) = &mount.volume {
            put(&mut options, "NoCopy", given.no_copy);
            put(&mut options, "Subpath", given.subpath.as_str());
            labels.extend(given.labels.0.clone());
        }
        if !volume.external.external {
            options.insert("Labels".into(), self.labels(&labels));
            if !volume.driver.is_empty() || !volume.driver_opts.0.is_empty() {
                let mut driver = Map::new();
                put(&mut driver, "Name", volume.driver.as_str());
                put(&mut driver, "Options", json!(volume.driver_opts.0));
                options.insert("DriverConfig".into(), Value::Object(driver));
            }
        }
        out.insert("VolumeOptions".into(), Value::Object(options));
        Ok(())
    }
}

/// A file system in memory. Options that the API has no field for are passed on as they are.
fn tmpfs(target: &str, options: &str) -> Result<Value> {
    let mut mount = json!({"Type": "tmpfs", "Target": target});
    let mut own = Map::new();
    let mut others = Vec::new();
    for option in options.split(',') {
        match option.split_once('=').unwrap_or((option, "")) {
            ("size", size) if !size.ends_with('%') => {
                let size: Bytes = size.parse().map_err(|error| format!("{option}: {error}"))?;
                put(&mut own, "SizeBytes", size.0);
            }
            ("mode", mode) => {
                let bits = u32::from_str_radix(mode, 8);
                put(
                    &mut own,
                    "Mode",
                    bits.map_err(|_| format!("{option}: no octal number"))?,
                );
            }
            ("ro", _) => mount["ReadOnly"] = true.into(),
            ("" | "rw", _) => {}
            _ => others.push(option.splitn(2, '=').collect::<Value>()),
        }
    }
    put(&mut own, "Options", Value::Array(others));
    if !own.is_empty() {
        mount["TmpfsOptions"] = Value::Object(own);
    }
    Ok(mount)
}

fn defined<'a>(volumes: &'a BTreeMap<String, Volume>, name: &str) -> Result<&'a Volume> {
    volumes
        .get(name)
        .ok_or_else(|| super::undefined("volume", name, volumes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_option_of_a_tmpfs_is_lost() {
        let mount = tmpfs("/t", "rw,exec,size=50%,mode=700,uid=7").unwrap();
        let others = json!([["exec"], ["size", "50%"], ["uid", "7"]]);
        assert_eq!(
            mount["TmpfsOptions"],
            json!({"Mode": 0o700, "Options": others})
        );
    }
}
