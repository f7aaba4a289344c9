//! `--lock-wait`: waits for another deployment of the stack, and then plans against its result.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use shoal_api_types::wire::{self, Version};
use shoal_types::object::LeaseState;
use tokio::time::Instant;

use super::{context::Context, wait::Wait};
use crate::{
    error::{Error, Result},
    model::event::{Event, Reporter},
};

/// Runs `attempt` when the stack is idle, and again whenever another deployment was faster.
pub async fn run<'a>(
    cx: &Context,
    stack: &str,
    nanos: i64,
    attempt: &dyn Fn() -> LocalBoxFuture<'a, Result>,
) -> Result {
    let deadline = Instant::now() + Duration::from_nanos(nanos.unsigned_abs());
    loop {
        until_idle(cx, stack, deadline).await?;
        match attempt().await {
            Err(Error::Overtaken(_) | Error::Outdated) if Instant::now() < deadline => {
                cx.note("Another deployment started first, so the plan will be made again");
            }
            result => return result,
        }
    }
}

async fn until_idle(cx: &Context, stack: &str, deadline: Instant) -> Result {
    let mut observer = LeaseObserver::default();
    let wait = Wait::within(cx, deadline.saturating_duration_since(Instant::now()));
    wait.every(POLL).until(async |is_late| {
        // After an error, the deployment itself reports it or finds the lease.
        let Some(lease) = cx.deployments(stack).await.ok().and_then(|found| found.lease) else {
            return Ok(Some(()));
        };

        let holder = &lease.holder;
        match observer.observe(&lease) {
            Holder::Gone => return Ok(Some(())),
            Holder::New => cx.note(format!("Waiting for the deployment of {stack} by {holder} to end")),
            Holder::Alive | Holder::Silent => {}
        }
        if is_late {
            return Err(Error::message(format!(
                "{holder} is still deploying {stack}, and the time of --lock-wait is over; nothing was deployed"
            )));
        }
        Ok(None)
    }).await
}

enum Holder {
    /// The lease is seen for the first time.
    New,
    /// It was renewed since the last observation.
    Alive,
    Silent,
    /// It was released, or has expired.
    Gone,
}

/// Tells the lease of a running client from that of a killed one, without comparing clocks.
#[derive(Default)]
pub struct LeaseObserver(Option<(Version, Instant)>);

impl LeaseObserver {
    fn observe(&mut self, lease: &wire::Lease) -> Holder {
        match self.0 {
            _ if lease.is_released => Holder::Gone,
            Some((version, since)) if version == lease.version => {
                if since.elapsed() >= LeaseState::EXPIRY {
                    Holder::Gone
                } else {
                    Holder::Silent
                }
            }
            earlier => {
                self.0 = Some((lease.version, Instant::now()));
                earlier.map_or(Holder::New, |_| Holder::Alive)
            }
        }
    }

    /// Returns whether the holder of `lease` is gone. Fails if it is seen to be alive.
    pub fn is_free(
        &mut self,
        reporter: &dyn Reporter,
        lease: &wire::Lease,
        stack: &str,
    ) -> Result<bool> {
        let holder = &lease.holder;
        let noun = if lease.action.is_empty() {
            "deployment"
        } else {
            &lease.action
        };
        match self.observe(lease) {
            Holder::Gone => Ok(true),
            Holder::Silent => Ok(false),
            Holder::New => {
                let _ = reporter.report(Event::Note(&format!(
                    "Waiting up to {} seconds to see whether the {noun} by {holder} is still running",
                    LeaseState::EXPIRY.as_secs()
                )));
                Ok(false)
            }
            Holder::Alive if !lease.action.is_empty() => Err(Error::Overtaken(format!(
                "{holder} is running a {noun} of {stack} now; try again when that has ended"
            ))),
            Holder::Alive => Err(Error::Overtaken(format!(
                "{holder} is deploying {stack} now; watch it with shoal deploy --attach, stop it with --cancel, or try again when it has ended"
            ))),
        }
    }
}

/// The time between attempts to acquire a lease.
pub const POLL: Duration = Duration::from_secs(1);
