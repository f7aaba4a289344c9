//! Parses and describes the expiry of a stack.

use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{StackStatus, Time},
};

use crate::{error::Result, text::human};

/// Returns the plan's line about the expiry. Fails if the leader would refuse the deployment.
pub async fn plan(api: &Client, stack: &str, wanted: Option<i64>) -> Result<Option<String>> {
    let plan = match api.plan_expiry(stack, wanted.unwrap_or(0)).await {
        // Other requests explain an unreachable leader better.
        Err(error) if wanted.is_none() && error.status() != Some(400) => return Ok(None),
        plan => plan?,
    };

    if plan.lifetime == 0 {
        return Ok(plan
            .has_expiry
            .then(|| format!("{stack} will no longer expire")));
    }
    let lifetime = human::duration(plan.lifetime / 1_000_000_000).to_lowercase();
    Ok(Some(format!(
        "{stack} expires {lifetime} after this deployment, and is then removed with its volumes"
    )))
}

/// Returns a sentence about the stack's expiry, if it has one.
pub async fn note(api: &Client, stack: &str) -> Option<String> {
    let stacks = api.stacks().await.ok()?;
    let own = stacks
        .iter()
        .find(|own| own.name == stack && own.expires_at.is_some())?;
    let subject = match own.fork_of.as_str() {
        "" => stack.to_owned(),
        source => format!("{stack} is a fork of {source} without outside access. It"),
    };
    Some(format!(
        "{subject} expires {}, and is then removed with its volumes",
        column(own)
    ))
}

/// Lists the forks. Docker lacks the route, and has none.
pub async fn forks(api: &Client) -> Vec<StackStatus> {
    let mut stacks = api.stacks().await.unwrap_or_default();
    stacks.retain(|own| !own.fork_of.is_empty());
    stacks
}

pub async fn is_fork(api: &Client, stack: &str) -> bool {
    let forks = forks(&api.clone().with_stack(stack)).await;
    forks.iter().any(|own| own.name == stack)
}

pub fn column(status: &StackStatus) -> String {
    let otherwise = if status.is_removing {
        "being removed"
    } else {
        "suspended"
    };
    time_left(status.expires_at).unwrap_or_else(|| otherwise.to_owned())
}

/// Returns text such as `in 3 hours`.
pub fn time_left(end: Option<Time>) -> Option<String> {
    let left = human::duration(end?.to_jiff()?.as_second() - Timestamp::now().as_second());
    Some(format!("in {}", left.to_lowercase()))
}
