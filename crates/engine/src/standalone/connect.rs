//! Connects containers to networks and disconnects them, including while they run.

use std::{net::IpAddr, sync::Arc};

use super::{
    Attachment, Desired, Lookup, Membership, Observed,
    create::{membership, request::NetworkRequest},
    entry::Entry,
};
use crate::{
    blueprint::NetworkMode,
    engine::Engine,
    error::EngineError,
    network::{
        error::NetworkError,
        model::{BRIDGE, LocalNetwork},
        scope::Scope,
    },
};

impl Engine {
    /// Finds a local network by id, name or unique id prefix.
    pub async fn network(&self, reference: &str) -> Result<Arc<LocalNetwork>, NetworkError> {
        let networks = &self.inner.networks;
        if reference == BRIDGE {
            return networks.bridge().await;
        }
        let found = networks.find(reference);
        found.ok_or_else(|| NetworkError::NotFound(reference.to_owned()))
    }

    /// Connects a container to a network. If it is running, waits until it is attached.
    pub async fn connect(
        &self,
        reference: &str,
        request: &NetworkRequest,
    ) -> Result<(), EngineError> {
        let entry = self.entry(reference)?;
        request.check()?;
        let own = if request.scope == Scope::Swarm {
            None
        } else {
            let network = self.network(&request.network).await?;
            network.check_joinable()?;
            Some(network)
        };
        let network = own
            .as_ref()
            .map_or(&request.network, |network| &network.name);
        let id = own.as_ref().map_or(&request.network, |network| &network.id);
        let (name, id) = (entry.name(), id.clone());
        let desired = entry.desired();
        let refusal = match desired.blueprint.network {
            NetworkMode::Own => None,
            NetworkMode::None => Some(
                "container cannot be connected to multiple networks with one of the networks in private (none) mode",
            ),
            NetworkMode::Host => Some(
                "container cannot be disconnected from host network or connected to host network",
            ),
            NetworkMode::Of(_) | NetworkMode::Unresolved => Some(
                "container sharing network namespace with another container or host cannot be connected to any other network",
            ),
        };
        if let Some(text) = refusal {
            return Err(EngineError::Invalid(text.to_owned()));
        }
        let is_there = |membership: &Membership| membership.network == id;
        if entry.observed().status.is_active() && desired.networks.iter().any(is_there) {
            return Err(EngineError::Forbidden(format!(
                "endpoint with name {name} already exists in network {network}"
            )));
        }
        let asked = request.addr.map(IpAddr::V4).into_iter();
        for addr in asked.chain(request.addr6.map(IpAddr::V6)) {
            if let Some(network) = &own {
                self.inner.networks.check(network, addr, entry.id)?;
            }
        }
        let mut next = membership(&id, 0, request);
        let (asked, name) = (request.request.clone(), network.clone());
        let links = self.find_links(&request.links, std::slice::from_ref(&next))?;
        next.links.clone_from(&links);
        let (engine, before) = (self.clone(), entry.observed());
        let changed = self.inner.change(&entry, move |desired| {
            engine.resolve_missing(desired);
            // The network may have been removed and created again, with another ID.
            let is_replaced = |old: &&Membership| {
                old.network == next.network
                    || !old.name.is_empty() && old.name == next.name && old.scope() == next.scope()
            };
            let replaced = desired
                .networks
                .iter()
                .find(is_replaced)
                .map(|old| old.network.clone());
            if let Some(network) = &replaced {
                desired.remove_links_of(network);
            }

            for link in links {
                if !desired.links.contains(&link) {
                    desired.links.push(link);
                }
            }
            let networks = &mut desired.networks;
            if let Some(known) = networks
                .iter_mut()
                .find(|m| Some(&m.network) == replaced.as_ref())
            {
                // A stopped container gets the new settings.
                next.number = known.number;
                *known = next;
            } else {
                let numbers = networks.iter().map(|membership| membership.number);
                next.number = numbers.max().map_or(0, |last| last + 1);
                networks.push(next);
            }
            if desired.request.is_object() && asked.is_object() {
                desired.request["NetworkingConfig"]["EndpointsConfig"][name] = asked;
            }
        });
        changed.await?;
        let has_joined = |observed: &Observed| {
            observed
                .run
                .attachments
                .iter()
                .any(|attachment| is_in(attachment, &id))
        };
        let joined = settled(&entry, &before, has_joined).await;
        if joined.is_err() {
            self.leave(&entry, &id).await?;
        }
        joined
    }

