//! Precondition checks that are shared by several kinds of change, or that the manager runs before it proposes a change.

use std::{net::Ipv4Addr, sync::Arc};

use shoal_types::{
    NetworkId, NodeId, ServiceId, TaskId, Version,
    object::{Kind, NetworkAttachment, Node, Service, Task},
    spec::ServiceSpec,
};

use super::{AddressOwner, State};
use crate::{Rejection, rejection::check_version};

impl State {
    /// Checks the preconditions of [`Change::CreateTask`](crate::Change::CreateTask), but not whether the task id is unused.
    /// That lookup is slow in a large table, so only `apply` performs it.
    pub fn accepts(&self, task: &Task) -> Result<(), Rejection> {
        let service = self.service_at(task.service, task.spec_version)?;
        let active = service.extensions.runs.active();
        if task.extensions.run != active.map_or(0, |run| run.number) {
            let name = service.spec.name.clone();
            return Err(Rejection::RunOutdated { name });
        }
        if let Some(node) = task.node {
            self.existing_node(node)?;
            self.check_claims(node, &task.extensions.volumes)?;
        }
        self.check_attachments(task.id, &task.attachments)
    }

    /// Checks that the named objects that `spec` refers to exist.
    pub fn check_references(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let mut references = spec.references();
        match references.find(|r| !self.named.contains_key(&(r.kind, r.id))) {
            Some(missing) => Err(Rejection::not_found(missing.kind, missing.name)),
            None => Ok(()),
        }
    }

    pub fn existing_node(&self, id: NodeId) -> Result<&Arc<Node>, Rejection> {
        let node = self.node(&id);
        node.ok_or_else(|| Rejection::not_found(Kind::Node, id))
    }

    pub fn existing_service(&self, id: ServiceId) -> Result<&Arc<Service>, Rejection> {
        let service = self.service(&id);
        service.ok_or_else(|| Rejection::not_found(Kind::Service, id))
    }

    /// Returns the service if its spec is still at `spec_version`.
    pub(super) fn service_at(
        &self,
        id: ServiceId,
        spec_version: Version,
    ) -> Result<&Arc<Service>, Rejection> {
        let service = self.existing_service(id)?;
        check_version(Kind::Service, id, service.spec_version, spec_version)?;
        Ok(service)
    }

    pub(super) fn check_attachments(
        &self,
        task: TaskId,
        attachments: &[NetworkAttachment],
    ) -> Result<(), Rejection> {
        attachments
            .iter()
            .try_for_each(|a| self.check_address(a.network, a.addr, AddressOwner::Task(task)))
    }

    /// Checks that `network` exists, and that `addr` is free or already belongs to `claimant`.
    pub(super) fn check_address(
        &self,
        network: NetworkId,
        addr: Ipv4Addr,
        claimant: AddressOwner,
    ) -> Result<(), Rejection> {
        if self.network(&network).is_none() {
            return Err(Rejection::not_found(Kind::Network, network));
        }
        match self.address_owner(network, addr) {
            Some(owner) if owner != claimant => Err(Rejection::AddressTaken {
                network,
                addr,
                owner: owner.to_string(),
            }),
            _ => Ok(()),
        }
    }
}
