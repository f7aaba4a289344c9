//! Converts a container create request to the engine's `NewContainer`.
//!
//! An unsupported setting is refused with the name of its field, never ignored silently.

mod connections;
mod cpuset;
mod devices;
mod limits;
mod mounts;
mod security;
mod warnings;

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
    time::Duration,
};

use shoal_api_types::convert::{
    Result, SpecError, check_container,
    container::{environment, health_check, oom_score, ulimit},
    for_container, only_empty,
};
use shoal_engine::{
    Entrypoint, NetworkChoice, NewContainer,
    blueprint::{HostOptions, Share},
    clean_path,
    standalone::RestartPolicy,
};
use shoal_types::spec::{ContainerSpec, DnsConfig, LogDriver, Privileges};

pub(crate) use self::{
    connections::network_request,
    limits::{check_reservation, limits},
    warnings::warnings,
};
use self::{
    connections::{check_network_conflicts, exposed, links, mac_address, network, ports},
    devices::{device_rules, devices, named_devices},
    mounts::{mounts, volumes_from, writable_submounts},
    security::Security,
};
use crate::wire;

/// `config` and `more` are parsed from the same request body.
pub(crate) fn new_container(
    name: &str,
    config: wire::ContainerConfig,
    mut more: wire::ContainerCreate,
) -> Result<NewContainer> {
    normalize(&mut more.host_config);
    let mut request = document(&config);
    request.extend(document(&more));
    let host = more.host_config;
    refuse(&host)?;
    check_reservation(&host)?;
    let (limits, reservations, host_limits) = limits(&host)?;
    let restart = restart_policy(&host.restart_policy)?;
    if host.auto_remove && restart != RestartPolicy::No {
        let message = "can't create 'AutoRemove' container with restart policy";
        return Err(SpecError::invalid("HostConfig.RestartPolicy", message));
    }
    let (pid, pid_of) = share(&host.pid_mode, "PidMode")?;
    let (ipc, ipc_of) = share(&host.ipc_mode, "IpcMode")?;
    let (uts, uts_of) = share(&host.uts_mode, "UTSMode")?;
    let cgroup = match host.cgroupns_mode.as_str() {
        "" | "private" => Share::Own,
        "host" => Share::Host,
        other => {
            let message = format!("invalid cgroup namespace mode: {other}");
            return Err(SpecError::invalid("HostConfig.CgroupnsMode", message));
        }
    };
    check_network_conflicts(&config, &host)?;
    let security = Security::parse(host.security_opt.as_deref().unwrap_or_default())?;
    if uts == Share::Host && !config.hostname.is_empty() {
        let message = "conflicting options: hostname and the UTS mode";
        return Err(SpecError::invalid("Hostname", message));
    }
    let links = links(host.links.iter().flatten());
    let mut network = network(&host.network_mode, more.networking_config)?;
    if let (NetworkChoice::Own(endpoints), mac) = (&mut network, &more.mac_address)
        && !mac.is_empty()
        && let Some(first) = endpoints.first_mut()
    {
        first.mac = Some(mac_address(mac, "MacAddress")?);
    }
    if more.network_disabled {
        network = NetworkChoice::None;
    }
    Ok(NewContainer {
        name: name.to_owned(),
        entrypoint: entrypoint(&config),
        mounts: mounts(&host)?,
        volumes: config
            .volumes
            .iter()
            .flatten()
            .map(|(target, _)| PathBuf::from(target))
            .collect(),
        volumes_from: volumes_from(&host)?,
        volume_driver: host.volume_driver.clone(),
        host: HostOptions {
            privileged: host.privileged,
            devices: devices(&host)?,
            device_rules: device_rules(&host)?,
            cdi: named_devices(&host)?,
            pid,
            ipc,
            uts,
            cgroup,
            host_userns: host.userns_mode == "host",
            shm_bytes: u64::try_from(host.shm_size).map_err(|_| {
                SpecError::invalid("HostConfig.ShmSize", "SHM size can not be less than 0")
            })?,
            layer_quota: layer_quota(&host.storage_opt)?,
            without_shm: host.ipc_mode == "none",
            cgroup_parent: cgroup_parent(&host.cgroup_parent)?,
            writable_cgroups: security.writable_cgroups == Some(true),
            read_only_cgroups: security.writable_cgroups == Some(false),
            writable_submounts: writable_submounts(&host),
            console_size: Some(host.console_size).filter(|size| *size != [0, 0]),
            apparmor: security.apparmor,
            domainname: config.domainname.clone(),
            runtime: host.runtime.clone(),
            annotations: host.annotations.clone().into_iter().collect(),
            stdin_once: config.stdin_once,
            masked_paths: host.masked_paths.clone(),
            readonly_paths: host.readonly_paths.clone(),
            limits: host_limits,
            explicit: super::defaults::explicit(&host),
            ..HostOptions::default()
        },
        pid_of,
        ipc_of,
        uts_of,
        limits,
        reservations,
        log: log(&host.log_config)?,
        ports: ports(&host)?,
        publish_all: host.publish_all_ports,
        exposed: exposed(&config)?,
        links,
        network,
        restart,
        auto_remove: host.auto_remove,
        spec: spec(config, host, security.privileges).map_err(for_container)?,
        request: request.into(),
    })
}

