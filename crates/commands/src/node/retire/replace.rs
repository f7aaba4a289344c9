//! `shoal node replace`: adds a server, and retires a live or dead node in its favour.
//!
//! Every step follows from the cluster's state, so a repeated run continues an interrupted one.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::{Client, Filters},
    wire::{LOGIN_LABEL, Node, NodeRole, NodeState, RetirePlan, RetireRequest},
};
use shoal_project::{ops::migrations, run::ready};

use super::{
    Options, Retired, context,
    names::{self, Host, Lead},
    rescue::Rescue,
    steps::{self, Run, list},
};
use crate::{
    error::{CliError, Result},
    node::add::{Addition, SetupArgs},
    output::{self, progress::Board},
    remote::address::SshAddress,
    service::node_id,
    session::{Session, retried},
};

/// The time for the services to become ready, once their tasks have started on other nodes.
const READY_TIMEOUT: Duration = Duration::from_mins(2);
/// That time if something is left behind, so that some services cannot start anyway.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceArgs {
    /// Remove the old node even if something cannot move
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    options: ReplaceOptions,
    #[arg(value_name = "NODE")]
    node: String,
    // Parsed later, because the parser's errors repeat the argument, which may contain a password.
    #[arg(value_name = "USER@HOST")]
    server: String,
}

// The arguments that `shoal machine replace` has too.
#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceOptions {
    #[command(flatten)]
    pub(crate) retirement: Options,
    /// Do not run test containers on the nodes
    #[arg(long)]
    no_check: bool,
    #[command(flatten)]
    setup: SetupArgs,
}

pub(crate) async fn run(session: &Session, args: &ReplaceArgs) -> Result {
    let (api, name, server) = (&session.api, &args.node, args.server.parse::<SshAddress>()?);
    check_quorum(api).await?;
    let nodes = api.nodes(&Filters::default()).await?;
    let joined = member(&nodes, &server);
    // A reinstalled server has the host name of its old node.
    let mut namesakes = nodes
        .iter()
        .filter(|own| own.name() == name.as_str() && joined.is_none_or(|new| new.id != own.id));
    let reference = match (namesakes.next(), namesakes.next()) {
        (Some(only), None) => only.id.clone(),
        _ => node_id(api, name).await?,
    };

    let replacement = Replacement {
        session,
        options: &args.options,
        force: args.force,
        remedy: "pass --force to leave it behind",
    };
    let retired = match Box::pin(replacement.plan(&reference, &server.host, joined)).await? {
        Planned::Done(record) if joined.is_some() => {
            if !args.options.retirement.consent.preview.plan {
                context::hand_over(session, &record.id, None).await?;
            }
            record
        }
        Planned::Done(_) => {
            return Err(CliError::message(format!(
                "{name} is already retired. To add a server: shoal node add USER@HOST"
            )));
        }
        Planned::Open(plan) => {
            if !replacement.confirm(&plan)? {
                return Ok(());
            }
            Box::pin(replacement.apply(&plan, &server, &async |_| Ok(())))
                .await?
                .record
        }
    };

    let fate = match (retired.is_forced, retired.was_down) {
        (true, _) => {
            "Because of --force, its server may still have data: keep it until you have saved that."
        }
        (false, true) => {
            "Its disk may have later writes and standalone containers. If you need none, the server may be deleted."
        }
        (false, false) => "Its server may be deleted.",
    };
    output::line(format!("{} has replaced {name}. {fate}", server.host))
}

/// Returns the node of `server`, if it has joined already, for example in an earlier run.
fn member<'a>(nodes: &'a [Node], server: &SshAddress) -> Option<&'a Node> {
    let login = server.to_string();
    let mut live = nodes
        .iter()
        .filter(|own| own.status.state != NodeState::Down);
    let by_login = live
        .clone()
        .find(|own| own.spec.labels.get(LOGIN_LABEL) == Some(&login));
    by_login.or_else(|| live.find(|own| own.name() == server.host))
}

