//! The part of a plan that containers can share, so that a sandbox can be created in advance.

use std::path::{Component, Path, PathBuf};

use super::types::{DeviceRule, MountKind, MountPlan, Namespaces, Plan};

/// The directories whose mounts are created in advance.
pub(crate) const STAGED: [&str; 3] = ["/proc", "/sys", "/dev"];

/// The part of a plan that does not depend on the image, the command or the container's name. A sandbox sets it up
/// in advance, and a container may use the sandbox if its plan has the same shape.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) namespaces: Namespaces,
    /// The leading mounts of the plan: kernel file systems, all at or below [`STAGED`].
    pub(crate) mounts: Vec<MountPlan>,
    pub(crate) masked_paths: Vec<String>,
    pub(crate) readonly_paths: Vec<String>,
    pub(crate) device_rules: Vec<DeviceRule>,
    pub(crate) layers_dir: PathBuf,
}

impl Shape {
    /// Returns the shape of a plan, or `None` if using a sandbox would change the container.
    pub(crate) fn of(plan: &Plan) -> Option<Self> {
        const OWN: u64 = (libc::CLONE_NEWNS
            | libc::CLONE_NEWNET
            | libc::CLONE_NEWUTS
            | libc::CLONE_NEWPID
            | libc::CLONE_NEWIPC) as u64;
        let namespaces = &plan.namespaces;
        if namespaces.clone_flags != OWN || !namespaces.joined.is_empty() {
            return None;
        }
        // A group cannot be moved or renamed, and hooks need the host's files. In the host's cgroup namespace, programs
        // read their container's id from the name of the group.
        if plan.group.is_some() || !namespaces.cgroup || !plan.hooks.is_empty() {
            return None;
        }
        // A sandbox lacks the groups of these controllers if their hierarchies are read-only.
        if !plan.limits.extra_controllers().is_empty() {
            return None;
        }
        let staged = |mount: &&MountPlan| {
            // A read-only tmpfs must stay writable for the mount points that come later.
            let kernels = !mount.kind.is_bind() && !mount.is_read_only_tmpfs();
            kernels && !mount.copy_up && is_below(&mount.target, &STAGED)
        };
        let mounts: Vec<MountPlan> = plan.mounts.iter().take_while(staged).cloned().collect();
        let has = |target: &str, wanted: &str| {
            mounts.iter().any(|mount| {
                mount.target == target
                    && matches!(&mount.kind, MountKind::Filesystem { kind, .. } if kind == wanted)
            })
        };
        if !has("/proc", "proc") || !has("/sys", "sysfs") || !has("/dev", "tmpfs") {
            return None;
        }
        // Masked and read-only paths must be applied last, so nothing may be mounted over them
        // later.
        let later = plan.mounts[mounts.len()..]
            .iter()
            .map(|mount| &mount.target);
        let files = plan.files.iter().map(|file| &file.target);
        let devices = plan.devices.iter().map(|device| &device.path);
        let in_the_way = |path: &String| is_below(path, &STAGED[..2]) || is_at(path, "/dev");
        if later.chain(files).chain(devices).any(in_the_way) {
            return None;
        }
        let mut hidden = plan.masked_paths.iter().chain(&plan.readonly_paths);
        if !hidden.all(|path| is_below(path, &STAGED[..2])) {
            return None;
        }
        Some(Self {
            namespaces: namespaces.clone(),
            mounts,
            masked_paths: plan.masked_paths.clone(),
            readonly_paths: plan.readonly_paths.clone(),
            device_rules: plan.device_rules.clone(),
            layers_dir: plan.rootfs.layers_dir.clone(),
        })
    }
}

/// Whether a path is one of `tops` or below one. A path with `..` never matches.
fn is_below(path: &str, tops: &[&str]) -> bool {
    !goes_up(path) && tops.iter().any(|top| Path::new(path).starts_with(top))
}

/// Whether a path is `top`. A path with `..` may be, so it always matches.
fn is_at(path: &str, top: &str) -> bool {
    goes_up(path) || Path::new(path) == Path::new(top)
}

