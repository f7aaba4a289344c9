//! Docker's warnings about settings that have no effect on this host.

use std::sync::OnceLock;

use shoal_engine::runtime::LimitSupport;

use crate::wire;

/// Reports whether the kernel supports a limit.
type IsSupported = fn(&LimitSupport) -> bool;

pub(crate) fn warnings(host: &wire::HostConfig) -> Vec<String> {
    static SUPPORT: OnceLock<LimitSupport> = OnceLock::new();
    let found = discarded(host, || SUPPORT.get_or_init(LimitSupport::of_kernel));
    let mut warnings: Vec<String> = found.into_iter().map(str::to_owned).collect();
    let has_ports = host.port_bindings.as_ref().is_some_and(|p| !p.is_empty());
    if host.network_mode == "host" && (has_ports || host.publish_all_ports) {
        let text = "Published ports are discarded when using host network mode";
        warnings.push(text.to_owned());
    }
    if host.privileged && host.cap_drop.as_ref().is_some_and(|drop| !drop.is_empty()) {
        let text = "A privileged container has all capabilities. CapDrop discarded.";
        warnings.push(text.to_owned());
    }
    warnings.extend(clamped(host));
    warnings
}

/// Returns a warning for each CPU limit that is outside the kernel's range and becomes the nearest valid value.
fn clamped(host: &wire::HostConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let shares = host.cpu_shares.clamp(2, 262_144);
    if host.cpu_shares > 0 && shares != host.cpu_shares {
        warnings.push(format!(
            "The range of CPU shares is from 2 to 262144. CpuShares set to {shares}."
        ));
    }
    if (1..10_000_000).contains(&host.nano_cpus) {
        warnings.push("The minimum CPU limit is 0.01. NanoCpus set to 0.01 CPUs.".to_owned());
    }
    warnings
}

/// Calls `support` only if the request sets a limit.
fn discarded<'a>(
    host: &wire::HostConfig,
    support: impl Fn() -> &'a LimitSupport,
) -> Vec<&'static str> {
    let is_given = |text: &str| !text.is_empty();
    let never_killed = host.oom_kill_disable == Some(true);
    let has_weights = host
        .blkio_weight_device
        .as_ref()
        .is_some_and(|all| !all.is_empty());
    let limits: [(bool, IsSupported, &'static str); 11] = [
        (
            host.memory > 0,
            |s| s.memory,
            "Your kernel does not support memory limit capabilities or the cgroup is not mounted. Limitation discarded.",
        ),
        (
            host.memory > 0 && host.memory_swap != -1,
            |s| s.swap,
            "Your kernel does not support swap limit capabilities or the cgroup is not mounted. Memory limited without swap.",
        ),
        (
            host.memory_reservation > 0,
            |s| s.memory,
            "Your kernel does not support memory soft limit capabilities or the cgroup is not mounted. Limitation discarded.",
        ),
        (
            host.memory_swappiness.is_some_and(|value| value != -1),
            |s| s.swappiness,
            "Your kernel does not support memory swappiness capabilities or the cgroup is not mounted. Memory swappiness discarded.",
        ),
        (
            never_killed,
            |s| s.oom_control,
            "Your kernel does not support OomKillDisable. OomKillDisable discarded.",
        ),
        (
            host.pids_limit.is_some_and(|pids| pids > 0),
            |s| s.pids,
            "Your kernel does not support PIDs limit capabilities or the cgroup is not mounted. PIDs limit discarded.",
        ),
        (
            host.cpu_shares > 0,
            |s| s.cpu_shares,
            "Your kernel does not support CPU shares or the cgroup is not mounted. Shares discarded.",
        ),
        (
            host.cpu_period > 0 || host.cpu_quota > 0 || host.nano_cpus > 0,
            |s| s.cpu_quota,
            "Your kernel does not support CPU CFS scheduler. CPU period/quota discarded.",
        ),
        (
            is_given(&host.cpuset_cpus) || is_given(&host.cpuset_mems),
            |s| s.cpuset,
            "Your kernel does not support cpuset or the cgroup is not mounted. Cpuset discarded.",
        ),
        (
            host.blkio_weight > 0,
            |s| s.block_weight,
            "Your kernel does not support Block I/O weight or the cgroup is not mounted. Weight discarded.",
        ),
        (
            has_weights,
            |s| s.block_weight,
            "Your kernel does not support Block I/O weight_device or the cgroup is not mounted. Weight-device discarded.",
        ),
    ];
    let asked = limits.into_iter().filter(|(is_asked, ..)| *is_asked);
    let mut found: Vec<&'static str> = asked
        .filter(|(_, is_there, _)| !is_there(support()))
        .map(|(.., text)| text)
        .collect();
    if never_killed && host.memory == 0 && support().oom_control {
        found.push(
            "OOM killer is disabled for the container, but no memory limit is set, this can result in the system running \
             out of resources.",
        );
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_settings_cause_warnings() {
        let host = wire::HostConfig {
            memory: 64 << 20,
            memory_swappiness: Some(10),
            cpu_shares: 512,
            ..wire::HostConfig::default()
        };
        let support = LimitSupport {
            memory: true,
            swap: true,
            ..LimitSupport::default()
        };
        let found = discarded(&host, || &support);
        assert_eq!(found.len(), 2);
        assert!(found[0].contains("Memory swappiness discarded"));
        assert!(found[1].contains("Shares discarded"));
        let none = discarded(&wire::HostConfig::default(), || unreachable!("no limit"));
        assert!(none.is_empty());
    }

    #[test]
    fn a_cpu_limit_outside_the_allowed_range_causes_a_warning() {
        let check = |cpu_shares, nano_cpus| {
            let host = wire::HostConfig {
                cpu_shares,
                nano_cpus,
                ..wire::HostConfig::default()
            };
            clamped(&host).join(" ")
        };
        assert_eq!(check(0, 0), "");
        assert_eq!(check(2, 10_000_000), "");
        assert_eq!(check(262_144, 0), "");
        assert!(check(1, 0).ends_with("CpuShares set to 2."));
        assert!(check(262_145, 0).ends_with("CpuShares set to 262144."));
        assert!(check(0, 9_999_999).ends_with("NanoCpus set to 0.01 CPUs."));
    }

    #[test]
    fn publishing_ports_with_host_networking_causes_a_warning() {
        let host = wire::HostConfig {
            network_mode: "host".to_owned(),
            publish_all_ports: true,
            ..wire::HostConfig::default()
        };
        assert_eq!(warnings(&host).len(), 1);
    }
}
