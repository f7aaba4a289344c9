//! One container, with everything that is known of it.

use std::collections::BTreeMap;

use axum::{
    Extension,
    extract::{Path, State},
};
use shoal_engine::{EngineError, runtime::default_spec};

use super::{
    endpoints::{add_legacy_aliases, networks},
    links, mounts, network_mode,
    request::{is_privileged, profile, with_request},
    signed,
};
use crate::{
    convert,
    engine::{ContainerFiles, ContainerInfo, ContainerState, HealthResult},
    server::{
        Engine, body::Json, error::ApiResult, query::Query, routes::set, version::ApiVersion,
    },
    wire,
};

pub(crate) async fn inspect(
    State(engine): State<Engine>,
    Path(id): Path<String>,
    version: Option<Extension<ApiVersion>>,
    query: Query,
) -> ApiResult<Json<serde_json::Value>> {
    let container = &engine.any(&id).await?;
    let mut shown = details(container);
    if version.is_some_and(|version| version.minor < 45) {
        add_legacy_aliases(&mut shown.network_settings.networks, container);
    }
    if query.flag("size") {
        let size = engine.local.container_size(&container.id).await?;
        shown.size_rw = Some(signed(size.own));
        shown.size_root_fs = Some(signed(size.whole));
    }
    if let Some(files) = engine.local.container_files(container) {
        show_files(&mut shown, container, &files);
    }
    if let Ok(own) = engine.own() {
        let execs = own.execs_of(container.id);
        shown.exec_ids = Some(execs).filter(|execs| !execs.is_empty());
    }
    Ok(Json(with_request(shown, container)))
}

/// Inspects a linked container by the name `CONTAINER/ALIAS`.
pub(crate) async fn inspect_link(
    State(engine): State<Engine>,
    Path((owner, alias)): Path<(String, String)>,
    version: Option<Extension<ApiVersion>>,
    query: Query,
) -> ApiResult<Json<serde_json::Value>> {
    let containers = engine.local.containers().await?;
    let name = format!("/{owner}/{alias}");
    let mut linked = links::names(&containers).into_iter();
    let linked = linked.find(|(_, names)| names.contains(&name));
    let (id, _) = linked.ok_or_else(|| EngineError::NotFound(format!("{owner}/{alias}")))?;
    inspect(State(engine), Path(id), version, query).await
}

/// Docker's fields for people and programs that look into the files of a container from outside.
fn show_files(
    shown: &mut wire::ContainerInspect,
    container: &ContainerInfo,
    files: &ContainerFiles,
) {
    let text = |path: &std::path::Path| path.to_string_lossy().into_owned();
    let places = &files.places;
    if places.log.exists() {
        shown.log_path = text(&places.log);
    }
    shown.hostname_path = text(&places.etc.join("hostname"));
    shown.hosts_path = text(&places.etc.join("hosts"));
    shown.resolv_conf_path = text(&places.etc.join("resolv.conf"));
    let lower: Vec<String> = files.lower.iter().map(|path| text(path)).collect();
    let mut data = BTreeMap::from([
        ("LowerDir".to_owned(), lower.join(":")),
        ("UpperDir".to_owned(), text(&places.upper)),
        ("WorkDir".to_owned(), text(&places.work)),
    ]);
    // Its root is mounted for itself alone, and there while it runs.
    let merged = match container.pid {
        0 => String::new(),
        pid => {
            shown.network_settings.sandbox_key = format!("/proc/{pid}/ns/net");
            shown.network_settings.sandbox_id = container.id.to_string();
            format!("/proc/{pid}/root")
        }
    };
    data.insert("MergedDir".to_owned(), merged);
    shown.graph_driver.data = Some(data);
}

