//! Applies changes to networks.

use std::sync::Arc;

use shoal_types::{
    NetworkId,
    object::{Kind, Network, NodeState, Task},
};

use super::{node, transaction::Transaction};
use crate::{AddressOwner, ObjectChange, Rejection, State};

pub(super) fn create(tx: &mut Transaction<'_>, network: &Network) -> Result<(), Rejection> {
    if tx.network(&network.id).is_some() {
        return Err(Rejection::exists(Kind::Network, network.id));
    }
    if tx.network_named(&network.spec.name).is_some() {
        return Err(Rejection::name_taken(Kind::Network, &network.spec.name));
    }
    for other in tx.networks() {
        if other.subnet.overlaps(network.subnet) {
            return Err(Rejection::SubnetOverlap {
                subnet: network.subnet.to_string(),
                other: other.spec.name.clone(),
                other_subnet: other.subnet.to_string(),
            });
        }
        let subnets6 = network
            .spec
            .extensions
            .subnet6
            .zip(other.spec.extensions.subnet6);
        if let Some((subnet, other_subnet)) = subnets6.filter(|(new, old)| new.overlaps(*old)) {
            return Err(Rejection::SubnetOverlap {
                subnet: subnet.to_string(),
                other: other.spec.name.clone(),
                other_subnet: other_subnet.to_string(),
            });
        }
        if other.vni == network.vni {
            return Err(Rejection::VniTaken {
                vni: network.vni,
                other: other.spec.name.clone(),
            });
        }
        if other.spec.ingress && network.spec.ingress {
            return Err(Rejection::IngressExists { id: other.id });
        }
    }
    let mut network = network.clone();
    network.meta = tx.created();
    tx.set(ObjectChange::network(None, Some(Arc::new(network))));
    Ok(())
}

/// Removes a network. A predefined network is removed only if it is the ingress network and `allow_ingress` is set.
pub(super) fn remove(
    tx: &mut Transaction<'_>,
    id: NetworkId,
    allow_ingress: bool,
) -> Result<(), Rejection> {
    let network = tx.network(&id).cloned();
    let network = network.ok_or_else(|| Rejection::not_found(Kind::Network, id))?;
    if network.predefined && !(allow_ingress && network.spec.ingress) {
        return Err(Rejection::Predefined {
            kind: Kind::Network,
            id: network.spec.name.clone(),
        });
    }
    let in_use = |user_kind, user| Rejection::InUse {
        kind: Kind::Network,
        id: network.spec.name.clone(),
        user_kind,
        user,
    };
    if let Some(service) = tx.services_in(id).next() {
        return Err(in_use(Kind::Service, service.spec.name.clone()));
    }
    let (mut abandoned, mut routers) = (Vec::new(), Vec::new());
    for (_, owner) in tx.addresses_in(id) {
        match owner {
            AddressOwner::Task(task) => match tx.task(&task) {
                Some(task) if is_abandoned(tx, task) => abandoned.push(task.clone()),
                _ => return Err(in_use(Kind::Task, task.to_string())),
            },
            AddressOwner::Service(user) => return Err(in_use(Kind::Service, user.to_string())),
            AddressOwner::Node(user) => return Err(in_use(Kind::Node, user.to_string())),
            AddressOwner::Router(router) => routers.push(router),
        }
    }
    for router in routers {
        node::update(tx, router, |node| {
            node.extensions.router_addresses.remove(&id);
        })?;
    }
    for before in abandoned {
        let mut after = (*before).clone();
        after.attachments.retain(|at| at.network != id);
        tx.set(ObjectChange::task(Some(before), Some(Arc::new(after))));
    }
    tx.set(ObjectChange::network(Some(network), None));
    Ok(())
}

/// Returns whether the task should stop but cannot be stopped, because its node is down and may never return.
fn is_abandoned(state: &State, task: &Task) -> bool {
    let node = task.node.and_then(|node| state.node(&node));
    let is_down = node.is_some_and(|node| node.status.state == NodeState::Down);
    is_down && !task.desired.wants_run()
}
