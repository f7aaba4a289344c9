//! Validates the daemon's settings and converts them into its [`Config`]. Nothing here changes the host, so
//! `--validate` and a reload run the same checks as a start.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail, ensure};
use shoal_commands::opts::{generic, list};
use shoal_daemon::{Address, ApiTls, Config, DEFAULT_SOCKET, LogConfig};
use shoal_engine::{
    container::cdi,
    defaults::Defaults,
    image::RegistryConfig,
    network::{NetworkDefaults, NewNetwork},
    task_logs::LogLimits,
};
use shoal_runtime::StorageDriver;
use shoal_types::spec::{DnsConfig, SeccompMode, Ulimit};

use super::{args::DaemonArgs, log_opts, merge::Merged, proxies, remap, runtimes, values::Pool};

pub(super) fn resolve(merged: &Merged) -> Result<Config> {
    let (args, mut warnings) = (&merged.args, merged.warnings.clone());
    let registries = RegistryConfig {
        insecure: args.insecure_registry.clone(),
        mirrors: args.registry_mirror.clone(),
        proxies: proxies::configured(args),
        ..RegistryConfig::default()
    };
    registries.validate()?;
    if args.tlsverify == Some(false) && args.host.iter().any(|host| host.starts_with("tcp://")) {
        warnings
            .push("tlsverify=false serves TCP sockets without TLS, unlike in dockerd".to_owned());
    }

    Ok(Config {
        data_root: args.data_root.clone(),
        exec_root: args.exec_root.clone(),
        storage_driver: storage_driver(args, &mut warnings),
        pidfile: args.pidfile.clone(),
        addresses: addresses(&args.host)?,
        tls: tls(args)?,
        metrics_labels: args.metrics_label.clone(),
        api_addr: listen_addr("api-addr", args.api_addr.as_deref(), "0.0.0.0:2376")?,
        metrics_addr: listen_addr(
            "metrics-addr",
            args.metrics_addr.as_deref(),
            "127.0.0.1:9323",
        )?,
        socket_group: args.group.clone(),
        local: args.local,
        null_runtime: args.null_runtime,
        labels: list::pairs(&args.label),
        generic_resources: generic::of_node(&args.node_generic_resource)
            .context("--node-generic-resource")?,
        log_driver: log_opts::parse(&args.log_driver, &args.log_opt)?,
        registries,
        containers: containers(args)?,
        seccomp_profile: args.seccomp_profile.clone(),
        networks: networks(args, &mut warnings)?,
        min_free_percent: args.min_free_disk,
        usage_interval: std::time::Duration::from_secs(args.usage_interval),
        uplink_pool: args.uplink_pool,
        userland_proxy: args.userland_proxy.unwrap_or(true),
        vxlan_nodes_only: args.vxlan_nodes_only,
        metadata_addresses: if args.metadata_address.is_empty() {
            shoal_types::metadata::ADDRESSES.to_vec()
        } else {
            args.metadata_address.clone()
        },
        logging: LogConfig {
            level: args.log_level.to_lowercase(),
            debug: args.debug,
            json: args.log_format == "json",
        },
        commit: shoal_commands::COMMIT,
        warnings,
    })
}

/// Returns the selected driver. The names of dockerd's other drivers are accepted, so that its configuration files keep working.
fn storage_driver(args: &DaemonArgs, warnings: &mut Vec<String>) -> Option<StorageDriver> {
    let name = args
        .storage_driver
        .as_deref()
        .filter(|name| !name.is_empty())?;
    let mut drivers = [StorageDriver::Overlay, StorageDriver::Vfs].into_iter();
    let driver = drivers.find(|driver| driver.name() == name);
    if driver.is_none() {
        warnings.push(format!(
            "the storage-driver {name} has no effect in Shoal, which has overlay2 and vfs"
        ));
    }
    driver
}

