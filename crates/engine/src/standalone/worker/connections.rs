//! Connects a standalone container to its networks and publishes its ports.

use shoal_network::{ApplyError, ContainerEndpoints, Refusal};
use tracing::warn;

use super::Worker;
use crate::{
    blueprint::NetworkMode,
    container::{StepError, make},
    events::EventKind,
    network::{error::NetworkError, model::BRIDGE, scope::Scope},
    standalone::{Attachment, Desired, Lookup, Membership, attachments, etc},
};

impl Worker {
    /// Gets an address in each network in which the container has none yet.
    pub(super) async fn take_addresses(&mut self, desired: &Desired) -> Result<(), StepError> {
        let requested = self.request_swarm_addresses(desired).await;
        let taken = requested.and_then(|()| self.take_local_addresses(desired));
        taken.map_err(StepError::permanent)
    }

    async fn request_swarm_addresses(&mut self, desired: &Desired) -> Result<(), NetworkError> {
        let missing = attachments::missing(desired, &self.run).into_iter();
        let of_swarm = missing.filter(|membership| membership.scope() == Scope::Swarm);
        let of_swarm: Vec<Membership> = of_swarm.cloned().collect();
        let engine = self.engine.clone();
        let networks = &engine.networks;
        for membership in of_swarm {
            let request = attachments::address_request(desired, &membership, None);
            networks.request_address(request.clone());
            let (network, addr) = match networks.await_address(&request).await {
                Ok(given) => given,
                Err(error) => {
                    networks.withdraw_requests(self.entry.id, Some(&membership.network));
                    let (id, name) = (&membership.network, &membership.name);
                    return Err(error.explain_removal(id, name, &desired.blueprint.name));
                }
            };
            let known = networks.known(network.as_str());
            let attachment = Attachment {
                network: network.to_string(),
                requested_as: membership.network,
                number: membership.number,
                addr,
                addr6: known.and_then(|known| known.derived_addr6(addr)),
                internal: self.is_internal(network.as_str()),
                is_lan: self.is_lan(network.as_str()),
            };
            self.run.attachments.push(attachment.clone());
            let member = attachments::member(desired, &self.run, &attachment.network);
            networks.hold(&attachment.network, addr, member);
        }
        Ok(())
    }

    fn take_local_addresses(&mut self, desired: &Desired) -> Result<(), NetworkError> {
        for membership in attachments::missing(desired, &self.run) {
            let member = attachments::member(desired, &self.run, &membership.network);
            let networks = &self.engine.networks;
            if membership.lookup == Lookup::Done && networks.get(&membership.network).is_none() {
                return Err(NetworkError::Removed {
                    network: membership.name_or_id().to_owned(),
                    container: desired.blueprint.name.clone(),
                });
            }

            let (addr, addr6) = networks.take(&membership.network, membership.addr, member)?;
            self.run.attachments.push(Attachment {
                network: membership.network.clone(),
                requested_as: String::new(),
                number: membership.number,
                addr,
                addr6,
                internal: self.is_internal(&membership.network),
                is_lan: self.is_lan(&membership.network),
            });
        }
        Ok(())
    }

    fn is_internal(&self, network: &str) -> bool {
        let known = self.engine.networks.known(network);
        known.is_some_and(|network| network.internal)
    }

    fn is_lan(&self, network: &str) -> bool {
        let known = self.engine.networks.known(network);
        known.is_some_and(|network| network.lan.is_some())
    }

    /// Connects the container to its networks. Also used for running containers after a restart of the daemon.
    pub(super) async fn attach(&mut self, desired: &Desired) -> Result<(), StepError> {
        if desired.blueprint.network != NetworkMode::Own {
            return Ok(());
        }
        let endpoints = self.endpoints(desired).await;
        let directory = self.engine.tools.runtime.places(self.entry.id.as_str()).etc;
        if let Err(error) = etc::set_links(&directory, &self.engine.link_hosts(desired)) {
            warn!(container.id = %self.entry.id, %error, "failed to add linked containers to the container's hosts file");
        }
        self.container.attach(endpoints).await?;
        self.container.events.connected();
        Ok(())
    }

    /// Creates the container's networks if needed, and returns its endpoints in them.
    pub(super) async fn endpoints(&self, desired: &Desired) -> ContainerEndpoints {
        self.engine.networks.apply_or_warn().await;
        let endpoints = attachments::endpoints(desired, &self.run);
        ContainerEndpoints {
            names: self.engine.links(desired),
            ..self.container.endpoints(endpoints, &desired.blueprint.spec)
        }
    }

    /// Reserves the container's host ports and publishes them.
    pub(super) async fn publish(&mut self, desired: &Desired) -> Result<(), StepError> {
        let known = &self.run.ports;
        let ports = if known.is_empty() {
            &desired.ports
        } else {
            known
        };
        if ports.is_empty() || self.container.holds_ports() {
            return Ok(());
        }
        // As in Docker, ports are published only once the container is in a network that is not internal.
        let Some(route) = attachments::default_route(desired, &self.run) else {
            return Ok(());
        };
        let network = self.engine.networks.get(&route.network);
        let usual = network.and_then(|network| network.host_binding());
        let mut ports = ports.clone();
        for port in &mut ports {
            port.host_ip = port.host_ip.or(usual);
        }
        let taken = match self.container.publish(&ports) {
            Ok(taken) => taken,
            Err(error) => {
                let error = self.container.explain_port_error(error).await;
                return Err(StepError::Permanent(error));
            }
        };
        self.run.ports.clone_from(&taken);
        self.update_members(desired);
        let errors = self.engine.networks.apply().await;
        match errors.iter().find(|error| self.affects_ports(error)) {
            Some(error) => Err(StepError::permanent(error)),
            None => Ok(()),
        }
    }

