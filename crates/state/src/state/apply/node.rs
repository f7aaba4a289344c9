//! Applies changes to nodes.

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use shoal_types::{
    NetworkId, NodeId, TaskState, Version,
    object::{ContainerAttachment, Kind, ManagerStatus, Node},
    spec::{NodeSpec, Role},
};

use super::{cluster, task, transaction::Transaction};
use crate::{AddressOwner, ObjectChange, Rejection, rejection::check_version};

pub(super) fn create(tx: &mut Transaction<'_>, node: &Node) -> Result<(), Rejection> {
    if tx.node(&node.id).is_some() {
        return Err(Rejection::exists(Kind::Node, node.id));
    }
    tx.admit_node(node.id, &node.description)?;
    let mut node = node.clone();
    node.meta = tx.created();
    tx.set(ObjectChange::node(None, Some(Arc::new(node))));
    Ok(())
}

pub(super) fn update_spec(
    tx: &mut Transaction<'_>,
    id: NodeId,
    version: Version,
    spec: &NodeSpec,
) -> Result<(), Rejection> {
    let node = tx.existing_node(id)?;
    check_version(Kind::Node, id, node.meta.version, version)?;
    update(tx, id, |node| node.spec.clone_from(spec))
}

pub(super) fn set_manager(
    tx: &mut Transaction<'_>,
    id: NodeId,
    manager: &Option<ManagerStatus>,
) -> Result<(), Rejection> {
    // A demoted manager's certificate is revoked only here, because the node needs it until it has left the Raft group.
    let node = tx.existing_node(id)?;
    if manager.is_none() && node.manager.is_some() && node.spec.role == Role::Worker {
        cluster::revoke(tx, id);
    }
    update(tx, id, |node| node.manager.clone_from(manager))
}

pub(super) fn set_containers(
    tx: &mut Transaction<'_>,
    id: NodeId,
    containers: &[ContainerAttachment],
) -> Result<(), Rejection> {
    for (network, addr) in containers.iter().flat_map(|attachment| &attachment.given) {
        tx.check_address(*network, *addr, AddressOwner::Node(id))?;
    }
    update(tx, id, |node| node.containers = containers.to_vec())
}

pub(super) fn set_router_addresses(
    tx: &mut Transaction<'_>,
    id: NodeId,
    addresses: &BTreeMap<NetworkId, Ipv4Addr>,
) -> Result<(), Rejection> {
    for (network, addr) in addresses {
        tx.check_address(*network, *addr, AddressOwner::Router(id))?;
    }
    update(tx, id, |node| {
        node.extensions.router_addresses.clone_from(addresses);
    })
}

pub(super) fn remove(tx: &mut Transaction<'_>, id: NodeId) -> Result<(), Rejection> {
    let node = tx.existing_node(id)?.clone();
    let unfinished = tx.tasks_on(id).filter(|t| !t.status.state.is_terminal());
    let unfinished: Vec<_> = unfinished.cloned().collect();
    let now = tx.now();
    for before in unfinished {
        task::update(tx, before, |task| {
            task.status.state = TaskState::Orphaned;
            task.status.at = now;
            task.status.err = format!("node {id} was removed from the swarm");
        });
    }
    tx.set(ObjectChange::node(Some(node), None));
    cluster::revoke(tx, id);
    Ok(())
}

pub(super) fn update(
    tx: &mut Transaction<'_>,
    id: NodeId,
    edit: impl FnOnce(&mut Node),
) -> Result<(), Rejection> {
    let before = tx.existing_node(id)?.clone();
    let mut after = (*before).clone();
    edit(&mut after);
    if after != *before {
        after.meta = tx.updated_if(after.spec != before.spec, &before.meta);
        tx.set(ObjectChange::node(Some(before), Some(Arc::new(after))));
    }
    Ok(())
}
