//! Nodes that say why they are about to fall silent.

use std::{net::SocketAddr, time::Duration};

use shoal_transport::{cluster, identity::Identity, stream::Stream};
use shoal_types::{
    NodeId,
    wire::{Farewell, MemberAnswer},
};

use super::{CallError, Port};
use crate::liveness;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Noting it takes one commit.
const NOTED_WITHIN: Duration = Duration::from_millis(500);

pub(super) async fn serve(
    port: &Port,
    caller: &Identity,
    remote: SocketAddr,
    stream: Stream,
) -> Result<(), CallError> {
    let respond = async |farewell| {
        // A copy of the node's data root has its certificate, and is told to leave.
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

/// Answers when the state says it: this manager may be the one that ends, and the next leader has to know.
pub(crate) async fn answer(port: &Port, node: NodeId, farewell: Farewell) -> MemberAnswer {
    let mut states = port.store.watch();
    if !port.leads() {
        return MemberAnswer::Elsewhere {
            leader: port.leader(),
        };
    }
    tracing::info!(node.id = %node, ?farewell, "node is disconnecting");
    port.hub.sessions.farewell(node, farewell);
    let noted = states.wait_for(|state| {
        let known = state.node(&node);
        known.is_none_or(|node| liveness::is_noted(&node.status, farewell))
    });
    match tokio::time::timeout(NOTED_WITHIN, noted).await {
        Ok(_noted) => MemberAnswer::Done,
        Err(_elapsed) => MemberAnswer::Refused {
            reason: "timed out while storing the node's status".to_owned(),
        },
    }
}
