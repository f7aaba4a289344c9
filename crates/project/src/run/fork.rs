//! Requests a fork, and waits for its data. The leader makes the copy.

use std::time::Duration;

use shoal_api_types::wire::{ErrorCode, ForkRequest, ForkStatus};
use shoal_types::object::{Fork, ForkPurpose};
use tokio::time::Instant;

use super::{context::Context, retry::retry, wait::Wait};
use crate::{
    error::{Error, Result},
    text::{
        human::{self, plural},
        printable,
    },
};

const POLL: Duration = Duration::from_millis(100);

const BUSY_POLL: Duration = Duration::from_secs(2);

/// Within this time, the lease or the rehearsal of a killed client has ended.
const BUSY_TIMEOUT: Duration = Fork::ABANDONED.saturating_mul(2);

pub fn print_plan(cx: &Context, plan: &ForkStatus) -> Result {
    cx.line(format!(
        "Plan for {} on {}:\n  copy the services of {}, without outside access",
        plan.name,
        cx.endpoint(),
        plan.source
    ))?;
    for volume in &plan.volumes {
        let size = human::size(volume.bytes, 3);
        let line = format!("copy {} ({size}) on {}", volume.source, volume.node);
        cx.line(format!("  {}", printable::one_line(&line)))?;
    }
    print_notes(cx, plan)
}

pub fn print_notes(cx: &Context, status: &ForkStatus) -> Result {
    let mut notes = status.notes.iter();
    notes.try_for_each(|note| cx.line(format!("  {}", printable::one_line(note))))
}

/// Creates the fork `name`, and returns when it has its data. Its services may not run yet.
pub async fn create(cx: &Context, name: &str, request: &ForkRequest) -> Result<ForkStatus> {
    let cx = &cx.for_stack(name);
    start(cx, name, request).await?;
    wait(cx, name).await
}

/// Returns when the fork has its data.
pub async fn wait(cx: &Context, name: &str) -> Result<ForkStatus> {
    let mut renewed = Instant::now();
    Wait::unlimited(cx)
        .every(POLL)
        .until(async |_| {
            let status = read(cx, name).await?;
            if status.is_ready {
                return Ok(Some(status));
            }
            // After a failure, the next status has the reason.
            if renewed.elapsed() >= Fork::RENEWAL && cx.renew_fork(name).await.is_ok() {
                renewed = Instant::now();
            }
            Ok(None)
        })
        .await
}

async fn start(cx: &Context, name: &str, request: &ForkRequest) -> Result {
    // A token can select its rehearsal only once that exists.
    let is_rehearsal = request.purpose == ForkPurpose::Rehearsal.as_str();
    let creator = cx.for_stack(if is_rehearsal {
        request.source.as_str()
    } else {
        name
    });
    let is_started = |own: ForkStatus| {
        own.source == request.source && own.error.is_empty() && (is_rehearsal || !own.is_ready)
    };

    let explanation = format!(
        "Waiting for another deployment or rehearsal of {}",
        request.source
    );
    Wait::within(cx, BUSY_TIMEOUT)
        .every(BUSY_POLL)
        .explained(&explanation)
        .until(async |is_late| {
            let result = retry(cx, async |is_repeated| {
                if !(is_repeated && cx.fork_status(name).await.is_ok_and(is_started)) {
                    creator.create_fork(name, request, false).await?;
                }
                Ok(())
            });
            match result.await {
                Err(error) if error.code() == Some(ErrorCode::Conflict) && !is_late => Ok(None),
                result => result.map(Some),
            }
        })
        .await
}

/// Fails if the fork has ended.
pub async fn read(cx: &Context, name: &str) -> Result<ForkStatus> {
    let status = retry(cx, async |_| Ok(cx.fork_status(name).await?)).await?;
    if status.error.is_empty() {
        return Ok(status);
    }
    Err(Error::message(format!(
        "failed to copy {} as {name}: {}",
        status.source,
        printable::one_line(&status.error)
    )))
}

pub fn summary(status: &ForkStatus) -> String {
    let bytes: u64 = status.volumes.iter().map(|volume| volume.bytes).sum();
    let mut size = human::size(bytes, 3);
    size.insert(size.trim_end_matches(char::is_alphabetic).len(), ' ');

    let empty = match &status.empty[..] {
        [] => String::new(),
        names => format!(" Left empty: {}.", printable::one_line(&names.join(", "))),
    };

    format!(
        "Copied {} with {} ({size}).{empty} The copy has no outside access.",
        status.source,
        plural(status.volumes.len() as u64, "volume")
    )
}
