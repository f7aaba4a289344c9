//! The daemon: opens the parts of a node, connects them, and serves the API until a signal stops it.
//!
//! ```text
//! directories ─► images, runtime, datapath ─► engine ─► agent ─┬─► node ─► API ─► sockets
//!                                                      manager ┘
//! ```
//!
//! Containers and networks keep running however the daemon exits, and the next daemon with the same directories takes them
//! over. Only [`purge()`] removes them.

mod address;
mod advertise;
mod api_tls;
mod ci_listener;
mod config;
mod directories;
mod disk_pressure;
mod executor;
mod exposure;
mod follow;
mod host_config;
mod listen;
mod log_queue;
mod logging;
mod machine;
mod member;
mod membership;
mod node;
mod overlay_pool;
mod panics;
mod pidfile;
mod purge;
mod record;
mod reload;
mod resolver;
pub mod rootless;
mod self_check;
mod swarm;
mod token_listener;
mod uplinks;

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use anyhow::{Context, Result, bail};
use futures_util::FutureExt;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use shoal_engine::{
    EngineConfig,
    datapath::{self, Datapath},
    image::{ImageConfig, ImageStore},
    runtime::Runtime,
    volumes::Volumes,
};
use shoal_engine_api as api;
pub use shoal_node_agent::list_backups;
use shoal_node_agent::{Agent, AgentConfig, Serve, describe};
use shoal_types::object::{Grant, NodeDescription};
use tokio::{
    runtime::Handle,
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{self, Duration},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};
use tracing_subscriber::fmt::writer::BoxMakeWriter;

pub use self::{
    address::host_addresses,
    api_tls::ApiTls,
    config::{Config, Reload},
    follow::confined::unattended_main,
    listen::{Address, DEFAULT_SOCKET},
    logging::{LogConfig, log_warnings_as_json},
    node::{check_nat, source_address},
};
use self::{
    advertise::Addresses,
    directories::Directories,
    executor::Runtimes,
    host_config::{network_config, runtime_config},
    listen::Bound,
    log_queue::LogQueue,
    logging::Logging,
    membership::SwarmMembership,
    node::Node,
    panics::ExitOnPanic,
    pidfile::Pidfile,
    reload::Reloader,
};

/// The timeout for a graceful shutdown. After it, the daemon exits abruptly, which does not lose data either.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the daemon waits after the shutdown for blocking work, such as file removal.
const BLOCKING_WORK_TIMEOUT: Duration = Duration::from_millis(200);

/// Runs a daemon on the calling thread until SIGTERM or SIGINT. `reload` is called after each SIGHUP.
pub fn run(config: Config, reload: Reload) -> Result<()> {
    let log = LogQueue::start(io::stderr()).context("failed to start the log's thread")?;
    let logging = Logging::start(&config.logging, BoxMakeWriter::new(log.clone()))?;
    for warning in &config.warnings {
        warn!("{warning}");
    }
    // Every TLS client of the process uses this provider.
    let provider = rustls::crypto::aws_lc_rs::default_provider();
    if provider.install_default().is_err() {
        bail!("failed to install the TLS provider: another one is already installed");
    }
    let exit_on_panic = ExitOnPanic::install(log.clone());
    let Runtimes { main, requests } =
        executor::start().context("failed to start the async runtime")?;
    // The future is boxed to avoid compiling it once for each kind of runtime.
    let result = main.block_on(serve(config, reload, logging, requests.handle()).boxed_local());
    // The runtime cancels its tasks, so those that wait for another may panic.
    drop(exit_on_panic);
    // A hung name server or file system can block a thread forever. It is safe not to wait, because the files on disk are
    // always consistent.
    requests.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
    main.shutdown_timeout(BLOCKING_WORK_TIMEOUT);
    log.drain(SHUTDOWN_TIMEOUT);
    result
}

