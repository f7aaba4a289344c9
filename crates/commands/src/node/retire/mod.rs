//! `shoal node retire`: moves everything off a node, and removes it.
//!
//! The leader plans and performs the steps. The client adds what only it can see: DNS, and its own
//! way to the cluster.

mod context;
mod names;
pub(crate) mod replace;
mod rescue;
mod steps;

use std::time::Duration;

use shoal_api_types::{
    client::Client,
    wire::{LocalNodeState, RetirePlan, RetireRequest},
};

use self::steps::{Run, list};
use super::reboot::parse_timeout;
use crate::{
    error::{CliError, Result},
    opts::Consent,
    output,
    service::node_id,
    session::{Session, retried},
};

#[derive(Debug, clap::Args)]
pub(crate) struct RetireArgs {
    /// Retire the node even if something cannot move
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    options: Options,
    #[arg(value_name = "NODE")]
    node: String,
}

// The arguments of every command that retires a node.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Options {
    #[command(flatten)]
    pub(crate) consent: Consent,
    /// Time to wait for each step, except for the move of a volume
    #[arg(long, value_name = "duration", default_value = "10m", value_parser = parse_timeout)]
    timeout: Duration,
}

/// A node that is gone.
pub(crate) struct Retired {
    /// The cluster's record of the retirement.
    pub(crate) record: RetirePlan,
    /// A client that still reaches a manager.
    pub(crate) api: Client,
}

pub(super) async fn run(session: &Session, args: &RetireArgs) -> Result {
    let (api, name) = (&session.api, &args.node);
    let info = api.info().await?;
    // Outside a swarm, only a retired server reports an error.
    if info.name == *name
        && info.swarm.local_node_state == LocalNodeState::Inactive
        && !info.swarm.error.is_empty()
    {
        return output::line(format!(
            "{name} is retired. For the result, run this command on a manager."
        ));
    }

    let retirement = Retirement {
        name,
        reference: &node_id(api, name).await?,
        force: args.force,
        options: args.options,
        last_step: None,
        remedy: "pass --force to leave it behind",
    };
    match Box::pin(retirement.run(session)).await? {
        Some(retired) => conclude(name, &retired.record),
        None => Ok(()),
    }
}

pub(crate) struct Retirement<'a> {
    pub(crate) name: &'a str,
    pub(crate) reference: &'a str,
    pub(crate) force: bool,
    pub(crate) options: Options,
    /// Describes how the caller then deletes the server. The user confirms it with the plan.
    pub(crate) last_step: Option<String>,
    /// How to continue although something cannot move.
    pub(crate) remedy: &'a str,
}

impl Retirement<'_> {
    /// Shows the plan, and applies it. Returns `None` if the user only wants to see it.
    pub(crate) async fn run(self, session: &Session) -> Result<Option<Retired>> {
        let (api, name, consent) = (&session.api, self.name, self.options.consent);
        let mut plan =
            retried(|| api.retire_node(self.reference, &RetireRequest::default(), true)).await?;
        if plan.steps.is_empty() {
            let mut other = None;
            if !consent.preview.plan {
                other = context::hand_over(session, &plan.id, None).await?;
            }
            if let Some(step) = self
                .last_step
                .filter(|_| self.force || !(plan.is_forced || plan.was_down))
            {
                output::line(format!("Plan:{}\n", list(&[step])))?;
                if !consent.applies("Nothing was changed")? {
                    return Ok(None);
                }
            }
            let api = other.unwrap_or_else(|| api.clone());
            return Ok(Some(Retired { record: plan, api }));
        }

        let node = api.node(&plan.id).await?;
        for host in Box::pin(names::check(session, &node, &mut plan)).await? {
            host.add_to(&mut plan);
        }
        let deletes = self.last_step.is_some();
        plan.steps.extend(self.last_step);
        steps::print(&plan)?;
        if !plan.losses.is_empty() && !self.force && !consent.preview.plan {
            return Err(CliError::message(format!(
                "{name} was not retired, so keep its server. Resolve what cannot move, or {}",
                self.remedy
            )));
        }
        if !consent.applies("Nothing was changed")? {
            return Ok(None);
        }

        let mut run = Run::new(&plan, self.force, self.options.timeout);
        let steps = async {
            run.advance(api).await?;
            run.finish(session, &node).await
        };
        let advice = format!(
            "\nThe retirement of {name} has not finished, so keep its server. To continue, run the command again"
        );
        let (record, api) = Box::pin(steps)
            .await
            .map_err(|error| error.wrap("", advice))?;

        // The plan may have been shown hours ago.
        if !plan.notes.is_empty() && !deletes {
            output::line(format!(
                "\nBefore you delete the server, note:{}",
                list(&plan.notes)
            ))?;
        }
        Ok(Some(Retired { record, api }))
    }
}

fn conclude(name: &str, plan: &RetirePlan) -> Result {
    output::line(if plan.is_forced {
        format!(
            "{name} is retired. Because of --force, its server may still have data: keep it until you have saved that."
        )
    } else if plan.was_down {
        format!(
            "{name} is retired. It was down, so its standalone containers are unknown. If it had none, the server may be deleted."
        )
    } else {
        format!("{name} is retired. The server may be deleted.")
    })
}
