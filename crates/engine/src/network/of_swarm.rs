//! Attaches standalone containers to swarm networks. The node sends the managers its complete list of requests whenever the list
//! changes, and they reply with addresses.

use std::{net::Ipv4Addr, time::Duration};

use shoal_types::{
    ContainerId, NetworkId,
    object::{AttachmentRequest, ContainerAttachment},
};
use tokio::{sync::watch, time};

use super::{Networks, error::NetworkError, model::Member};

/// The timeout for the managers' reply, as in Docker.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);

impl Networks {
    /// Returns the current attachment requests.
    pub fn attachment_requests(&self) -> watch::Receiver<Vec<AttachmentRequest>> {
        self.of_swarm.requests.subscribe()
    }

    /// Records the addresses that the managers have allocated. Their networks must be applied first.
    pub fn placed(&self, replies: &[ContainerAttachment]) {
        self.of_swarm.replies.send_if_modified(|known| {
            let is_changed = *known != replies;
            if is_changed {
                *known = replies.to_vec();
            }
            is_changed
        });
    }

    /// Requests an address in a swarm network.
    pub(crate) fn request_address(&self, request: AttachmentRequest) {
        self.of_swarm.requests.send_if_modified(|known| {
            if known.contains(&request) {
                return false;
            }
            known.retain(|other| !is_same(other, &request));
            known.push(request);
            true
        });
    }

    /// Waits for the reply to a request, and returns the network's id and the address.
    pub(crate) async fn await_address(
        &self,
        request: &AttachmentRequest,
    ) -> Result<(NetworkId, Ipv4Addr), NetworkError> {
        let mut replies = self.of_swarm.replies.subscribe();
        let is_reply = |reply: &&ContainerAttachment| reply.wish == *request;
        let replied = replies.wait_for(|replies| replies.iter().any(|reply| is_reply(&reply)));
        let reply = match time::timeout(REPLY_TIMEOUT, replied).await {
            Ok(Ok(replies)) => replies.iter().find(is_reply).cloned(),
            _ => None,
        };
        let reply = reply.ok_or_else(|| NetworkError::NoManager(request.network.clone()))?;
        reply.given.map_err(NetworkError::Refused)
    }

    /// Records that a container has an address in a swarm network.
    pub(crate) fn hold(&self, network: &str, addr: Ipv4Addr, member: Member) {
        let mut inner = self.inner();
        inner.members.insert((network.to_owned(), addr), member);
    }

    /// Withdraws the container's request for one network, given by requested name or by id, or for all networks.
    pub(crate) fn withdraw_requests(&self, container: ContainerId, network: Option<&str>) {
        let replies = self.of_swarm.replies.borrow().clone();
        let is_in = |request: &AttachmentRequest, network: &str| {
            let mut replies = replies.iter().filter(|reply| is_same(&reply.wish, request));
            let is_match = |reply: &ContainerAttachment| {
                let given = reply.given.as_ref();
                given.is_ok_and(|(id, _)| id.as_str() == network)
            };
            request.network == network || replies.any(is_match)
        };
        let is_over = |request: &AttachmentRequest| {
            request.container == container && network.is_none_or(|network| is_in(request, network))
        };
        self.of_swarm.requests.send_if_modified(|known| {
            let before = known.len();
            known.retain(|request| !is_over(request));
            known.len() != before
        });
    }
}

fn is_same(a: &AttachmentRequest, b: &AttachmentRequest) -> bool {
    a.container == b.container && a.network == b.network
}
