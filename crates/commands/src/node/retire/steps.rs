//! Requests the steps of a retirement from the leader, and shows them.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::Client,
    wire::{Node, RetirePlan, RetireRequest},
};
use shoal_project::{error::is_transient, run::wait::Wait, text::printable::one_line};
use tokio::time::Instant;

use super::context;
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
    session::Session,
};

const POLL: Duration = Duration::from_millis(300);
/// A loss that passes within this time came from a late report.
const LOSS_TIMEOUT: Duration = Duration::from_secs(15);
/// The time for the managers to elect a leader, and for the nodes to reconnect.
const ERROR_TIMEOUT: Duration = Duration::from_secs(90);

pub(super) fn list(lines: &[String]) -> String {
    lines
        .iter()
        .fold(String::new(), |text, line| text + "\n  " + &one_line(line))
}

pub(super) fn print(plan: &RetirePlan) -> Result {
    for (title, lines) in [
        ("Plan", &plan.steps),
        ("Note", &plan.notes),
        ("Cannot move", &plan.losses),
    ] {
        if !lines.is_empty() {
            output::line(format!("{title}:{}\n", list(lines)))?;
        }
    }
    Ok(())
}

pub(super) struct Run {
    timeout: Duration,
    id: String,
    pub(super) request: RetireRequest,
    /// The steps and losses that were printed.
    shown: BTreeSet<String>,
}

impl Run {
    /// `plan` is the one that the user has accepted.
    pub(super) fn new(plan: &RetirePlan, force: bool, timeout: Duration) -> Self {
        Self {
            timeout,
            id: plan.id.clone(),
            request: RetireRequest {
                force,
                since: plan.since,
                ..RetireRequest::default()
            },
            shown: plan.losses.iter().cloned().collect(),
        }
    }

    /// Requests the steps that put the successor in place, and returns what remains.
    pub(super) async fn prepare(&mut self, api: &Client) -> Result<RetirePlan> {
        self.request.prepare = true;
        let wait = Wait::within(&Terminal, self.timeout).slowing_to(POLL);
        let plan = wait
            .until(async |is_late| {
                let plan = self.next(api).await?;
                let Some(step) = plan.steps.first().filter(|_| plan.preparations > 0) else {
                    return Ok(Some(plan));
                };
                self.show("", step);
                if is_late {
                    return Err(CliError::message(format!(
                        "this step has timed out: {}. See: shoal status",
                        one_line(step)
                    )));
                }
                Ok(None)
            })
            .await;
        self.request.prepare = false;
        plan
    }

    /// Demotes and removes a node that is empty. Returns the result, and a client that still reaches a manager.
    pub(super) async fn finish(
        &mut self,
        session: &Session,
        node: &Node,
    ) -> Result<(RetirePlan, Client)> {
        // The context changes before the demotion, so that a repeated run reaches a manager.
        let other = context::hand_over(session, &node.id, Some(node)).await?;
        let api = other.unwrap_or_else(|| session.api.clone());
        self.request.finish = true;
        Ok((self.advance(&api).await?, api))
    }

    /// Requests steps until the node is empty or, with `finish`, gone.
    pub(super) async fn advance(&mut self, api: &Client) -> Result<RetirePlan> {
        let (mut progress_at, mut sound_at) = (Instant::now(), Instant::now());
        Wait::unlimited(&Terminal).slowing_to(POLL).until(async |_| {
            let plan = self.next(api).await?;
            let is_done = plan.is_empty && !self.request.finish;
            let Some(step) = plan.steps.first().filter(|_| !is_done) else {
                return Ok(Some(plan));
            };

            if plan.losses.is_empty() || self.request.force {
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

            if progress_at.elapsed() > self.timeout
                && (plan.losses.is_empty() || self.request.force)
            {
                if !self.request.force || self.request.give_up {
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
        let mut plan = Wait::within(&Terminal, ERROR_TIMEOUT)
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

        if self.request.prepare {
            return Ok(plan);
        }

        let stranded = plan.stranded.iter();
        plan.losses.extend(
            stranded
                .map(|name| format!("volume {name} has its data only on the node, which is down")),
        );
        if self.request.force {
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
