//! `shoal node add`: installs Shoal on servers over SSH and joins them to a swarm.
//!
//! The command checks all servers before it installs anything. It derives each step from the servers' current state, so a
//! repeated run continues an interrupted one, repairs installations, or upgrades them.

mod addresses;
mod context;
mod finish;
mod firewall;
mod layout;
mod nat;
mod network;
mod plan;
pub(crate) mod program;
mod purpose;
mod release;
mod server;
mod survey;
mod survivors;
mod swarm;

use std::{cell::RefCell, net::IpAddr, path::PathBuf};

use futures_util::{FutureExt, future::join_all};
use shoal_api_types::wire::{Node, SwarmInfo};
use shoal_project::run::retry::retry;
use shoal_types::release::{Release, Unsupported};

pub(crate) use self::context::has_selected_swarm;
use self::{
    context::Selection,
    layout::Layout,
    network::{Host, Network, VXLAN_PORT},
    plan::{Role, Standing},
    program::Program,
    purpose::{Continuation, Purpose},
    server::{Server, all},
    swarm::{LOCKED, Swarm},
};
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
    recover::Attempt,
    remote::address::SshAddress,
    session::Session,
};

const MAX_SERVERS: usize = 50;

#[derive(Debug, clap::Args)]
pub(crate) struct AddArgs {
    /// Ignore the selected cluster, and save the servers' cluster as this context
    #[arg(long, value_name = "string")]
    name: Option<String>,
    /// Do not run test containers on the nodes
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    servers: ServerArgs,
}

// The arguments of every command that installs Shoal on servers.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct SetupArgs {
    /// Linux program to install (default: the one that came with this client)
    #[arg(long, value_name = "file")]
    binary: Option<PathBuf>,
    /// Network interface for traffic between nodes (default: a private network, if the servers share one)
    #[arg(long, value_name = "string")]
    interface: Option<String>,
    /// Do not let the servers download restic, btrfs-progs, git and ssh, which backups, protected volumes and following need
    #[arg(long)]
    no_packages: bool,
    /// Address at which other nodes reach a server behind 1:1 NAT (format: "<host>=<ip>")
    #[arg(long, value_name = "list")]
    public_addr: Vec<String>,
    /// URL or directory of the release to install (default: this client's release)
    #[arg(long, value_name = "string", conflicts_with = "binary")]
    release: Option<String>,
}

// The arguments that `shoal recover` has too.
#[derive(Debug, clap::Args)]
pub(crate) struct ServerArgs {
    #[command(flatten)]
    setup: SetupArgs,
    /// Role of new nodes ("manager", "worker") (default: manager if that makes three managers)
    #[arg(long, value_name = "string", hide_possible_values = true)]
    role: Option<Role>,
    // Parsed later, because the parser's errors repeat the argument, which may contain a password.
    #[arg(required = true, value_name = "USER@HOST")]
    servers: Vec<String>,
}

pub(super) async fn run(session: &Session, args: &AddArgs) -> Result {
    let purpose = Purpose::Add {
        with_containers: !args.no_check,
    };
    install(session, &args.servers, args.name.as_deref(), purpose).await
}

/// Servers that another command adds.
pub(crate) struct Addition<'a> {
    pub(crate) setup: &'a SetupArgs,
    pub(crate) servers: &'a [SshAddress],
    /// The context of the servers' own swarm. Without one, they join the selected swarm.
    pub(crate) name: Option<&'a str>,
    pub(crate) is_manager: Option<bool>,
    pub(crate) with_containers: bool,
}

impl Addition<'_> {
    /// Returns the ID of each server's node.
    pub(crate) async fn run(self, session: &Session) -> Result<Vec<String>> {
        let role = |is_manager| {
            if is_manager {
                Role::Manager
            } else {
                Role::Worker
            }
        };
        let args = ServerArgs {
            setup: self.setup.clone(),
            role: self.is_manager.map(role),
            servers: self.servers.iter().map(ToString::to_string).collect(),
        };
        let ids = RefCell::default();
        let purpose = Purpose::Part {
            with_containers: self.with_containers,
            ids: &ids,
        };
        install(session, &args, self.name, purpose)
            .boxed_local()
            .await?;
        Ok(ids.into_inner())
    }
}

