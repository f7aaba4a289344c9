//! Waits for the cluster's own deployment of a followed project.

use std::time::Duration;

use shoal_api_types::wire::{FollowPhase, FollowStatus};

use crate::{
    error::Result,
    run::{context::Context, wait::Wait},
};

const POLL: Duration = Duration::from_millis(250);

/// Returns the first status in which nothing is being deployed. `show` gets each earlier one.
pub async fn wait(
    cx: &Context,
    name: &str,
    first: FollowStatus,
    show: &mut dyn FnMut(FollowStatus),
) -> Result<FollowStatus> {
    let mut first = Some(first);
    Wait::unlimited(cx)
        .slowing_to(POLL)
        .until(async |_| {
            let now = match first.take() {
                Some(first) => first,
                None => cx.follow_status(name).await?,
            };
            if now.phase != FollowPhase::Deploying {
                return Ok(Some(now));
            }
            show(now);
            Ok(None)
        })
        .await
}
