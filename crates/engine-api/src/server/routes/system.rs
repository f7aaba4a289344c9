//! Routes about the daemon: ping, version, info, login and disk usage.

mod disk;
mod usage;

use axum::response::{IntoResponse, Response};
use shoal_api_types::DOCKER_VERSION;
use shoal_engine::{container::apparmor, image::RegistryAuth, standalone::Status};
use shoal_types::spec::LogDriver;

pub(crate) use self::usage::disk_usage;
use super::route_status;
use crate::{
    NodeInfo, convert,
    server::{
        backend::Backend,
        body::Json,
        engine_errors::resolve_error,
        error::ApiResult,
        version::{MAX, MIN},
    },
    swarm::{ActiveSwarm, ControlError, SwarmState},
    wire,
};

pub(crate) async fn ping(backend: Backend) -> Response {
    let swarm = match backend.membership.swarm() {
        SwarmState::Inactive => "inactive",
        SwarmState::Pending(_) => "pending",
        SwarmState::Error(_) => "error",
        SwarmState::Locked => "locked",
        SwarmState::Active(swarm) if swarm.control.is_some() => "active/manager",
        SwarmState::Active(_) => "active/worker",
    };
    let headers = [
        ("cache-control", "no-cache, no-store, must-revalidate"),
        ("pragma", "no-cache"),
        ("content-type", "text/plain; charset=utf-8"),
        // With 2, docker 20.10 would switch to BuildKit, whose output scripts do not expect.
        ("builder-version", "1"),
        ("swarm", swarm),
    ];
    (headers, "OK").into_response()
}

/// Checks credentials against their registry, for `docker login`.
pub(crate) async fn login(
    backend: Backend,
    Json(auth): Json<wire::RegistryAuth>,
) -> ApiResult<Json<wire::LoggedIn>> {
    let mut credentials = RegistryAuth::basic(auth.username, auth.password);
    credentials.identity_token = auth.identity_token;
    credentials.registry_token = auth.registry_token;
    credentials.server_address.clone_from(&auth.server_address);
    let checked = backend.engine.images().login(credentials).await;
    checked.map_err(|error| resolve_error(&auth.server_address, error))?;
    Ok(Json(wire::LoggedIn {
        status: "Login Succeeded".to_owned(),
        identity_token: String::new(),
    }))
}

pub(crate) async fn version(backend: Backend) -> ApiResult<Json<wire::VersionInfo>> {
    let info = backend.info.borrow().clone();
    let details = [
        ("ApiVersion", MAX.to_string()),
        ("MinAPIVersion", MIN.to_string()),
        ("Arch", architecture(&info.machine).to_owned()),
        ("BuildTime", String::new()),
        ("Experimental", "false".to_owned()),
        ("GitCommit", info.commit.clone()),
        ("GoVersion", String::new()),
        ("KernelVersion", info.kernel_version.clone()),
        ("Os", "linux".to_owned()),
    ];
    Ok(Json(wire::VersionInfo {
        platform: wire::PlatformName {
            name: "Shoal".to_owned(),
        },
        components: vec![
            wire::Component {
                // Clients look for the component with this name.
                name: "Engine".to_owned(),
                version: DOCKER_VERSION.to_owned(),
                details: details
                    .into_iter()
                    .map(|(k, v)| (k.to_owned(), v))
                    .collect(),
            },
            wire::Component {
                name: "Shoal".to_owned(),
                version: info.version,
                details: [("GitCommit".to_owned(), info.commit.clone())].into(),
            },
        ],
        version: DOCKER_VERSION.to_owned(),
        api_version: MAX.to_string(),
        min_api_version: MIN.to_string(),
        git_commit: info.commit,
        os: "linux".to_owned(),
        arch: architecture(&info.machine).to_owned(),
        kernel_version: info.kernel_version,
        ..wire::VersionInfo::default()
    }))
}

