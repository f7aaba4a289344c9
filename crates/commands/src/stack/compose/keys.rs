//! How stacks treat each key of the Compose Specification. A key that is not in this table is an error.

use Role::{Ignored, Refused, Works};

/// How a key is treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Works,
    /// The key has no effect. The user is warned with this reason.
    Ignored(&'static str),
    /// The key is an error, because ignoring it would change what the stack does.
    Refused(&'static str),
}

const SINGLE: &str = "has no effect: it applies only to standalone containers";
const FINISHED_IMAGES: &str = "has no effect: build the image first (shoal build), and name it";
const LIMITS: &str = "has no effect: use deploy.resources.limits.cpus";
const NO_DEVICES: &str = "has no effect: tasks cannot use host devices";
const ANY_ADDRESS: &str = "has no effect: the cluster assigns addresses; use DNS names";
const HOOKS: &str = "has no effect: lifecycle hooks are not supported";
const PULLED: &str = "has no effect: a node pulls an image only if it is missing";

/// Keys by path. `*` matches any name, and list indices are not part of a path. Any name is allowed below a key that has no
/// children here.
pub(crate) const KEYS: &[(&str, Role)] = &[
    ("configs", Works),
    ("configs.*.content", Works),
    ("configs.*.driver", Works),
    ("configs.*.driver_opts", Works),
    ("configs.*.environment", Works),
    ("configs.*.external", Works),
    ("configs.*.external.name", Works),
    ("configs.*.file", Works),
    ("configs.*.labels", Works),
    ("configs.*.name", Works),
    ("configs.*.template_driver", Works),
    ("include", Works),
    ("include.env_file", Works),
    ("include.path", Works),
    ("include.project_directory", Works),
    (
        "models",
        Refused("is not supported: nodes have no model runner"),
    ),
    ("name", Works),
    ("networks", Works),
    ("networks.*.attachable", Works),
    ("networks.*.driver", Works),
    ("networks.*.driver_opts", Works),
    (
        "networks.*.enable_ipv4",
        Ignored("has no effect: stack networks always have IPv4"),
    ),
    (
        "networks.*.enable_ipv6",
        Ignored("has no effect: stack networks only support IPv4"),
    ),
    ("networks.*.external", Works),
    ("networks.*.external.name", Works),
    ("networks.*.internal", Works),
    ("networks.*.ipam", Works),
    ("networks.*.ipam.config", Works),
    ("networks.*.ipam.config.aux_addresses", Works),
    ("networks.*.ipam.config.gateway", Works),
    ("networks.*.ipam.config.ip_range", Works),
    ("networks.*.ipam.config.subnet", Works),
    ("networks.*.ipam.driver", Works),
    (
        "networks.*.ipam.options",
        Ignored("has no effect: address allocation has no options"),
    ),
    ("networks.*.labels", Works),
    ("networks.*.name", Works),
    ("secrets", Works),
    ("secrets.*.driver", Works),
    ("secrets.*.driver_opts", Works),
    ("secrets.*.environment", Works),
    ("secrets.*.external", Works),
    ("secrets.*.external.name", Works),
    ("secrets.*.file", Works),
    ("secrets.*.labels", Works),
    ("secrets.*.name", Works),
    ("secrets.*.template_driver", Works),
    ("services", Works),
    (
        "services.*.annotations",
        Ignored("has no effect: use labels"),
    ),
    (
        "services.*.attach",
        Ignored("has no effect: see `shoal service logs`"),
    ),
    ("services.*.blkio_config", Ignored(SINGLE)),
    ("services.*.build", Ignored(FINISHED_IMAGES)),
    ("services.*.cap_add", Works),
    ("services.*.cap_drop", Works),
    ("services.*.cgroup", Ignored(SINGLE)),
    ("services.*.cgroup_parent", Ignored(SINGLE)),
    ("services.*.cgroupns_mode", Ignored(SINGLE)),
    ("services.*.command", Works),
    ("services.*.configs", Works),
    ("services.*.configs.gid", Works),
    ("services.*.configs.mode", Works),
    ("services.*.configs.source", Works),
    ("services.*.configs.target", Works),
    ("services.*.configs.uid", Works),
    (
        "services.*.container_name",
        Ignored("has no effect: each task has a name of its own"),
    ),
    ("services.*.cpu_count", Ignored(LIMITS)),
    ("services.*.cpu_percent", Ignored(LIMITS)),
    ("services.*.cpu_period", Ignored(LIMITS)),
    ("services.*.cpu_quota", Ignored(LIMITS)),
    ("services.*.cpu_rt_period", Ignored(LIMITS)),
    ("services.*.cpu_rt_runtime", Ignored(LIMITS)),
    ("services.*.cpu_shares", Ignored(LIMITS)),
    ("services.*.cpus", Works),
    ("services.*.cpuset", Ignored(LIMITS)),
    (
        "services.*.credential_spec",
        Refused("applies only to Windows"),
    ),
    (
        "services.*.depends_on",
        Ignored(
            "has no effect: services start in parallel; make programs retry until their dependencies are ready",
        ),
    ),
    ("services.*.deploy", Works),
    ("services.*.deploy.endpoint_mode", Works),
    ("services.*.deploy.labels", Works),
    ("services.*.deploy.mode", Works),
    ("services.*.deploy.placement", Works),
    ("services.*.deploy.placement.constraints", Works),
    ("services.*.deploy.placement.max_replicas_per_node", Works),
    ("services.*.deploy.placement.preferences", Works),
    ("services.*.deploy.placement.preferences.spread", Works),
    ("services.*.deploy.replicas", Works),
    ("services.*.deploy.resources", Works),
    ("services.*.deploy.resources.limits", Works),
    ("services.*.deploy.resources.limits.cpus", Works),
    ("services.*.deploy.resources.limits.memory", Works),
    ("services.*.deploy.resources.limits.pids", Works),
    ("services.*.deploy.resources.reservations", Works),
    ("services.*.deploy.resources.reservations.cpus", Works),
    (
        "services.*.deploy.resources.reservations.devices",
        Ignored(NO_DEVICES),
    ),
    (
        "services.*.deploy.resources.reservations.generic_resources",
        Works,
    ),
    (
        "services.*.deploy.resources.reservations.generic_resources.discrete_resource_spec",
        Works,
    ),
    (
        "services.*.deploy.resources.reservations.generic_resources.discrete_resource_spec.kind",
        Works,
    ),
    (
        "services.*.deploy.resources.reservations.generic_resources.discrete_resource_spec.value",
        Works,
    ),
    ("services.*.deploy.resources.reservations.memory", Works),
    ("services.*.deploy.restart_policy", Works),
    ("services.*.deploy.restart_policy.condition", Works),
    ("services.*.deploy.restart_policy.delay", Works),
    ("services.*.deploy.restart_policy.max_attempts", Works),
    ("services.*.deploy.restart_policy.window", Works),
    ("services.*.deploy.rollback_config", Works),
    ("services.*.deploy.rollback_config.delay", Works),
    ("services.*.deploy.rollback_config.failure_action", Works),
    ("services.*.deploy.rollback_config.max_failure_ratio", Works),
    ("services.*.deploy.rollback_config.monitor", Works),
    ("services.*.deploy.rollback_config.order", Works),
    ("services.*.deploy.rollback_config.parallelism", Works),
    ("services.*.deploy.update_config", Works),
    ("services.*.deploy.update_config.delay", Works),
    ("services.*.deploy.update_config.failure_action", Works),
    ("services.*.deploy.update_config.max_failure_ratio", Works),
    ("services.*.deploy.update_config.monitor", Works),
    ("services.*.deploy.update_config.order", Works),
    ("services.*.deploy.update_config.parallelism", Works),
    ("services.*.develop", Ignored(FINISHED_IMAGES)),
    ("services.*.device_cgroup_rules", Ignored(NO_DEVICES)),
    ("services.*.devices", Ignored(NO_DEVICES)),
    ("services.*.dns", Works),
    ("services.*.dns_opt", Works),
    ("services.*.dns_search", Works),
    (
        "services.*.domainname",
        Ignored("has no effect: put the fully qualified name in hostname"),
    ),
    ("services.*.entrypoint", Works),
    ("services.*.env_file", Works),
    ("services.*.env_file.format", Works),
    ("services.*.env_file.path", Works),
    ("services.*.env_file.required", Works),
    ("services.*.environment", Works),
    (
        "services.*.expose",
        Ignored("has no effect: all ports are open between services on the same network"),
    ),
    ("services.*.extends", Works),
    ("services.*.extends.file", Works),
    ("services.*.extends.service", Works),
    (
        "services.*.external_links",
        Ignored("has no effect: attach both services to one network"),
    ),
    ("services.*.extra_hosts", Works),
    ("services.*.gpus", Ignored(NO_DEVICES)),
    ("services.*.group_add", Works),
    ("services.*.healthcheck", Works),
    ("services.*.healthcheck.disable", Works),
    ("services.*.healthcheck.interval", Works),
    ("services.*.healthcheck.retries", Works),
    ("services.*.healthcheck.start_interval", Works),
    ("services.*.healthcheck.start_period", Works),
    ("services.*.healthcheck.test", Works),
    ("services.*.healthcheck.timeout", Works),
    ("services.*.hostname", Works),
    ("services.*.image", Works),
    ("services.*.init", Works),
    ("services.*.ipc", Ignored(SINGLE)),
    ("services.*.isolation", Works),
    ("services.*.label_file", Works),
    ("services.*.labels", Works),
    (
        "services.*.links",
        Ignored("has no effect: services reach each other by name"),
    ),
    ("services.*.logging", Works),
    ("services.*.logging.driver", Works),
    ("services.*.logging.options", Works),
    ("services.*.mac_address", Ignored(ANY_ADDRESS)),
    ("services.*.mem_limit", Works),
    ("services.*.mem_reservation", Works),
    ("services.*.mem_swappiness", Works),
    ("services.*.memswap_limit", Works),
    (
        "services.*.models",
        Refused("is not supported: nodes have no model runner"),
    ),
    (
        "services.*.network_mode",
        Ignored(
            "has no effect: for the host's network, use a network with `external: true` and `name: host`",
        ),
    ),
    ("services.*.networks", Works),
    ("services.*.networks.*.aliases", Works),
    ("services.*.networks.*.driver_opts", Works),
    ("services.*.networks.*.gw_priority", Ignored(ANY_ADDRESS)),
    ("services.*.networks.*.interface_name", Ignored(SINGLE)),
    ("services.*.networks.*.ipv4_address", Ignored(ANY_ADDRESS)),
    ("services.*.networks.*.ipv6_address", Ignored(ANY_ADDRESS)),
    ("services.*.networks.*.link_local_ips", Ignored(ANY_ADDRESS)),
    ("services.*.networks.*.mac_address", Ignored(ANY_ADDRESS)),
    ("services.*.networks.*.priority", Ignored(ANY_ADDRESS)),
    ("services.*.oom_kill_disable", Ignored(SINGLE)),
    ("services.*.oom_score_adj", Works),
    ("services.*.pid", Ignored(SINGLE)),
    ("services.*.pids_limit", Works),
    (
        "services.*.platform",
        Ignored("has no effect: each node pulls the image for its own platform"),
    ),
    ("services.*.ports", Works),
    (
        "services.*.ports.app_protocol",
        Ignored("has no effect: ports carry any protocol"),
    ),
    (
        "services.*.ports.host_ip",
        Ignored("has no effect: the port is published on all addresses of all nodes"),
    ),
    ("services.*.ports.mode", Works),
    (
        "services.*.ports.name",
        Ignored("has no effect: ports are identified only by number"),
    ),
    ("services.*.ports.protocol", Works),
    ("services.*.ports.published", Works),
    ("services.*.ports.target", Works),
    ("services.*.post_start", Ignored(HOOKS)),
    ("services.*.pre_stop", Ignored(HOOKS)),
    (
        "services.*.privileged",
        Ignored("has no effect: use cap_add"),
    ),
    ("services.*.profiles", Works),
    (
        "services.*.provider",
        Refused("is not supported: a stack runs only containers"),
    ),
    ("services.*.pull_policy", Ignored(PULLED)),
    ("services.*.pull_refresh_after", Ignored(PULLED)),
    ("services.*.read_only", Works),
    ("services.*.restart", Works),
    (
        "services.*.runtime",
        Ignored("has no effect: each node runs tasks with its --default-runtime"),
    ),
    ("services.*.scale", Works),
    ("services.*.secrets", Works),
    ("services.*.secrets.gid", Works),
    ("services.*.secrets.mode", Works),
    ("services.*.secrets.source", Works),
    ("services.*.secrets.target", Works),
    ("services.*.secrets.uid", Works),
    ("services.*.security_opt", Works),
    ("services.*.shm_size", Works),
    ("services.*.stdin_open", Works),
    ("services.*.stop_grace_period", Works),
    ("services.*.stop_signal", Works),
    ("services.*.storage_opt", Ignored(SINGLE)),
    ("services.*.sysctls", Works),
    ("services.*.tmpfs", Works),
    ("services.*.tty", Works),
    ("services.*.ulimits", Works),
    ("services.*.ulimits.*.hard", Works),
    ("services.*.ulimits.*.soft", Works),
    (
        "services.*.use_api_socket",
        Ignored("has no effect: mount /run/shoal/shoal.sock"),
    ),
    ("services.*.user", Works),
    ("services.*.userns_mode", Ignored(SINGLE)),
    ("services.*.uts", Ignored(SINGLE)),
    (
        "services.*.volume_driver",
        Refused("is obsolete: set the driver in the top-level volumes"),
    ),
    ("services.*.volumes", Works),
    ("services.*.volumes.bind", Works),
    ("services.*.volumes.bind.create_host_path", Works),
    ("services.*.volumes.bind.propagation", Works),
    ("services.*.volumes.bind.recursive", Works),
    (
        "services.*.volumes.bind.selinux",
        Ignored("has no effect: SELinux labels are not changed"),
    ),
    ("services.*.volumes.cluster", Works),
    ("services.*.volumes.consistency", Works),
    ("services.*.volumes.image", Works),
    ("services.*.volumes.image.subpath", Works),
    ("services.*.volumes.read_only", Works),
    ("services.*.volumes.source", Works),
    ("services.*.volumes.target", Works),
    ("services.*.volumes.tmpfs", Works),
    ("services.*.volumes.tmpfs.mode", Works),
    ("services.*.volumes.tmpfs.size", Works),
    ("services.*.volumes.type", Works),
    ("services.*.volumes.volume", Works),
    ("services.*.volumes.volume.labels", Works),
    ("services.*.volumes.volume.nocopy", Works),
    ("services.*.volumes.volume.subpath", Works),
    (
        "services.*.volumes_from",
        Refused(
            "is not supported: name a volume in the top-level volumes and mount it in both services",
        ),
    ),
    ("services.*.working_dir", Works),
    ("version", Works),
    ("volumes", Works),
    ("volumes.*.driver", Works),
    ("volumes.*.driver_opts", Works),
    ("volumes.*.external", Works),
    ("volumes.*.external.name", Works),
    ("volumes.*.labels", Works),
    ("volumes.*.name", Works),
];

/// Generates the tables for the manual.
#[cfg(test)]
pub(crate) fn manual() -> String {
    use std::{collections::BTreeMap, fmt::Write};

    let shown = |path: &str| path.replace('*', "NAME");
    let mut works: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let (mut ignored, mut refused) = (String::new(), String::new());
    for (path, role) in KEYS {
        let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
        match role {
            Works => works
                .entry(shown(parent))
                .or_default()
                .push(format!("`{key}`")),
            Ignored(why) => {
                let why = why.trim_start_matches("has no effect: ");
                writeln!(ignored, "| `{}` | {why} |", shown(path)).unwrap();
            }
            Refused(why) => writeln!(refused, "| `{}` | {why} |", shown(path)).unwrap(),
        }
    }
    let mut page = "| section | supported keys |\n|---|---|\n".to_owned();
    for (parent, keys) in works {
        let parent = if parent.is_empty() {
            "top level".to_owned()
        } else {
            format!("`{parent}`")
        };
        writeln!(page, "| {parent} | {} |", keys.join(", ")).unwrap();
    }
    page + "\n| ignored with a warning | reason or alternative |\n|---|---|\n"
        + &ignored
        + "\n| refused | reason or alternative |\n|---|---|\n"
        + &refused
}