/// Replaces the values that mean "default" with the form that Docker stores.
fn normalize(host: &mut wire::HostConfig) {
    host.pids_limit = host.pids_limit.filter(|limit| *limit > 0);
    host.memory_swappiness = host.memory_swappiness.filter(|value| *value != -1);
    host.oom_kill_disable.get_or_insert(false);
}

/// Serializes a request with Docker's field names, for `inspect`.
pub(crate) fn document(
    object: &impl serde::Serialize,
) -> serde_json::Map<String, serde_json::Value> {
    match serde_json::to_value(object) {
        Ok(serde_json::Value::Object(fields)) => fields,
        _ => unreachable!("wire types are objects with text keys"),
    }
}

/// Converts `StopTimeout`. A negative value means no timeout.
fn stop_grace(seconds: Option<i64>) -> Duration {
    const FOR_EVER: u64 = 100 * 365 * 86_400;
    Duration::from_secs(u64::try_from(seconds.unwrap_or(10)).unwrap_or(FOR_EVER))
}

fn spec(
    config: wire::ContainerConfig,
    host: wire::HostConfig,
    privileges: Privileges,
) -> Result<ContainerSpec> {
    let command = config.entrypoint.filter(|words| *words != [""]);
    let dir = if config.working_dir.starts_with('/') {
        clean_path(Path::new(&config.working_dir))
            .display()
            .to_string()
    } else {
        config.working_dir
    };
    if config
        .domainname
        .contains(|c: char| c.is_whitespace() || c.is_control())
    {
        return Err(SpecError::invalid(
            "Domainname",
            "contains a space or a control character",
        ));
    }
    let spec = ContainerSpec {
        labels: config.labels.unwrap_or_default(),
        command: command.unwrap_or_default(),
        args: config.cmd.unwrap_or_default(),
        hostname: config.hostname,
        env: environment(config.env.unwrap_or_default())?,
        dir,
        user: config.user,
        groups: host.group_add.unwrap_or_default(),
        privileges,
        init: host.init,
        stop_signal: config.stop_signal,
        stop_grace: stop_grace(config.stop_timeout),
        tty: config.tty,
        open_stdin: config.open_stdin,
        read_only: host.readonly_rootfs,
        health: config.healthcheck.map(health_check).transpose()?,
        hosts: hosts(host.extra_hosts.as_deref().unwrap_or_default())?,
        dns: DnsConfig {
            nameservers: host.dns,
            search: host.dns_search,
            options: host.dns_options,
        },
        sysctls: host.sysctls,
        cap_add: host.cap_add.unwrap_or_default(),
        cap_drop: host.cap_drop.unwrap_or_default(),
        ulimits: host
            .ulimits
            .unwrap_or_default()
            .into_iter()
            .map(ulimit)
            .collect(),
        oom_score_adj: oom_score(host.oom_score_adj)?,
        ..ContainerSpec::new(config.image)
    };
    check_container(&spec)?;
    Ok(spec)
}

fn entrypoint(config: &wire::ContainerConfig) -> Entrypoint {
    match config.entrypoint.as_deref() {
        Some([]) => Entrypoint::Empty,
        Some([word]) if word.is_empty() => Entrypoint::Reset,
        _ => Entrypoint::Inherited,
    }
}

