//! `shoal swarm …`.

mod ca;
mod defaults;
mod encryption;
mod lock;

use clap::{Args, Subcommand};
use shoal_api_types::{
    client::{Client, Editable},
    wire::{ADDRESS_LOST, InitRequest, JoinRequest, NO_JOIN_TOKEN, Swarm, SwarmSpec},
};
use shoal_project::text::number::uint;

use self::{
    ca::{CaArgs, CaSettings, apply_ca, ca},
    defaults::Defaults,
    lock::{UnlockKeyArgs, print_unlock_command, unlock, unlock_key},
};
use crate::{
    error::{CliError, Result},
    opts::{BadValue, GoDuration, assign, int},
    output,
    service::node_id,
    session::Session,
};

#[derive(Debug, Subcommand)]
pub(crate) enum SwarmCommand {
    /// Display the root CA
    Ca(CaArgs),
    /// Initialize a cluster
    Init(InitArgs),
    /// Join a cluster as a worker or manager
    Join(JoinArgs),
    /// Manage join tokens
    #[command(override_usage = "shoal swarm join-token [OPTIONS] (worker|manager)")]
    JoinToken(JoinTokenArgs),
    /// Leave the cluster
    Leave {
        /// Force this node to leave the cluster, ignoring warnings
        #[arg(short, long)]
        force: bool,
    },
    /// Set the cluster's time back to the leader's clock, after a clock was ahead
    ResetClock,
    /// Unlock this manager with the cluster's unlock key
    Unlock,
    /// Manage the unlock key
    UnlockKey(UnlockKeyArgs),
    /// Update the cluster
    #[command(arg_required_else_help = true)]
    Update {
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        defaults: Defaults,
    },
}

/// Settings of the cluster.
#[derive(Debug, Args, Default)]
pub(crate) struct Settings {
    #[command(flatten)]
    ca: CaSettings,
    /// Interval between the heartbeats of nodes (ns|us|ms|s|m|h) (default 5s)
    #[arg(long, value_name = "duration")]
    dispatcher_heartbeat: Option<GoDuration>,
    /// Number of additional Raft snapshots to retain
    #[arg(long, value_name = "uint", value_parser = uint)]
    max_snapshots: Option<u64>,
    /// Number of log entries between Raft snapshots (default 10000)
    #[arg(long, value_name = "uint", value_parser = uint)]
    snapshot_interval: Option<u64>,
    /// Number of tasks to keep in the history of each replica (default 5)
    #[arg(long, value_name = "int", value_parser = int, allow_hyphen_values = true)]
    task_history_limit: Option<i64>,
    /// Require an unlock key to start a stopped manager
    #[arg(long, value_name = "bool")]
    autolock: Option<bool>,
    /// Encrypt all container traffic between nodes (default for a new cluster if the kernel has WireGuard)
    #[arg(long, value_name = "bool")]
    encrypt: Option<bool>,
}

// Settings of the local node.
#[derive(Debug, Args)]
struct NodeFlags {
    /// Address that other nodes use to reach this node (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "string", default_value = "")]
    advertise_addr: String,
    /// Availability of the node ("active", "pause", "drain") (default "active")
    #[arg(long, value_name = "string")]
    availability: Option<String>,
    /// Address or interface for overlay network traffic (format: "<ip|interface>")
    #[arg(long, value_name = "string", default_value = "")]
    data_path_addr: String,
    /// Listen address (format: "<ip|interface>[:port]")
    #[arg(long, value_name = "node-addr", default_value = "0.0.0.0:2377", value_parser = node_addr)]
    listen_addr: String,
}

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    node: NodeFlags,
    /// UDP port for overlay network traffic, from 1024 to 49151 (default 4789)
    #[arg(
        long,
        value_name = "uint",
        default_value = "0",
        hide_default_value = true
    )]
    data_path_port: u32,
    /// Address pool for the subnets of overlay networks, in CIDR format
    #[arg(long, value_name = "list", value_delimiter = ',', value_parser = cidr)]
    default_addr_pool: Vec<String>,
    /// Prefix length of the subnets that are allocated from the address pool
    #[arg(long, value_name = "uint", default_value = "24")]
    default_addr_pool_mask_length: u32,
    /// Create a new single-manager cluster from this manager's current state
    #[arg(long)]
    force_new_cluster: bool,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    node: NodeFlags,
    /// Join token, as printed by "shoal swarm join-token"
    #[arg(long, value_name = "string", default_value = "")]
    token: String,
    #[arg(value_name = "HOST:PORT")]
    remote: String,
}

