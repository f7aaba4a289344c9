//! Handles a node's notice that it is about to disconnect.

use std::{net::SocketAddr, time::Duration};

use shoal_transport::{cluster, identity::Identity, stream::Stream};
use shoal_types::{
    NodeId,
    wire::{Farewell, MemberAnswer},
};

use super::port::{CallError, Port};
use crate::liveness;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time to wait for the node's new status to be committed.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) async fn serve(
    port: &Port,
    caller: &Identity,
    remote: SocketAddr,
    stream: Stream,
) -> Result<(), CallError> {
    let respond = async |farewell| {
        // A machine with a copy of the node's data root has its certificate, and must not affect the node's status when
        // it leaves.
        let session = port.hub.sessions.get(caller.node);
        if session.is_some_and(|session| session.addr != Some(remote.ip().to_string())) {
            return MemberAnswer::Refused {
                reason: "another machine is connected as this node".to_owned(),
            };
        }
        answer(port, caller.node, farewell).await
    };
    Ok(cluster::answer(stream, REQUEST_TIMEOUT, respond).await?)
}

/// Answers once the new status is committed, because this manager may be the one that stops, and the next leader must
/// know.
pub(crate) async fn answer(port: &Port, node: NodeId, farewell: Farewell) -> MemberAnswer {
    let mut states = port.store.watch();
    if !port.leads() {
        return port.redirect();
    }
    tracing::info!(node.id = %node, ?farewell, "node is disconnecting");
    port.hub.sessions.farewell(node, farewell);
    let noted = states.wait_for(|state| {
        let known = state.node(&node);
        known.is_none_or(|node| liveness::is_noted(&node.status, farewell))
    });
    match tokio::time::timeout(COMMIT_TIMEOUT, noted).await {
        Ok(_noted) => MemberAnswer::Done,
        Err(_elapsed) => MemberAnswer::Refused {
            reason: "timed out while storing the node's status".to_owned(),
        },
    }
}