/// Converts the output of `uname -m` to Go's architecture name.
pub(crate) fn architecture(machine: &str) -> &str {
    match machine {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "armv7l" => "arm",
        "i686" => "386",
        other => other,
    }
}

pub(crate) async fn info(backend: Backend) -> ApiResult<Json<wire::Info>> {
    let mut node = backend.info.borrow().clone();
    node.warnings.extend(disk::warning(&node.data_root));

    // The supervisor may wait for a stalled disk, and most commands begin with this request.
    let mut statuses = std::pin::pin!(backend.engine.statuses());
    let containers = loop {
        if let Ok(statuses) =
            tokio::time::timeout(std::time::Duration::from_secs(1), &mut statuses).await
        {
            break statuses?;
        }
        if let Some(fault) = backend.membership.fault()
            && fault.kind.prevents_writes()
        {
            node.warnings.push(format!(
                "WARNING: the containers are not counted, because {}",
                fault.message
            ));
            break Vec::new();
        }
    };

    let count = |state| containers.iter().filter(|c| **c == state).count() as u64;
    let (running, paused) = (count(Status::Running), count(Status::Paused));
    let total = containers.len() as u64;
    let mut described = describe(node);
    let log_plugins = backend.engine.log_plugins().borrow().enabled.clone();
    described.plugins.log.extend(log_plugins);
    if described.debug {
        described.n_fd = std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as u64;
        let runtime = tokio::runtime::Handle::current();
        described.n_goroutines = runtime.metrics().num_alive_tasks() as u64;
    }
    described
        .plugins
        .volume
        .extend(backend.engine.volume_plugins().await);

    let mut swarm = swarm_info(
        backend.membership.swarm(),
        backend.membership.traffic_warnings(),
    );
    if swarm.local_node_state == wire::LocalNodeState::Inactive
        && super::retirement::marker(&backend).exists()
    {
        RETIRED.clone_into(&mut swarm.error);
    }
    Ok(Json(wire::Info {
        containers: total,
        containers_running: running,
        containers_paused: paused,
        containers_stopped: total - running - paused,
        images: backend.engine.list_images().len() as u64,
        driver: backend.engine.runtime().storage_driver().name().to_owned(),
        swarm,
        ..described
    }))
}

fn describe(node: NodeInfo) -> wire::Info {
    let own = "shoal".to_owned();
    let list = |items: &[&str]| items.iter().map(|i| (*i).to_owned()).collect::<Vec<_>>();
    let system_time = jiff::Timestamp::now().to_string();
    let labels = node
        .labels
        .iter()
        .map(|(k, v)| format!("{k}={v}"))
        .collect();

    let security_options = security_options(&node);
    let [http_proxy, https_proxy, no_proxy] = node.proxies;
    let pools = node.address_pools.iter().map(|pool| wire::AddressPool {
        base: pool.base.to_string(),
        size: pool.size.into(),
    });
    let cdi_dirs = node.cdi_dirs.iter().map(|dir| dir.display().to_string());
    wire::Info {
        http_proxy,
        https_proxy,
        no_proxy,
        default_address_pools: pools.collect(),
        cdi_spec_dirs: cdi_dirs.collect(),
        id: node.id,

        plugins: wire::Plugins {
            volume: list(&["local"]),
            network: list(&["bridge", "host", "ipvlan", "macvlan", "null", "overlay"]),
            authorization: None,
            log: list(&LogDriver::NAMES),
        },
        memory_limit: node.limits.memory,
        swap_limit: node.limits.swap,
        cpu_cfs_period: node.limits.cpu_quota,
        cpu_cfs_quota: node.limits.cpu_quota,
        cpu_shares: node.limits.cpu_shares,
        cpu_set: node.limits.cpuset,
        pids_limit: node.limits.pids,
        ipv4_forwarding: std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward")
            .is_ok_and(|text| text.trim() == "1"),
        debug: node.debug,
        system_time,
        logging_driver: node.log_driver,
        cgroup_driver: "cgroupfs".to_owned(),
        cgroup_version: node.cgroup_version.to_string(),
        kernel_version: node.kernel_version,
        operating_system: node.operating_system,
        os_version: node.os_version,
        os_type: "linux".to_owned(),
        architecture: node.machine,
        index_server_address: "https://index.docker.io/v1/".to_owned(),
        registry_config: registries(&node.insecure_registries, &node.registry_mirrors),
        n_cpu: node.cpus,
        mem_total: node.memory_bytes,
        generic_resources: Some(convert::generic_resources(&node.generic_resources))
            .filter(|resources| !resources.is_empty()),
        docker_root_dir: node.data_root,
        name: node.hostname,
        labels,
        server_version: DOCKER_VERSION.to_owned(),
        runtimes: {
            let own = [own.clone(), "runc".to_owned()].map(|name| (name, String::new()));
            let all = own.into_iter().chain(node.runtimes);
            all.map(|(name, path)| (name, wire::Runtime { path }))
                .collect()
        },
        default_runtime: if node.default_runtime.is_empty() {
            own
        } else {
            node.default_runtime
        },
        // Containers outlive the daemon.
        live_restore_enabled: true,
        init_binary: "shoal".to_owned(),

        security_options,
        warnings: Some(node.warnings).filter(|w| !w.is_empty()),
        ..wire::Info::default()
    }
}

