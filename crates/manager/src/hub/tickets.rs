//! Lets the leader open streams to agents. Worker nodes accept no connections, so the leader sends the agent a ticket, and the
//! agent connects back and presents it.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use shoal_transport::stream::Stream;
use shoal_types::{NodeId, wire::Open};
use tokio::{sync::oneshot, time::timeout};

use super::session::Session;

/// The time that an agent has to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pending requests, by node and ticket. Only the node that was asked can redeem a ticket.
#[derive(Default)]
pub(crate) struct Tickets(Mutex<HashMap<(NodeId, u64), oneshot::Sender<Stream>>>);

impl Tickets {
    /// Asks the agent of `session` to open a stream. Returns `None` if it does not connect in time.
    pub(crate) async fn request(&self, session: &Session, open: Open) -> Option<Stream> {
        let ticket = rand::random();
        let (sender, receiver) = oneshot::channel();
        self.0.lock().insert((session.node, ticket), sender);
        let _pending = Pending(self, (session.node, ticket));
        session.enqueue(|outbox| outbox.streams.push((ticket, open)));
        timeout(CONNECT_TIMEOUT, receiver).await.ok()?.ok()
    }

    /// Passes `stream` to the request with this ticket, or closes it if there is none.
    pub(crate) fn redeem(&self, node: NodeId, ticket: u64, stream: Stream) {
        if let Some(sender) = self.0.lock().remove(&(node, ticket)) {
            // The request may have been cancelled just now.
            let _ = sender.send(stream);
        }
    }
}

/// Withdraws a ticket when its request ends or is cancelled.
struct Pending<'a>(&'a Tickets, (NodeId, u64));

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
