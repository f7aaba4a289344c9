//! Refuses the settings that a daemon in a user namespace cannot apply.

use std::{fs, sync::LazyLock};

use rustix::process::{Resource, getrlimit};
use shoal_runtime::LimitSupport;
use shoal_types::{ContainerId, spec::TaskSpec};

use super::error::SpecError;
use crate::blueprint::{Blueprint, NetworkMode, Share, host_options};

/// The ulimits by Docker's names.
const ULIMITS: [(&str, Resource); 16] = [
    ("as", Resource::As),
    ("core", Resource::Core),
    ("cpu", Resource::Cpu),
    ("data", Resource::Data),
    ("fsize", Resource::Fsize),
    ("locks", Resource::Locks),
    ("memlock", Resource::Memlock),
    ("msgqueue", Resource::Msgqueue),
    ("nice", Resource::Nice),
    ("nofile", Resource::Nofile),
    ("nproc", Resource::Nproc),
    ("rss", Resource::Rss),
    ("rtprio", Resource::Rtprio),
    ("rttime", Resource::Rttime),
    ("sigpending", Resource::Sigpending),
    ("stack", Resource::Stack),
];

/// The privileges of a daemon in a user namespace.
#[derive(Debug, Default)]
struct Privileges {
    /// The host's network, PID, IPC and UTS namespaces belong to another user namespace.
    is_rootless: bool,
    limits: LimitSupport,
    /// The daemon's finite hard limits, which it cannot raise.
    ulimits: Vec<(&'static str, u64)>,
    /// The lowest OOM score that the daemon can give to a process.
    oom_score: i64,
}

pub(super) fn check(blueprint: &Blueprint) -> Result<(), SpecError> {
    static PRIVILEGES: LazyLock<Privileges> = LazyLock::new(Privileges::read);

    if !shoal_runtime::is_in_user_namespace() {
        return Ok(());
    }
    PRIVILEGES.check_cgroups(blueprint)?;
    PRIVILEGES.check_process(blueprint)?;
    PRIVILEGES.check_host_access(blueprint)
}

/// Fails if this daemon is rootless, and would reject every task with this spec. Its swarm has no
/// other node, so the service can be refused before an update stops any task.
pub fn check_rootless_task(task: &TaskSpec) -> Result<(), SpecError> {
    if !shoal_network::rootless::is_active() {
        return Ok(());
    }

    check(&Blueprint {
        id: ContainerId::from_random(rand::random()),
        name: String::new(),
        spec: task.container.clone(),
        mounts: Vec::new(),
        host: host_options(task),
        limits: task.limits.clone(),
        reservations: task.reservations.clone(),
        log: None,
        network: if task.host_network {
            NetworkMode::Host
        } else {
            NetworkMode::Own
        },
        keeps_layer: false,
    })
}

fn refuse(setting: impl Into<String>, reason: impl Into<String>) -> Result<(), SpecError> {
    Err(SpecError::NeedsRoot {
        setting: setting.into(),
        reason: reason.into(),
    })
}

impl Privileges {
    fn read() -> Self {
        let hard_limit = |(name, resource)| Some((name, getrlimit(resource).maximum?));
        let oom_score = fs::read_to_string("/proc/self/oom_score_adj").unwrap_or_default();
        Self {
            is_rootless: shoal_network::rootless::is_active(),
            limits: LimitSupport::of_kernel(),
            ulimits: ULIMITS.into_iter().filter_map(hard_limit).collect(),
            oom_score: oom_score.trim().parse().unwrap_or(0),
        }
    }

    fn check_cgroups(&self, blueprint: &Blueprint) -> Result<(), SpecError> {
        let (limits, host, has) = (&blueprint.limits, &blueprint.host.limits, self.limits);
        let has_quota = limits.nano_cpus > 0 || host.cpu_quota > 0;
        let has_cpuset = !host.cpuset_cpus.is_empty() || !host.cpuset_mems.is_empty();
        let has_weight = host.blkio_weight > 0 || !host.device_weights.is_empty();
        let has_rate = !host.throttles.is_empty();

        for (is_missing, setting, controller) in [
            (
                limits.memory_bytes > 0 && !has.memory,
                "a memory limit",
                "memory",
            ),
            (has_quota && !has.cpu_quota, "a CPU limit", "cpu"),
            (host.cpu_shares > 0 && !has.cpu_shares, "a CPU share", "cpu"),
            (limits.pids > 0 && !has.pids, "a PID limit", "pids"),
            (has_cpuset && !has.cpuset, "a CPU set", "cpuset"),
            (has_weight && !has.block_throttle, "an I/O weight", "io"),
            (has_rate && !has.block_throttle, "an I/O limit", "io"),
        ] {
            if is_missing {
                let reason = format!(
                    "the cgroup controller {controller} is not delegated to the daemon. Delegate it (see docs/rootless.md), or remove the setting"
                );
                return refuse(setting, reason);
            }
        }
        Ok(())
    }

