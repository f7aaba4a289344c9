//! Reads the routers' counters of a project.

use std::time::Duration;

use shoal_api_types::wire::StackResponses;

use crate::{
    error::Result,
    model::stack::Stack,
    run::{context::Context, wait::Wait},
};

pub(super) const POLL: Duration = Duration::from_secs(1);
/// How long replaced tasks may delay the start. They get no new requests.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// Reads the counters once the replaced tasks have ended.
pub(super) async fn without_old_tasks(cx: &Context, stack: &Stack<'_>) -> Result<StackResponses> {
    Wait::within(cx, DRAIN_TIMEOUT)
        .until(async |is_late| {
            let responses = cx.stack_responses(stack.0).await?;
            Ok((is_late || !responses.has_old_tasks).then_some(responses))
        })
        .await
}
