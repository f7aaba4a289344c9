//! `GET /containers/{id}/json`.

use std::collections::BTreeMap;

use axum::extract::Path;
use shoal_api_types::convert::signed;
use shoal_engine::{
    EngineError, Selection, Snapshot,
    container::health::Probe,
    runtime::{StorageDriver, default_spec},
    standalone::Status,
};
use shoal_types::Timestamp;

use super::{
    endpoints::{add_legacy_aliases, network_mode, networks},
    links,
    list::sizes,
    mounts::mounts,
    ports::ports,
    request::{is_privileged, profile, with_request},
};
use crate::{
    convert::{self, set},
    server::{
        access::{auth::Caller, redact},
        backend::Backend,
        body::Json,
        error::ApiResult,
        query::Query,
        version::ApiVersion,
    },
    wire,
};

pub(crate) async fn inspect(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Json<serde_json::Value>> {
    let container = &backend.engine.inspect(&id).await?;
    let mut shown = details(&backend, container);
    if version.minor < 45 {
        add_legacy_aliases(&mut shown.network_settings.networks, container);
    }
    if query.flag("size") {
        let (layer, total) = sizes(&backend, container).await?;
        (shown.size_rw, shown.size_root_fs) = (Some(layer), Some(total));
    }
    show_files(&mut shown, &backend, container);
    shown.exec_ids =
        Some(backend.engine.execs_of(container.id())).filter(|execs| !execs.is_empty());
    if !caller.sees_secrets() {
        redact::container(&caller, &mut shown);
        return Ok(Json(wire::json::to_value(&shown)));
    }
    Ok(Json(with_request(shown, container)))
}

/// Inspects a linked container by the name `CONTAINER/ALIAS`.
pub(crate) async fn inspect_link(
    backend: Backend,
    caller: Caller,
    Path((owner, alias)): Path<(String, String)>,
    version: ApiVersion,
    query: Query,
) -> ApiResult<Json<serde_json::Value>> {
    let containers = backend.engine.containers(Selection::Active).await?;
    let name = format!("/{owner}/{alias}");
    let mut linked = links::names(&backend, &containers).into_iter();
    let linked = linked.find(|(_, names)| names.contains(&name));
    let (id, _) = linked.ok_or_else(|| EngineError::NotFound(format!("{owner}/{alias}")))?;
    inspect(backend, caller, Path(id), version, query).await
}

/// Fills in the host paths of the container's files.
fn show_files(shown: &mut wire::ContainerInspect, backend: &Backend, container: &Snapshot) {
    let text = |path: &std::path::Path| path.to_string_lossy().into_owned();
    let places = backend.engine.runtime().places(container.id().as_str());
    if places.log.exists() {
        shown.log_path = text(&places.log);
    }
    let shared = backend
        .engine
        .shared_files(container.desired.blueprint.network);
    let etc = |name: &str| match shared.iter().find(|file| file.name == name) {
        Some(file) => text(&file.source),
        None => text(&places.etc.join(name)),
    };
    shown.hostname_path = etc("hostname");
    shown.hosts_path = etc("hosts");
    shown.resolv_conf_path = etc("resolv.conf");
    let layers = backend.engine.images().layers_dir();
    let lower = container.image.iter().flat_map(|image| &image.lower);
    let lower: Vec<String> = lower.map(|layer| text(&layers.join(layer))).collect();
    let mut data = BTreeMap::from([
        ("LowerDir".to_owned(), lower.join(":")),
        ("UpperDir".to_owned(), text(&places.upper)),
        ("WorkDir".to_owned(), text(&places.work)),
    ]);
    // The root is mounted only in the container's namespace, and only while it runs.
    let merged = match container.observed.pid {
        0 => String::new(),
        pid => {
            shown.network_settings.sandbox_key = format!("/proc/{pid}/ns/net");
            shown.network_settings.sandbox_id = container.id().to_string();
            format!("/proc/{pid}/root")
        }
    };
    data.insert("MergedDir".to_owned(), merged);
    if backend.engine.runtime().storage_driver() == StorageDriver::Overlay {
        shown.graph_driver.data = Some(data);
    }
}

pub(super) fn details(backend: &Backend, container: &Snapshot) -> wire::ContainerInspect {
    let mut command = container.command().into_iter();
    let (path, args) = (command.next().unwrap_or_default(), command.collect());
    let some = |list: &[String]| Some(list.to_vec()).filter(|l| !l.is_empty());
    let (spec, defaults) = (container.spec(), container.image_config());
    let limits = &container.desired.blueprint.limits;
    let networks = networks(backend, container);
    let linux = default_spec()
        .linux()
        .clone()
        .filter(|_| !is_privileged(container));
    let linux = linux.as_ref();
    let ulimits = backend.engine.defaults().ulimits_for(&spec.ulimits);
    let ulimits = ulimits.iter().map(convert::ulimit).collect();
    let storage = backend.engine.runtime().storage_driver().name();
    wire::ContainerInspect {
        id: container.id().to_string(),
        created: container.desired.created.into(),
        path,
        args,
        state: state(container),
        image: container.desired.image_id.clone(),
        name: format!("/{}", container.name()),
        restart_count: container.observed.run.restarts.into(),
        driver: storage.to_owned(),
        platform: "linux".to_owned(),
        app_armor_profile: profile(container),
        host_config: wire::HostConfig {
            log_config: wire::LogConfig {
                kind: container.log.name.clone(),
                config: Some(container.log.options.clone()),
            },
            network_mode: network_mode(container, &networks),
            restart_policy: wire::RestartPolicyName {
                name: "no".to_owned(),
                maximum_retry_count: 0,
            },
            ipc_mode: "private".to_owned(),
            cgroupns_mode: "private".to_owned(),
            shm_size: 64 << 20,
            // Tools expect this name for the default runtime.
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
            memory: signed(limits.memory_bytes),
            memory_swap: if container.is_managed {
                0
            } else {
                signed(limits.memory_bytes.saturating_mul(2))
            },
            port_bindings: Some(BTreeMap::new()),
            devices: Some(Vec::new()),
            nano_cpus: signed(limits.nano_cpus),
            pids_limit: (limits.pids > 0).then(|| signed(limits.pids)),
            masked_paths: linux.and_then(|linux| linux.masked_paths().clone()),
            readonly_paths: linux.and_then(|linux| linux.readonly_paths().clone()),
            ..wire::HostConfig::default()
        },
        graph_driver: wire::DriverData {
            data: None,
            name: storage.to_owned(),
        },
        mounts: mounts(backend, container),
        config: wire::ContainerConfig {
            hostname: container.hostname.clone(),
            user: container.user(),
            exposed_ports: set(defaults.exposed_ports().as_deref().unwrap_or_default()),
            tty: spec.tty,
            open_stdin: spec.open_stdin,
            env: Some(container.env()),
            cmd: some(container.args()),
            healthcheck: health_check(container),
            volumes: Some(set(defaults.volumes().as_deref().unwrap_or_default()))
                .filter(|volumes| !volumes.is_empty()),
            entrypoint: some(container.entrypoint()),
            stop_signal: container.stop_signal(),
            image: spec.image.clone(),
            working_dir: container.working_dir(),
            labels: Some(container.labels()),
            ..wire::ContainerConfig::default()
        },
        network_settings: network_settings(container, networks.into_iter().collect()),
        ..wire::ContainerInspect::default()
    }
}

/// Merges the container's health check over the image's.
fn health_check(container: &Snapshot) -> Option<wire::HealthConfig> {
    let own = container.spec().health.as_ref().map(convert::health_check);
    let both = [
        own,
        container
            .image
            .as_deref()
            .and_then(convert::image_health_check),
    ];
    let or = |own, of_image| if own == 0 { of_image } else { own };
    both.into_iter()
        .flatten()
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

/// Converts lines of a hosts file (`IP name…`) to Docker's `name:IP`.
fn extra_hosts(lines: &[String]) -> Vec<String> {
    let mut hosts = Vec::new();
    for line in lines {
        let mut words = line.split_whitespace();
        let addr = words.next().unwrap_or_default();
        hosts.extend(words.map(|name| format!("{name}:{addr}")));
    }
    hosts
}

fn state(container: &Snapshot) -> wire::ContainerState {
    let (status, run) = (container.status(), &container.observed.run);
    let end = run.end.clone().unwrap_or_default();
    wire::ContainerState {
        status: status.as_str().into(),
        running: status.is_active(),
        paused: status == Status::Paused,
        restarting: status == Status::Restarting,
        oom_killed: end.oom_killed,
        dead: false,
        pid: container.observed.pid,
        exit_code: end.code,
        error: end.error,
        started_at: run.started.unwrap_or(Timestamp::EPOCH).into(),
        finished_at: end.at.into(),
        health: health(container),
    }
}

fn health(container: &Snapshot) -> Option<wire::ContainerHealth> {
    let status = container.health_status()?.as_str().into();
    let health = container.observed.health.as_ref();
    let log = health.into_iter().flat_map(|health| &health.log);
    let result = |result: &Probe| wire::HealthResult {
        start: result.start.into(),
        end: result.end.into(),
        exit_code: result.exit_code,
        output: result.output.clone(),
    };
    Some(wire::ContainerHealth {
        status,
        failing_streak: health.map_or(0, |health| health.failing_streak),
        log: log.map(result).collect(),
    })
}

fn network_settings(
    container: &Snapshot,
    networks: BTreeMap<String, wire::EndpointSettings>,
) -> wire::NetworkSettings {
    // As in Docker, ports are only listed while a network has a gateway.
    let has_gateway = networks
        .values()
        .any(|endpoint| !endpoint.gateway.is_empty());
    let listed = ports(container)
        .into_iter()
        .filter(|_| has_gateway || container.is_managed);
    let mut ports: BTreeMap<String, Option<Vec<wire::PortBinding>>> = BTreeMap::new();
    for port in listed {
        let bindings = ports
            .entry(format!("{}/{}", port.private_port, port.kind))
            .or_default();
        if !port.ip.is_empty() {
            bindings.get_or_insert_default().push(wire::PortBinding {
                host_ip: port.ip,
                host_port: port.public_port.to_string(),
            });
        }
    }
    // Older tools read these top-level fields, which describe `bridge` only.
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