    /// Whether an error of the datapath affects the published ports of this container.
    fn affects_ports(&self, error: &ApplyError) -> bool {
        let network = match error {
            // These errors only prevent the host from routing directly to container addresses. Published ports still work.
            ApplyError::Refused {
                reason: Refusal::SubnetInUse { .. } | Refusal::SubnetTaken { .. },
                ..
            } => return false,
            ApplyError::Refused { network, .. }
            | ApplyError::Network { network, .. }
            | ApplyError::PoolExhausted { network, .. } => network,
            ApplyError::Host { .. } | ApplyError::Closed => return true,
        };
        self.run
            .attachments
            .iter()
            .any(|attachment| attachment.network == *network)
    }

    /// Connects and disconnects the container until its networks match the record.
    pub(super) async fn keep_connected(&mut self, desired: &Desired) -> Result<(), StepError> {
        let was_attached = self.container.is_attached();
        let left = attachments::surplus(desired, &self.run);
        let joined = attachments::missing(desired, &self.run);
        if was_attached && left.is_empty() && joined.is_empty() {
            if !self.container.has_names(&self.engine.links(desired)) {
                // A linked container has started, stopped or changed its address.
                self.attach(desired).await?;
            }
            return Ok(());
        }
        let joined: Vec<String> = joined.iter().map(|new| new.network.clone()).collect();
        if !was_attached {
            // The container was started before the daemon restarted, so reserve the addresses that it already has.
            for attachment in &self.run.attachments {
                let taken = self.engine.keep_address(desired, &self.run, attachment);
                taken.map_err(StepError::permanent)?;
            }
            self.resume_disconnects(desired, &left).await?;
        }
        self.run
            .attachments
            .retain(|attachment| !left.contains(attachment));
        self.take_addresses(desired).await?;
        let attached = self.attach(desired).await;
        let engine = self.engine.clone();
        let here = &engine.networks;
        if let Err(error) = &attached {
            let (id, is_final) = (self.entry.id, matches!(error, StepError::Permanent(_)));
            self.run.attachments.retain(|attachment| {
                let is_new = joined.contains(&attachment.network)
                    || joined.contains(&attachment.requested_as);
                if is_new && is_final {
                    here.release(id, Some(&attachment.network));
                }
                !is_new
            });
            here.apply().await;
        }
        for attachment in &left {
            here.release(self.entry.id, Some(&attachment.network));
            self.emit_network_event(&attachment.network, false);
        }
        attached?;
        for network in joined.iter().filter(|_| was_attached) {
            self.emit_network_event(network, true);
        }
        if !left.is_empty() || !joined.is_empty() {
            self.update_hosts(desired, &left);
        }
        self.update_members(desired);
        self.save();
        self.publish(desired).await?;
        here.apply().await;
        Ok(())
    }

    /// Completes the disconnects that the previous daemon recorded. The run lists their attachments until they are complete.
    async fn resume_disconnects(
        &self,
        desired: &Desired,
        left: &[Attachment],
    ) -> Result<(), StepError> {
        for Attachment { network, addr, .. } in left {
            let mut remaining = self.endpoints(desired).await;
            let endpoints = &mut remaining.endpoints;
            endpoints.retain(|endpoint| left.iter().all(|old| old.network != endpoint.network));
            self.container
                .resume_leaving(remaining, network, *addr)
                .await?;
        }
        Ok(())
    }

    fn update_hosts(&self, desired: &Desired, left: &[Attachment]) {
        let (blueprint, tools) = (&desired.blueprint, &self.engine.tools);
        let names = make::own_names(blueprint, &make::hostname(blueprint, &tools.hostname));
        let addresses = attachments::addresses(&self.run.attachments);
        let left = attachments::addresses(left);
        let directory = tools.runtime.places(self.entry.id.as_str()).etc;
        if let Err(error) = etc::set_addresses(&directory, &names, &addresses, &left) {
            warn!(container.id = %self.entry.id, %error, "failed to update the container's hosts file");
        }
    }

    /// Updates the container's names and ports in its networks.
    fn update_members(&self, desired: &Desired) {
        self.engine.networks.edit(self.entry.id, |network, member| {
            *member = attachments::member(desired, &self.run, network);
        });
    }

    fn emit_network_event(&self, id: &str, joined: bool) {
        let network = id.to_owned();
        let name = self.engine.networks.known(id);
        let name = name.map_or_else(|| network.clone(), |network| network.name);
        self.container.events.emit(if joined {
            EventKind::Connected { network, name }
        } else {
            EventKind::Disconnected { network, name }
        });
    }

    pub(super) async fn release_networks(&mut self, desired: &Desired) {
        let endpoints = attachments::endpoints(desired, &self.run);
        self.container.detach(&endpoints).await;
        self.engine.networks.release(self.entry.id, None);
        let has_names = desired.networks.iter().any(|membership| {
            let network = self.engine.networks.get(&membership.network);
            network.is_some_and(|network| network.name != BRIDGE)
        });
        if has_names || !self.run.ports.is_empty() {
            self.engine.networks.apply().await;
        }
    }
}