fn goes_up(path: &str) -> bool {
    Path::new(path)
        .components()
        .any(|component| component == Component::ParentDir)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::types::Throttle;
    use crate::plan::{DeviceNode, Input, Layer, LogConfig, Rlimit, Rootfs, ThrottleKind};
    use crate::{ContainerFile, CreateRequest, EtcFiles, default_spec};

    fn plan() -> Plan {
        Plan::new(CreateRequest {
            id: "0".repeat(64),
            spec: default_spec(),
            rootfs: Rootfs {
                layers_dir: "/layers".into(),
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
        })
        .expect("the default is a plan")
    }

    fn bind(target: &str) -> MountPlan {
        MountPlan {
            target: target.to_owned(),
            kind: MountKind::Bind {
                source: "/somewhere".into(),
                recursive: true,
            },
            attributes: crate::sys::mount::MountAttributes::default(),
            recursive_attributes: false,
            top_only: 0,
            remap: false,
            copy_up: false,
        }
    }

    #[test]
    fn a_prewarmed_container_accepts_any_command_and_resource_limits() {
        let shape = Shape::of(&plan()).expect("the default has a shape");
        assert_eq!(shape.mounts.len(), plan().mounts.len());
        let mut other = plan();
        other.id = "1".repeat(64);
        other.hostname = Some("other".to_owned());
        other.process.args = vec!["other".to_owned()];
        other.process.rlimits.push(Rlimit {
            resource: 1,
            soft: 1,
            hard: 1,
        });
        other.limits.memory = Some(1 << 20);
        other
            .sysctls
            .push(("kernel/msgmax".to_owned(), "1".to_owned()));
        other.mounts.push(bind("/data"));
        other.mounts.push(bind("/dev/log"));
        other.readonly_root = true;
        other.process.input = Input::Open;
        other.process.terminal = true;
        other.layer = Layer::Kept;
        other.rootfs.lower.push("b".to_owned());
        assert_eq!(Shape::of(&other), Some(shape));
    }

    #[test]
    fn containers_with_incompatible_settings_cannot_use_the_sandbox_pool() {
        let changes: [fn(&mut Plan); 12] = [
            |plan| plan.namespaces.cgroup = false,
            |plan| plan.namespaces.joined.push((0, "/run/netns/x".into())),
            |plan| plan.namespaces.clone_flags &= !(libc::CLONE_NEWPID as u64),
            |plan| plan.limits.cpuset_cpus = Some("0".to_owned()),
            |plan| {
                plan.limits.throttles.push(Throttle {
                    major: 8,
                    minor: 0,
                    rate: 1,
                    kind: ThrottleKind::ReadBytes,
                });
            },
            |plan| plan.masked_paths.push("/etc/shadow".to_owned()),
            |plan| plan.mounts.push(bind("/proc/cpuinfo")),
            |plan| plan.mounts.push(bind("/data/../sys/kernel")),
            |plan| plan.mounts.push(bind("/dev")),
            |plan| plan.mounts.retain(|mount| mount.target != "/proc"),
            |plan| {
                plan.files.push(ContainerFile {
                    target: "/sys/secret".to_owned(),
                    data: Vec::new(),
                    uid: 0,
                    gid: 0,
                    mode: 0o400,
                });
            },
            |plan| {
                plan.devices.push(DeviceNode {
                    path: "/proc/device".to_owned(),
                    mode: libc::S_IFCHR,
                    major: 1,
                    minor: 3,
                    uid: 0,
                    gid: 0,
                });
            },
        ];
        for (number, change) in changes.iter().enumerate() {
            let mut plan = plan();
            change(&mut plan);
            assert_eq!(Shape::of(&plan), None, "change {number}");
        }
    }

    #[test]
    fn containers_with_different_isolation_settings_need_different_kinds_of_sandbox() {
        let usual = Shape::of(&plan());
        let changes: [fn(&mut Plan); 3] = [
            |plan| plan.masked_paths.clear(),
            |plan| plan.device_rules.clear(),
            |plan| plan.rootfs.layers_dir = "/elsewhere".into(),
        ];
        for change in changes {
            let mut plan = plan();
            change(&mut plan);
            let shape = Shape::of(&plan);
            assert!(shape.is_some() && shape != usual);
        }
    }
}