/// Refuses the settings that Docker supports and Shoal does not.
fn refuse(host: &wire::HostConfig) -> Result<()> {
    let field = |name: &str| format!("HostConfig.{name}");
    if !matches!(host.userns_mode.as_str(), "" | "host") {
        let message = "expected host, or an empty string for the daemon's --userns-remap setting";
        return Err(SpecError::unsupported(field("UsernsMode"), message));
    }
    if host.annotations.contains_key("") {
        let message = "invalid Annotations: the empty string is not permitted as an annotation key";
        return Err(SpecError::invalid(field("Annotations"), message));
    }
    if !matches!(host.isolation.to_ascii_lowercase().as_str(), "" | "default") {
        let message = format!("{} is for Windows containers", host.isolation);
        return Err(SpecError::unsupported(field("Isolation"), message));
    }
    let why = "realtime CPU time cannot be limited";
    let (period, runtime) = (host.cpu_realtime_period, host.cpu_realtime_runtime);
    only_empty(&period, &field("CpuRealtimePeriod"), why)?;
    only_empty(&runtime, &field("CpuRealtimeRuntime"), why)
}

/// Returns the size limit of the writable layer, which is the only storage option.
fn layer_quota(options: &wire::Map) -> Result<Option<u64>> {
    const FIELD: &str = "HostConfig.StorageOpt";
    if let Some(key) = options.keys().find(|key| *key != "size") {
        let message = format!("Unknown option {key}: the only storage option is size");
        return Err(SpecError::invalid(FIELD, message));
    }
    shoal_types::spec::size_quota(options)
        .map_err(|error| SpecError::invalid(FIELD, error.to_string()))
}

/// Returns the parent cgroup as a path below the cgroup root, or an empty string for the default.
fn cgroup_parent(text: &str) -> Result<String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let names = text.split('/').filter(|name| !matches!(*name, "" | "."));
    let names: Vec<&str> = names.collect();
    if names.contains(&"..") || text.contains('\0') {
        let message = format!("invalid cgroup parent {text:?}: use a path without \"..\"");
        return Err(SpecError::invalid("HostConfig.CgroupParent", message));
    }
    let slice = match names[..] {
        [name] => name.strip_suffix(".slice"),
        _ => None,
    };
    Ok(match slice {
        None => format!("/{}", names.join("/")),
        Some("-") => "/".to_owned(),
        // `a-b.slice` is in `a.slice` (systemd.slice(5)).
        Some(name) => {
            let ends = name.match_indices('-').map(|(at, _)| at);
            let slices = ends.chain([name.len()]);
            slices
                .flat_map(|end| ["/", &name[..end], ".slice"])
                .collect()
        }
    })
}

pub(crate) fn restart_policy(policy: &wire::RestartPolicyName) -> Result<RestartPolicy> {
    let field = "HostConfig.RestartPolicy";
    let most = u32::try_from(policy.maximum_retry_count);
    let most = most.map_err(|_| {
        let message = "invalid restart policy: maximum retry count cannot be negative";
        SpecError::invalid(field, message)
    })?;
    let found = match policy.name.as_str() {
        "" | "no" => RestartPolicy::No,
        "always" => RestartPolicy::Always,
        "unless-stopped" => RestartPolicy::UnlessStopped,
        "on-failure" => return Ok(RestartPolicy::OnFailure { most }),
        other => {
            let message = format!(
                "invalid restart policy: unknown policy '{other}'; use one of 'no', 'always', 'on-failure', or 'unless-stopped'"
            );
            return Err(SpecError::invalid(field, message));
        }
    };
    if most > 0 {
        let message =
            "invalid restart policy: maximum retry count can only be used with 'on-failure'";
        return Err(SpecError::invalid(field, message));
    }
    Ok(found)
}

/// Parses a namespace mode. For `container:NAME` it also returns the name.
fn share(mode: &str, field: &str) -> Result<(Share, Option<String>)> {
    if let Some(other) = mode.strip_prefix("container:")
        && !other.is_empty()
    {
        return Ok((Share::Own, Some(other.to_owned())));
    }
    match mode {
        "" | "private" | "shareable" | "none" => Ok((Share::Own, None)),
        "host" => Ok((Share::Host, None)),
        other => {
            let message = format!("invalid mode: {other:?}; use host or container:NAME");
            Err(SpecError::invalid(format!("HostConfig.{field}"), message))
        }
    }
}

fn log(config: &wire::LogConfig) -> Result<Option<LogDriver>> {
    let options = config.config.clone().unwrap_or_default();
    if config.kind.is_empty() && options.is_empty() {
        return Ok(None);
    }
    let driver = LogDriver {
        name: config.kind.clone(),
        options,
    };
    match driver.check() {
        Ok(()) => Ok(Some(driver)),
        Err(error) => Err(SpecError::log_driver("HostConfig.LogConfig", &error)),
    }
}

