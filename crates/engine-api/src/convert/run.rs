//! Docker's request for a container into what the engine makes of it.
//!
//! What cannot be done is refused by the name of its field; nothing is left out in silence.

mod connections;
mod cpuset;
mod devices;
mod mounts;
mod security;
mod warnings;

use std::{net::IpAddr, time::Duration};

use shoal_engine::{
    NetworkChoice, NewContainer,
    blueprint::{DeviceWeight, HostLimits, HostOptions, Share, Throttle, ThrottleKind},
    own::RestartPolicy,
};
use shoal_types::spec::{ContainerSpec, DnsConfig, LogDriver, Privileges, Resources};

pub(crate) use self::{connections::wish, warnings::warnings};
use self::{
    connections::{agree, exposed, links, mac_address, network, ports},
    devices::{device_rules, devices, named_devices},
    mounts::{mounts, volumes_from},
    security::Security,
};
use super::{
    Result, SpecError, check_container,
    container::{environment, health_check, oom_score, ulimit},
    only_empty,
};
use crate::wire;

/// Docker's least memory for a container.
const LEAST_MEMORY: i64 = 6 << 20;

/// `config` and `more` are two halves of one body.
pub(crate) fn new_container(
    name: &str,
    config: wire::ContainerConfig,
    more: wire::ContainerCreate,
) -> Result<NewContainer> {
    let mut request = document(&config);
    request.extend(document(&more));
    let host = more.host_config;
    refuse(&host)?;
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
    agree(&config, &host)?;
    let security = Security::parse(host.security_opt.as_deref().unwrap_or_default())?;
    if uts == Share::Host && !config.hostname.is_empty() {
        let message = "conflicting options: hostname and the UTS mode";
        return Err(SpecError::invalid("Hostname", message));
    }
    let links = links(host.links.iter().flatten());
    let mut network = network(&host.network_mode, more.networking_config)?;
    if let (NetworkChoice::Own(wishes), mac) = (&mut network, &more.mac_address)
        && !mac.is_empty()
        && let Some(first) = wishes.first_mut()
    {
        first.mac = Some(mac_address(mac, "MacAddress")?);
    }
    Ok(NewContainer {
        name: name.to_owned(),
        mounts: mounts(&config, &host)?,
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
            shm_bytes: u64::try_from(host.shm_size).map_err(|_| {
                SpecError::invalid("HostConfig.ShmSize", "SHM size can not be less than 0")
            })?,
            without_shm: host.ipc_mode == "none",
            cgroup_parent: cgroup_parent(&host.cgroup_parent)?,
            writable_cgroups: security.writable_cgroups,
            apparmor: security.apparmor,
            domainname: config.domainname.clone(),
            runtime: host.runtime.clone(),
            annotations: host.annotations.clone().into_iter().collect(),
            stdin_once: config.stdin_once,
            masked_paths: host.masked_paths.clone(),
            readonly_paths: host.readonly_paths.clone(),
            limits: host_limits,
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
        spec: spec(config, host, security.privileges)?,
        request: request.into(),
    })
}

/// What tools read back: every field, by Docker's names for them.
pub(crate) fn document(
    object: &impl serde::Serialize,
) -> serde_json::Map<String, serde_json::Value> {
    match serde_json::to_value(object) {
        Ok(serde_json::Value::Object(fields)) => fields,
        _ => unreachable!("wire types are objects with text keys"),
    }
}

/// Less than nothing is for ever.
fn stop_grace(seconds: Option<i64>) -> Duration {
    const FOR_EVER: u64 = 100 * 365 * 86_400;
    Duration::from_secs(u64::try_from(seconds.unwrap_or(10)).unwrap_or(FOR_EVER))
}

