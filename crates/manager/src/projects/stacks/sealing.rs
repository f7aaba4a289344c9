//! Keeps the objects of a fork inside it, and all other objects outside.
//!
//! A rollback needs no check: a service never enters or leaves a fork, so its previous spec has
//! passed the same one.

use shoal_raft_store::State;
use shoal_types::{
    fork::{self, Fork, Refusal},
    spec::{NetworkSpec, STACK_LABEL, ServiceSpec, stack_of},
};

use crate::ControlError;

type Checked = Result<(), ControlError>;

impl From<Refusal> for ControlError {
    fn from(refusal: Refusal) -> Self {
        Self::invalid(refusal.field, refusal.message)
    }
}

fn forks(state: &State) -> impl Iterator<Item = Fork> {
    state.forks().map(|(name, record)| record.rules(name))
}

/// Checks a new or changed service, job or one-off command against every fork.
pub(crate) fn check_service(state: &State, spec: &ServiceSpec) -> Checked {
    let stored = state.service_named(&spec.name);
    for fork in forks(state) {
        let is_member = |spec: &ServiceSpec| stack_of(&spec.labels) == Some(fork.name.as_str());
        if stored.is_some_and(|stored| is_member(&stored.spec) != is_member(spec)) {
            let message = format!(
                "a service cannot enter or leave the fork {}: keep its label {STACK_LABEL}",
                fork.name
            );
            return Err(ControlError::invalid("Labels", message));
        }

        if is_member(spec) {
            check_member(state, &fork, spec)?;
        } else {
            check_outsider(state, &fork, spec)?;
        }
        check_hosts(state, &fork, spec)?;
    }

    // The label gives a task the images and files of the source.
    if fork::source_of(&spec.labels).is_some() && state.fork_in(&spec.labels).is_none() {
        let message = format!(
            "{} is not in a fork, or its fork has expired: only forks have the label {}",
            spec.name,
            fork::LABEL
        );
        return Err(ControlError::invalid("Labels", message));
    }
    Ok(())
}

pub(crate) fn check_network(state: &State, spec: &NetworkSpec) -> Checked {
    for fork in forks(state) {
        if stack_of(&spec.labels) == Some(fork.name.as_str()) {
            fork.check_network(spec)?;
        } else if fork.owns(&spec.name) {
            return Err(reserved(&fork, "Name", "name", &spec.name));
        }
    }
    Ok(())
}

fn check_member(state: &State, fork: &Fork, spec: &ServiceSpec) -> Checked {
    fork.check_service(spec)?;

    for network in networks(state, spec) {
        if stack_of(&network.labels) != Some(fork.name.as_str()) {
            let message = format!(
                "a fork cannot join the network {}: use one of the networks of {}",
                network.name, fork.name
            );
            return Err(ControlError::invalid("TaskTemplate.Networks", message));
        }
        // It may be older than the fork.
        fork.check_network(network)?;
    }
    Ok(())
}

/// Even with `share=`, the visitors of another stack must not write to the copy.
fn check_hosts(state: &State, fork: &Fork, spec: &ServiceSpec) -> Checked {
    let is_member = |spec: &ServiceSpec| stack_of(&spec.labels) == Some(fork.name.as_str());
    let routes = spec.extensions.routes.iter();
    let shared = routes
        .flat_map(|own| state.overlapping_routes(&own.host))
        .find(|(other, _)| is_member(&other.spec) != is_member(spec));

    if let Some((other, route)) = shared {
        let message = format!(
            "{} cannot share {} with service {}: give the fork {} a host of its own",
            spec.name, route.host, other.spec.name, fork.name
        );
        return Err(ControlError::invalid("Labels.shoal.route", message));
    }
    Ok(())
}

fn check_outsider(state: &State, fork: &Fork, spec: &ServiceSpec) -> Checked {
    if fork.owns(&spec.name) {
        return Err(reserved(fork, "Name", "name", &spec.name));
    }

    let joined =
        networks(state, spec).find(|network| stack_of(&network.labels) == Some(fork.name.as_str()));
    if let Some(network) = joined {
        return Err(reserved(
            fork,
            "TaskTemplate.Networks",
            "network",
            &network.name,
        ));
    }

    // Even a reader would keep the volume beyond the fork's expiry.
    match fork.volume_in(spec) {
        Some(volume) => Err(reserved(
            fork,
            "TaskTemplate.ContainerSpec.Mounts",
            "volume",
            &volume,
        )),
        None => Ok(()),
    }
}

fn networks<'a>(state: &'a State, spec: &'a ServiceSpec) -> impl Iterator<Item = &'a NetworkSpec> {
    let attachments = spec.task.networks.iter();
    attachments.filter_map(move |own| Some(&state.network(&own.network)?.spec))
}

fn reserved(fork: &Fork, field: &str, kind: &str, name: &str) -> ControlError {
    let message = format!(
        "the {kind} {name} belongs to the isolated fork {}: use another {kind}",
        fork.name
    );
    ControlError::invalid(field, message)
}
