//! Waits for the cluster's own deployment of a followed project.

use std::time::Duration;

use shoal_api_types::wire::{FollowKeys, FollowPhase, FollowStatus, Pipeline};

use crate::{
    error::{Error, Result, failed},
    run::{context::Context, wait::Wait},
};

const POLL: Duration = Duration::from_millis(250);

/// Fails early if the cluster lacks what `pipeline` needs. The leader's plan would take longer.
pub async fn check_pipeline(cx: &Context, pipeline: &Pipeline, keys: &FollowKeys) -> Result {
    if pipeline.needs_forge() && keys.forge.is_empty() {
        return Err(Error::message(
            "checks and previews need a connection to the repository's forge: run shoal forge add URL --token-file FILE",
        ));
    }
    if !pipeline.from.is_empty() {
        let source = cx.promotion(&pipeline.from).await;
        source.map_err(failed("use", "the images of", &pipeline.from))?;
    }
    Ok(())
}

/// Returns the first status in which nothing is being checked or deployed. `show` gets each earlier one.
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
            if !matches!(now.phase, FollowPhase::Deploying | FollowPhase::Checking) {
                return Ok(Some(now));
            }
            show(now);
            Ok(None)
        })
        .await
}
