//! Converts the flags of `run`, `create` and `update` to the requests that Docker's client sends for them.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use shoal_api_types::wire::{
    ContainerConfig, ContainerCreate, Empty, HealthConfig, HostConfig, LogConfig, Map,
    NetworkingConfig,
};
use shoal_project::model::spec;

use super::{
    args::{ContainerFlags, HealthFlags, IsolationFlags, LimitFlags},
    networks::{Ports, endpoints},
};
use crate::{
    opts::{
        BadValue, Device, Ulimit, Volume,
        isolation::{self, shared},
        list::{self, non_empty},
        restart,
    },
    service::no_healthcheck,
};

type Result<T> = std::result::Result<T, BadValue>;

/// The two parts of the body of `POST /containers/create`.
pub(super) struct CreateRequest {
    pub(super) config: ContainerConfig,
    pub(super) rest: ContainerCreate,
}

/// `proxies` are environment variables from the user's configuration. `window` is the height and width of the terminal.
pub(super) fn create(
    flags: &ContainerFlags,
    proxies: Vec<String>,
    window: [u16; 2],
) -> Result<CreateRequest> {
    let ports = Ports::of(&flags.network)?;
    let (anonymous_volumes, binds) = volumes(&flags.storage.volume)?;
    let endpoints_config = endpoints(&flags.network)?;
    let attached = |stream: &str| flags.attach.iter().any(|given| given == stream);
    let (image, command) = flags
        .words
        .split_first()
        .expect("the image is a required argument");
    let config = ContainerConfig {
        hostname: text(&flags.hostname),
        domainname: text(&flags.domainname),
        user: text(&flags.user),
        attach_stdin: flags.interactive || attached("stdin"),
        attach_stdout: flags.attach.is_empty() || attached("stdout"),
        attach_stderr: flags.attach.is_empty() || attached("stderr"),
        exposed_ports: ports.exposed,
        tty: flags.tty,
        open_stdin: flags.interactive,
        stdin_once: flags.interactive,
        env: non_empty(&environment(flags, proxies)?),
        cmd: non_empty(command),
        image: image.clone(),
        volumes: Some(anonymous_volumes),
        working_dir: text(&flags.workdir),
        entrypoint: flags.entrypoint.clone().map(|program| vec![program]),
        labels: Some(labels(flags)?),
        healthcheck: health(&flags.health)?,
        stop_signal: text(&flags.stop_signal),
        stop_timeout: flags.stop_timeout,
        ..ContainerConfig::default()
    };
    let network = flags.network.network.first();
    let host = HostConfig {
        binds: non_empty(&binds),
        port_bindings: Some(ports.bindings),
        network_mode: network.map_or("default", |first| &first.target).to_owned(),
        console_size: window,
        ..limits(&flags.limits)
    };
    let host = with_resources(host, flags)?;
    let host = with_settings(host, flags)?;
    let rest = ContainerCreate {
        host_config: with_isolation(host, &flags.isolation)?,
        networking_config: NetworkingConfig { endpoints_config },
        ..ContainerCreate::default()
    };
    Ok(CreateRequest { config, rest })
}

/// The daemon leaves a limit unchanged if it is zero or `null`.
pub(super) fn update(flags: &LimitFlags, policy: &str) -> Result<HostConfig> {
    Ok(HostConfig {
        pids_limit: flags.pids_limit.filter(|limit| *limit != 0),
        restart_policy: restart::policy(policy)?,
        ..limits(flags)
    })
}

fn text(flag: &Option<String>) -> String {
    flag.clone().unwrap_or_default()
}

fn number(flag: Option<impl Into<i64>>) -> i64 {
    flag.map_or(0, Into::into)
}

/// `--env` overrides the proxy variables, and both override `--env-file`.
fn environment(flags: &ContainerFlags, proxies: Vec<String>) -> Result<Vec<String>> {
    let mut given: Vec<String> = Vec::new();
    for variable in proxies.into_iter().chain(flags.env.iter().cloned()) {
        given.retain(|other| list::key(other) != list::key(&variable));
        given.push(variable);
    }
    Ok([list::env_files(&flags.env_file)?, given].concat())
}

