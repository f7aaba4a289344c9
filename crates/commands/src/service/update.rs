//! Applies the flags of `service update` to a service's current spec.

mod container;
mod unmatched;

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::{
    client::Client,
    wire::{GenericResource, PortConfig, ServiceSpec, TaskSpec},
};
use shoal_project::model::route;

use self::{
    container::{edit_map, edit_sorted},
    unmatched::is_same_port,
};
use super::{args::UpdateArgs, lookup, spec};
use crate::{
    error::{CliError, Result},
    opts::generic,
    router,
};

pub(super) use self::unmatched::unmatched;

pub(crate) async fn apply(api: &Client, args: &UpdateArgs, spec: &mut ServiceSpec) -> Result {
    edit_map(&mut spec.labels, &args.label_rm, &args.label_add);
    for location in &args.route_rm {
        route::remove(&mut spec.labels, location)?;
    }
    if !args.route_add.is_empty() {
        route::add(&mut spec.labels, &args.route_add)?;
        router::require(api).await?;
    }
    if args.common.replicas.is_some() {
        let Some(replicated) = &mut spec.mode.replicated else {
            return Err(CliError::message(
                "replicas can only be used with replicated mode",
            ));
        };
        replicated.replicas = args.common.replicas;
    }
    spec::apply_common(spec, &args.common);
    endpoint(spec, args);

    let task = &mut spec.task_template;
    // Older clients put the networks at the top level of the spec.
    if !spec.networks.is_empty() {
        task.networks = std::mem::take(&mut spec.networks);
    }
    generic_resources(task, args)?;
    placement(task, args);
    networks(api, task, args).await?;
    task.force_update += u64::from(args.force);
    container::apply(api, spec.container_mut(), args).await
}

fn endpoint(spec: &mut ServiceSpec, args: &UpdateArgs) {
    if let Some(mode) = &args.common.endpoint_mode {
        spec.endpoint_spec
            .get_or_insert_default()
            .mode
            .clone_from(mode);
    }
    if args.publish_add.is_empty() && args.publish_rm.is_empty() {
        return;
    }
    let ports = &mut spec.endpoint_spec.get_or_insert_default().ports;
    let key = |port: &PortConfig| {
        let (published, target) = (port.published_port, port.target_port);
        format!(
            "{published}:{target}/{}/{}",
            port.protocol, port.publish_mode
        )
    };
    let mut current = BTreeSet::new();
    ports.retain(|port| {
        let mut removed = args.publish_rm.iter().flat_map(|ports| &ports.0);
        current.insert(key(port)) && !removed.any(|removed| is_same_port(removed, port))
    });
    let added = args.publish_add.iter().flat_map(|ports| &ports.0);
    ports.extend(added.filter(|port| !current.contains(&key(port))).cloned());
    ports.sort_by_key(key);
}

fn generic_resources(task: &mut TaskSpec, args: &UpdateArgs) -> Result {
    if args.generic_resource_add.is_empty() && args.generic_resource_rm.is_empty() {
        return Ok(());
    }
    let added = generic::resources(&args.generic_resource_add)?;
    let reservations = task
        .resources
        .get_or_insert_default()
        .reservations
        .get_or_insert_default();
    // The added resources replace all reservations of their kind.
    let mut by_kind = group_by_kind(std::mem::take(&mut reservations.generic_resources));
    by_kind.extend(group_by_kind(added));
    for kind in &args.generic_resource_rm {
        if by_kind.remove(kind).is_none() {
            return Err(CliError::message(format!(
                "could not find generic-resource `{kind}` to remove it"
            )));
        }
    }
    reservations.generic_resources = by_kind.into_values().flatten().collect();
    Ok(())
}

fn group_by_kind(resources: Vec<GenericResource>) -> BTreeMap<String, Vec<GenericResource>> {
    let mut groups: BTreeMap<String, Vec<GenericResource>> = BTreeMap::new();
    for resource in resources {
        let kind = match (&resource.discrete, &resource.named) {
            (Some(discrete), _) => discrete.kind.clone(),
            (None, Some(named)) => named.kind.clone(),
            (None, None) => String::new(),
        };
        groups.entry(kind).or_default().push(resource);
    }
    groups
}

fn placement(task: &mut TaskSpec, args: &UpdateArgs) {
    if !args.constraint_add.is_empty() || !args.constraint_rm.is_empty() {
        let constraints = &mut task.placement.get_or_insert_default().constraints;
        edit_sorted(constraints, &args.constraint_rm, &args.constraint_add);
    }
    if !args.placement_pref_add.is_empty() || !args.placement_pref_rm.is_empty() {
        let preferences = &mut task.placement.get_or_insert_default().preferences;
        preferences.retain(|preference| !args.placement_pref_rm.contains(preference));
        preferences.extend_from_slice(&args.placement_pref_add);
    }
}

async fn networks(api: &Client, task: &mut TaskSpec, args: &UpdateArgs) -> Result {
    if args.network_add.is_empty() && args.network_rm.is_empty() {
        return Ok(());
    }
    for name in &args.network_rm {
        let id = lookup::network(api, name).await?;
        task.networks.retain(|network| network.target != id);
    }
    for network in &args.network_add {
        let id = lookup::network(api, &network.target).await?;
        if task.networks.iter().any(|other| other.target == id) {
            let name = &network.target;
            return Err(CliError::message(format!(
                "service is already attached to network {name}"
            )));
        }
        task.networks.push(network.to_wire(id));
    }
    task.networks.sort_by(|a, b| a.target.cmp(&b.target));
    Ok(())
}