fn spec(
    config: wire::ContainerConfig,
    host: wire::HostConfig,
    privileges: Privileges,
) -> Result<ContainerSpec> {
    let (command, args) = command(config.entrypoint, config.cmd.unwrap_or_default());
    if config
        .domainname
        .contains(|c: char| c.is_whitespace() || c.is_control())
    {
        return Err(SpecError::invalid(
            "Domainname",
            "holds a blank or a control character",
        ));
    }
    let spec = ContainerSpec {
        labels: config.labels.unwrap_or_default(),
        command,
        args,
        hostname: config.hostname,
        env: environment(config.env.unwrap_or_default())?,
        dir: config.working_dir,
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

/// An entrypoint of one empty word takes the image's away, and leaves nothing in its place.
fn command(entrypoint: Option<Vec<String>>, cmd: Vec<String>) -> (Vec<String>, Vec<String>) {
    match entrypoint {
        // Given, and nothing: the image's does not count either.
        Some(words) if words.is_empty() || words == [""] => (cmd, Vec::new()),
        words => (words.unwrap_or_default(), cmd),
    }
}

/// What Docker has and Shoal has not.
fn refuse(host: &wire::HostConfig) -> Result<()> {
    let field = |name: &str| format!("HostConfig.{name}");
    if !matches!(host.userns_mode.as_str(), "" | "host") {
        let message = "containers share the users of their host";
        return Err(SpecError::unsupported(field("UsernsMode"), message));
    }
    if !matches!(host.isolation.as_str(), "" | "default") {
        let message = format!("{} is for Windows containers", host.isolation);
        return Err(SpecError::unsupported(field("Isolation"), message));
    }
    only_empty(
        &host.storage_opt,
        &field("StorageOpt"),
        "the size of a container's own files cannot be limited",
    )?;
    let realtime = "realtime scheduling is not limited";
    only_empty(
        &host.cpu_realtime_period,
        &field("CpuRealtimePeriod"),
        realtime,
    )?;
    only_empty(
        &host.cpu_realtime_runtime,
        &field("CpuRealtimeRuntime"),
        realtime,
    )
}

/// The parent of the container's cgroups as a path from the roots of the trees; empty: none was asked for.
fn cgroup_parent(text: &str) -> Result<String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    let names = text.split('/').filter(|name| !matches!(*name, "" | "."));
    let names: Vec<&str> = names.collect();
    if names.contains(&"..") || text.contains('\0') {
        let message = format!("invalid cgroup parent {text:?}: name a path without \"..\"");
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

/// What a container may use, and what is kept for it.
pub(crate) fn limits(host: &wire::HostConfig) -> Result<(Resources, Resources, HostLimits)> {
    let invalid =
        |name: &str, message: &str| Err(SpecError::invalid(format!("HostConfig.{name}"), message));
    let count = |value: i64, name: &str| {
        u64::try_from(value)
            .map_err(|_| SpecError::invalid(format!("HostConfig.{name}"), "it cannot be negative"))
    };
    let (memory, swap) = (host.memory, host.memory_swap);
    if memory != 0 && memory < LEAST_MEMORY {
        return invalid("Memory", "Minimum memory limit allowed is 6MB");
    }
    if memory > 0 && swap > 0 && swap < memory {
        let message = "Minimum memoryswap limit should be larger than memory limit, see usage";
        return invalid("MemorySwap", message);
    }
    if memory == 0 && swap > 0 {
        let message =
            "You should always set the Memory limit when using Memoryswap limit, see usage";
        return invalid("MemorySwap", message);
    }
    if memory > 0 && host.memory_reservation > memory {
        let message =
            "Minimum memory limit can not be less than memory reservation limit, see usage";
        return invalid("MemoryReservation", message);
    }
    let swappiness = host.memory_swappiness.filter(|value| *value != -1);
    if swappiness.is_some_and(|value| !(0..=100).contains(&value)) {
        return invalid("MemorySwappiness", "valid memory swappiness range is 0-100");
    }
    if host.nano_cpus > 0 && (host.cpu_period > 0 || host.cpu_quota > 0) {
        let message = "Conflicting options: Nano CPUs and CPU Period or Quota cannot both be set.";
        return invalid("NanoCpus", message);
    }
    let processors = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let most = i64::try_from(processors)
        .unwrap_or(i64::MAX)
        .saturating_mul(1_000_000_000);
    if host.nano_cpus < 0 || host.nano_cpus > most {
        let message = format!(
            "range of CPUs is from 0.01 to {processors}.00, as there are only {processors} CPUs available"
        );
        return invalid("NanoCpus", &message);
    }
    if host.cpu_period != 0 && !(1_000..=1_000_000).contains(&host.cpu_period) {
        let message =
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)";
        return invalid("CpuPeriod", message);
    }
    if host.cpu_quota > 0 && host.cpu_quota < 1000 {
        let message = "CPU cfs quota can not be less than 1ms (i.e. 1000)";
        return invalid("CpuQuota", message);
    }
    if host.blkio_weight != 0 && !(10..=1000).contains(&host.blkio_weight) {
        return invalid("BlkioWeight", "Range of blkio weight is from 10 to 1000");
    }
    cpuset::check(host)?;
    let limits = Resources {
        nano_cpus: count(host.nano_cpus, "NanoCpus")?,
        memory_bytes: count(memory, "Memory")?,
        // Docker's older and newer words for "no limit".
        pids: host
            .pids_limit
            .and_then(|pids| u64::try_from(pids).ok())
            .unwrap_or(0),
        generic: Vec::new(),
    };
    let reservations = Resources {
        memory_bytes: count(host.memory_reservation, "MemoryReservation")?,
        ..Resources::default()
    };
    let host_limits = HostLimits {
        // As much swap as memory, unless said otherwise.
        memory_and_swap: if memory > 0 && swap == 0 {
            memory.saturating_mul(2)
        } else {
            swap
        },
        swappiness: swappiness.and_then(|value| u64::try_from(value).ok()),
        never_oom_killed: host.oom_kill_disable.unwrap_or(false),
        cpu_shares: count(host.cpu_shares, "CpuShares")?,
        cpu_period: count(host.cpu_period, "CpuPeriod")?,
        cpu_quota: host.cpu_quota,
        cpuset_cpus: host.cpuset_cpus.clone(),
        cpuset_mems: host.cpuset_mems.clone(),
        blkio_weight: host.blkio_weight,
        device_weights: weights(host)?,
        throttles: throttles(host),
    };
    Ok((limits, reservations, host_limits))
}

fn weights(host: &wire::HostConfig) -> Result<Vec<DeviceWeight>> {
    let all = host.blkio_weight_device.iter().flatten();
    all.map(|device| {
        if device.weight != 0 && !(10..=1000).contains(&device.weight) {
            let message = "Range of blkio weight is from 10 to 1000";
            return Err(SpecError::invalid("HostConfig.BlkioWeightDevice", message));
        }
        Ok(DeviceWeight {
            device: device.path.clone().into(),
            weight: device.weight,
        })
    })
    .collect()
}

fn throttles(host: &wire::HostConfig) -> Vec<Throttle> {
    let all = [
        (&host.blkio_read_bps, ThrottleKind::ReadBytes),
        (&host.blkio_write_bps, ThrottleKind::WriteBytes),
        (&host.blkio_read_iops, ThrottleKind::ReadOperations),
        (&host.blkio_write_iops, ThrottleKind::WriteOperations),
    ];
    let of = |(devices, kind): (&Option<Vec<wire::ThrottleDevice>>, ThrottleKind)| {
        let devices = devices.clone().unwrap_or_default().into_iter();
        devices
            .map(|device| Throttle {
                device: device.path.into(),
                kind,
                rate: device.rate,
            })
            .collect::<Vec<_>>()
    };
    all.into_iter().flat_map(of).collect()
}

/// Whose namespace a mode means; with the name of the container that it names.
fn share(mode: &str, field: &str) -> Result<(Share, Option<String>)> {
    if let Some(other) = mode.strip_prefix("container:") {
        return Ok((Share::Own, Some(other.to_owned())));
    }
    match mode {
        "" | "private" | "shareable" | "none" => Ok((Share::Own, None)),
        "host" => Ok((Share::Host, None)),
        other => {
            let message = format!("invalid mode: {other:?}; there are host and container:NAME");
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
        Err(error) => Err(SpecError::invalid(
            "HostConfig.LogConfig",
            error.to_string(),
        )),
    }
}

/// Docker's `NAME:ADDRESS` as a line of a hosts file.
fn hosts(extra: &[String]) -> Result<Vec<String>> {
    let line = |text: &String| {
        let invalid = || {
            let message = format!("bad format for add-host: {text:?}");
            SpecError::invalid("HostConfig.ExtraHosts", message)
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
    fn a_request_of_the_command_line_is_read_as_it_is_meant() {
        let new = read(json!({
            "Image": "busybox", "Cmd": ["echo", "hi"], "Entrypoint": null, "Env": ["A=b"],
            "ExposedPorts": {"80/tcp": {}}, "Volumes": {"/own": {}}, "StopTimeout": 3,
            "HostConfig": {
                "Binds": ["/srv:/data:ro", "cache:/cache"], "Memory": 67_108_864,
                "NetworkMode": "back", "MemorySwappiness": -1, "PidsLimit": 0,
                "PortBindings": {"53/udp": [], "80/tcp": [
                    {"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"},
                    {"HostIp": "127.0.0.1", "HostPort": "8081"}, {"HostIp": "::1", "HostPort": "8081"}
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
        assert_eq!(targets, ["/data", "/cache", "/t", "/own"]);
        assert!(new.mounts[0].read_only);
        let NetworkChoice::Own(wishes) = &new.network else {
            panic!("{:?}", new.network)
        };
        assert_eq!(
            (wishes[0].network.as_str(), &wishes[0].aliases[..]),
            ("back", &["web".to_owned()][..])
        );
        let port = |p: &shoal_engine::blueprint::PortBinding| {
            (p.target, p.published, p.host_ip.map(|ip| ip.to_string()))
        };
        let ports: Vec<_> = new.ports.iter().map(port).collect();
        let own = |ip: &str| Some(ip.to_owned());
        let (all, v4, v6) = ((80, 8080, None), own("127.0.0.1"), own("::1"));
        assert_eq!(ports, [(53, 0, None), all, (80, 8081, v4), (80, 8081, v6)]);
    }

    #[test]
    fn what_cannot_be_is_refused_by_field_in_dockers_words() {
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
    fn a_cgroup_parent_is_a_path_or_a_slice() {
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
    fn an_empty_entrypoint_leaves_the_command_alone() {
        let words = |words: &[&str]| {
            words
                .iter()
                .map(|word| (*word).to_owned())
                .collect::<Vec<_>>()
        };
        assert_eq!(
            command(Some(words(&[""])), words(&["a", "b"])),
            (words(&["a", "b"]), Vec::new())
        );
        assert_eq!(command(None, words(&["a"])), (Vec::new(), words(&["a"])));
    }
}
