//! Builds the OCI spec for a container that an external runtime runs.
//!
//! The result is the engine's spec without Shoal's extensions. The root and the bind mount sources are already mounted in one
//! directory, and the resource limits are set on the parent cgroup.

use std::path::{Path, PathBuf};

use oci_spec::runtime::{
    LinuxResources, Mount, PosixRlimitBuilder, PosixRlimitType, Process, Spec, User,
};

use super::types::{ExternalRuntime, MountPlan, Rlimit};
use crate::sys::mount::{RDONLY, parse_propagation};

/// The paths of a container that are known only when it is created.
pub(crate) struct HostPaths<'a> {
    pub(crate) root: PathBuf,
    /// The source path of each bind mount.
    pub(crate) bound: Vec<Option<PathBuf>>,
    /// The files to mount last.
    pub(crate) files: Vec<PrivateFile>,
    /// The container's cgroup path, relative to the root of each hierarchy.
    pub(crate) cgroup: PathBuf,
    pub(crate) user: User,
    pub(crate) home: &'a str,
    /// The open file limit, unless the process sets one.
    pub(crate) descriptors: &'a Rlimit,
}

/// A file that only this container mounts.
pub(crate) struct PrivateFile {
    pub(crate) source: PathBuf,
    pub(crate) target: String,
    pub(crate) read_only: bool,
}

impl ExternalRuntime {
    /// The `config.json` of a container with these mounts.
    pub(crate) fn config(&self, mounts: &[MountPlan], host: HostPaths<'_>) -> Spec {
        let mut spec = self.spec.clone();
        // Declare an old version: the spec uses no newer feature, and some runtimes reject newer versions.
        spec.set_version("1.0.2".to_owned());
        if let Some(root) = spec.root_mut() {
            root.set_path(host.root);
        }
        let asked = spec.mounts().clone().unwrap_or_default();
        let asked = asked.into_iter().zip(mounts).zip(host.bound);
        let mut all: Vec<Mount> = asked
            .map(|((asked, mount), bound)| match bound {
                Some(source) => {
                    let read_only = mount.attributes.set & RDONLY != 0;
                    let words = asked.options().iter().flatten();
                    let spread = words
                        .filter(|word| parse_propagation(word).is_some())
                        .cloned();
                    bind(&source, &mount.target, read_only, spread.collect())
                }
                None => asked,
            })
            .collect();
        let files = host.files.iter();
        let files = files.map(|file| bind(&file.source, &file.target, file.read_only, Vec::new()));
        all.extend(files);
        let spread = |kind: &str| {
            let words = all
                .iter()
                .flat_map(|mount| mount.options().iter().flatten());
            words
                .clone()
                .any(|word| word.trim_start_matches('r') == kind)
        };
        // The root's propagation mode restricts all other mounts, so choose the most permissive mode that any mount uses.
        let propagation = match (spread("shared"), spread("slave")) {
            (true, _) => Some("rshared"),
            (_, true) => Some("rslave"),
            _ => None,
        };
        spec.set_mounts(Some(all));
        if let Some(process) = spec.process_mut() {
            settle(process, host.user, host.home, host.descriptors);
        }
        if let Some(linux) = spec.linux_mut() {
            let devices = linux.resources().as_ref();
            let devices = devices.and_then(|resources| resources.devices().clone());
            let mut resources = LinuxResources::default();
            resources.set_devices(devices);
            linux.set_resources(Some(resources));
            linux.set_cgroups_path(Some(host.cgroup));
            linux.set_rootfs_propagation(propagation.map(str::to_owned));
        }
        spec
    }
}

/// Returns a bind mount. The read-only flag is repeated although the source already has it, because some runtimes would clear
/// it.
fn bind(source: &Path, target: &str, read_only: bool, mut words: Vec<String>) -> Mount {
    words.push("rbind".to_owned());
    if read_only {
        words.push("ro".to_owned());
    }
    let mut mount = Mount::default();
    mount
        .set_destination(target.into())
        .set_typ(Some("bind".to_owned()))
        .set_source(Some(source.to_owned()))
        .set_options(Some(words));
    mount
}

fn settle(process: &mut Process, user: User, home: &str, descriptors: &Rlimit) {
    process.set_user(user);
    let mut env = process.env().clone().unwrap_or_default();
    env.retain(|entry| entry != "HOME=");
    if !env.iter().any(|entry| entry.starts_with("HOME=")) {
        env.push(format!("HOME={home}"));
        process.set_env(Some(env));
    }
    let kind = PosixRlimitType::RlimitNofile;
    let mut limits = process.rlimits().clone().unwrap_or_default();
    if !limits.iter().any(|limit| limit.typ() == kind) {
        let limit = PosixRlimitBuilder::default()
            .typ(kind)
            .soft(descriptors.soft)
            .hard(descriptors.hard)
            .build()
            .expect("all fields are given");
        limits.push(limit);
        process.set_rlimits(Some(limits));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plan::{MountKind, mounts::mount_plan};

    #[test]
    fn an_external_runtime_gets_no_shoal_specific_options() {
        let mut spec = crate::default_spec();
        let mut mounts = spec.mounts().clone().unwrap_or_default();
        mounts.push(bind(
            Path::new("/srv"),
            "/data",
            true,
            vec!["rslave".to_owned()],
        ));
        if let Some(words) = mounts
            .last_mut()
            .and_then(|mount| mount.options_mut().as_mut())
        {
            words.extend(["copyup".to_owned(), "nosuid".to_owned()]);
        }
        let plans = mounts.iter().map(|mount| mount_plan(mount, |_| true));
        let plans: Vec<MountPlan> = plans.collect::<Result<_, _>>().expect("valid mounts");
        spec.set_mounts(Some(mounts));
        let other = ExternalRuntime {
            program: "/usr/bin/crun".into(),
            spec,
        };
        let bound = |mount: &MountPlan| {
            matches!(mount.kind, MountKind::Bind { .. }).then(|| PathBuf::from("/run/c/mounts/7"))
        };
        let host = HostPaths {
            root: "/run/c/rootfs".into(),
            bound: plans.iter().map(bound).collect(),
            files: vec![PrivateFile {
                source: "/state/etc/hosts".into(),
                target: "/etc/hosts".to_owned(),
                read_only: false,
            }],
            cgroup: "/shoal/c/inner".into(),
            user: User::default(),
            home: "/root",
            descriptors: &Rlimit {
                resource: 7,
                soft: 1024,
                hard: 4096,
            },
        };
        let config = serde_json::to_value(other.config(&plans, host)).expect("plain data");
        let mounts = config["mounts"].as_array().expect("mounts");
        let [.., data, hosts] = &mounts[..] else {
            panic!("two mounts at least: {mounts:?}");
        };
        let text = |value: &Value| value.as_str().map(str::to_owned);
        assert_eq!(text(&data["source"]).as_deref(), Some("/run/c/mounts/7"));
        assert_eq!(data["options"], json!(["rslave", "rbind", "ro"]));
        assert_eq!(hosts["options"], json!(["rbind"]));
        assert_eq!(config["root"]["path"], "/run/c/rootfs");
        assert_eq!(config["linux"]["cgroupsPath"], "/shoal/c/inner");
        assert_eq!(config["linux"]["rootfsPropagation"], "rslave");
        let env = config["process"]["env"].as_array().expect("variables");
        assert!(env.contains(&json!("HOME=/root")), "{env:?}");
        assert_eq!(config["process"]["rlimits"][0]["soft"], 1024);
    }
}
