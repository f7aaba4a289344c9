//! Converts the `deploy` section of a Compose service, and the older keys with the same meaning.

use shoal_api_types::wire::{
    self, EndpointSpec, Global, Limit, Placement, PortConfig, Replicated, ReplicatedJob,
    ResourceRequirements, Resources, ServiceMode,
};
use shoal_compose::{
    Deploy, Port, RestartPolicy, Service, UpdateConfig,
    syntax::{BadValue, size::NanoCpus},
};

use super::errors::Result;
use crate::model::spec::{self, preference};

fn cpus(text: &str) -> Result<i64> {
    if text.is_empty() {
        return Ok(0);
    }
    text.parse::<NanoCpus>().map(i64::from)
}

/// `deploy.resources` takes precedence over the older keys of the service.
pub(crate) fn resources(service: &Service) -> Result<ResourceRequirements> {
    let or = |given: i64, older: i64| if given == 0 { older } else { given };
    let resources = &service.deploy.resources;
    let given = resources.limits.clone().unwrap_or_default();
    let limit = Limit {
        nano_cpus: cpus(if given.cpus.is_empty() {
            &service.cpus
        } else {
            &given.cpus
        })?,
        memory_bytes: or(given.memory.0, service.mem_limit),
        pids: or(given.pids, service.pids_limit),
    };
    // Compose counts memory and swap together, but the API counts only swap.
    let swap_bytes = match service.memswap_limit {
        0 => None,
        ..0 => Some(-1),
        total if total < limit.memory_bytes => {
            return Err(BadValue::new(
                "memswap_limit is smaller than the memory limit",
            ));
        }
        total => Some(total - limit.memory_bytes),
    };
    let given = resources.reservations.clone().unwrap_or_default();
    let discrete = given
        .generic_resources
        .iter()
        .filter_map(|resource| resource.discrete.as_ref());
    let reserved = Resources {
        nano_cpus: cpus(&given.cpus)?,
        memory_bytes: or(given.memory.0, service.mem_reservation),
        generic_resources: discrete
            .map(|discrete| spec::discrete(&discrete.kind, discrete.value))
            .collect(),
    };
    Ok(ResourceRequirements {
        limits: (resources.limits.is_some() || limit != Limit::default()).then_some(limit),
        reservations: (resources.reservations.is_some() || reserved != Resources::default())
            .then_some(reserved),
        swap_bytes,
        memory_swappiness: service
            .mem_swappiness
            .map(|count| count.0.try_into().unwrap_or(i64::MAX)),
    })
}

/// `deploy.restart_policy` takes precedence over `restart`.
pub(crate) fn restart(
    restart: &str,
    policy: Option<&RestartPolicy>,
) -> Result<Option<wire::RestartPolicy>> {
    if let Some(policy) = policy {
        return Ok(Some(wire::RestartPolicy {
            condition: policy.condition.clone(),
            delay: policy.delay.map(i64::from),
            max_attempts: policy.max_attempts.map(|count| count.0),
            window: policy.window.map(i64::from),
        }));
    }
    let (name, attempts) = restart.split_once(':').unwrap_or((restart, ""));
    let condition = match name {
        "" => return Ok(None),
        "no" => "none",
        "always" | "unless-stopped" => "any",
        "on-failure" => "on-failure",
        _ => {
            return Err(BadValue::new(format!(
                "invalid restart policy: unknown policy '{name}' (must be one of 'no', 'always', 'on-failure', or 'unless-stopped')"
            )));
        }
    };
    let attempts: u64 = match attempts {
        "" => 0,
        count => count.parse().map_err(|_| {
            BadValue::new("invalid restart policy format: maximum retry count must be an integer")
        })?,
    };
    Ok(Some(wire::RestartPolicy {
        condition: condition.to_owned(),
        max_attempts: (attempts > 0).then_some(attempts),
        ..wire::RestartPolicy::default()
    }))
}

pub(crate) fn placement(deploy: &Deploy) -> Placement {
    let placement = &deploy.placement;
    Placement {
        constraints: placement.constraints.clone(),
        preferences: placement
            .preferences
            .iter()
            .map(|given| preference(&given.spread))
            .collect(),
        max_replicas: placement.max_replicas_per_node,
        platforms: Vec::new(),
    }
}

pub(crate) fn mode(service: &Service) -> Result<ServiceMode> {
    let replicas = service
        .deploy
        .replicas
        .or(service.scale)
        .map(|count| count.0);
    let mut mode = ServiceMode::default();
    match service.deploy.mode.as_str() {
        "global" | "global-job" if replicas.is_some() => {
            return Err(BadValue::new(
                "replicas can only be used with replicated or replicated-job mode",
            ));
        }
        "global" => mode.global = Some(Global {}),
        "global-job" => mode.global_job = Some(Global {}),
        "replicated" | "" => mode.replicated = Some(Replicated { replicas }),
        "replicated-job" => {
            mode.replicated_job = Some(ReplicatedJob {
                max_concurrent: replicas,
                total_completions: replicas,
            });
        }
        other => {
            return Err(BadValue::new(format!(
                "unknown mode: {other}; use replicated, global, replicated-job or global-job"
            )));
        }
    }
    Ok(mode)
}

pub(crate) fn endpoint(mode: &str, ports: &[Port]) -> EndpointSpec {
    let ports = ports.iter().map(|port| PortConfig {
        name: String::new(),
        protocol: port.protocol.clone(),
        target_port: port.target,
        published_port: port.published,
        publish_mode: port.mode.clone(),
    });
    let mut ports: Vec<PortConfig> = ports.collect();
    ports.sort_by_key(|port| port.published_port);
    let mode = mode.to_lowercase();
    EndpointSpec { mode, ports }
}

pub(crate) fn update(config: &UpdateConfig) -> wire::UpdateConfig {
    wire::UpdateConfig {
        parallelism: config.parallelism.map_or(1, |count| count.0),
        delay: config.delay.0,
        failure_action: config.failure_action.clone(),
        monitor: config.monitor.0,
        max_failure_ratio: config.max_failure_ratio,
        order: config.order.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn restart_no_becomes_the_condition_none() {
        assert_eq!(
            json!(restart("no", None).unwrap()),
            json!({"Condition": "none"})
        );
        assert_eq!(restart("", None), Ok(None));
    }
}