/// Parses the `--host` values and drops duplicates.
fn addresses(hosts: &[String]) -> Result<Vec<Address>> {
    if hosts.is_empty() {
        return Ok(vec![Address::Unix(DEFAULT_SOCKET.into())]);
    }
    let mut addresses = Vec::new();
    for host in hosts {
        let address = Address::parse(host)?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// Parses the address of the flag `name`. As in dockerd, an address without a host selects all interfaces.
fn listen_addr(name: &str, text: Option<&str>, example: &str) -> Result<Option<SocketAddr>> {
    let text = text.unwrap_or_default();
    let address = match text.split_once(':') {
        _ if text.is_empty() => return Ok(None),
        Some(("", port)) => format!("0.0.0.0:{port}"),
        Some(("localhost", port)) => format!("127.0.0.1:{port}"),
        _ => text.to_owned(),
    };
    let Ok(address) = address.parse() else {
        bail!("invalid {name} {text:?}: expected IP:PORT, such as {example}");
    };
    Ok(Some(address))
}

/// Loads the API's certificates. An incomplete configuration is an error, because it would leave the API unauthenticated.
fn tls(args: &DaemonArgs) -> Result<Option<ApiTls>> {
    let files = [&args.tlscacert, &args.tlscert, &args.tlskey];
    let files = files.map(|file| file.as_deref().filter(|file| !file.is_empty()));
    match (args.tlsverify.unwrap_or(args.tls), files) {
        (true, [Some(ca), Some(cert), Some(key)]) => {
            ApiTls::load(Path::new(ca), Path::new(cert), Path::new(key)).map(Some)
        }
        (true, _) => bail!("--tlsverify needs --tlscacert, --tlscert and --tlskey"),
        (false, [None, None, None]) if !args.tls => Ok(None),
        (false, _) => bail!(
            "--tls and the certificate files need --tlsverify: without client certificates, anyone would have root access"
        ),
    }
}

fn containers(args: &DaemonArgs) -> Result<Defaults> {
    let runtimes = runtimes::parse(&args.add_runtime, &args.default_runtime)?;
    ensure!(
        !args.init || runtimes.find("")?.is_none(),
        "--init needs Shoal's own runtime: remove --init or --default-runtime"
    );
    let users = args.userns_remap.as_deref().unwrap_or_default();
    let remap = remap::parse(users).with_context(|| format!("invalid userns-remap {users}"))?;
    ensure!(
        remap.is_none() || runtimes.find("")?.is_none(),
        "--userns-remap needs Shoal's own runtime: remove --userns-remap or --default-runtime"
    );
    let by_name = args
        .default_ulimit
        .iter()
        .map(|limit| (&limit.name, limit.clone()));
    let ulimits: BTreeMap<&String, Ulimit> = by_name.collect();
    let cdi_dirs = if args.cdi_spec_dir.is_empty() {
        cdi::DIRECTORIES.map(PathBuf::from).into()
    } else {
        let named = args.cdi_spec_dir.iter().filter(|dir| !dir.is_empty());
        named.map(PathBuf::from).collect()
    };
    let profile = &args.seccomp_profile;
    Ok(Defaults {
        runtimes,
        dns: DnsConfig {
            nameservers: args.dns.clone(),
            search: args.dns_search.clone(),
            options: args.dns_opt.clone(),
        },
        ulimits: ulimits.into_values().collect(),
        init: args.init,
        shm_bytes: args.default_shm_size.unwrap_or(0),
        host_cgroupns: args.default_cgroupns_mode == "host",
        shareable_ipc: args.default_ipc_mode == "shareable",
        no_new_privileges: args.no_new_privileges,
        seccomp: seccomp(profile).with_context(|| format!("invalid seccomp-profile {profile}"))?,
        host_gateway: args.host_gateway_ip.clone(),
        cdi_dirs,
        remap,
        logs: LogLimits {
            age: args.log_retention,
            size: args.log_retention_size,
            reserve: args.log_reserve,
        },
    })
}

fn seccomp(profile: &str) -> Result<SeccompMode> {
    Ok(match profile {
        "" | "builtin" => SeccompMode::Default,
        "unconfined" => SeccompMode::Unconfined,
        path => {
            let json = fs::read_to_string(path)?;
            shoal_runtime::docker_profile(&json, 0)?;
            SeccompMode::Custom(json.into_bytes())
        }
    })
}

fn networks(args: &DaemonArgs, warnings: &mut Vec<String>) -> Result<NetworkDefaults> {
    let mut defaults = NetworkDefaults {
        bridge_subnet: args.bip,
        bridge_range: args.fixed_cidr,
        ..NetworkDefaults::default()
    };
    for pool in &args.default_address_pool {
        match pool {
            Pool::V4(pool) => defaults.pools.push(*pool),
            Pool::V6(base) => warnings.push(format!(
                "the IPv6 address pool {base} has no effect in Shoal"
            )),
        }
    }
    for [driver, key, value] in &args.default_network_opt {
        if driver == "bridge" && NewNetwork::OPTIONS.contains(&key.as_str()) {
            defaults.options.insert(key.clone(), value.clone());
        } else {
            warnings.push(format!(
                "the default {driver} network option {key} has no effect in Shoal"
            ));
        }
    }
    let [mtu, icc, host_binding, _, name] = NewNetwork::OPTIONS;
    for (key, value) in [
        (
            mtu,
            args.mtu.filter(|mtu| *mtu > 0).map(|mtu| mtu.to_string()),
        ),
        (icc, args.icc.map(|on| on.to_string())),
        (name, default_bridge_name()),
        (host_binding, args.ip.map(|ip| ip.to_string())),
    ] {
        defaults
            .bridge_options
            .extend(value.map(|value| (key.to_owned(), value)));
    }
    defaults.check()?;
    Ok(defaults)
}

/// Returns `docker0`, unless dockerd is installed. It would take over a bridge of that name, with its subnet.
fn default_bridge_name() -> Option<String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_dockerd = std::env::split_paths(&path).any(|dir| dir.join("dockerd").is_file());
    (!has_dockerd).then(|| "docker0".to_owned())
}