/// Creates a swarm of the servers, whichever swarm is selected, and calls `then` with its API.
pub(crate) async fn for_recovery<'a>(
    session: &Session,
    args: &ServerArgs,
    name: Option<&str>,
    attempt: &'a Attempt,
    then: Continuation<'a>,
) -> Result {
    install(session, args, name, Purpose::Recover(attempt, then)).await
}

async fn install(
    session: &Session,
    args: &ServerArgs,
    name: Option<&str>,
    purpose: Purpose<'_>,
) -> Result {
    let addresses = parse(&args.servers)?;
    let names: Vec<&str> = addresses
        .iter()
        .map(|address| address.host.as_str())
        .collect();
    let public = nat::assign(&args.setup.public_addr, &names)?;
    let selection = match purpose {
        Purpose::Part { .. } if name.is_none() => Selection::of_session(session)?,
        Purpose::Add { .. } | Purpose::Part { .. } => {
            Selection::of(session, name, &addresses).await?
        }
        Purpose::Recover(attempt, _) => {
            Selection::for_recovery(session, name, &addresses, attempt.options.drill)?
        }
    };
    let servers = connect(addresses, !args.setup.no_packages).await?;
    let mut programs: Vec<Program> = Vec::new();
    let mut program_of = Vec::new();
    for server in &servers {
        let machine = &server.survey.machine;
        let known = programs.iter().position(|own| own.machine == *machine);
        program_of.push(known.unwrap_or(programs.len()));
        if known.is_none() {
            let program = Program::get(
                args.setup.binary.as_deref(),
                args.setup.release.as_deref(),
                machine,
            );
            let program = program.boxed_local().await?;
            programs.push(program.with_restic().boxed_local().await?);
        }
    }
    let programs: Vec<&Program> = program_of.into_iter().map(|at| &programs[at]).collect();
    let result = add(
        session, args, purpose, selection, &servers, &programs, &public,
    )
    .boxed_local();
    let result = result.await;
    join_all(servers.iter().map(Server::remove_upload)).await;
    result
}

fn parse(servers: &[String]) -> Result<Vec<SshAddress>> {
    if servers.len() > MAX_SERVERS {
        return Err(CliError::message(format!(
            "too many servers: add at most {MAX_SERVERS} with one command"
        )));
    }
    let mut addresses = Vec::new();
    for text in servers {
        let address: SshAddress = text.parse()?;
        if address.socket.is_some() {
            return Err(CliError::message(format!(
                "{address}: a server has no path. Write USER@HOST[:PORT]"
            )));
        }
        addresses.push(address);
    }
    Ok(addresses)
}

/// Logs in to one server after the other, so that their prompts do not mix. Reports the problems of all servers.
async fn connect(addresses: Vec<SshAddress>, with_packages: bool) -> Result<Vec<Server>> {
    let (mut servers, mut errors) = (Vec::<Server>::new(), Vec::new());
    for address in addresses {
        match Server::connect(address, with_packages).boxed_local().await {
            Ok(server) => {
                let is_same = |other: &&Server| other.survey.identity == server.survey.identity;
                if let Some(other) = servers.iter().find(is_same) {
                    let text = format!("this is the same server as {}. List it once", other.name());
                    errors.push(server.error(&text));
                }
                servers.push(server);
            }
            Err(error) => errors.push(error),
        }
    }
    CliError::all(errors).map(|()| servers)
}

/// Uploads the program, and returns the server's swarm state.
async fn prepare(server: &Server, program: &Program) -> Result<SwarmInfo> {
    server.upload(program).await?;
    if !server.survey.program.is_empty()
        && let Ok(info) = server.api.info().await
    {
        return Ok(info.swarm);
    }
    if !server.survey.has_swarm_data {
        return Ok(SwarmInfo::default());
    }
    // Only a running daemon can report its swarm.
    server.progress("starting the stopped daemon");
    server.install(false).await?;
    let info = server.api.info().await;
    Ok(info.map_err(server.failed("reach the daemon"))?.swarm)
}