pub(crate) async fn check_quorum(api: &Client) -> Result {
    let problems = api.clone().on_warning(|_| {}).problems("").await?;
    if problems.iter().any(|own| own.kind == "quorum_lost") {
        return Err(CliError::message(
            "the managers have no quorum, so no node can be replaced. Bring a manager back, or run \"shoal swarm init \
             --force-new-cluster\" on one that works. If none is left, use \"shoal recover\"",
        ));
    }
    Ok(())
}

pub(crate) enum Planned {
    /// Holds the cluster's record of the retirement.
    Done(RetirePlan),
    Open(Box<Plan>),
}

pub(crate) struct Plan {
    pub(crate) node: Node,
    /// The caller may add steps.
    pub(crate) shown: RetirePlan,
    rescue: Rescue,
}

impl Plan {
    pub(crate) fn is_down(&self) -> bool {
        self.node.status.state == NodeState::Down
    }
}

pub(crate) struct Replacement<'a> {
    pub(crate) session: &'a Session,
    pub(crate) options: &'a ReplaceOptions,
    pub(crate) force: bool,
    /// How to continue although something cannot move.
    pub(crate) remedy: &'a str,
}

impl Replacement<'_> {
    /// Plans the replacement of the node `old` by the server `new`, which has the node `joined` after an earlier run.
    pub(crate) async fn plan(
        &self,
        old: &str,
        new: &str,
        joined: Option<&Node>,
    ) -> Result<Planned> {
        let api = &self.session.api;
        let request = RetireRequest {
            successor: joined.map(|own| own.id.clone()).unwrap_or_default(),
            planned_successor: new.to_owned(),
            ..RetireRequest::default()
        };
        let mut shown = retried(|| api.retire_node(old, &request, true)).await?;
        if shown.steps.is_empty() {
            return Ok(Planned::Done(shown));
        }

        let node = api.node(&shown.id).await?;
        let hosts = Box::pin(names::check(self.session, &node, &mut shown)).await?;
        let rescue = Box::pin(Rescue::plan(api, &shown.stranded)).await?;
        shown.losses.extend_from_slice(&rescue.losses);

        let (name, role) = (node.name(), &node.spec.role);
        let addition = joined.is_none().then(|| format!("add {new} as a {role}"));
        let rest = shown
            .steps
            .split_off(shown.preparations.try_into().unwrap_or(0));
        shown.steps = addition
            .into_iter()
            .chain(shown.steps)
            .chain(rescue.steps())
            .chain(rest)
            .collect();
        if node.status.state == NodeState::Down {
            shown.notes.insert(0, format!("make sure that {name} is off. If it is only disconnected, its tasks may still accept writes"));
        } else if !self.force
            && let Some(host) = hosts.iter().find(|own| matches!(own.lead, Lead::Only(_)))
        {
            shown.notes.insert(0, format!(
                "{} resolves only to {name}, so the command stops when {new} has joined, until you have changed the DNS records",
                host.name
            ));
        }
        shown
            .notes
            .extend(hosts.iter().map(|host| record(host, new)));
        Ok(Planned::Open(Box::new(Plan {
            node,
            shown,
            rescue,
        })))
    }

    /// Shows the plan, and returns whether to apply it.
    pub(crate) fn confirm(&self, plan: &Plan) -> Result<bool> {
        let (name, consent) = (plan.node.name(), self.options.retirement.consent);
        steps::print(&plan.shown)?;
        if !plan.shown.losses.is_empty() && !self.force {
            // During an outage, one lost volume must not delay the others.
            if plan.is_down() {
                output::line(format!(
                    "The new node joins and the other volumes are saved, but {name} stays in the cluster until you resolve that, or {}.\n",
                    self.remedy
                ))?;
            } else if !consent.preview.plan {
                return Err(CliError::message(format!(
                    "{name} was not replaced, and nothing was changed. Resolve what cannot move, or {}",
                    self.remedy
                )));
            }
        }
        consent.applies("Nothing was changed")
    }

    /// Calls `on_join` with the ID of the new node.
    pub(crate) async fn apply(
        &self,
        plan: &Plan,
        server: &SshAddress,
        on_join: &impl AsyncFn(String) -> Result,
    ) -> Result<Retired> {
        let addition = Addition {
            setup: &self.options.setup,
            servers: std::slice::from_ref(server),
            name: None,
            is_manager: Some(plan.node.spec.role == NodeRole::Manager),
            with_containers: !self.options.no_check,
        };
        let steps = async {
            let successor = addition.run(self.session).await?.concat();
            on_join(successor.clone()).await?;
            self.hand_over(plan, successor).await
        };
        let advice = format!(
            "\n{} is still in the cluster, so keep its server. To continue, run the command again",
            plan.node.name()
        );
        Box::pin(steps)
            .await
            .map_err(|error| error.wrap("", advice))
    }

    async fn hand_over(&self, plan: &Plan, successor: String) -> Result<Retired> {
        let (session, api, old) = (self.session, &self.session.api, &plan.node);
        let new = api.node(&successor).await?;
        let tasks = api.tasks(&Filters::default().with("node", &old.id)).await?;
        let services: BTreeSet<_> = tasks.into_iter().map(|task| task.service_id).collect();

        let mut run = Run::new(&plan.shown, self.force, self.options.retirement.timeout);
        run.request.successor = successor;
        let stranded = run.prepare(api).await?.stranded;
        self.name_records(plan, &new).await?;
        plan.rescue.apply(session, &old.id, &stranded).await?;
        if plan.is_down() && !plan.shown.losses.is_empty() && !self.force {
            return Err(CliError::message(format!(
                "Cannot move:{}\nResolve that, or {}.",
                list(&plan.shown.losses),
                self.remedy
            )));
        }

        run.advance(api).await?;
        output::note(format!("check the services that ran on {}", old.name()));
        let timeout = if plan.shown.losses.is_empty() {
            READY_TIMEOUT
        } else {
            SHORT_TIMEOUT
        };
        let (ids, mut board) = (Vec::from_iter(services), Board::on_stderr(false));
        let cx = &session.engine();
        let problems = if plan.is_down() {
            Box::pin(migrations::until_working(cx, &ids, timeout, &mut board)).await?
        } else {
            ready::until_running(cx, &ids, false, timeout, &mut board).await?
        };
        match (problems.is_empty(), self.force) {
            (true, _) => {}
            (false, true) => output::note(format!(
                "WARNING: these services do not work:{}",
                list(&problems)
            )),
            (false, false) => {
                return Err(CliError::message(format!(
                    "These services do not work:{}\nFix them, or {}.",
                    list(&problems),
                    self.remedy
                )));
            }
        }

        let (mut record, api) = run.finish(session, old).await?;
        record.was_down |= plan.is_down();
        Ok(Retired { record, api })
    }

    /// Prints the DNS records to change. Fails if a host is still served only by the old node.
    async fn name_records(&self, plan: &Plan, new: &Node) -> Result {
        let mut hosts = Box::pin(names::check(
            self.session,
            &plan.node,
            &mut RetirePlan::default(),
        ))
        .await?;
        let addresses = names::addresses(new).await;
        // A reinstalled server keeps its address.
        hosts.retain(|host| !matches!(host.lead, Lead::Also(old) if addresses.contains(&old)));
        for host in &hosts {
            let is_v4 = host.addresses.iter().any(std::net::IpAddr::is_ipv4);
            let address = addresses
                .iter()
                .find(|own| own.is_ipv4() == is_v4)
                .or_else(|| addresses.first());
            output::line(record(
                host,
                &address.map_or_else(|| new.name().to_owned(), ToString::to_string),
            ))?;
        }

        if !self.force
            && !plan.is_down()
            && hosts.iter().any(|host| matches!(host.lead, Lead::Only(_)))
        {
            return Err(CliError::message(format!(
                "{} now serves the routes too. Change the DNS records above, and wait until the old ones have expired.",
                new.name()
            )));
        }
        Ok(())
    }
}

fn record(host: &Host, new: &str) -> String {
    let name = &host.name;
    match host.lead {
        Lead::Only(old) | Lead::Also(old) => {
            format!("DNS: in the records of {name}, replace {old} with {new}")
        }
        Lead::Unknown => format!(
            "DNS: {name} resolves to no node's known address. Check that its records or load balancer lead to {new}"
        ),
    }
}