/// Converts Docker's `NAME:ADDRESS` to a line of a hosts file.
fn hosts(extra: &[String]) -> Result<Vec<String>> {
    let line = |text: &String| {
        let invalid = || {
            let message = format!("bad format for add-host: {text:?}");
            SpecError::invalid("HostConfig.ExtraHosts", message)
                .with_code(wire::ErrorCode::InvalidExtraHost)
        };
        let (name, addr) = text
            .split_once('=')
            .or_else(|| text.split_once(':'))
            .ok_or_else(invalid)?;
        let addr = addr.trim_start_matches('[').trim_end_matches(']');
        let is_addr = addr == "host-gateway" || addr.parse::<IpAddr>().is_ok();
        if name.is_empty() || !is_addr {
            return Err(invalid());
        }
        Ok(format!("{addr} {name}"))
    };
    extra.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::wire::json::from_value;

    fn read(request: serde_json::Value) -> Result<NewContainer> {
        let config = from_value(request.clone()).expect("a config");
        let more = from_value(request).expect("a request");
        new_container("c", config, more)
    }

    fn refused(host: serde_json::Value) -> String {
        let request = json!({"Image": "busybox", "HostConfig": host});
        read(request).expect_err("refused").to_string()
    }

    #[test]
    fn a_docker_run_request_is_converted_to_the_matching_container_settings() {
        let new = read(json!({
            "Image": "busybox", "Cmd": ["echo", "hi"], "Entrypoint": null, "Env": ["A=b"],
            "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/own": {}}, "StopTimeout": 3,
            "HostConfig": {
                "Binds": ["/srv:/data:ro", "cache:/cache"], "Memory": 67_108_864,
                "NetworkMode": "back", "MemorySwappiness": -1, "PidsLimit": 0,
                "PortBindings": {"53/udp": [], "80/tcp": [
                    {"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"},
                    {"HostIp": "127.0.0.1", "HostPort": "8081"}, {"HostIp": "::1", "HostPort": "8081"},
                    {"HostIp": "::", "HostPort": "8082"}, {"HostIp": "", "HostPort": "8082"}
                ]},
                "RestartPolicy": {"Name": "on-failure", "MaximumRetryCount": 3},
                "ExtraHosts": ["db:10.0.0.1", "up:host-gateway"], "Tmpfs": {"/t": "size=1m,mode=700"}
            },
            "NetworkingConfig": {"EndpointsConfig": {"back": {"Aliases": ["web"]}}}
        }));
        let new = new.expect("a good request");
        assert_eq!(new.spec.args, ["echo", "hi"]);
        assert_eq!(new.spec.stop_grace, Duration::from_secs(3));
        assert_eq!(new.spec.hosts, ["10.0.0.1 db", "host-gateway up"]);
        assert_eq!(new.limits.memory_bytes, 64 << 20);
        assert_eq!(new.host.limits.memory_and_swap, 128 << 20);
        assert_eq!(new.restart, RestartPolicy::OnFailure { most: 3 });
        let targets: Vec<_> = new
            .mounts
            .iter()
            .map(|m| m.target.to_str().unwrap_or(""))
            .collect();
        assert_eq!(targets, ["/data", "/cache", "/t"]);
        assert_eq!(new.volumes, [Path::new("/own")]);
        assert!(new.mounts[0].read_only);
        let NetworkChoice::Own(endpoints) = &new.network else {
            panic!("{:?}", new.network)
        };
        assert_eq!(
            (endpoints[0].network.as_str(), &endpoints[0].aliases[..]),
            ("back", &["web".to_owned()][..])
        );
        let port = |p: &shoal_engine::blueprint::PortBinding| {
            (p.target, p.published, p.host_ip.map(|ip| ip.to_string()))
        };
        let ports: Vec<_> = new.ports.iter().map(port).collect();
        let own = |ip: &str| Some(ip.to_owned());
        let expected = [
            (53, 0, None),
            (80, 8080, own("0.0.0.0")),
            (80, 8080, own("::")),
            (80, 8081, own("127.0.0.1")),
            (80, 8081, own("::1")),
            (80, 8082, None),
        ];
        assert_eq!(ports, expected);
    }

    #[test]
    fn invalid_container_settings_are_refused_with_docker_error_messages() {
        for (host, words) in [
            (
                json!({"Memory": 5}),
                "Minimum memory limit allowed is 6MB (HostConfig.Memory)",
            ),
            (
                json!({"RestartPolicy": {"Name": "often"}}),
                "unknown policy 'often'",
            ),
            (
                json!({"AutoRemove": true, "RestartPolicy": {"Name": "always"}}),
                "can't create 'AutoRemove'",
            ),
            (
                json!({"Binds": ["/a:b"]}),
                "the target must be an absolute path",
            ),
            (
                json!({"PortBindings": {"x/tcp": []}}),
                "invalid port specification",
            ),
            (
                json!({"Binds": ["name:/d:shared"]}),
                "propagation applies to binds only",
            ),
            (
                json!({"Binds": ["/dir:/d:nocopy"]}),
                "nocopy applies to volumes only",
            ),
            (json!({"Binds": ["/dir:/d:ro,rw"]}), "invalid mode: ro,rw"),
            (json!({"VolumesFrom": ["a:nocopy"]}), "invalid mode: nocopy"),
            (
                json!({"Annotations": {"": "x"}}),
                "(HostConfig.Annotations)",
            ),
            (
                json!({"MemoryReservation": 1024}),
                "Minimum memory reservation",
            ),
            (json!({"OomScoreAdj": 1001}), "(HostConfig.OomScoreAdj)"),
            (
                json!({"NetworkMode": "container:"}),
                "(HostConfig.NetworkMode)",
            ),
            (json!({"SecurityOpt": ["fly"]}), "invalid --security-opt"),
            (json!({"ExtraHosts": ["db"]}), "bad format for add-host"),
            (json!({"PidMode": "mine"}), "HostConfig.PidMode"),
            (
                json!({"Devices": [{"PathOnHost": "/dev/null", "CgroupPermissions": "x"}]}),
                "invalid device mode",
            ),
            (
                json!({"DeviceCgroupRules": ["c 1"]}),
                "invalid device cgroup rule format",
            ),
            (json!({"CgroupParent": "/x/.."}), "invalid cgroup parent"),
            (
                json!({"CgroupnsMode": "mine"}),
                "invalid cgroup namespace mode: mine",
            ),
            (
                json!({"NetworkMode": "container:a", "Links": ["db"]}),
                "container type network can't be used with links",
            ),
            (
                json!({"NetworkMode": "host", "Links": ["db"]}),
                "host type networking can't be used with links",
            ),
            (
                json!({"NetworkMode": "container:a", "Dns": ["10.0.0.1"]}),
                "conflicting options: dns and the network mode",
            ),
        ] {
            let error = refused(host);
            assert!(error.contains(words), "{error}");
        }
    }

    #[test]
    fn the_cgroup_parent_option_accepts_a_path_or_a_systemd_slice() {
        for (asked, path) in [
            ("", ""),
            ("web", "/web"),
            ("/web//a/", "/web/a"),
            ("/", "/"),
            ("-.slice", "/"),
            ("web.slice", "/web.slice"),
            ("web-a-b.slice", "/web.slice/web-a.slice/web-a-b.slice"),
            ("x/web-a.slice", "/x/web-a.slice"),
        ] {
            assert_eq!(cgroup_parent(asked).unwrap(), path, "{asked}");
        }
    }

    #[test]
    fn container_creation_distinguishes_empty_values_from_omitted_values() {
        for (sent, expected) in [
            (json!(null), Entrypoint::Inherited),
            (json!([]), Entrypoint::Empty),
            (json!([""]), Entrypoint::Reset),
            (json!(""), Entrypoint::Reset),
        ] {
            let new = read(json!({"Image": "busybox", "Entrypoint": sent})).unwrap();
            assert_eq!((new.entrypoint, new.spec.command), (expected, Vec::new()));
        }
        let host = json!({"MemorySwappiness": 0, "MaskedPaths": [], "Init": false});
        let new = read(json!({"Image": "busybox", "StopTimeout": 0, "HostConfig": host})).unwrap();
        assert_eq!(new.spec.stop_grace, Duration::ZERO);
        assert_eq!(new.spec.init, Some(false));
        assert_eq!(new.host.limits.swappiness, Some(0));
        assert_eq!(new.host.masked_paths, Some(Vec::new()));
    }

    #[test]
    fn a_container_with_networking_disabled_joins_no_network() {
        let new = read(json!({"Image": "busybox", "NetworkDisabled": true})).unwrap();
        assert_eq!(new.network, NetworkChoice::None);
    }

    #[test]
    fn an_invalid_container_setting_is_named_in_the_error() {
        for (request, message) in [
            (
                json!({"Env": ["=x"]}),
                "invalid environment variable: \"=x\" (Env[0])",
            ),
            (
                json!({"Healthcheck": {"Retries": -1}}),
                "Retries in HealthConfig cannot be negative (Healthcheck.Retries)",
            ),
        ] {
            assert_eq!(read(request).unwrap_err().to_string(), message);
        }
    }
}