/// Returns the swarm to join, or `None` if it must be created.
async fn find_swarm(
    session: &Session,
    selection: &Selection,
    servers: &[Server],
    states: &[SwarmInfo],
) -> Result<Option<Swarm>> {
    if selection.uses_session {
        let swarm = Swarm::read(&session.api).await.map_err(|error| {
            let before = format!(
                "failed to read the swarm of context {:?}: ",
                session.context
            );
            error.wrap(before, "\nTo create another swarm, add --name CONTEXT")
        });
        return swarm.map(Some);
    }
    let Some(at) = states.iter().position(|state| state.control_available) else {
        return Ok(None);
    };
    let swarm = retry(&Terminal, async |_| Swarm::read(&servers[at].api).await).await;
    swarm
        .map(Some)
        .map_err(servers[at].failed("read the swarm"))
}

/// Returns the node of each server that is a member. Fails if a server cannot join.
fn members<'a>(
    servers: &[Server],
    states: &[SwarmInfo],
    nodes: &'a [Node],
) -> Result<Vec<Option<&'a Node>>> {
    let (mut members, mut errors) = (Vec::new(), Vec::new());
    for (server, state) in servers.iter().zip(states) {
        match plan::standing(state, nodes) {
            Standing::New => members.push(None),
            Standing::Member(node) => members.push(Some(node)),
            Standing::Locked => errors.push(server.error(LOCKED)),
            Standing::OtherSwarm => errors.push(server.error(
                "it is in another swarm. Select that swarm with --context, or run \"shoal swarm leave\" on the server",
            )),
        }
    }
    CliError::all(errors).map(|()| members)
}

/// A new server gets its role and address later.
fn host<'a>(server: &'a Server, member: Option<&Node>) -> Host<'a> {
    let site = member.map(layout::site);
    let is_manager = site.is_some_and(|site| site.is_manager);
    Host {
        server,
        role: if is_manager {
            Role::Manager
        } else {
            Role::Worker
        },
        is_member: member.is_some(),
        address: site.map_or(layout::UNKNOWN, |site| site.data_addr),
        outside: site.and_then(|site| site.outside),
    }
}

