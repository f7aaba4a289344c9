//! Converts a request to a plan.

use std::path::{Component, PathBuf};
use std::sync::Arc;

use oci_spec::runtime::{Linux, LinuxDevice, LinuxDeviceType, LinuxNamespaceType, Spec};

use super::error::InvalidSpec;
use super::file::{self, ContainerFile};
use super::process::process_plan;
use super::types::{
    DeviceNode, EtcFiles, ExternalRuntime, Input, Layer, LogConfig, Namespaces, Plan, ProcessPlan,
    Rootfs, StorageDriver,
};
use super::unsupported::{refuse_linux, refuse_top_level};
use super::{hooks, limits, mounts, remap, sysctl};
use crate::id_map::IdMap;
use crate::seccomp::{self, SeccompFilter};

/// Checks that an id is 64 lower-case hex digits. It names directories and cgroups, so nothing else is safe.
pub(crate) fn check_id(id: &str) -> Result<(), InvalidSpec> {
    if id.len() == 64
        && id
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    {
        return Ok(());
    }
    Err(InvalidSpec::invalid(
        "id",
        format!("{id:?} is not 64 lower-case hex digits"),
    ))
}

impl Plan {
    /// Checks and resolves a request. It reads no host state, so the same request always yields the same plan.
    pub(crate) fn new(request: CreateRequest) -> Result<Self, InvalidSpec> {
        check_id(&request.id)?;
        check_rootfs(&request.rootfs)?;
        let spec = &request.spec;
        refuse_top_level(spec)?;
        let process = spec.process().as_ref();
        let process = process.ok_or_else(|| InvalidSpec::invalid("process", "is missing"))?;
        let none = Linux::default();
        let linux = spec.linux().as_ref().unwrap_or(&none);
        refuse_linux(linux)?;
        let resources = linux.resources().clone().unwrap_or_default();
        let device_rules = limits::device_rules(&resources)?;
        let mut plan_mounts = Vec::new();
        for mount in spec.mounts().iter().flatten() {
            plan_mounts.push(mounts::mount_plan(mount, |kind| {
                mounts::FILESYSTEMS.contains(&kind)
            })?);
        }
        for file in &request.files {
            file::check(file)?;
        }
        let mut devices = Vec::new();
        for device in linux.devices().iter().flatten() {
            devices.push(device_node(device)?);
        }
        let namespaces = namespaces(linux)?;
        let hostname = spec.hostname().clone().filter(|name| !name.is_empty());
        let domainname = spec.domainname().clone().filter(|name| !name.is_empty());
        for (field, name) in [("hostname", &hostname), ("domainname", &domainname)] {
            if name.is_some() && !namespaces.owns(libc::CLONE_NEWUTS) {
                let reason = "cannot be set unless the container has its own UTS namespace";
                return Err(InvalidSpec::invalid(field, reason));
            }
        }
        if request.log.max_files == 0 {
            return Err(InvalidSpec::invalid("log.max_files", "must be at least 1"));
        }
        let seccomp = linux
            .seccomp()
            .as_ref()
            .map(seccomp::from_oci)
            .transpose()?;
        if seccomp.is_some() && request.seccomp.is_some() {
            return Err(InvalidSpec::invalid(
                "seccomp",
                "set either a compiled filter or linux.seccomp, not both",
            ));
        }
        let other = match request.runtime {
            Some(_) if request.init => {
                let reason = "cannot be used with an external runtime";
                return Err(InvalidSpec::invalid("init", reason));
            }
            Some(program) => Some(ExternalRuntime {
                program,
                spec: spec.clone(),
            }),
            None => None,
        };
        let mut plan = Self {
            other,
            readonly_root: spec
                .root()
                .as_ref()
                .and_then(oci_spec::runtime::Root::readonly)
                .unwrap_or(false),
            sysctls: sysctl::plan(linux, &namespaces)?,
            namespaces,
            hostname,
            domainname,
            mounts: plan_mounts,
            devices,
            masked_paths: linux.masked_paths().clone().unwrap_or_default(),
            readonly_paths: linux.readonly_paths().clone().unwrap_or_default(),
            hooks: hooks::hooks(spec)?,
            group: group(linux)?,
            limits: limits::limits(&resources)?,
            device_rules,
            seccomp: seccomp.or_else(|| request.seccomp.map(|filter| (*filter).clone())),
            process: ProcessPlan {
                init: request.init,
                input: request.input,
                ..process_plan(process, request.user, request.groups)?
            },
            id: request.id,
            rootfs: request.rootfs,
            layer: request.layer,
            storage: StorageDriver::default(),
            etc: request.etc,
            files: request.files,
            log: request.log,
        };
        if let Some(ids) = request.remap {
            remap::apply(&mut plan, ids)?;
        }
        Ok(plan)
    }
}

fn check_rootfs(rootfs: &Rootfs) -> Result<(), InvalidSpec> {
    let invalid = |reason| Err(InvalidSpec::invalid("rootfs", reason));
    if !rootfs.layers_dir.is_absolute() {
        return invalid(format!("{} is not absolute", rootfs.layers_dir.display()));
    }
    for name in &rootfs.lower {
        let escapes = name.starts_with('/') || name.split('/').any(|part| part == "..");
        if name.is_empty() || escapes || name.contains('\0') {
            return invalid(format!(
                "layer {name:?} is not a relative path within the layers directory"
            ));
        }
    }
    Ok(())
}

