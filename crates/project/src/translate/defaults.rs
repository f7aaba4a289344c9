//! The defaults of `shoal deploy` that differ from those of `stack deploy`. A setting in the Compose file always wins.

use std::collections::BTreeMap;

use shoal_api_types::{
    convert::options,
    wire::{Mount, ServiceSpec, UpdateConfig},
};
use shoal_types::spec::NetworkSpec;

use super::one_shot;
use crate::model::{
    desired::Desired,
    existing::{Cluster, Existing},
    internals::MONITOR,
    service_list,
    spec::mounts,
};

/// Applies the defaults, and returns their descriptions, each with the objects that it applies to.
pub fn apply(desired: &mut Desired, existing: &Existing, cluster: Cluster) -> Vec<String> {
    let mut applied: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for network in &mut desired.networks {
        let key = NetworkSpec::ENCRYPTED;
        if network.driver != "overlay" || network.options.contains_key(key) {
            continue;
        }
        // An existing network cannot change.
        if let Some(old) = existing
            .networks
            .iter()
            .find(|old| old.name == network.name)
        {
            let value = old.options.as_ref().and_then(|options| options.get(key));
            network
                .options
                .extend(value.map(|value| (key.to_owned(), value.clone())));
        } else if cluster.can_encrypt {
            network.options.insert(key.to_owned(), String::new());
            let description = "traffic between nodes is encrypted";
            applied
                .entry(description)
                .or_default()
                .push(network.name.clone());
        }
    }
    for index in 0..desired.services.len() {
        let must_complete = desired.must_complete(&desired.services[index].spec.name);
        let spec = &mut desired.services[index].spec;
        for description in service(spec, must_complete, cluster) {
            applied
                .entry(description)
                .or_default()
                .push(spec.name.clone());
        }
    }
    let lines = applied.into_iter();
    lines
        .map(|(description, names)| format!("{description}: {}", service_list::of(&names, desired)))
        .collect()
}

/// Returns a note if new networks do not get the default encryption.
pub(crate) fn encryption_note(
    desired: &Desired,
    existing: &Existing,
    cluster: Cluster,
) -> Option<String> {
    let names: Vec<&str> = desired
        .networks
        .iter()
        .filter(|new| new.driver == "overlay" && !new.options.contains_key(NetworkSpec::ENCRYPTED))
        .filter(|new| existing.networks.iter().all(|old| old.name != new.name))
        .map(|new| new.name.as_str())
        .collect();
    (cluster.has_plain_traffic && !cluster.can_encrypt && !names.is_empty()).then(|| {
        format!(
            "Traffic between nodes is not encrypted, because a node's kernel has no WireGuard: {}",
            names.join(", ")
        )
    })
}

fn service(spec: &mut ServiceSpec, must_complete: bool, cluster: Cluster) -> Vec<&'static str> {
    let mut applied = Vec::new();
    let has_volume = mounts(spec)
        .iter()
        .any(|mount| mount.kind == "volume" && !mount.source.is_empty());
    if has_volume && !cluster.has_volume_policy && !spec.labels.contains_key(options::VOLUMES) {
        spec.labels
            .insert(options::VOLUMES.to_owned(), "follow".to_owned());
        applied.push("tasks wait for their volumes instead of starting without data");
    }
    let restart = spec
        .task_template
        .restart_policy
        .clone()
        .unwrap_or_default();
    if spec.mode.is_job() || must_complete || restart.condition == "none" {
        return applied;
    }
    if restart.delay.is_none() && !spec.labels.contains_key(options::RESTART_MAX_DELAY) {
        spec.labels
            .insert(options::RESTART_MAX_DELAY.to_owned(), "1m".to_owned());
        applied.push("the restart delay grows to one minute while tasks keep failing");
    }
    let (order, description) = if can_overlap(spec) {
        (
            "start-first",
            "updates start the new task before they stop the old one, unless it has anonymous volumes",
        )
    } else {
        (
            "stop-first",
            "updates stop the old task first, because two cannot share a volume, port or node",
        )
    };
    let may_end = restart.condition == "on-failure" && !one_shot::restarts_automatically(spec);
    let initial = UpdateConfig {
        parallelism: 1,
        ..UpdateConfig::default()
    };
    let update = spec.update_config.get_or_insert_with(|| initial.clone());
    if update.order.is_empty() {
        order.clone_into(&mut update.order);
        applied.push(description);
    }
    if update.monitor == 0 {
        update.monitor = MONITOR;
    }
    // The cluster then recovers even if the client is gone. With `on-failure`, an exit may be a success.
    if update.failure_action.is_empty() && !may_end {
        "rollback".clone_into(&mut update.failure_action);
    }
    let rollback = spec.rollback_config.get_or_insert(initial);
    if rollback.order.is_empty() {
        rollback.order.clone_from(&update.order);
    }
    if rollback.monitor == 0 {
        rollback.monitor = update.monitor;
    }
    applied
}

/// Returns the named volumes and bind mounts that a service can write to.
pub fn writable(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    mounts(spec).iter().filter(|mount| {
        let is_storage = matches!(mount.kind.as_str(), "volume" | "bind");
        is_storage && !mount.source.is_empty() && !mount.read_only
    })
}

/// Whether a task's replacement can run beside it.
fn can_overlap(spec: &ServiceSpec) -> bool {
    let task = &spec.task_template;
    let has_several = spec.mode.replicas() > Some(1);
    let has_own_data = writable(spec).any(|mount| !has_several || mount.source.contains("{{"));
    let uses_host = spec.ports().iter().any(|port| port.publish_mode == "host")
        || task.networks.iter().any(|network| network.target == "host");
    let is_limited = task.placement.as_ref().is_some_and(|p| p.max_replicas > 0);
    !has_own_data && !uses_host && !is_limited
}
