//! The difference between a service spec as the client sent it and as the API would show it.
//!
//! The stored spec does not distinguish an omitted option from one set to its default. Declarative clients compare the spec
//! that they read with the one that they sent, and update the service if the two differ. To avoid such updates, the difference
//! is stored in an extension field and applied whenever the spec is shown.

use serde_json::{Map, Value};
use shoal_types::spec::ServiceSpec;

use crate::wire;

/// Fields that Docker shows even if the client omitted them. Docker's CLI cannot display a service that lacks `Placement`.
const ALWAYS_SHOWN: &[&str] = &[
    "Condition",
    "FailureAction",
    "Isolation",
    "MaxAttempts",
    "MaxConcurrent",
    "Mode",
    "Order",
    "Placement",
    "Protocol",
    "PublishMode",
    "Replicas",
    "Replicated",
    "Runtime",
    "TotalCompletions",
    "Type",
];

/// Computes the patch from `shown`, the API's form of a spec, to `sent`, the form that the client sent.
pub(super) fn compute(mut shown: wire::ServiceSpec, mut sent: wire::ServiceSpec) -> Option<String> {
    sent.labels.remove(ServiceSpec::RESERVED_LABEL);
    // Networks are shown by id, and only in the task template. Older clients send them at the top level.
    let task = &mut sent.task_template;
    if !task.networks.is_empty() {
        sent.networks.clear();
    }
    // A failed rollback always pauses, so its failure action is shown as `pause` even if the client sent `rollback`.
    let rollback = sent.rollback_config.as_mut();
    if let Some(rollback) = rollback.filter(|config| config.failure_action == "rollback") {
        "pause".clone_into(&mut rollback.failure_action);
    }
    let networks = task.networks.iter_mut().chain(&mut sent.networks);
    for (sent, shown) in networks.zip(&shown.task_template.networks) {
        sent.target.clone_from(&shown.target);
    }
    // The container's spec is the largest part, and serializing it is unnecessary if both forms agree.
    if shown.task_template.container_spec == sent.task_template.container_spec {
        shown.task_template.container_spec = None;
        sent.task_template.container_spec = None;
    }

    let difference = match (serde_json::to_value(shown), serde_json::to_value(sent)) {
        (Ok(shown), Ok(sent)) => difference(&shown, &sent),
        _ => None,
    };
    difference.map(|difference| difference.to_string())
}

/// Applies the stored patch to `shown`, the API's form of `spec`. With `defaults`, options that the client omitted keep their
/// default values.
pub(super) fn restore(
    shown: wire::ServiceSpec,
    spec: &ServiceSpec,
    defaults: bool,
) -> wire::ServiceSpec {
    let Some(text) = &spec.extensions.client_diff else {
        return shown;
    };
    let restored = || {
        let difference = wire::json::parse(text.as_bytes()).ok()?;
        let mut value = serde_json::to_value(&shown).ok()?;
        apply(&mut value, &difference, defaults);
        wire::json::from_value(value).ok()
    };
    restored().unwrap_or(shown)
}

/// Returns the patch that turns `shown` into `sent`. It is a JSON merge patch (RFC 7396), except that lists of equal
/// length are patched by index.
fn difference(shown: &Value, sent: &Value) -> Option<Value> {
    let mut found = Map::new();
    match (shown, sent) {
        (Value::Object(shown), Value::Object(sent)) => {
            for (key, value) in sent {
                let differs = match shown.get(key) {
                    Some(shown) => difference(shown, value),
                    None => Some(value.clone()),
                };
                found.extend(differs.map(|value| (key.clone(), value)));
            }
            let is_extra =
                |key: &&String| !sent.contains_key(*key) && !ALWAYS_SHOWN.contains(&key.as_str());
            let extra = shown.keys().filter(is_extra);
            found.extend(extra.map(|key| (key.clone(), Value::Null)));
        }
        (Value::Array(shown), Value::Array(sent)) if shown.len() == sent.len() => {
            for (n, (shown, sent)) in shown.iter().zip(sent).enumerate() {
                let differs = difference(shown, sent);
                found.extend(differs.map(|value| (n.to_string(), value)));
            }
        }
        _ => return (shown != sent).then(|| sent.clone()),
    }
    (!found.is_empty()).then_some(Value::Object(found))
}

