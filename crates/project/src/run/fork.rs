//! Requests a fork, and waits for its data. The leader makes the copy.

use std::{convert::Infallible, time::Duration};

use shoal_api_types::wire::{ErrorCode, ForkRequest, ForkStatus, ForkVolume};
use shoal_types::object::{Fork, ForkPurpose};
use tokio::time::{Instant, sleep, timeout};

use super::{context::Context, retry::retry, wait::Wait};
use crate::{
    error::{Error, Result},
    text::{
        human::{self, plural},
        printable,
    },
};

const POLL: Duration = Duration::from_millis(100);

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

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
        let size = size_of(plan, volume);
        let line = format!("copy {} ({size}) on {}", volume.source, volume.node);
        cx.line(format!("  {}", printable::one_line(&line)))?;
    }
    print_notes(cx, plan)
}

/// Only the node of a restore point knows its size.
pub(crate) fn size_of(plan: &ForkStatus, volume: &ForkVolume) -> String {
    if volume.bytes == 0 && !plan.point.is_empty() {
        return format!("from point {}", plan.point);
    }
    human::size(volume.bytes, 3)
}

/// Returns what `request` would copy. From then on, it names the restore point that was found,
/// because a newer one may appear.
pub async fn plan(cx: &Context, name: &str, request: &mut ForkRequest) -> Result<ForkStatus> {
    let plan = creator(cx, name, request)
        .create_fork(name, request, true)
        .await?;

    (request.at, request.point) = (None, plan.point.clone());
    Ok(plan)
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

/// A token can select its rehearsal only once that exists.
fn creator(cx: &Context, name: &str, request: &ForkRequest) -> Context {
    let is_rehearsal = request.purpose == ForkPurpose::Rehearsal.as_str();
    cx.for_stack(if is_rehearsal { &request.source } else { name })
}

async fn start(cx: &Context, name: &str, request: &ForkRequest) -> Result {
    let is_rehearsal = request.purpose == ForkPurpose::Rehearsal.as_str();
    let creator = creator(cx, name, request);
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

/// Keeps the fork of a rehearsal. Errors are ignored, because its user notices when it has expired.
pub(crate) async fn renew(cx: &Context, name: &str) -> Infallible {
    loop {
        sleep(Fork::RENEWAL).await;
        let _ = timeout(REQUEST_TIMEOUT, cx.renew_fork(name)).await;
    }
}

/// Starts the removal of the fork, if it exists. After an error, it expires.
pub(crate) async fn remove(cx: &Context, name: &str, source: &str) {
    let removal = async {
        if cx
            .fork_status(name)
            .await
            .is_ok_and(|status| status.source == source)
        {
            let _ = cx.remove_stack(name).await;
        }
    };
    let _ = timeout(REQUEST_TIMEOUT, removal).await;
}

pub fn summary(status: &ForkStatus) -> String {
    let bytes: u64 = status.volumes.iter().map(|volume| volume.bytes).sum();
    let mut size = human::size(bytes, 3);
    size.insert(size.trim_end_matches(char::is_alphabetic).len(), ' ');
    if !status.point.is_empty() {
        size = format!("from point {}", status.point);
    }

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
