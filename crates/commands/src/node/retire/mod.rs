//! `shoal node retire`: moves everything off a node, and removes it.
//!
//! The leader plans and performs the steps. The client adds what only it can see: DNS, and its own
//! way to the cluster.

mod context;
mod names;

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::Client,
    wire::{LocalNodeState, RetirePlan, RetireRequest},
};
use shoal_project::{error::is_transient, run::wait::Wait, text::printable::one_line};
use tokio::time::Instant;

use super::reboot::parse_timeout;
use crate::{
    error::{CliError, Result},
    opts::Consent,
    output::{self, Terminal},
    service::node_id,
    session::{Session, retried},
};

const POLL: Duration = Duration::from_millis(300);
/// A loss that passes within this time came from a late report.
const LOSS_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for the managers to elect a leader, and for the nodes to reconnect.
const ERROR_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, clap::Args)]
pub(crate) struct RetireArgs {
    /// Retire the node even if something cannot move
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    /// Time to wait for each step, except for the move of a volume
    #[arg(long, value_name = "duration", default_value = "10m", value_parser = parse_timeout)]
    timeout: Duration,
    #[arg(value_name = "NODE")]
    node: String,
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

    let reference = node_id(api, name).await?;
    let mut plan = retried(|| api.retire_node(&reference, &RetireRequest::default(), true)).await?;
    if plan.steps.is_empty() {
        if !args.consent.preview.plan {
            context::hand_over(session, &plan.id, None).await?;
        }
        return conclude(name, &plan);
    }

    let node = api.node(&plan.id).await?;
    Box::pin(names::check(session, &node, &mut plan)).await?;
    for (title, lines) in [
        ("Plan", &plan.steps),
        ("Note", &plan.notes),
        ("Cannot move", &plan.losses),
    ] {
        if !lines.is_empty() {
            output::line(format!("{title}:{}\n", list(lines)))?;
        }
    }
    if !plan.losses.is_empty() && !args.force && !args.consent.preview.plan {
        return Err(CliError::message(format!(
            "{name} was not retired, so keep its server. Resolve what cannot move, or pass --force to leave it behind"
        )));
    }
    if !args.consent.applies("Nothing was changed")? {
        return Ok(());
    }

    let mut run = Run {
        args,
        id: plan.id,
        request: RetireRequest {
            force: args.force,
            since: plan.since,
            ..RetireRequest::default()
        },
        shown: BTreeSet::from_iter(plan.losses),
    };
    let steps = async {
        run.advance(api).await?;
        // The context changes before the demotion, so that a repeated run reaches a manager.
        let other = context::hand_over(session, &node.id, Some(&node)).await?;
        run.request.finish = true;
        run.advance(other.as_ref().unwrap_or(api)).await
    };
    let advice = format!(
        "\nThe retirement of {name} has not finished, so keep its server. To continue, run the command again"
    );
    let result = Box::pin(steps)
        .await
        .map_err(|error| error.wrap("", advice))?;

    // The plan may have been shown hours ago.
    if !plan.notes.is_empty() {
        output::line(format!(
            "\nBefore you delete the server, note:{}",
            list(&plan.notes)
        ))?;
    }
    conclude(name, &result)
}

fn list(lines: &[String]) -> String {
    lines
        .iter()
        .fold(String::new(), |text, line| text + "\n  " + &one_line(line))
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

struct Run<'a> {
    args: &'a RetireArgs,
    id: String,
    request: RetireRequest,
    /// The steps and losses that were printed.
    shown: BTreeSet<String>,
}

impl Run<'_> {
    /// Requests steps until the node is empty or, with `finish`, gone.
    async fn advance(&mut self, api: &Client) -> Result<RetirePlan> {
        let (mut progress_at, mut sound_at) = (Instant::now(), Instant::now());
        Wait::unlimited(&Terminal).slowing_to(POLL).until(async |_| {
            let plan = self.next(api).await?;
            let is_done = plan.is_empty && !self.request.finish;
            let Some(step) = plan.steps.first().filter(|_| !is_done) else {
                return Ok(Some(plan));
            };

            if plan.losses.is_empty() || self.args.force {
                sound_at = Instant::now();
                if self.show("", step) || plan.is_moving {
                    (progress_at, self.request.give_up) =
                        (sound_at, self.request.give_up && plan.is_empty);
                }
            } else if sound_at.elapsed() > LOSS_TIMEOUT {
                return Err(CliError::message(format!(
                    "Cannot move:{}",
                    list(&plan.losses)
                )));
            }

            if progress_at.elapsed() > self.args.timeout
                && (plan.losses.is_empty() || self.args.force)
            {
                if !self.args.force || self.request.give_up {
                    return Err(CliError::message(format!(
                        "this step has timed out: {}. See \"shoal status\", or pass --force to continue after the timeout",
                        one_line(step)
                    )));
                }
                self.request.give_up = true;
            }
            Ok(None)
        }).await
    }

    async fn next(&mut self, api: &Client) -> Result<RetirePlan> {
        let plan = Wait::within(&Terminal, ERROR_TIMEOUT)
            .slowing_to(POLL)
            .until(async |is_late| {
                match api
                    .retire_node(&self.id, &self.request, false)
                    .await
                    .map_err(CliError::from)
                {
                    Err(error) if is_transient(&error) && !is_late => Ok(None),
                    result => result.map(Some),
                }
            })
            .await?;

        if self.args.force {
            for loss in &plan.losses {
                self.show("WARNING: ", loss);
            }
        }
        Ok(plan)
    }

    /// Prints a line once, and returns whether it is new.
    fn show(&mut self, prefix: &str, text: &str) -> bool {
        let is_new = self.shown.insert(text.to_owned());
        if is_new {
            output::note(format!("{prefix}{}", one_line(text)));
        }
        is_new
    }
}
