//! Sends questions to the ledgers of the nodes.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde::de::DeserializeOwned;
use shoal_measure::{
    Sum as _,
    protocol::{Question, Traffic},
};
use shoal_raft_store::State;
use shoal_types::{NodeId, wire::Open};
use tokio::time::{Instant, sleep};

use crate::{Control, volumes::nodes::is_lost};

const TIMEOUT: Duration = Duration::from_secs(8);
/// After an election or a restart, a node needs a moment to open its session.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const SESSION_POLL: Duration = Duration::from_millis(50);
pub(super) const CONCURRENCY: usize = 16;

/// Returns the node's answer, or why there is none.
pub(super) async fn node<T: DeserializeOwned>(
    control: &Control,
    id: NodeId,
    question: &Question,
) -> Result<T, String> {
    let state = control.store.state();
    if is_lost(&state, id) {
        return Err("it is down".to_owned());
    }
    drop(state);

    let deadline = Instant::now() + SESSION_TIMEOUT;
    while control.hub.sessions.get(id).is_none() && Instant::now() < deadline {
        sleep(SESSION_POLL).await;
    }

    let question = serde_json::to_string(question).map_err(|error| error.to_string())?;
    let answer: Option<Result<String, String>> =
        control.hub.ask(id, Open::Measure(question), TIMEOUT).await;
    let answer = answer.ok_or("it does not answer")??;
    serde_json::from_str(&answer).map_err(|_| "its answer is invalid".to_owned())
}

pub(super) fn describe(state: &State, id: NodeId, reason: &str) -> String {
    let name = state.node(&id).map(|own| own.description.hostname.clone());
    format!(
        "node {}: {reason:.200}",
        name.unwrap_or_else(|| id.to_string())
    )
}

/// Returns the sum of all nodes' answers, and describes the routers that gave none. A node without
/// a router is asked too, because it may have had one.
pub(super) async fn requests(control: &Control, question: &Question) -> (Traffic, Vec<String>) {
    let state = control.store.state();
    let ids: Vec<NodeId> = state.nodes().map(|own| own.id).collect();
    let asked = stream::iter(ids).map(|id| async move { (id, node(control, id, question).await) });
    let mut answers = asked.buffer_unordered(CONCURRENCY);

    let (mut traffic, mut missing) = (Traffic::default(), Vec::new());
    while let Some((id, answer)) = answers.next().await {
        let has_router =
            |own: &shoal_types::object::Node| own.description.extensions.router.is_some();
        match answer {
            Ok(own) => traffic.absorb(own),
            Err(reason) if state.node(&id).is_some_and(|own| has_router(own)) => {
                missing.push(describe(&state, id, &reason));
            }
            Err(_) => {}
        }
    }
    missing.sort();
    (traffic, missing)
}