fn security_options(node: &NodeInfo) -> Vec<String> {
    let profile = match node.seccomp_profile.as_str() {
        "" => "builtin",
        profile => profile,
    };
    let options = [
        (apparmor::is_on(), "apparmor"),
        (true, &format!("seccomp,profile={profile}")),
        (node.remaps_users, "userns"),
        (shoal_engine::datapath::rootless::is_active(), "rootless"),
        (!node.host_cgroupns, "cgroupns"),
        (node.no_new_privileges, "no-new-privileges"),
    ];
    let enabled = options.into_iter().filter(|(is_on, _)| *is_on);
    enabled.map(|(_, name)| format!("name={name}")).collect()
}

/// Builds the registry settings. Docker lists insecure networks and insecure hosts separately.
fn registries(insecure: &[String], mirrors: &[String]) -> wire::Registries {
    let (ranges, hosts): (Vec<&String>, Vec<&String>) =
        insecure.iter().partition(|registry| registry.contains('/'));
    let mirrors: Vec<String> = mirrors
        .iter()
        .map(|mirror| format!("{}/", mirror.trim_end_matches('/')))
        .collect();
    let index = |name: &str, mirrors: &[String], official: bool| {
        let info = wire::IndexInfo {
            name: name.to_owned(),
            mirrors: mirrors.to_vec(),
            secure: official,
            official,
        };
        (name.to_owned(), info)
    };
    let loopback = ["::1/128", "127.0.0.0/8"].map(str::to_owned);
    wire::Registries {
        insecure_registry_cidrs: ranges.into_iter().cloned().chain(loopback).collect(),
        index_configs: hosts
            .into_iter()
            .map(|host| index(host, &[], false))
            .chain([index("docker.io", &mirrors, true)])
            .collect(),
        mirrors: Some(mirrors).filter(|mirrors| !mirrors.is_empty()),
    }
}

fn swarm_info(state: SwarmState, warnings: Vec<String>) -> wire::SwarmInfo {
    let (local_node_state, error) = match state {
        SwarmState::Active(swarm) => return active(*swarm, warnings),
        SwarmState::Inactive => (wire::LocalNodeState::Inactive, String::new()),
        SwarmState::Pending(error) => (wire::LocalNodeState::Pending, error),
        SwarmState::Error(error) => (wire::LocalNodeState::Error, error),
        SwarmState::Locked => (wire::LocalNodeState::Locked, String::new()),
    };
    wire::SwarmInfo {
        local_node_state,
        error,
        ..wire::SwarmInfo::default()
    }
}