fn labels(flags: &ContainerFlags) -> Result<Map> {
    let mut labels = Vec::new();
    for path in &flags.label_file {
        labels.extend(list::label_file(path)?);
    }
    labels.extend(flags.label.iter().cloned());
    Ok(list::pairs(&labels))
}

fn health(flags: &HealthFlags) -> Result<Option<HealthConfig>> {
    let command = flags
        .health_cmd
        .clone()
        .filter(|command| !command.is_empty());
    let check = HealthConfig {
        test: command.map_or_else(Vec::new, |command| vec!["CMD-SHELL".into(), command]),
        interval: number(flags.health_interval),
        timeout: number(flags.health_timeout),
        start_period: number(flags.health_start_period),
        start_interval: number(flags.health_start_interval),
        retries: number(flags.health_retries),
    };
    if check == HealthConfig::default() {
        return Ok(flags.no_healthcheck.then(no_healthcheck));
    }
    if flags.no_healthcheck {
        return Err(BadValue::new(
            "--no-healthcheck conflicts with --health-* options",
        ));
    }
    let numbers = [
        ("interval", check.interval),
        ("timeout", check.timeout),
        ("start-period", check.start_period),
        ("start-interval", check.start_interval),
        ("retries", check.retries),
    ];
    match numbers.iter().find(|(_, value)| *value < 0) {
        Some((flag, _)) => Err(BadValue::new(format!("--health-{flag} cannot be negative"))),
        None => Ok(Some(check)),
    }
}

/// Splits `--volume` flags into anonymous volumes and binds. Only the former are part of the config, which `commit` preserves.
fn volumes(flags: &[String]) -> Result<(BTreeMap<String, Empty>, Vec<String>)> {
    let (mut anonymous, mut binds) = (BTreeMap::new(), Vec::new());
    for text in flags {
        match text.parse()? {
            Volume::Anonymous(target) => {
                anonymous.insert(target, Empty {});
            }
            Volume::Bind(bind) if binds.contains(&bind) => {}
            Volume::Bind(bind) => binds.push(bind),
        }
    }
    Ok((anonymous, binds))
}

/// The limits that `update` can change.
fn limits(flags: &LimitFlags) -> HostConfig {
    HostConfig {
        cpu_shares: number(flags.cpu_shares),
        memory: number(flags.memory),
        nano_cpus: number(flags.cpus),
        blkio_weight: flags.blkio_weight.unwrap_or(0),
        cpu_period: number(flags.cpu_period),
        cpu_quota: number(flags.cpu_quota),
        cpu_realtime_period: number(flags.cpu_rt_period),
        cpu_realtime_runtime: number(flags.cpu_rt_runtime),
        cpuset_cpus: text(&flags.cpuset_cpus),
        cpuset_mems: text(&flags.cpuset_mems),
        memory_reservation: number(flags.memory_reservation),
        memory_swap: number(flags.memory_swap),
        pids_limit: Some(number(flags.pids_limit)),
        ..HostConfig::default()
    }
}

/// Adds the devices, and the limits that `update` cannot change.
fn with_resources(host: HostConfig, flags: &ContainerFlags) -> Result<HostConfig> {
    let (fixed, devices) = (&flags.fixed, &flags.devices);
    if !(-1..=100).contains(&fixed.memory_swappiness) {
        return Err(BadValue::new(format!(
            "invalid value: {}. Valid memory swappiness range is 0-100",
            fixed.memory_swappiness
        )));
    }
    let (mut files, mut cdi_names) = (Vec::new(), Vec::new());
    for text in &devices.device {
        match text.parse()? {
            Device::File(file) => files.push(file),
            Device::Named(name) => cdi_names.push(name),
        }
    }
    let mut requests = devices.gpus.clone();
    if !cdi_names.is_empty() {
        requests.push(json!({
            "Driver": "cdi", "Count": 0, "DeviceIDs": cdi_names, "Capabilities": null, "Options": null,
        }));
    }
    Ok(HostConfig {
        blkio_weight_device: Some(devices.blkio_weight_device.clone()),
        blkio_read_bps: Some(devices.device_read_bps.clone()),
        blkio_write_bps: Some(devices.device_write_bps.clone()),
        blkio_read_iops: Some(devices.device_read_iops.clone()),
        blkio_write_iops: Some(devices.device_write_iops.clone()),
        devices: Some(files),
        device_cgroup_rules: non_empty(&devices.device_cgroup_rule),
        device_requests: non_empty(&requests),
        memory_swappiness: Some(fixed.memory_swappiness),
        oom_kill_disable: Some(fixed.oom_kill_disable),
        oom_score_adj: number(fixed.oom_score_adj),
        shm_size: number(fixed.shm_size),
        ulimits: Some(fixed.ulimit.iter().map(Ulimit::to_wire).collect()),
        cpu_count: number(fixed.cpu_count),
        cpu_percent: number(fixed.cpu_percent),
        io_maximum_iops: fixed.io_maxiops.unwrap_or(0),
        io_maximum_bandwidth: number(fixed.io_maxbandwidth).cast_unsigned(),
        ..host
    })
}