    fn check_process(&self, blueprint: &Blueprint) -> Result<(), SpecError> {
        for ulimit in &blueprint.spec.ulimits {
            let wanted = u64::try_from(ulimit.hard).unwrap_or(u64::MAX);
            let mut own = self.ulimits.iter();
            if let Some((name, own)) = own.find(|(name, _)| ulimit.name.eq_ignore_ascii_case(name))
                && wanted > *own
            {
                return refuse(
                    format!("ulimit {name}={}", ulimit.hard),
                    format!(
                        "the daemon's own hard limit is {own}. Raise that limit, or lower the ulimit"
                    ),
                );
            }
        }

        let score = i64::from(blueprint.spec.oom_score_adj);
        if score != 0 && score < self.oom_score {
            return refuse(
                format!("the OOM score {score}"),
                format!(
                    "use {} or more, which is the daemon's own score",
                    self.oom_score
                ),
            );
        }
        Ok(())
    }

    fn check_host_access(&self, blueprint: &Blueprint) -> Result<(), SpecError> {
        let host = &blueprint.host;
        if !host.device_rules.is_empty() {
            return refuse("a device cgroup rule", "add each device with --device");
        }
        for device in &host.devices {
            if !device.access.contains('r') || !device.access.contains('w') {
                return refuse(
                    format!("restricted access to {}", device.on_host.display()),
                    "only the permissions of the device file apply. Use the access mode rwm",
                );
            }
        }

        if !self.is_rootless {
            Ok(())
        } else if blueprint.network == NetworkMode::Host {
            refuse(
                "the host's network",
                "use another network, and publish the ports",
            )
        } else if host.pid == Share::Host {
            refuse(
                "the host's PID namespace",
                "the container could not mount /proc",
            )
        } else if host.ipc == Share::Host {
            refuse(
                "the host's IPC namespace",
                "the container could not mount /dev/mqueue",
            )
        } else if host.uts == Share::Host {
            refuse(
                "the host's UTS namespace",
                "set the container's hostname instead",
            )
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::spec::Ulimit;

    use super::{super::tests::blueprint, *};

    #[test]
    fn a_limit_is_refused_unless_its_controller_is_delegated() {
        type Edit = fn(&mut Blueprint, &mut LimitSupport);
        let cases: [(&str, Edit); 5] = [
            ("memory", |b, has| {
                (b.limits.memory_bytes, has.memory) = (1, true);
            }),
            ("cpu", |b, has| {
                (b.limits.nano_cpus, has.cpu_quota) = (1, true);
            }),
            ("pids", |b, has| (b.limits.pids, has.pids) = (1, true)),
            ("cpuset", |b, has| {
                (b.host.limits.cpuset_cpus, has.cpuset) = ("0".into(), true);
            }),
            ("io", |b, has| {
                (b.host.limits.blkio_weight, has.block_throttle) = (10, true);
            }),
        ];

        for (controller, edit) in cases {
            let (mut wanted, mut delegated) = (blueprint(), Privileges::default());
            edit(&mut wanted, &mut delegated.limits);
            assert_eq!(delegated.check_cgroups(&wanted), Ok(()));

            let error = Privileges::default().check_cgroups(&wanted).unwrap_err();
            assert!(
                error
                    .to_string()
                    .contains(&format!("controller {controller} "))
            );
        }
    }

    #[test]
    fn a_ulimit_above_the_daemons_own_is_refused() {
        let privileges = Privileges {
            ulimits: vec![("memlock", 100)],
            ..Privileges::default()
        };
        let is_allowed = |name: &str, hard| {
            let (mut wanted, name) = (blueprint(), name.to_owned());
            wanted.spec.ulimits = vec![Ulimit {
                name,
                soft: 1,
                hard,
            }];
            privileges.check_process(&wanted).is_ok()
        };

        assert!(is_allowed("memlock", 100) && is_allowed("core", -1));
        assert!(!is_allowed("memlock", 101) && !is_allowed("memlock", -1));
    }
}
