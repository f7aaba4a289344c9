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
    pub fn wishes(&self) -> watch::Receiver<Vec<AttachmentRequest>> {
        self.of_swarm.wishes.subscribe()
    }

    /// Records the addresses that the managers have allocated. Their networks must be applied first.
    pub fn placed(&self, places: &[ContainerAttachment]) {
        self.of_swarm.places.send_if_modified(|known| {
            let is_news = *known != places;
            if is_news {
                *known = places.to_vec();
            }
            is_news
        });
    }

    /// Requests an address in a swarm network.
    pub(crate) fn request_address(&self, wish: AttachmentRequest) {
        self.of_swarm.wishes.send_if_modified(|known| {
            if known.contains(&wish) {
                return false;
            }
            known.retain(|other| !is_same(other, &wish));
            known.push(wish);
            true
        });
    }

    /// Waits for the reply to a request, and returns the network's id and the address.
    pub(crate) async fn await_address(
        &self,
        wish: &AttachmentRequest,
    ) -> Result<(NetworkId, Ipv4Addr), NetworkError> {
        let mut places = self.of_swarm.places.subscribe();
        let is_reply = |place: &&ContainerAttachment| place.wish == *wish;
        let replied = places.wait_for(|places| places.iter().any(|place| is_reply(&place)));
        let reply = match time::timeout(REPLY_TIMEOUT, replied).await {
            Ok(Ok(places)) => places.iter().find(is_reply).cloned(),
            _ => None,
        };
        let reply = reply.ok_or_else(|| NetworkError::NoManager(wish.network.clone()))?;
        reply.given.map_err(NetworkError::Refused)
    }

    /// Records that a container has an address in a swarm network.
    pub(crate) fn hold(&self, network: &str, addr: Ipv4Addr, member: Member) {
        let mut inner = self.inner();
        inner.members.insert((network.to_owned(), addr), member);
    }

    /// Withdraws the container's request for one network, given by requested name or by id, or for all networks.
    pub(crate) fn withdraw_requests(&self, container: ContainerId, network: Option<&str>) {
        let places = self.of_swarm.places.borrow().clone();
        let is_in = |wish: &AttachmentRequest, network: &str| {
            let mut places = places.iter().filter(|place| is_same(&place.wish, wish));
            let is_match = |place: &ContainerAttachment| {
                let given = place.given.as_ref();
                given.is_ok_and(|(id, _)| id.as_str() == network)
            };
            wish.network == network || places.any(is_match)
        };
        let is_over = |wish: &AttachmentRequest| {
            wish.container == container && network.is_none_or(|network| is_in(wish, network))
        };
        self.of_swarm.wishes.send_if_modified(|known| {
            let before = known.len();
            known.retain(|wish| !is_over(wish));
            known.len() != before
        });
    }
}

fn is_same(a: &AttachmentRequest, b: &AttachmentRequest) -> bool {
    a.container == b.container && a.network == b.network
}