/// Returns the container's cgroup path, relative to the root of each hierarchy.
fn group(linux: &Linux) -> Result<Option<String>, InvalidSpec> {
    let path = linux.cgroups_path().as_ref();
    let Some(path) = path.filter(|path| !path.as_os_str().is_empty()) else {
        return Ok(None);
    };
    let mut names = path.components();
    let is_absolute = names.next() == Some(Component::RootDir);
    let is_plain = names.all(|name| matches!(name, Component::Normal(_)));
    match path.to_str() {
        Some(text) if is_absolute && is_plain && path.file_name().is_some() => {
            Ok(Some(text.to_owned()))
        }
        _ => Err(InvalidSpec::invalid(
            "linux.cgroupsPath",
            format!("{} must be an absolute path without \"..\"", path.display()),
        )),
    }
}

fn namespaces(linux: &Linux) -> Result<Namespaces, InvalidSpec> {
    let mut namespaces = Namespaces::default();
    let mut seen = Vec::new();
    for namespace in linux.namespaces().iter().flatten() {
        if seen.contains(&namespace.typ()) {
            let reason = format!("the {} namespace is listed twice", namespace.typ());
            return Err(InvalidSpec::invalid("linux.namespaces", reason));
        }
        seen.push(namespace.typ());
        let path = namespace
            .path()
            .clone()
            .filter(|path| !path.as_os_str().is_empty());
        match (namespace.typ(), path) {
            (LinuxNamespaceType::Pid, Some(path)) => namespaces.pids_of = Some(path),
            (
                typ @ (LinuxNamespaceType::Network
                | LinuxNamespaceType::Ipc
                | LinuxNamespaceType::Uts
                | LinuxNamespaceType::Cgroup),
                Some(path),
            ) => namespaces.joined.push((typ as u64, path)),
            (typ, Some(_)) => {
                return Err(InvalidSpec::unsupported(format!(
                    "linux.namespaces.path of {typ:?}"
                )));
            }
            (typ @ (LinuxNamespaceType::User | LinuxNamespaceType::Time), None) => {
                return Err(InvalidSpec::unsupported(format!(
                    "linux.namespaces.type {typ:?}"
                )));
            }
            (LinuxNamespaceType::Cgroup, None) => namespaces.cgroup = true,
            (typ, None) => namespaces.clone_flags |= typ as u64,
        }
    }
    // Without it the container's mounts would be the host's.
    if !namespaces.owns(libc::CLONE_NEWNS) {
        return Err(InvalidSpec::unsupported("linux.namespaces without mount"));
    }
    Ok(namespaces)
}

fn device_node(device: &LinuxDevice) -> Result<DeviceNode, InvalidSpec> {
    let path = device.path().to_string_lossy().into_owned();
    let invalid = |why: &str| InvalidSpec::invalid("linux.devices", format!("{path}: {why}"));
    if !device.path().is_absolute() {
        return Err(invalid("the path must be absolute"));
    }
    let kind = match device.typ() {
        LinuxDeviceType::C | LinuxDeviceType::U => libc::S_IFCHR,
        LinuxDeviceType::B => libc::S_IFBLK,
        LinuxDeviceType::P => libc::S_IFIFO,
        LinuxDeviceType::A => return Err(invalid("the type must be b, c, u or p")),
    };
    let number = |value: i64| u32::try_from(value).map_err(|_| invalid("not a device number"));
    Ok(DeviceNode {
        mode: kind | (device.file_mode().unwrap_or(0o666) & 0o7777),
        major: number(device.major())?,
        minor: number(device.minor())?,
        uid: device.uid().unwrap_or(0),
        gid: device.gid().unwrap_or(0),
        path,
    })
}

/// A request to create a container.
#[derive(Clone, Debug)]
pub struct CreateRequest {
    /// 64 lower-case hex digits.
    pub id: String,
    /// Defines everything that the other fields do not. See [`crate::default_spec`]. A bind mount of `/proc/PID/root/…` shares
    /// another container's mount, such as its `/dev/shm`.
    pub spec: Spec,
    /// The image's layers.
    pub rootfs: Rootfs,
    /// The lifetime of the writable layer.
    pub layer: Layer,
    /// The user in Docker's syntax: ``""``, `user`, `uid`, `user:group`, `uid:gid`. If empty, the spec's
    /// IDs apply.
    pub user: String,
    /// Supplementary groups, by name or number.
    pub groups: Vec<String>,
    /// `/etc/hostname`, `/etc/hosts`, `/etc/resolv.conf`.
    pub etc: EtcFiles,
    /// Files that exist only in the container.
    pub files: Vec<ContainerFile>,
    /// How much output is kept.
    pub log: LogConfig,
    /// A compiled filter, such as that of [`crate::default_seccomp`]. If `None`, the spec's `linux.seccomp`
    /// applies, if any.
    pub seccomp: Option<Arc<SeccompFilter>>,
    /// Run a small init as process 1.
    pub init: bool,
    /// The program's standard input, unless it has a terminal (`process.terminal` of the spec).
    pub input: Input,
    /// The path of an external OCI runtime that creates the container instead.
    pub runtime: Option<PathBuf>,
    /// Runs the container in a user namespace with this mapping. The IDs in the other fields are the container's. Layers, and bind
    /// mounts with the option `remap`, have the container's IDs on disk.
    pub remap: Option<IdMap>,
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::{EtcFiles, Layer, LogConfig, Rootfs, default_spec};

