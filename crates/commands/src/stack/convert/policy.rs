//! Where, how many and with what tasks run: `deploy` and its neighbours in the API's words.

use serde_json::{Map, Value, json};

use super::{
    super::compose::{
        Count, Deploy, Limits, LogDriver, Port, Reservations, RestartPolicy, Service, UpdateConfig,
    },
    Result,
};
use crate::{
    json::{put, ratio},
    opts::{GoDuration, NanoCpus},
};

pub(super) fn log_driver(driver: &LogDriver) -> Value {
    let mut out = Map::new();
    put(&mut out, "Name", driver.driver.as_str());
    put(&mut out, "Options", json!(driver.options.0));
    Value::Object(out)
}

fn cpus(text: &str) -> Result<i64> {
    if text.is_empty() {
        return Ok(0);
    }
    let NanoCpus(cpus) = text
        .parse()
        .map_err(|error: crate::opts::BadValue| error.to_string())?;
    Ok(cpus)
}

/// What `deploy.resources` says, else the older keys of the service itself.
pub(super) fn resources(service: &Service) -> Result<Value> {
    let mut out = Map::new();
    let amounts = |cpu: &str, memory: i64| {
        let mut amounts = Map::new();
        put(&mut amounts, "NanoCPUs", cpus(cpu)?);
        put(&mut amounts, "MemoryBytes", memory);
        Ok::<_, String>(amounts)
    };
    let or = |given: i64, older: i64| if given == 0 { older } else { given };
    let resources = &service.deploy.resources;
    let none = Limits::default();
    let given = resources.limits.as_ref().unwrap_or(&none);
    let cpu = if given.cpus.0.is_empty() {
        &service.cpus.0
    } else {
        &given.cpus.0
    };
    let memory = or(given.memory.0, service.mem_limit.0);
    let mut limits = amounts(cpu, memory)?;
    put(&mut limits, "Pids", or(given.pids, service.pids_limit));
    if resources.limits.is_some() || !limits.is_empty() {
        out.insert("Limits".into(), Value::Object(limits));
    }
    // Compose counts memory and swap together, the API swap alone.
    match service.memswap_limit.0 {
        0 => {}
        both if both > 0 && both < memory => {
            return Err("memswap_limit is smaller than the limit of memory".to_owned());
        }
        both => {
            let swap = if both < 0 { -1 } else { both - memory };
            out.insert("SwapBytes".into(), swap.into());
        }
    }
    if let Some(Count(swappiness)) = service.mem_swappiness {
        out.insert("MemorySwappiness".into(), swappiness.into());
    }
    let none = Reservations::default();
    let given = resources.reservations.as_ref().unwrap_or(&none);
    let mut reservations = amounts(&given.cpus.0, or(given.memory.0, service.mem_reservation.0))?;
    let generic = given.generic_resources.iter();
    let generic: Vec<Value> = generic
        .filter_map(|resource| resource.discrete.as_ref())
        .map(|discrete| {
            json!({"DiscreteResourceSpec": {"Kind": discrete.kind, "Value": discrete.value}})
        })
        .collect();
    put(&mut reservations, "GenericResources", generic);
    if resources.reservations.is_some() || !reservations.is_empty() {
        out.insert("Reservations".into(), Value::Object(reservations));
    }
    Ok(Value::Object(out))
}

