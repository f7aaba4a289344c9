//! The table that the daemon and the resolver both keep, and the messages between them.
//!
//! After an upgrade the daemon talks to the resolver of an older build, so these types may only gain optional fields.

use std::{collections::BTreeMap, io, net::SocketAddr, sync::Arc};

use serde::{Deserialize, Serialize};
use shoal_process::unexpected;

use super::{
    sockets::{ClientKey, Sockets},
    zone::{Client, Zone, ZoneChange},
};

/// The name of the default bridge network.
const DEFAULT_BRIDGE: &str = "bridge";

pub(super) type Channel = shoal_process::Channel<Message>;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Message {
    /// The first message to a new resolver. A table follows, and the resolver replies with `Started`.
    Start,
    Started {
        error: Option<String>,
    },
    Update(Update),
    /// Ends the updates that make up a complete table. The resolver sends its table first on each control connection.
    End,
    /// From the daemon. The resolver returns it after it has applied all earlier updates.
    Sync,
    /// From the daemon: the resolver stops reading its sockets, finishes its queries and exits. In the meantime, it sends this
    /// message instead of its table.
    Retire,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Update {
    Upstreams(Vec<SocketAddr>),
    Zone(String, Box<ZoneChange>),
    RemoveZone(String),
    /// The first update of a client comes with its sockets.
    Client(ClientKey, Client),
    RemoveClient(ClientKey),
    DirectUpstreams(Vec<SocketAddr>),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Table {
    /// The host's name servers.
    upstreams: Vec<SocketAddr>,
    /// The servers that replace them on the default bridge, unless there are none.
    direct_upstreams: Vec<SocketAddr>,
    pub(super) zones: BTreeMap<String, Arc<Zone>>,
    pub(super) clients: BTreeMap<ClientKey, (Arc<Client>, Arc<Sockets>)>,
}

impl Table {
    pub(super) fn apply(&mut self, update: Update, sockets: Option<Sockets>) {
        match update {
            Update::Upstreams(upstreams) => self.upstreams = upstreams,
            Update::DirectUpstreams(upstreams) => self.direct_upstreams = upstreams,
            Update::Zone(id, change) => match self.zones.get_mut(&id) {
                Some(zone) => Arc::make_mut(zone).apply(*change),
                None => drop(self.zones.insert(id, Arc::new(Zone::new(*change)))),
            },
            Update::RemoveZone(id) => drop(self.zones.remove(&id)),
            Update::Client(key, client) => {
                let known = self.clients.remove(&key).map(|(_, sockets)| sockets);
                if let Some(sockets) = known.or_else(|| sockets.map(Arc::new)) {
                    self.clients.insert(key, (Arc::new(client), sockets));
                }
            }
            Update::RemoveClient(key) => drop(self.clients.remove(&key)),
        }
    }

    /// Returns the zones of a client's networks, in search order.
    pub(super) fn zones_of(&self, client: &Client) -> Vec<Arc<Zone>> {
        let networks = client.endpoints.iter();
        networks
            .filter_map(|(id, _)| self.zones.get(id).cloned())
            .collect()
    }

    /// Returns the servers that a client in these zones inherits. As in Docker, the default bridge avoids the host's local
    /// resolver, and other networks use it, because only that resolver knows which domains belong to which server.
    pub(super) fn inherited(&self, zones: &[Arc<Zone>]) -> &[SocketAddr] {
        let is_default = matches!(zones, [zone] if zone.settings.name == DEFAULT_BRIDGE);
        if is_default && !self.direct_upstreams.is_empty() {
            &self.direct_upstreams
        } else {
            &self.upstreams
        }
    }

    pub(super) async fn send(&self, channel: &mut Channel) -> io::Result<()> {
        let direct = Update::DirectUpstreams(self.direct_upstreams.clone());
        send_update(channel, direct, None).await?;
        send_update(channel, Update::Upstreams(self.upstreams.clone()), None).await?;
        for (id, zone) in &self.zones {
            let update = Update::Zone(id.clone(), Box::new(zone.contents()));
            send_update(channel, update, None).await?;
        }
        for (key, (client, sockets)) in &self.clients {
            let update = Update::Client(*key, Client::clone(client));
            send_update(channel, update, Some(sockets.as_ref())).await?;
        }
        channel.send(&Message::End, &[], &[]).await
    }

    /// Receives a complete table, or `None` from a retired resolver.
    pub(super) async fn receive(channel: &mut Channel) -> io::Result<Option<Self>> {
        let mut table = Self::default();
        loop {
            let frame = channel.receive().await?;
            match frame.message {
                Message::Update(update) => table.apply(update, Sockets::from_fds(frame.fds)),
                Message::End => return Ok(Some(table)),
                Message::Retire => return Ok(None),
                _ => return Err(unexpected()),
            }
        }
    }
}

pub(super) async fn send_update(
    channel: &mut Channel,
    update: Update,
    sockets: Option<&Sockets>,
) -> io::Result<()> {
    let fds = sockets.map(Sockets::fds).unwrap_or_default();
    channel.send(&Message::Update(update), &[], &fds).await
}