#[derive(Debug, Args)]
pub(crate) struct JoinTokenArgs {
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate join token
    #[arg(long)]
    rotate: bool,
    #[arg(value_name = "worker|manager")]
    role: String,
}

/// Parses `ADDRESS/BITS` and clears the host bits.
fn cidr(text: &str) -> Result<String, BadValue> {
    let invalid = |_| BadValue::new(format!("invalid string being converted to CIDR: {text}"));
    let net = crate::network::parse_cidr(text.trim()).map_err(invalid)?;
    Ok(net.trunc().to_string())
}

/// Parses `ADDRESS[:PORT]` or `:PORT`. The defaults are 0.0.0.0 and 2377.
fn node_addr(text: &str) -> Result<String, BadValue> {
    let invalid = || BadValue::new(format!("invalid bind address format: {text}"));
    let bare = text.strip_prefix("tcp://").unwrap_or(text);
    if bare.contains("://") || bare.contains('/') {
        return Err(invalid());
    }
    if bare.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok(format!("[{bare}]:2377"));
    }
    let (host, port) = match bare.rsplit_once(':') {
        Some((host, port)) if !host.contains(':') || host.ends_with(']') => (host, port),
        _ => (bare, "2377"),
    };
    let port: u16 = if port.is_empty() {
        2377
    } else {
        port.parse().map_err(|_| invalid())?
    };
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    Ok(format!("{host}:{port}"))
}

pub(crate) async fn run(session: &Session, command: SwarmCommand) -> Result {
    match command {
        SwarmCommand::Ca(args) => ca(session, &args).await,
        SwarmCommand::Init(args) => init(session, &args).await,
        SwarmCommand::Join(args) => join(session, &args).await,
        SwarmCommand::JoinToken(args) => join_token(session, &args).await,
        SwarmCommand::Leave { force } => leave(session, force).await,
        SwarmCommand::ResetClock => reset_clock(session).await,
        SwarmCommand::Unlock => unlock(session).await,
        SwarmCommand::UnlockKey(args) => unlock_key(session, &args).await,
        SwarmCommand::Update { settings, defaults } => update(session, &settings, defaults).await,
    }
}

async fn reset_clock(session: &Session) -> Result {
    session.api.reset_swarm_clock().await?;
    output::line("The cluster's time matches the leader's clock.")
}

async fn leave(session: &Session, force: bool) -> Result {
    session.api.leave_swarm(force).await?;

    // Docker rejects this filter.
    let filters = shoal_api_types::client::Filters::default().with("service-data", "true");
    let list = session.api.volumes(&filters).await.unwrap_or_default();
    let names: Vec<String> = list.volumes.into_iter().map(|volume| volume.name).collect();
    if !names.is_empty() {
        output::note(format!(
            "WARNING: the data of these volumes has not moved to another node: {}\n\
             Keep this node's disk, or save the data with \"shoal volume export\"",
            names.join(", ")
        ));
    }
    output::line("Node left the swarm.")
}

fn apply(spec: &mut SwarmSpec, settings: &Settings, trust_root: Option<&str>) {
    let history = &mut spec.orchestration.task_history_retention_limit;
    *history = settings.task_history_limit.or(*history);
    spec.raft.keep_old_snapshots = settings.max_snapshots.or(spec.raft.keep_old_snapshots);
    assign(
        &mut spec.dispatcher.heartbeat_period,
        settings.dispatcher_heartbeat,
    );
    assign(&mut spec.raft.snapshot_interval, settings.snapshot_interval);
    assign(
        &mut spec.encryption_config.auto_lock_managers,
        settings.autolock,
    );
    let encrypt = &mut spec.encryption_config.encrypt_traffic;
    *encrypt = settings.encrypt.or(*encrypt);
    apply_ca(&mut spec.ca_config, &settings.ca, trust_root);
}