const RETIRED: &str = "this server was retired from its swarm. Connect to one of the current managers. \
To use it without a swarm, run \"shoal swarm leave\"";

const TWO_MANAGERS: &str = "\
WARNING: Running Swarm in a two-manager configuration: if either is lost, the
         cluster cannot be changed. Promote a third node, or demote one.";

fn active(swarm: ActiveSwarm, warnings: Vec<String>) -> wire::SwarmInfo {
    let managers = swarm.managers.iter();
    let managers = managers.map(|(id, addr)| wire::Peer {
        node_id: id.to_string(),
        addr: addr.clone(),
        ..wire::Peer::default()
    });
    let mut info = wire::SwarmInfo {
        node_id: swarm.node.to_string(),
        node_addr: swarm.node_addr.clone(),
        control_available: swarm.control.is_some(),
        remote_managers: Some(managers.collect()),
        error: swarm.trouble.unwrap_or_default(),
        local_node_state: wire::LocalNodeState::Active,
        warnings,
        ..wire::SwarmInfo::default()
    };
    let Some(control) = &swarm.control else {
        return info;
    };
    // The local state is available even without a leader.
    let state = control.local_state();
    for peer in info.remote_managers.iter_mut().flatten() {
        if let Some(node) = peer.node_id.parse().ok().and_then(|id| state.node(&id)) {
            peer.hostname.clone_from(&node.description.hostname);
            peer.login = node
                .spec
                .labels
                .get(wire::LOGIN_LABEL)
                .cloned()
                .unwrap_or_default();
        }
    }
    info.nodes = state.nodes().count() as u64;
    info.managers = state.nodes().filter(|n| n.manager.is_some()).count() as u64;
    info.cluster = state
        .cluster()
        .map(|c| convert::swarm(c, &swarm.trust_root, wire::JoinTokens::default()));
    if swarm.leader.is_none() && info.error.is_empty() {
        info.error = ControlError::NoLeader { leader: None }.to_string();
    }
    if let Some(addr) = swarm.lost_addr {
        let fix = if info.managers == 1 {
            "run \"shoal swarm init --force-new-cluster --advertise-addr INTERFACE\", which keeps the services"
        } else {
            "run \"shoal swarm join\" on this node again, with the new --advertise-addr"
        };
        info.warnings.push(format!(
            "{} {addr}. Restore that address, or {fix}",
            wire::ADDRESS_LOST
        ));
    }
    if info.managers == 2 {
        info.warnings.push(TWO_MANAGERS.to_owned());
    }
    info
}

/// Serves `shoal doctor`. Docker has no such route.
pub(crate) async fn doctor(backend: Backend) -> ApiResult<Json<wire::Diagnosis>> {
    let mut diagnosis = backend.membership.doctor().await;
    diagnosis.has_left = super::swarm::has_left(&backend);
    diagnosis
        .warnings
        .extend(backend.membership.traffic_warnings());
    if let Some(control) = backend.membership.control() {
        let now = shoal_engine::clock::now();
        let warnings = route_status::certificate_warnings(&control.local_state(), now);
        diagnosis.warnings.extend(warnings);
    }
    Ok(Json(diagnosis))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_info_endpoint_lists_insecure_registries_and_registry_mirrors() {
        let insecure = ["reg.lan:5000".to_owned(), "10.0.0.0/8".to_owned()];
        let shown = registries(&insecure, &["https://mirror.lan".to_owned()]);
        let ranges = ["10.0.0.0/8", "::1/128", "127.0.0.0/8"];
        assert_eq!(shown.insecure_registry_cidrs, ranges);
        assert!(!shown.index_configs["reg.lan:5000"].secure);
        let hub = &shown.index_configs["docker.io"];
        assert!(hub.secure && hub.official);
        assert_eq!(hub.mirrors, ["https://mirror.lan/"]);
        assert_eq!(shown.mirrors, Some(hub.mirrors.clone()));
        assert_eq!(registries(&[], &[]).mirrors, None);
    }
}