/// Adds the restart policy, logging, name resolution and storage settings.
fn with_settings(host: HostConfig, flags: &ContainerFlags) -> Result<HostConfig> {
    let (network, storage) = (&flags.network, &flags.storage);
    let restart_policy = restart::policy(&flags.restart)?;
    if flags.rm && !matches!(restart_policy.name.as_str(), "" | "no") {
        return Err(BadValue::new(
            "conflicting options: cannot specify both --restart and --rm",
        ));
    }
    if flags.log_driver.as_deref() == Some("none") && !flags.log_opt.is_empty() {
        return Err(BadValue::new("invalid logging opts for driver none"));
    }
    if storage
        .storage_opt
        .iter()
        .any(|option| !option.contains('='))
    {
        return Err(BadValue::new("invalid storage option"));
    }
    let tmpfs = storage.tmpfs.iter().map(|text| {
        let (target, options) = text.split_once(':').unwrap_or((text, ""));
        (target.to_owned(), options.to_owned())
    });
    Ok(HostConfig {
        container_id_file: flags
            .cidfile
            .clone()
            .unwrap_or_default()
            .display()
            .to_string(),
        log_config: LogConfig {
            kind: text(&flags.log_driver),
            config: Some(list::pairs(&flags.log_opt)),
        },
        restart_policy,
        auto_remove: flags.rm,
        init: flags.init,
        annotations: list::pairs(&flags.annotation),
        dns: network.dns.clone(),
        dns_options: network.dns_option.clone(),
        dns_search: network.dns_search.clone(),
        extra_hosts: non_empty(&network.add_host),
        links: non_empty(&network.link),
        publish_all_ports: network.publish_all,
        volume_driver: text(&storage.volume_driver),
        volumes_from: non_empty(&storage.volumes_from),
        mounts: storage.mount.iter().map(|mount| mount.0.clone()).collect(),
        tmpfs: tmpfs.collect(),
        storage_opt: list::pairs(&storage.storage_opt),
        ..host
    })
}

fn with_isolation(host: HostConfig, flags: &IsolationFlags) -> Result<HostConfig> {
    let security = isolation::security(&flags.security_opt)?;
    let capabilities = |names: &[String]| {
        let names: BTreeSet<String> = names.iter().map(|name| spec::capability(name)).collect();
        non_empty(&Vec::from_iter(names))
    };
    Ok(HostConfig {
        cap_add: capabilities(&flags.cap_add),
        cap_drop: capabilities(&flags.cap_drop),
        cgroup_parent: text(&flags.cgroup_parent),
        cgroupns_mode: shared(
            &text(&flags.cgroupns),
            &["host", "private"],
            "cgroupns",
            "CGROUP",
        )?,
        group_add: non_empty(&flags.group_add),
        ipc_mode: text(&flags.ipc),
        isolation: text(&flags.technology),
        pid_mode: shared(&text(&flags.pid), &["host", "container:NAME"], "pid", "PID")?,
        privileged: flags.privileged,
        readonly_rootfs: flags.read_only,
        security_opt: (!flags.security_opt.is_empty()).then_some(security.options),
        uts_mode: shared(&text(&flags.uts), &["host"], "uts", "UTS")?,
        userns_mode: shared(&text(&flags.userns), &["host"], "userns", "USER")?,
        masked_paths: security.has_system_paths.then(Vec::new),
        readonly_paths: security.has_system_paths.then(Vec::new),
        sysctls: list::pairs(&flags.sysctl),
        runtime: text(&flags.runtime),
        ..host
    })
}