/// Removes everything that the daemon with these directories created. Returns the directories that remain, each with the names
/// of the files that the daemon did not create.
pub fn purge(data_root: &Path, exec_root: &Path) -> Result<Vec<(PathBuf, Vec<String>)>> {
    let runtime = tokio::runtime::Runtime::new().context("failed to start the async runtime")?;
    runtime.block_on(purge::purge(data_root, exec_root).boxed_local())
}

/// Runs a daemon until SIGTERM or SIGINT.
async fn serve(config: Config, load: Reload, logging: Logging, requests: &Handle) -> Result<()> {
    // Install the handler first, so that a SIGHUP during startup does not end the process.
    let hangups = signal(SignalKind::hangup()).context("failed to handle SIGHUP")?;
    let addresses = &config.addresses;
    if !config.null_runtime && !shoal_engine::runtime::kernel_is_new_enough() {
        bail!("containers need Linux 5.12 or later; Debian 11 has a newer kernel in its backports");
    }
    if config.containers.remap.is_some() && !machine::has_idmapped_layers() {
        // Some distributions have backported the feature.
        warn!(
            "containers may fail to start: --userns-remap needs overlayfs on idmapped mounts (Linux 5.19)"
        );
    }
    if config.containers.remap.is_some() && shoal_engine::runtime::is_in_user_namespace() {
        bail!(
            "--userns-remap needs root on the host, and this daemon already runs in a user namespace: remove it"
        );
    }
    rootless::check_data_root(&config.data_root)?;
    let dirs = Directories::open(&config.data_root, &config.exec_root)?;
    rootless::save(&dirs)?;
    let stop = CancellationToken::new();
    let mut listeners = Vec::new();
    for address in addresses {
        listeners.push(address.bind(&config.socket_group, config.tls.as_ref())?);
    }
    let metrics = listen::bind_flag("--metrics-addr", config.metrics_addr, "metrics requests")?;
    let for_tokens = listen::bind_flag("--api-addr", config.api_addr, "API requests with tokens")?;
    let _pidfile = Pidfile::write(&config.pidfile)?;
    let mut public: Vec<PathBuf> = addresses.iter().filter_map(Address::socket).collect();
    public.push(config.pidfile.clone());
    directories::restrict(&dirs.data, &dirs.exec, &public)?;

    if config.null_runtime {
        dirs.check_null_runtime()?;
    }
    // Bind the socket before the agent can start a task that mounts it. A long exec root must not stop the daemon.
    let discover = listen::bind_discover(&dirs.exec.join("engine"));
    let discover = discover.inspect_err(|error| {
        let error = format!("{error:#}");
        warn!(
            error,
            "failed to create the discover socket; tasks that mount it cannot start"
        );
    });
    let audit_log = dirs.data.join("audit");
    // Determine the data path address before the agent first reconciles. Without the address, the agent would remove the
    // tunnels to other nodes.
    let membership = dirs.record()?;
    let cluster = membership.filter(|membership| membership.listen.is_some());
    let description = NodeDescription {
        data_addr: cluster.and_then(|membership| membership.data_addr().ok()),
        ..describe(config.labels.clone(), config.generic_resources.clone())
    };
    let socket = addresses.iter().find_map(Address::socket);
    let agent = start_agent(&dirs, &config, description.clone(), socket).await?;
    // Restrict the permissions again, because a supervisor from an earlier release creates its files with wider permissions.
    directories::restrict(&dirs.data, &dirs.exec, &public)?;
    let open = listeners.iter().filter_map(Bound::warning).collect();
    let info = tokio::sync::watch::Sender::new(machine::read(&dirs, &config, &description, open));
    // The API and the node refer to each other, so this cell is filled after both exist.
    let for_managers: Arc<OnceLock<api::Api>> = Arc::default();
    let serving = for_managers.clone();
    let serve_api: Serve = Arc::new(move |stream| {
        // If the API does not exist yet, the connection is dropped and the caller retries.
        if let Some(api) = serving.get() {
            tokio::spawn(api::serve_stream(api.clone(), stream));
        }
    });
    let page: Arc<OnceLock<api::RoutedPage>> = Arc::default();
    let serving = page.clone();
    let serve_page: Serve = Arc::new(move |stream| {
        if let Some(page) = serving.get() {
            tokio::spawn(page.clone().serve(stream));
        }
    });
    let checks = tokio::spawn(self_check::run(
        agent.clone(),
        dirs.data.clone(),
        dirs.exec.clone(),
    ));
    let registries = api::NodeRegistries(agent.engine().images().clone());
    let runner = follow::Runner::open(&dirs, registries);
    let node = Node::open(dirs, agent, serve_api, serve_page, runner.clone()).await?;
    if config.local && node.member().is_none() && !node.is_locked() {
        node.init(Addresses::default(), |_options| {}).await?;
    }

    let membership = Arc::new(SwarmMembership::new(node.clone(), config.vxlan_nodes_only));
    let backend = api::Backend::new(
        node.agent().engine().clone(),
        membership.clone(),
        info.subscribe(),
    );
    let backend = backend
        .with_audit_log(audit_log)
        .with_workers(requests.clone());
    for_managers.get_or_init(|| api::Api::for_managers(backend.clone()));
    let mut serving = JoinSet::new();
    if let Some(listener) = metrics {
        let api = api::Api::for_metrics(backend.clone());
        serving.spawn(api::serve(listener, api, stop.clone()));
    }
    let api = runner.api.get_or_init(|| api::Api::new(backend));
    page.get_or_init(|| api::RoutedPage::new(api.clone()));
    serving.spawn(ci_listener::run(
        membership.clone(),
        api.clone(),
        node.agent().clone(),
        config.api_addr,
        stop.clone(),
    ));
    if let Some(listener) = for_tokens {
        let listener = token_listener::with_tls(listener, membership)?;
        serving.spawn(api::serve_tokens(listener, api.clone(), stop.clone()));
    }
    if let Ok(listener) = discover {
        serving.spawn(listener.serve(api.clone().with_grant(Grant::DISCOVER), stop.clone()));
    }
    for listener in listeners {
        info!(address = %listener, "listening for API requests");
        serving.spawn(listener.serve(api.clone(), stop.clone()));
    }
    // Update the containers that still mount an earlier daemon's socket. This is rarely needed, so it runs in the background.
    let containers = node.agent().engine().clone();
    tokio::spawn(async move { containers.renew_socket().await });

    let cleaned = node.agent().engine().clone();
    let cleanup = tokio::spawn(disk_pressure::run(cleaned, config.min_free_percent));

    let reloader = Reloader {
        load,
        logging,
        agent: node.agent().clone(),
        info,
    };
    tokio::spawn(reloader.run(hangups));

    let mut terminate = signal(SignalKind::terminate()).context("failed to handle SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("failed to handle SIGINT")?;
    let mut failure = None;
    // Cancel-safe: every arm only signals that the daemon must stop, and the last never completes.
    tokio::select! {
        _ = terminate.recv() => info!("stopping: SIGTERM"),
        _ = interrupt.recv() => info!("stopping: SIGINT"),
        Some(_) = serving.join_next() => warn!("stopping: an API listener failed"),
        reason = node.storage_failure() => failure = Some(reason),
        never = shoal_engine::runtime::release_idle_memory() => match never {},
    }
    checks.abort();
    // If the disk has failed, the node's volumes should fail over.
    if let Some(reason) = &failure {
        Box::pin(self_check::report_storage_failure(&node, reason)).await;
    } else {
        Box::pin(node.agent().end_leases(node::is_host_shutting_down())).await;
    }
    stop.cancel();
    cleanup.abort();
    let endings = node.agent().endings();
    let end = async {
        while serving.join_next().await.is_some() {}
        node.shutdown().await;
    };
    match time::timeout(SHUTDOWN_TIMEOUT, end).await {
        Ok(()) => info!("stopped; containers and networks keep running"),
        Err(_elapsed) => warn!(
            timeout = ?SHUTDOWN_TIMEOUT,
            "the shutdown timed out; containers and networks keep running"
        ),
    }
    if node::is_host_shutting_down().await {
        let engine = node.agent().engine();
        engine.shutdown().await;
        engine.end(endings).await;
        Box::pin(engine.mounted_volumes().release_plugin_volumes()).await;
    }
    // After a timeout, the next daemon resumes the containers.
    let _ = time::timeout(SHUTDOWN_TIMEOUT, node.agent().engine().resume_held()).await;
    node.agent().engine().close_log_drivers();
    // After a storage error, the daemon must restart to find out which writes reached the disk.
    match failure {
        Some(reason) => bail!("failed to store the swarm's state on this manager: {reason}"),
        None => Ok(()),
    }
}

async fn start_agent(
    dirs: &Directories,
    config: &Config,
    mut description: NodeDescription,
    socket: Option<PathBuf>,
) -> Result<Agent> {
    if datapath::rootless::is_active() {
        datapath::rootless::start_forwarder(dirs.exec.join(directories::layout::ROOTLESS))
            .context("failed to start the forwarder of published ports")?;
    }

    // Select the uplink pool before creating any directory, because missing directories show that the data root is new.
    let uplink_pool = uplinks::select(dirs, config)?;
    let images = ImageStore::open(ImageConfig {
        registry: config.registries.clone(),
        ..ImageConfig::new(dirs.directory("image")?)
    })
    .await
    .context("failed to open the image store")?;
    let mut runtime = runtime_config(dirs)?;
    runtime.storage_driver = config.storage_driver;
    let runtime = if config.null_runtime {
        Runtime::fake(runtime)
    } else {
        Runtime::open(runtime).await
    };
    let runtime = runtime.context("failed to connect to the supervisor")?;
    // Each container's DNS needs four descriptors. The supervisor is already running, so containers inherit the original limit.
    if let Ok((_, most)) = getrlimit(Resource::RLIMIT_NOFILE) {
        // Best effort: the current limit is still enough for many containers.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, most, most);
    }
    let resolver = resolver::read().unwrap_or_default();
    let configured = config.containers.dns.nameservers.iter();
    let configured = configured.filter_map(|ip| ip.parse().ok());
    let configured: Vec<SocketAddr> = configured.map(|ip| SocketAddr::new(ip, 53)).collect();
    let (servers, name_servers): (_, fn() -> io::Result<Vec<SocketAddr>>) = if configured.is_empty()
    {
        (resolver.servers, || Ok(resolver::read()?.servers))
    } else {
        // If DNS servers are configured, use a resolv.conf reader that always fails, so that the agent keeps the configured
        // servers.
        (configured, || Err(io::ErrorKind::Unsupported.into()))
    };
    let mut network = network_config(dirs, uplink_pool, servers);
    network.userland_proxy = config.userland_proxy;
    network.vxlan_nodes_only = config.vxlan_nodes_only;
    network
        .metadata_addresses
        .clone_from(&config.metadata_addresses);
    let datapath = Datapath::open(network)
        .await
        .context("failed to set up container networking")?;
    description.extensions.tunnel_key = datapath.tunnel_key().await;
    description.extensions.ignored_limits = machine::ignored_limits();
    description.extensions.host_subnets = datapath.private_subnets().await;
    let engine = shoal_engine::Engine::open(EngineConfig {
        dir: dirs.directory("engine")?,
        volatile: dirs.exec.join("engine"),
        volumes: Volumes::open(dirs.directory("volumes")?).context("failed to open the volumes")?,
        images,
        runtime,
        host_subnets: datapath.taken_subnets().await,
        datapath,
        hostname: description.hostname.clone(),
        search: resolver.search,
        log: config.log_driver.clone(),
        defaults: config.containers.clone(),
        networks: config.networks.clone(),
        usage_interval: config.usage_interval,
        socket,
    });
    Ok(Agent::start(AgentConfig {
        dir: dirs.directory("agent")?,
        volatile: dirs.exec.clone(),
        engine: engine.context("failed to start the container engine")?,
        description,
        name_servers,
    }))
}