    fn request() -> CreateRequest {
        CreateRequest {
            id: "ab".repeat(32),
            spec: default_spec(),
            rootfs: Rootfs {
                layers_dir: PathBuf::from("/layers"),
                lower: vec!["a".to_owned()],
            },
            layer: Layer::default(),
            user: String::new(),
            groups: Vec::new(),
            etc: EtcFiles::default(),
            files: Vec::new(),
            log: LogConfig::default(),
            seccomp: None,
            init: false,
            input: Input::Nothing,
            runtime: None,
            remap: None,
        }
    }

    fn refusal(change: impl FnOnce(&mut CreateRequest)) -> String {
        let mut request = request();
        change(&mut request);
        Plan::new(request).expect_err("refused").to_string()
    }

    #[test]
    fn the_default_oci_spec_grants_the_same_capabilities_as_docker() {
        let plan = Plan::new(request()).expect("the default is valid");
        assert_eq!(plan.process.capabilities.effective, 0xa804_25fb);
        assert_eq!(plan.process.capabilities.bounding, 0xa804_25fb);
        assert_eq!(plan.process.capabilities.ambient, 0);
    }

    #[test]
    fn the_error_for_an_unsupported_oci_field_includes_the_field_name() {
        let text = refusal(|request| {
            let mut hook = oci_spec::runtime::Hook::default();
            hook.set_path("/bin/true".into());
            let mut hooks = oci_spec::runtime::Hooks::default();
            hooks.set_poststop(Some(vec![hook]));
            request.spec.set_hooks(Some(hooks));
        });
        assert_eq!(text, "hooks.poststop is not supported");
    }

    #[test]
    fn container_ids_and_layer_names_cannot_contain_path_traversal() {
        assert!(
            refusal(|request| request.id = "../../etc".to_owned()).contains("64 lower-case hex")
        );
        assert!(
            refusal(|request| request.rootfs.lower = vec!["../x".to_owned()]).contains("layer")
        );
        assert!(refusal(|request| request.rootfs.lower = vec!["/x".to_owned()]).contains("layer"));
    }

    #[test]
    fn a_container_cannot_configure_the_host_network() {
        let mut request = request();
        if let Some(linux) = request.spec.linux_mut() {
            let mut namespaces = linux.namespaces().clone().unwrap_or_default();
            namespaces.retain(|namespace| namespace.typ() != LinuxNamespaceType::Network);
            linux.set_namespaces(Some(namespaces));
        }
        let plan = Plan::new(request.clone()).expect("valid");
        assert_eq!(plan.namespaces.clone_flags & libc::CLONE_NEWNET as u64, 0);
        if let Some(linux) = request.spec.linux_mut() {
            linux.set_sysctl(Some(
                [("net.core.somaxconn".to_owned(), "1".to_owned())].into(),
            ));
        }
        let text = Plan::new(request).expect_err("refused").to_string();
        assert!(
            text.contains("not in a separate kernel namespace"),
            "{text}"
        );
    }

    #[test]
    fn a_container_needs_its_own_namespaces_to_set_sysctls_or_a_hostname() {
        let without = |typ| {
            move |request: &mut CreateRequest| {
                let linux = request.spec.linux_mut().as_mut().expect("linux");
                let mut namespaces = linux.namespaces().clone().unwrap_or_default();
                namespaces.retain(|namespace| namespace.typ() != typ);
                linux.set_namespaces(Some(namespaces));
                linux.set_sysctl(Some([("kernel.shmmax".to_owned(), "1".to_owned())].into()));
            }
        };
        let text = refusal(without(LinuxNamespaceType::Ipc));
        assert!(
            text.contains("not in a separate kernel namespace"),
            "{text}"
        );
        let text = refusal(|request| {
            without(LinuxNamespaceType::Uts)(request);
            request.spec.set_hostname(Some("mine".to_owned()));
        });
        assert!(text.starts_with("hostname: "), "{text}");
        let text = refusal(without(LinuxNamespaceType::Mount));
        assert_eq!(text, "linux.namespaces without mount is not supported");
    }

    #[test]
    fn a_container_cannot_set_sysctls_that_affect_the_whole_host() {
        let text = refusal(|request| {
            let linux = request
                .spec
                .linux_mut()
                .as_mut()
                .expect("the default has one");
            linux.set_sysctl(Some([("vm.swappiness".to_owned(), "1".to_owned())].into()));
        });
        assert!(
            text.contains("not in a separate kernel namespace"),
            "{text}"
        );
    }
}