    /// Removes the link `alias`. It takes effect at the container's next start.
    pub async fn unlink(&self, reference: &str, alias: &str) -> Result<(), EngineError> {
        let entry = self.entry(reference)?;
        if !entry.desired().links.iter().any(|(_, name)| name == alias) {
            return Err(EngineError::NotFound(format!("{reference}/{alias}")));
        }
        let alias = alias.to_owned();
        let changed = self.inner.change(&entry, move |desired| {
            desired.links.retain(|(_, name)| *name != alias);
            if let Some(links) = desired.request["HostConfig"]["Links"].as_array_mut() {
                let is_match = |link: &str| link.rsplit(':').next() == Some(&alias);
                links.retain(|link| !link.as_str().is_some_and(is_match));
            }
        });
        changed.await?;
        Ok(())
    }

    /// Disconnects a container from a network, and waits until it is detached. `requested` is the
    /// client's reference to `network`, which also matches a removed network of that name.
    pub async fn disconnect(
        &self,
        reference: &str,
        network: &str,
        requested: &str,
    ) -> Result<(), EngineError> {
        let own = self.network(network).await.ok();
        let id = own.as_ref().map_or(network, |network| &network.id);
        let entry = self.entry(reference)?;
        let (desired, observed) = (entry.desired(), entry.observed());
        let is_match = |membership: &&Membership| {
            let attachment = observed.run.attachment(membership);
            [id, network].contains(&membership.network.as_str())
                || attachment.is_some_and(|attachment| is_in(attachment, id))
        };
        let found = desired.networks.iter().find(is_match);
        let Some(membership) = found.or_else(|| self.membership_named(&desired, requested)) else {
            let name = own.as_ref().map_or(network, |network| &network.name);
            return Err(EngineError::Forbidden(format!(
                "container {} is not connected to network {name}",
                entry.id
            )));
        };
        self.leave(&entry, &membership.network).await?;
        let has_left = |observed: &Observed| {
            !observed
                .run
                .attachments
                .iter()
                .any(|attachment| is_in(attachment, &membership.network))
        };
        settled(&entry, &observed, has_left).await
    }

    /// Finds a membership by the name that its network had when the container was connected.
    fn membership_named<'a>(&self, desired: &'a Desired, name: &str) -> Option<&'a Membership> {
        // The records of release 0.3.0 have the name only in the request.
        let request = &desired.request;
        let was_requested = request["HostConfig"]["NetworkMode"] == name
            || request["NetworkingConfig"]["EndpointsConfig"]
                .get(name)
                .is_some();
        let is_removed = |membership: &&Membership| {
            was_requested
                && membership.name.is_empty()
                && membership.lookup == Lookup::Done
                && membership.scope() == Scope::Local
                && self.inner.networks.get(&membership.network).is_none()
        };

        let named = desired
            .networks
            .iter()
            .find(|membership| membership.name_or_id() == name);
        named.or_else(|| desired.networks.iter().find(is_removed))
    }

    /// Disconnects a container from the network `none`, so that it can be connected to others.
    pub async fn leave_none(&self, reference: &str) -> Result<(), EngineError> {
        let entry = self.entry(reference)?;
        if entry.desired().blueprint.network != NetworkMode::None {
            let text = format!("container {} is not connected to network none", entry.id);
            return Err(EngineError::Forbidden(text));
        }
        let changed = self.inner.change(&entry, |desired| {
            desired.blueprint.network = NetworkMode::Own;
        });
        changed.await.map(drop)
    }

    async fn leave(&self, entry: &Arc<Entry>, network: &str) -> Result<(), EngineError> {
        let network = network.to_owned();
        let changed = self.inner.change(entry, move |desired| {
            desired.remove_links_of(&network);
            desired
                .networks
                .retain(|membership| membership.network != network);
        });
        changed.await?;
        Ok(())
    }
}

fn is_in(attachment: &Attachment, network: &str) -> bool {
    attachment.network == network || attachment.requested_as == network
}

/// Waits until the condition holds, the container stops, or its worker reports a new error.
///
/// `before` must precede the request. The worker can fail before this wait starts, and its error
/// would then count as an old one.
async fn settled(
    entry: &Entry,
    before: &Observed,
    condition: impl Fn(&Observed) -> bool,
) -> Result<(), EngineError> {
    let mut observed = entry.observed.subscribe();
    let is_over = |observed: &Arc<Observed>| {
        observed.pid == 0
            || condition(observed)
            || !observed.last_error.is_empty() && observed.last_error != before.last_error
    };
    match observed.wait_for(is_over).await {
        Ok(observed) if observed.pid != 0 && !condition(&observed) => {
            Err(EngineError::Failed(observed.last_error.clone()))
        }
        _ => Ok(()),
    }
}