fn availability(given: Option<&str>) -> Result<String> {
    let Some(given) = given else {
        return Ok(String::new());
    };
    let lower = given.to_lowercase();
    if matches!(lower.as_str(), "active" | "pause" | "drain") {
        Ok(lower)
    } else {
        Err(CliError::message(format!(
            "invalid availability {given:?}, only active, pause and drain are supported"
        )))
    }
}

fn init_request(args: &InitArgs) -> Result<InitRequest> {
    // The API cannot tell `false` from an omitted flag, which keeps the lock.
    if args.force_new_cluster && args.settings.autolock == Some(false) {
        return Err(CliError::message(
            "--force-new-cluster cannot turn --autolock off: use swarm update afterwards",
        ));
    }

    let mut spec = SwarmSpec::default();
    apply(&mut spec, &args.settings, None);
    Ok(InitRequest {
        listen_addr: args.node.listen_addr.clone(),
        advertise_addr: args.node.advertise_addr.clone(),
        data_path_addr: args.node.data_path_addr.clone(),
        data_path_port: args.data_path_port,
        force_new_cluster: args.force_new_cluster,
        spec,
        auto_lock_managers: args.settings.autolock.unwrap_or(false),
        availability: availability(args.node.availability.as_deref())?,
        default_addr_pool: args.default_addr_pool.clone(),
        subnet_size: args.default_addr_pool_mask_length,
    })
}

async fn init(session: &Session, args: &InitArgs) -> Result {
    let node = session.api.init_swarm(&init_request(args)?).await?;

    output::line(format!(
        "Swarm initialized: current node ({node}) is now a manager.\n"
    ))?;
    let swarm = session.api.swarm().await?;
    if swarm.join_tokens.worker == NO_JOIN_TOKEN {
        output::line("The daemon is rootless, so no other node can join this swarm.")?;
    } else {
        print_join_help(session, &node, args).await?;
    }

    if args.settings.autolock == Some(true) {
        print_unlock_command(session).await?;
    }
    encryption::report(&session.api, args.settings.encrypt).await
}

async fn print_join_help(session: &Session, node: &str, args: &InitArgs) -> Result {
    print_join_command(session, node, "worker").await?;
    if args.force_new_cluster {
        output::line(
            "If workers of the old cluster stay Down in 'shoal node ls', they do not know this address: run the command above on \
             each of them. Their containers keep running. The other old managers must first run 'shoal swarm leave --force'.\n",
        )?;
    }
    output::line(
        "To add a manager to this swarm, run 'shoal swarm join-token manager' and follow the instructions.",
    )
}

async fn print_join_command(session: &Session, node: &str, role: &str) -> Result {
    let node = session.api.node(node).await?;
    let swarm = session.api.swarm().await?;
    let Some(address) = node.manager_status.map(|manager| manager.addr) else {
        return Ok(());
    };
    let token = token(&swarm, role)?;
    output::line(format!(
        "To add a {role} to this swarm, run the following command:\n\n    shoal swarm join --token {token} {address}\n"
    ))
}

fn token<'a>(swarm: &'a Swarm, role: &str) -> Result<&'a str> {
    let token: &str = match role {
        "worker" => &swarm.join_tokens.worker,
        _ => &swarm.join_tokens.manager,
    };
    if matches!(token, "" | NO_JOIN_TOKEN) {
        return Err(CliError::message(
            "no node can join this swarm: it was created by a daemon with --local or --rootless. To add nodes, \
             leave it (shoal swarm leave --force, which erases its services and secrets), start the daemon as root without --local, and run shoal swarm init",
        ));
    }
    Ok(token)
}