/// The policy of `deploy`, else what `restart` of a single container means here.
pub(super) fn restart(restart: &str, policy: Option<&RestartPolicy>) -> Result<Option<Value>> {
    let mut out = Map::new();
    if let Some(policy) = policy {
        put(&mut out, "Condition", policy.condition.as_str());
        for (key, duration) in [("Delay", policy.delay), ("Window", policy.window)] {
            if let Some(GoDuration(nanos)) = duration {
                out.insert(key.into(), nanos.into());
            }
        }
        if let Some(Count(attempts)) = policy.max_attempts {
            out.insert("MaxAttempts".into(), attempts.into());
        }
        return Ok(Some(Value::Object(out)));
    }
    let (name, attempts) = restart.split_once(':').unwrap_or((restart, ""));
    let condition = match name {
        "" => return Ok(None),
        "no" => "none",
        "always" | "unless-stopped" => "any",
        "on-failure" => "on-failure",
        _ => {
            return Err(format!(
                "invalid restart policy: unknown policy '{name}' (must be one of 'no', 'always', 'on-failure', or 'unless-stopped')"
            ));
        }
    };
    out.insert("Condition".into(), condition.into());
    if !attempts.is_empty() {
        let most: u64 = attempts.parse().map_err(|_| {
            "invalid restart policy format: maximum retry count must be an integer".to_owned()
        })?;
        put(&mut out, "MaxAttempts", most);
    }
    Ok(Some(Value::Object(out)))
}

pub(super) fn placement(deploy: &Deploy) -> Value {
    let mut out = Map::new();
    let placement = &deploy.placement;
    put(&mut out, "Constraints", placement.constraints.clone());
    let preferences = placement.preferences.iter();
    let preferences: Vec<Value> = preferences
        .map(|preference| json!({"Spread": {"SpreadDescriptor": preference.spread}}))
        .collect();
    put(&mut out, "Preferences", preferences);
    put(&mut out, "MaxReplicas", placement.max_replicas_per_node);
    Value::Object(out)
}

pub(super) fn mode(service: &Service) -> Result<Value> {
    let deploy = &service.deploy;
    let replicas = deploy.replicas.or(service.scale).map(|count| count.0);
    let refused = || Err("replicas can only be used with replicated or replicated-job mode".into());
    match deploy.mode.as_str() {
        "global" | "global-job" if replicas.is_some() => refused(),
        "global" => Ok(json!({"Global": {}})),
        "global-job" => Ok(json!({"GlobalJob": {}})),
        "replicated" | "" => Ok(match replicas {
            Some(replicas) => json!({"Replicated": {"Replicas": replicas}}),
            None => json!({"Replicated": {}}),
        }),
        "replicated-job" => Ok(match replicas {
            Some(n) => json!({"ReplicatedJob": {"MaxConcurrent": n, "TotalCompletions": n}}),
            None => json!({"ReplicatedJob": {}}),
        }),
        other => Err(format!(
            "unknown mode: {other}; there are replicated, global, replicated-job and global-job"
        )),
    }
}

pub(super) fn endpoint(mode: &str, ports: &[Port]) -> Value {
    let mut ports: Vec<&Port> = ports.iter().collect();
    ports.sort_by_key(|port| port.published);
    let ports: Vec<Value> = ports
        .into_iter()
        .map(|port| {
            let mut out = Map::new();
            put(&mut out, "Protocol", port.protocol.as_str());
            put(&mut out, "TargetPort", port.target);
            put(&mut out, "PublishedPort", port.published);
            put(&mut out, "PublishMode", port.mode.as_str());
            Value::Object(out)
        })
        .collect();
    let mut out = Map::new();
    put(&mut out, "Mode", mode.to_lowercase());
    put(&mut out, "Ports", ports);
    Value::Object(out)
}

pub(super) fn update(config: &UpdateConfig) -> Value {
    let mut out = Map::new();
    let parallelism = config.parallelism.map_or(1, |count| count.0);
    out.insert("Parallelism".into(), parallelism.into());
    put(&mut out, "Delay", config.delay.0);
    put(&mut out, "FailureAction", config.failure_action.as_str());
    put(&mut out, "Monitor", config.monitor.0);
    out.insert("MaxFailureRatio".into(), ratio(config.max_failure_ratio));
    put(&mut out, "Order", config.order.0.as_str());
    Value::Object(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_to_restart_runs_once() {
        assert_eq!(restart("no", None), Ok(Some(json!({"Condition": "none"}))));
        assert_eq!(restart("", None), Ok(None));
    }
}