fn apply(shown: &mut Value, difference: &Value, defaults: bool) {
    match (shown, difference) {
        (Value::Object(fields), Value::Object(changes)) => {
            for (key, change) in changes {
                if !change.is_null() {
                    apply(fields.entry(key).or_insert(Value::Null), change, defaults);
                } else if !defaults {
                    fields.remove(key);
                }
            }
        }
        (Value::Array(items), Value::Object(changes)) => {
            for (n, change) in changes {
                let item = n.parse().ok().and_then(|n: usize| items.get_mut(n));
                if let Some(item) = item {
                    apply(item, change, defaults);
                }
            }
        }
        (place, change) => *place = change.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use shoal_types::NetworkId;

    use super::*;
    use crate::convert::{Resolve, service_spec, service_spec_out};

    struct Anything;

    impl Resolve for Anything {
        fn network(&self, _reference: &str) -> Option<NetworkId> {
            Some(NetworkId::from_random([7; 17]))
        }
    }

    /// A spec that sets every field, either to a non-default value or explicitly to its default.
    fn everything() -> Value {
        let secret = "0".repeat(25);
        let update = json!({
            "Parallelism": 0, "Delay": 1, "FailureAction": "continue", "Monitor": 7, "MaxFailureRatio": 0.3, "Order": "start-first",
        });
        json!({
            "Name": "web",
            "Labels": {"Mode": "", "a": "b"},
            "TaskTemplate": {
                "ContainerSpec": {
                    "Image": "x", "Labels": {"": ""}, "Command": [""], "Args": ["", "b"], "Hostname": "h", "Env": ["A=", "B"],
                    "Dir": "/", "User": "0", "Groups": ["0"],
                    "Privileges": {
                        "CredentialSpec": null, "SELinuxContext": {"Disable": true, "User": "", "Role": "", "Type": "spc_t", "Level": ""},
                        "Seccomp": {"Mode": "default"}, "AppArmor": {}, "NoNewPrivileges": false,
                    },
                    "Init": false, "StopSignal": "SIGTERM", "TTY": true, "OpenStdin": true, "ReadOnly": true,
                    "Mounts": [
                        {"Type": "bind", "Source": "/a", "Target": "/a", "Consistency": "cached", "BindOptions": {}},
                        {"Type": "volume", "Target": "/b", "VolumeOptions": {"DriverConfig": {}, "Labels": {"a": ""}}},
                        {"Type": "volume", "Source": "vv", "Target": "/c", "VolumeOptions": {"DriverConfig": {"Name": "local"}}},
                        {"Type": "tmpfs", "Target": "/d", "ReadOnly": true, "TmpfsOptions": {"SizeBytes": 5, "Mode": 1}},
                        {"Type": "image", "Source": "i", "Target": "/e", "ImageOptions": {}},
                    ],
                    "StopGracePeriod": 10_000_000_000_i64,
                    "Healthcheck": {"Test": ["NONE"], "Interval": 1_000_000, "Retries": 1},
                    "Hosts": ["1.2.3.4 a"], "DNSConfig": {"Nameservers": ["1.1.1.1"], "Search": ["a"], "Options": ["b"]},
                    "Secrets": [{"File": {"Name": "s", "UID": "", "GID": "", "Mode": 0}, "SecretID": secret, "SecretName": "s"}],
                    "Configs": [{"File": {"Name": "c", "UID": "1", "GID": "1", "Mode": 1}, "ConfigID": secret, "ConfigName": "c"}],
                    "Isolation": "default", "Sysctls": {"net.a": ""}, "CapabilityAdd": ["ALL"], "CapabilityDrop": ["CHOWN"],
                    "Ulimits": [{"Name": "core"}, {"Name": "nofile", "Soft": -1, "Hard": -1}], "OomScoreAdj": -1,
                },
                "Resources": {
                    "Limits": {"NanoCPUs": 1_000_000, "MemoryBytes": 4 << 20, "Pids": -1},
                    "Reservations": {"MemoryBytes": 4 << 20, "GenericResources": [{"DiscreteResourceSpec": {"Kind": "g", "Value": 1}}]},
                    "SwapBytes": 0, "MemorySwappiness": -1,
                },
                "RestartPolicy": {"Condition": "any", "Delay": 5_000_000_000_i64, "MaxAttempts": 0, "Window": 0},
                "Placement": {
                    "Constraints": ["node.role==worker"], "Preferences": [{"Spread": {"SpreadDescriptor": "a"}}], "MaxReplicas": 1,
                    "Platforms": [{"Architecture": "x"}],
                },
                "Networks": [{"Target": "n", "Aliases": ["a"], "DriverOpts": {"color": "blue"}}],
                "LogDriver": {"Name": "json-file", "Options": {"max-file": "2"}},
                "ForceUpdate": 3, "Runtime": "container",
            },
            "Mode": {"Replicated": {"Replicas": 0}},
            "UpdateConfig": update, "RollbackConfig": update,
            "EndpointSpec": {"Mode": "vip", "Ports": [{"Name": "p", "TargetPort": 1, "PublishedPort": 0, "PublishMode": "host"}]},
        })
    }

    /// Returns copies of `spec`, each with one field at any depth removed, null or empty.
    fn variants(spec: &Value) -> Vec<Value> {
        let mut all = Vec::new();
        let places: Vec<String> = match spec {
            Value::Object(fields) => fields.keys().cloned().collect(),
            Value::Array(items) => (0..items.len()).map(|n| n.to_string()).collect(),
            _ => return all,
        };
        let at = |spec: &mut Value, place: &str, value: Value| match spec {
            Value::Array(items) => items[place.parse::<usize>().unwrap()] = value,
            spec => spec[place] = value,
        };
        for place in places {
            let inner = spec.pointer(&format!("/{place}")).unwrap_or(&Value::Null);
            let empty = match inner {
                Value::Object(_) => json!({}),
                Value::Array(_) => json!([]),
                Value::String(_) => json!(""),
                Value::Number(_) => json!(0),
                other => other.clone(),
            };
            for value in variants(inner).into_iter().chain([Value::Null, empty]) {
                let mut variant = spec.clone();
                at(&mut variant, &place, value);
                all.push(variant);
            }
            let mut without = spec.clone();
            without.as_object_mut().map(|fields| fields.remove(&place));
            all.push(without);
        }
        all
    }

    /// Asserts that `shown` equals `sent`, except for the fields that Docker adds.
    fn assert_same(shown: &Value, sent: &Value, path: &str) {
        match (shown, sent) {
            (Value::Object(shown), Value::Object(sent)) => {
                for key in sent.keys().chain(shown.keys()) {
                    let path = format!("{path}.{key}");
                    match (shown.get(key), sent.get(key)) {
                        (Some(shown), Some(sent)) => assert_same(shown, sent, &path),
                        (Some(_), None) if ALWAYS_SHOWN.contains(&key.as_str()) => {}
                        (shown, sent) => panic!("{path}: {sent:?} is shown as {shown:?}"),
                    }
                }
            }
            (Value::Array(shown), Value::Array(sent)) if shown.len() == sent.len() => {
                for (shown, sent) in shown.iter().zip(sent) {
                    assert_same(shown, sent, path);
                }
            }
            _ => assert_eq!(shown, sent, "{path}"),
        }
    }

    #[test]
    fn networks_come_back_where_they_were_sent() {
        let id = NetworkId::from_random([7; 17]).to_string();
        let sent = json!({
            "Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}, "Networks": [{"Target": "n"}],
        });
        let typed: wire::ServiceSpec = serde_json::from_value(sent).unwrap();
        let stored = service_spec(typed, None, &Anything).unwrap();
        assert_eq!(stored.task.networks.len(), 1);
        let shown = service_spec_out(&stored, false);
        assert_eq!(shown.networks[0].target, id);
        assert!(shown.task_template.networks.is_empty());
        let again = service_spec(shown, None, &Anything).unwrap();
        assert_eq!(again.task, stored.task);
    }

    #[test]
    fn a_service_comes_back_in_the_words_in_which_it_was_sent() {
        let (mut taken, whole) = (0, everything());
        let all = variants(&whole).into_iter().chain([whole]);
        for sent in all {
            // Go omits empty `omitempty` fields when it writes a spec back.
            let Ok(typed) = crate::wire::json::from_value::<wire::ServiceSpec>(sent) else {
                continue;
            };
            let Ok(stored) = service_spec(typed.clone(), None, &Anything) else {
                continue;
            };
            taken += 1;
            let shown = service_spec_out(&stored, false);
            let mut sent = serde_json::to_value(&typed).unwrap();
            if let Some(network) = sent.pointer_mut("/TaskTemplate/Networks/0") {
                network["Target"] = NetworkId::from_random([7; 17]).as_str().into();
            }
            assert_same(&serde_json::to_value(&shown).unwrap(), &sent, "spec");

            let again = service_spec(shown.clone(), None, &Anything).unwrap();
            assert_eq!(again.task, stored.task, "what was read changes no task");
            assert_eq!(service_spec_out(&again, false), shown);
            let labels = service_spec_out(&stored, true).labels;
            assert!(!labels.contains_key(ServiceSpec::RESERVED_LABEL));
        }
        assert!(taken > 300, "{taken} variants were taken");
    }
}