pub(super) fn details(container: &ContainerInfo) -> wire::ContainerInspect {
    let (path, args) = container.command.split_first().map_or_else(
        || (String::new(), Vec::new()),
        |(path, args)| (path.clone(), args.to_vec()),
    );
    let some = |list: &[String]| Some(list.to_vec()).filter(|l| !l.is_empty());
    let (spec, defaults) = (&container.spec, &container.defaults);
    let entrypoint = if spec.command.is_empty() {
        &defaults.entrypoint
    } else {
        &spec.command
    };
    let command = container.command.strip_prefix(&entrypoint[..]);
    let stop_signal = if spec.stop_signal.is_empty() {
        &defaults.stop_signal
    } else {
        &spec.stop_signal
    };
    let linux = default_spec()
        .linux()
        .clone()
        .filter(|_| !is_privileged(container));
    let linux = linux.as_ref();
    let ulimits = spec.ulimits.iter().map(convert::ulimit).collect();
    wire::ContainerInspect {
        id: container.id.to_string(),
        created: container.created.into(),
        path,
        args,
        state: state(container),
        image: container.image_id.clone(),
        name: format!("/{}", container.name),
        restart_count: container.restarts.into(),
        driver: "overlay2".to_owned(),
        platform: "linux".to_owned(),
        app_armor_profile: profile(container),
        host_config: wire::HostConfig {
            log_config: wire::LogConfig {
                kind: container.log.name.clone(),
                config: Some(container.log.options.clone()),
            },
            network_mode: network_mode(container),
            restart_policy: wire::RestartPolicyName {
                name: "no".to_owned(),
                maximum_retry_count: 0,
            },
            ipc_mode: "private".to_owned(),
            cgroupns_mode: "private".to_owned(),
            shm_size: 64 << 20,
            // The name that tools know for the usual one.
            runtime: "runc".to_owned(),
            init: spec.init,
            dns: spec.dns.nameservers.clone(),
            dns_options: spec.dns.options.clone(),
            dns_search: spec.dns.search.clone(),
            extra_hosts: some(&extra_hosts(&spec.hosts)),
            group_add: some(&spec.groups),
            oom_score_adj: spec.oom_score_adj.into(),
            sysctls: spec.sysctls.clone(),
            ulimits: Some(ulimits).filter(|all: &Vec<_>| !all.is_empty()),
            cap_add: some(&spec.cap_add),
            cap_drop: some(&spec.cap_drop),
            readonly_rootfs: spec.read_only,
            memory: signed(container.memory_bytes),
            memory_swap: match container.task {
                Some(_) => 0,
                None => signed(container.memory_bytes.saturating_mul(2)),
            },
            port_bindings: Some(BTreeMap::new()),
            devices: Some(Vec::new()),
            nano_cpus: signed(container.nano_cpus),
            pids_limit: (container.pids > 0).then(|| signed(container.pids)),
            masked_paths: linux.and_then(|linux| linux.masked_paths().clone()),
            readonly_paths: linux.and_then(|linux| linux.readonly_paths().clone()),
            ..wire::HostConfig::default()
        },
        graph_driver: wire::DriverData {
            data: None,
            name: "overlay2".to_owned(),
        },
        mounts: mounts(container),
        config: wire::ContainerConfig {
            hostname: container.hostname.clone(),
            user: container.user.clone(),
            exposed_ports: set(&defaults.exposed_ports),
            tty: spec.tty,
            open_stdin: spec.open_stdin,
            env: Some(container.env.clone()),
            cmd: some(command.unwrap_or(&container.command)),
            healthcheck: health_check(container),
            volumes: Some(set(&defaults.volumes)).filter(|volumes| !volumes.is_empty()),
            entrypoint: some(entrypoint),
            stop_signal: stop_signal.clone(),
            image: container.image.clone(),
            working_dir: container.working_dir.clone(),
            labels: Some(container.labels.clone()),
            ..wire::ContainerConfig::default()
        },
        network_settings: network_settings(container),
        ..wire::ContainerInspect::default()
    }
}

/// What the container leaves open is the image's.
fn health_check(container: &ContainerInfo) -> Option<wire::HealthConfig> {
    let both = [&container.spec.health, &container.defaults.health];
    let or = |own, of_image| if own == 0 { of_image } else { own };
    both.into_iter()
        .flatten()
        .map(convert::health_check)
        .reduce(|own, image| wire::HealthConfig {
            test: if own.test.is_empty() {
                image.test
            } else {
                own.test
            },
            interval: or(own.interval, image.interval),
            timeout: or(own.timeout, image.timeout),
            start_period: or(own.start_period, image.start_period),
            start_interval: or(own.start_interval, image.start_interval),
            retries: or(own.retries, image.retries),
        })
}

/// Lines of a hosts file, `IP name…`, as Docker's `name:IP`.
fn extra_hosts(lines: &[String]) -> Vec<String> {
    let mut hosts = Vec::new();
    for line in lines {
        let mut words = line.split_whitespace();
        let addr = words.next().unwrap_or_default();
        hosts.extend(words.map(|name| format!("{name}:{addr}")));
    }
    hosts
}

fn state(container: &ContainerInfo) -> wire::ContainerState {
    let is = |state| container.state == state;
    wire::ContainerState {
        status: container.state.as_str().to_owned(),
        running: is(ContainerState::Running)
            || is(ContainerState::Paused)
            || is(ContainerState::Restarting),
        paused: is(ContainerState::Paused),
        restarting: is(ContainerState::Restarting),
        oom_killed: container.oom_killed,
        dead: is(ContainerState::Dead),
        pid: container.pid,
        exit_code: container.exit_code,
        error: container.error.clone(),
        started_at: container.started_at.into(),
        finished_at: container.finished_at.into(),
        health: health(container),
    }
}

fn health(container: &ContainerInfo) -> Option<wire::ContainerHealth> {
    let status = container.health_status()?.to_owned();
    let Some(health) = &container.health else {
        return Some(wire::ContainerHealth {
            status,
            ..wire::ContainerHealth::default()
        });
    };
    let result = |result: &HealthResult| wire::HealthResult {
        start: result.start.into(),
        end: result.end.into(),
        exit_code: result.exit_code,
        output: result.output.clone(),
    };
    Some(wire::ContainerHealth {
        status,
        failing_streak: health.failing_streak,
        log: health.log.iter().map(result).collect(),
    })
}

fn network_settings(container: &ContainerInfo) -> wire::NetworkSettings {
    let mut ports: BTreeMap<String, Option<Vec<wire::PortBinding>>> = BTreeMap::new();
    // As in Docker, ports are only listed while a network can lead to them.
    let has_gateway = container.networks.iter().any(|n| n.gateway.is_some());
    for port in container
        .ports
        .iter()
        .filter(|_| has_gateway || container.task.is_some())
    {
        let bindings = ports
            .entry(format!("{}/{}", port.container, port.protocol))
            .or_default();
        if let Some((addr, number)) = port.host {
            bindings.get_or_insert_default().push(wire::PortBinding {
                host_ip: addr.to_string(),
                host_port: number.to_string(),
            });
        }
    }
    let networks = networks(container);
    // Older tools look here, and mean this network alone.
    let bridge = networks.get("bridge").cloned().unwrap_or_default();
    wire::NetworkSettings {
        ports,
        networks,
        endpoint_id: bridge.endpoint_id,
        gateway: bridge.gateway,
        ip_address: bridge.ip_address,
        ip_prefix_len: bridge.ip_prefix_len,
        mac_address: bridge.mac_address,
        ..wire::NetworkSettings::default()
    }
}