async fn join(session: &Session, args: &JoinArgs) -> Result {
    if args.token.is_empty() {
        let text = "--token is missing: on a manager, \"shoal swarm join-token worker\" prints the whole command";
        return Err(CliError::message(text));
    }
    let request = JoinRequest {
        listen_addr: args.node.listen_addr.clone(),
        advertise_addr: args.node.advertise_addr.clone(),
        data_path_addr: args.node.data_path_addr.clone(),
        remote_addrs: vec![args.remote.clone()],
        join_token: args.token.clone(),
        availability: availability(args.node.availability.as_deref())?,
    };
    session.api.join_swarm(&request).await?;
    let info = encryption::info_after_join(&session.api).await?;
    encryption::warn(&info);
    let role = if info.control_available {
        "manager"
    } else {
        "worker"
    };
    output::line(format!("This node joined a swarm as a {role}."))
}

async fn join_token(session: &Session, args: &JoinTokenArgs) -> Result {
    let role = args.role.as_str();
    let rotate = match role {
        "worker" => "rotateWorkerToken",
        "manager" => "rotateManagerToken",
        _ => {
            return Err(CliError::message(format!(
                "unknown role {role}\nUse worker or manager"
            )));
        }
    };
    if args.rotate {
        change(&session.api, Some(rotate), |_| {}).await?;
        if !args.quiet {
            output::line(format!("Successfully rotated {role} join token.\n"))?;
        }
    }
    if args.quiet {
        let swarm = session.api.swarm().await?;
        return output::line(token(&swarm, role)?);
    }

    let warnings = session.api.info().await?.swarm.warnings;
    if let Some(lost) = warnings.iter().find(|text| text.starts_with(ADDRESS_LOST)) {
        // Not an error, because the address may be a floating one that returns.
        output::note(lost);
    }

    let node = node_id(&session.api, "self").await?;
    print_join_command(session, &node, role).await
}

async fn update(session: &Session, settings: &Settings, defaults: Defaults) -> Result {
    let before = change(&session.api, None, |swarm| {
        apply(&mut swarm.spec, settings, Some(&swarm.tls_info.trust_root));
        defaults.apply(&mut swarm.spec);
    })
    .await?;
    defaults.verify(&session.api).await?;
    output::line("Swarm updated.")?;
    let was_locked = before.spec.encryption_config.auto_lock_managers;
    if settings.autolock == Some(true) && !was_locked {
        print_unlock_command(session).await?;
    }
    if settings.encrypt.is_some() {
        encryption::report(&session.api, settings.encrypt).await?;
    }
    Ok(())
}

/// Updates the swarm with `edit`, and retries if a concurrent update came first. `rotate` is the query parameter that rotates a
/// token. Returns the swarm before the update.
pub(crate) async fn change(
    api: &Client,
    rotate: Option<&str>,
    edit: impl Fn(&mut Swarm),
) -> Result<Editable<Swarm>> {
    const ATTEMPTS: usize = 16;
    let mut attempts = 0;
    loop {
        let swarm = api.edit_swarm().await?;
        let mut edited = swarm.clone();
        edit(&mut edited);
        let mut call = api.update_swarm(&edited);
        if let Some(rotate) = rotate {
            call = call.query(rotate, "true");
        }
        attempts += 1;
        match call.await.map_err(CliError::from) {
            Err(error) if error.is_out_of_sequence() && attempts < ATTEMPTS => {}
            done => return done.map(|()| swarm),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_take_what_they_lack_from_the_default() {
        for (given, full) in [
            ("10.0.0.1", "10.0.0.1:2377"),
            (":4000", "0.0.0.0:4000"),
            ("eth0:1", "eth0:1"),
            ("::1", "[::1]:2377"),
            ("[::1]:5", "[::1]:5"),
        ] {
            assert_eq!(node_addr(given).unwrap(), full);
        }
        assert!(node_addr("udp://x").is_err() && node_addr("a:b").is_err());
        assert_eq!(cidr("10.1.2.3/16").unwrap(), "10.1.0.0/16");
        assert_eq!(cidr("fd00::1/64").unwrap(), "fd00::/64");
        assert!(cidr("10.0.0.0").is_err() && cidr("10.0.0.0/40").is_err());
    }
}