/// `programs` has the program for each server, and `public` its value of `--public-addr`.
async fn add(
    session: &Session,
    args: &ServerArgs,
    purpose: Purpose<'_>,
    selection: Selection,
    servers: &[Server],
    programs: &[&Program],
    public: &[Option<IpAddr>],
) -> Result {
    let uploads = servers.iter().zip(programs);
    let uploads = uploads.map(|(server, program)| prepare(server, program).boxed_local());
    let mut states = all(uploads.collect()).await?;
    swarm::wait_for_joins(servers, &mut states).await?;
    let existing = find_swarm(session, &selection, servers, &states).await?;
    if let Some(swarm) = &existing {
        purpose.check(&swarm.api).await?;
    }
    if let Purpose::Recover(attempt, _) = purpose {
        survivors::release(session, attempt, existing.as_ref(), servers, &mut states).await?;
    }
    let nodes = existing.as_ref().map(|swarm| swarm.nodes.clone());
    let nodes = nodes.unwrap_or_default();
    // Nodes are upgraded one at a time, and this release would refuse those that still wait.
    let is_old = |node: &Node| Release::is_unsupported(&node.description.engine.engine_version);
    if nodes.len() > 1 && nodes.iter().any(is_old) && !matches!(purpose, Purpose::Recover(..)) {
        return Err(CliError::message(Unsupported::Daemon.to_string()));
    }
    let members = members(servers, &states, &nodes)?;
    let hosts = servers.iter().zip(&members);
    let mut hosts: Vec<_> = hosts.map(|(server, node)| host(server, *node)).collect();
    let network = match &existing {
        Some(swarm) => swarm.network(),
        None => Network {
            managers: Vec::new(),
            vxlan: VXLAN_PORT,
            token: String::new(),
        },
    };
    let interface = args.setup.interface.as_deref();
    let links = hosts.iter().zip(public);
    let links = links.map(|(host, public)| network.links(host, interface, *public).boxed_local());
    let links = all(links.collect()).await?;
    let (listed_members, is_new_swarm) = (members.iter().flatten().count(), existing.is_none());
    if listed_members < hosts.len() {
        let layout = Layout {
            network: &network,
            existing: existing.as_ref(),
            links: &links,
            role: args.role,
        };
        layout.settle(&mut hosts).boxed_local().await?;
    }
    let usable: Vec<_> = links.into_iter().map(|own| own.usable).collect();
    // A public server creates the swarm, whatever the order of the arguments.
    hosts.sort_by_key(|host| host.outside.is_some());

    // Members are upgraded first, because an older manager may not admit a newer node.
    if let Some(swarm) = &existing {
        upgrade(swarm, servers, programs, &members).await?;
    }
    let new: Vec<&Server> = hosts
        .iter()
        .filter(|host| !host.is_member)
        .map(|host| host.server)
        .collect();
    // A recovery tests its file on the first server, before it changes the others.
    let is_untested = is_new_swarm && matches!(purpose, Purpose::Recover(..));
    let (first, others) = new.split_at(if is_untested { 1 } else { new.len() });
    install_new(first).await?;
    let swarm = match existing {
        Some(swarm) => swarm,
        None => Swarm::create(&hosts[0], addresses::overlay_pool(&usable)).await?,
    };
    if is_untested {
        purpose.check(&swarm.api).await?;
        install_new(others).await?;
    }

    join(&swarm, &mut hosts, is_new_swarm).await?;

    let with_role = |role: Role| -> Vec<SshAddress> {
        let hosts = hosts.iter().filter(|host| host.role == role);
        hosts.map(|host| host.server.address().clone()).collect()
    };
    selection.save(
        &with_role(Role::Manager),
        &with_role(Role::Worker),
        is_new_swarm,
    )?;
    all(servers
        .iter()
        .map(|server| swarm.publish_login(server).boxed_local())
        .collect())
    .await?;
    if listed_members > 0 {
        network.verify(&hosts).await?;
    }
    purpose.finish(&swarm.api, servers).boxed_local().await
}

/// Joins the new servers. The first server of a new swarm has created it.
async fn join(swarm: &Swarm, hosts: &mut [Host<'_>], is_new_swarm: bool) -> Result {
    let remotes = swarm.network().managers;
    for (index, host) in hosts.iter_mut().enumerate() {
        if host.is_member {
            continue;
        }
        if host.outside.is_some() && !swarm.is_encrypted() {
            swarm.encrypt().await?;
        }
        if !is_new_swarm || index > 0 {
            swarm.join(host, &remotes).await?;
        }
        host.is_member = true;

        let role = match (host.role, host.outside) {
            (Role::Manager, _) => "manager",
            (Role::Worker, None) => "worker",
            (Role::Worker, Some(_)) => "worker behind NAT",
        };
        let (name, address) = (host.server.name(), host.address);
        output::line(format!("{name}: joined as a {role} at {address}"))?;
    }
    Ok(())
}

async fn install_new(servers: &[&Server]) -> Result {
    let installs = servers
        .iter()
        .map(|server| server.install(true).boxed_local());
    all(installs.collect()).await.map(drop)
}

/// Runs the installer on one member at a time, and stops at the first that does not become healthy.
async fn upgrade(
    swarm: &Swarm,
    servers: &[Server],
    programs: &[&Program],
    members: &[Option<&Node>],
) -> Result {
    let mut order: Vec<usize> = (0..servers.len())
        .filter(|at| members[*at].is_some())
        .collect();
    order.sort_by_key(|at| members[*at].and_then(crate::node::health::restart_order));
    for at in order {
        let server = &servers[at];
        server.install(false).await?;
        swarm.wait_until_healthy(server).await?;
        let result = if server.has(programs[at]) {
            "up to date"
        } else if server.survey.is_packaged() {
            "not upgraded, because a package provides its program"
        } else {
            "upgraded"
        };
        output::line(format!("{}: {result}", server.name()))?;
    }
    Ok(())
}
