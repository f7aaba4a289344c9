//! `--lock-wait`: waits for another deployment of the stack, and then plans against its result.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use shoal_api_types::{
    client::Client,
    wire::{self, Version},
};
use shoal_types::object::LeaseState;
use tokio::time::{Instant, sleep};

use crate::{
    engine::error::{CliError, Result},
    output,
};

/// Runs `attempt` when the stack is idle, and again whenever another deployment was faster.
pub(crate) async fn run<'a>(
    api: &Client,
    stack: &str,
    nanos: i64,
    attempt: &dyn Fn() -> LocalBoxFuture<'a, Result>,
) -> Result {
    let deadline = Instant::now() + Duration::from_nanos(nanos.unsigned_abs());
    loop {
        until_idle(api, stack, deadline).await?;
        match attempt().await {
            Err(CliError::Overtaken(_)) if Instant::now() < deadline => {
                output::note("Another deployment started first, so the plan will be made again");
            }
            result => return result,
        }
    }
}

async fn until_idle(api: &Client, stack: &str, deadline: Instant) -> Result {
    let (mut version, mut renewed_at) = (None, Instant::now());
    // After an error, the deployment itself reports it or finds the lease.
    while let Some(lease) = api
        .deployments(stack)
        .await
        .ok()
        .and_then(|found| found.lease)
    {
        if lease.is_released {
            break;
        }
        let holder = &lease.holder;
        if version.is_none() {
            output::note(format!(
                "Waiting for the deployment of {stack} by {holder} to end"
            ));
        }

        if version.replace(lease.version) != Some(lease.version) {
            renewed_at = Instant::now();
        } else if renewed_at.elapsed() >= LeaseState::EXPIRY {
            break;
        }
        if Instant::now() >= deadline {
            return Err(CliError::message(format!(
                "{holder} is still deploying {stack}, and the time of --lock-wait is over; nothing was deployed"
            )));
        }
        sleep(POLL).await;
    }
    Ok(())
}

/// The time between attempts to acquire a lease.
pub(crate) const POLL: Duration = Duration::from_secs(1);

/// Fails if another deployment has renewed `lease` since it had the version `first`.
pub(crate) fn check_idle(lease: &wire::Lease, first: &mut Option<Version>, stack: &str) -> Result {
    let holder = &lease.holder;
    if first.is_none() {
        output::note(format!(
            "Waiting up to {} seconds to see whether the deployment by {holder} is still running",
            LeaseState::EXPIRY.as_secs()
        ));
    }

    if *first.get_or_insert(lease.version) == lease.version {
        return Ok(());
    }
    Err(CliError::Overtaken(format!(
        "{holder} is deploying {stack} now; try again when that deployment has ended"
    )))
}
