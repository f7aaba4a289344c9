//! What `stack deploy` would change: the objects that a stack is to have, beside those that it has.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::{
    convert::IMAGE,
    wanted::{Wanted, WantedService},
};
use crate::{
    json::{is_empty, number, text},
    opts::FileReference,
    output::printable,
};

/// The objects of a stack in the cluster, and all networks.
#[derive(Debug, Default)]
pub(super) struct Existing {
    pub(super) networks: Vec<Value>,
    pub(super) secrets: Vec<Value>,
    pub(super) configs: Vec<Value>,
    pub(super) services: Vec<Value>,
}

/// A line for each object that would change, with what of it.
pub(super) fn show(wanted: &Wanted, existing: &Existing, prunes: bool) -> String {
    let mut lines = Vec::new();
    let has = |objects: &[Value], name: &str, path: &str| {
        objects.iter().any(|object| text(object, path) == name)
    };
    for (word, specs, objects, path) in [
        ("network", &wanted.networks, &existing.networks, "/Name"),
        ("secret", &wanted.secrets, &existing.secrets, "/Spec/Name"),
        ("config", &wanted.configs, &existing.configs, "/Spec/Name"),
    ] {
        let names = specs.iter().map(|spec| text(spec, "/Name"));
        let missing = names.filter(|name| !has(objects, name, path));
        lines.extend(missing.map(|name| format!("Create {word} {name}")));
    }
    for service in &wanted.services {
        let name = text(&service.spec, "/Name");
        let mut others = existing.services.iter();
        let Some(old) = others.find(|old| text(old, "/Spec/Name") == name) else {
            lines.push(format!("Create service {name}"));
            continue;
        };
        let changes = changes(
            &meant(&named(&old["Spec"], &existing.networks)),
            &kept(service),
        );
        if !changes.is_empty() {
            lines.push(format!("Update service {name}"));
            lines.extend(changes.iter().map(|change| format!("  {change}")));
        } else if ["ReplicatedJob", "GlobalJob"]
            .iter()
            .any(|job| service.spec["Mode"][job].is_object())
        {
            lines.push(format!("Run job {name} again"));
        }
    }
    let kept: BTreeSet<&str> = wanted
        .services
        .iter()
        .map(|s| text(&s.spec, "/Name"))
        .collect();
    for old in &existing.services {
        let name = text(old, "/Spec/Name");
        if !kept.contains(name) {
            lines.push(if prunes {
                format!("Remove service {name}")
            } else {
                format!("Keep service {name}, which no file names (--prune removes it)")
            });
        }
    }
    if lines.is_empty() {
        return "Nothing would change.".to_owned();
    }
    lines.join("\n")
}

/// A service as the cluster would give it back.
fn kept(service: &WantedService) -> Value {
    // What this build cannot do, another daemon may.
    let kept = shoal_api_types::convert::kept_spec(&service.spec);
    let mut spec = kept.ok().flatten().unwrap_or_else(|| service.spec.clone());
    spec["TaskTemplate"]["Networks"] = service.spec["TaskTemplate"]["Networks"].clone();
    let container = &mut spec["TaskTemplate"]["ContainerSpec"];
    container["Secrets"] = references(&service.secrets, "SecretName");
    container["Configs"] = references(&service.configs, "ConfigName");
    spec
}

/// The spec of a service in the same words as one that is [`kept`], whichever client has sent it.
fn meant(spec: &Value) -> Value {
    let kept = shoal_api_types::convert::kept_spec(spec).ok().flatten();
    let Some(mut kept) = kept else {
        return spec.clone();
    };
    let task = &spec["TaskTemplate"];
    kept["TaskTemplate"]["Networks"] = task["Networks"].clone();
    for files in ["Secrets", "Configs"] {
        kept["TaskTemplate"]["ContainerSpec"][files] = task["ContainerSpec"][files].clone();
    }
    kept
}

/// The spec of a service with the names of its networks.
fn named(spec: &Value, networks: &[Value]) -> Value {
    let mut spec = spec.clone();
    if let Some(used) = spec["TaskTemplate"]["Networks"].as_array_mut() {
        for network in used.iter_mut() {
            let found = networks
                .iter()
                .find(|known| known["Id"] == network["Target"]);
            if let Some(found) = found {
                network["Target"] = found["Name"].clone();
            }
        }
        used.sort_by_key(|network| text(network, "/Target").to_owned());
    }
    spec
}

pub(super) fn references(files: &[FileReference], name: &str) -> Value {
    let mut all: Vec<Value> = files
        .iter()
        .map(|file| {
            let place = json!({
                "Name": file.target, "UID": file.uid, "GID": file.gid, "Mode": file.mode,
            });
            json!({ name: file.source, "File": place })
        })
        .collect();
    all.sort_by_key(|reference| {
        let target = text(reference, "/File/Name").to_owned();
        (reference[name].to_string(), target)
    });
    all.into()
}

/// What differs between two specs of a service, without what the cluster adds by itself.
fn changes(old: &Value, new: &Value) -> Vec<String> {
    let (mut old, mut new) = (old.clone(), new.clone());
    super::order::keep(&old, &mut new);
    if old["Labels"][IMAGE] == new["Labels"][IMAGE] {
        // With the digest that it had when it was deployed.
        new["TaskTemplate"]["ContainerSpec"]["Image"] =
            old["TaskTemplate"]["ContainerSpec"]["Image"].clone();
    }
    for spec in [&mut old, &mut new] {
        if let Some(labels) = spec["Labels"].as_object_mut() {
            labels.remove(IMAGE);
        }
        let task = &mut spec["TaskTemplate"];
        for key in ["ForceUpdate", "Runtime"] {
            task.as_object_mut().map(|task| task.remove(key));
        }
        if let Some(placement) = task["Placement"].as_object_mut() {
            placement.remove("Platforms");
        }
        for (kind, id) in [("Secrets", "SecretID"), ("Configs", "ConfigID")] {
            let references = task["ContainerSpec"][kind].as_array_mut();
            for reference in references.into_iter().flatten() {
                reference.as_object_mut().map(|fields| fields.remove(id));
            }
        }
    }
    let mut out = Vec::new();
    differ(&bare(&old), &bare(&new), "", &mut out);
    out
}

/// Without what is empty: the API leaves some of it out.
fn bare(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().map(|(key, value)| (key.clone(), bare(value)));
            Value::Object(fields.filter(|(_, value)| !is_empty(value)).collect())
        }
        Value::Array(items) => items.iter().map(bare).collect(),
        other => other.clone(),
    }
}

fn differ(old: &Value, new: &Value, path: &str, out: &mut Vec<String>) {
    if old == new {
        return;
    }
    let none = Map::new();
    let fields = |value: &Value| match value {
        Value::Object(fields) => Some(fields.clone()),
        Value::Null => Some(none.clone()),
        _ => None,
    };
    if let (Some(before), Some(after)) = (fields(old), fields(new)) {
        let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
        for key in keys {
            let path = if path.is_empty() {
                key.clone()
            } else {
                format!("{path}.{key}")
            };
            let (old, new) = (before.get(key), after.get(key));
            differ(
                old.unwrap_or(&Value::Null),
                new.unwrap_or(&Value::Null),
                &path,
                out,
            );
        }
        return;
    }
    if let (Value::Array(before), Value::Array(after)) = (old, new) {
        let are_records = |items: &[Value]| items.iter().all(Value::is_object);
        if before.len() == after.len() && are_records(before) && are_records(after) {
            for (nth, (old, new)) in before.iter().zip(after).enumerate() {
                differ(old, new, &format!("{path}[{nth}]"), out);
            }
            return;
        }
        // Short lists are shown whole.
        let is_cut = [old, new].iter().any(|list| shown(list).ends_with('…'));
        if is_cut && !path.ends_with(".Env") {
            let missing = |from: &[Value], other: &[Value]| -> Vec<Value> {
                from.iter()
                    .filter(|item| !other.contains(item))
                    .cloned()
                    .collect()
            };
            for (word, items) in [("-", missing(before, after)), ("+", missing(after, before))] {
                out.extend(
                    items
                        .iter()
                        .map(|item| format!("{path}: {word} {}", shown(item))),
                );
            }
            // The same in another order.
            if missing(before, after).is_empty() && missing(after, before).is_empty() {
                out.push(format!("{path}: in another order"));
            }
            return;
        }
    }
    out.push(if path.ends_with(".Env") {
        // Values may be passwords, and the output of a pipeline is read by many.
        format!("{path}: {}", variables(old, new).join(", "))
    } else {
        format!("{path}: {} -> {}", shown(old), shown(new))
    });
}

/// The names of the variables that differ.
fn variables(old: &Value, new: &Value) -> Vec<String> {
    let entries = |value: &Value| -> BTreeSet<String> {
        let items = value.as_array().into_iter().flatten();
        items.filter_map(Value::as_str).map(str::to_owned).collect()
    };
    let (old, new) = (entries(old), entries(new));
    let changed = old.symmetric_difference(&new);
    let names: BTreeSet<&str> = changed
        .filter_map(|entry| entry.split('=').next())
        .collect();
    names.into_iter().map(str::to_owned).collect()
}

fn shown(value: &Value) -> String {
    const MOST: usize = 60;
    let text = match value {
        Value::Null => "(none)".to_owned(),
        Value::String(text) => text.clone(),
        port if port.get("PublishMode").is_some() => {
            let [published, target] =
                ["/PublishedPort", "/TargetPort"].map(|key| number(port, key));
            format!(
                "{published}:{target}/{} ({})",
                text(port, "/Protocol"),
                text(port, "/PublishMode")
            )
        }
        other => other.to_string(),
    };
    let text = printable::one_line(&text);
    if text.chars().count() <= MOST {
        return text.into_owned();
    }
    text.chars().take(MOST - 1).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(env: &str, replicas: u64) -> Value {
        json!({
            "Name": "s_web",
            "Labels": {IMAGE: "web:1"},
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": "web:1", "Env": [env, "B=1"], "Args": []}},
        })
    }

    #[test]
    fn of_lists_the_part_is_named_that_differs() {
        let port = |published: u16| json!({"TargetPort": 80, "PublishedPort": published});
        let differences = |old: Value, new: Value| {
            let mut out = Vec::new();
            differ(&old, &new, "Ports", &mut out);
            out
        };
        assert_eq!(
            differences(json!([port(1), port(2)]), json!([port(1), port(3)])),
            ["Ports[1].PublishedPort: 2 -> 3"]
        );
        assert_eq!(
            differences(json!(["a", "b"]), json!(["b", "c"])),
            [r#"Ports: ["a","b"] -> ["b","c"]"#]
        );
        let whole = json!({"Protocol": "tcp", "PublishMode": "ingress", "PublishedPort": 8400, "TargetPort": 80});
        assert_eq!(
            differences(json!([]), json!([whole])),
            ["Ports: + 8400:80/tcp (ingress)"]
        );
        let long = "x".repeat(50);
        assert_eq!(
            differences(json!([long, "a", "b"]), json!([long, "a", "c", "d"])),
            ["Ports: - b", "Ports: + c", "Ports: + d"]
        );
        assert_eq!(
            differences(json!([long, "a", "b"]), json!([long, "b", "a"])),
            ["Ports: in another order"]
        );
    }

    #[test]
    fn a_job_runs_with_each_deployment() {
        let mut spec = service("A=1", 1);
        spec["Mode"] = json!({"GlobalJob": {}});
        let job = WantedService {
            spec,
            secrets: Vec::new(),
            configs: Vec::new(),
        };
        let existing = Existing {
            services: vec![json!({"Spec": kept(&job)})],
            ..Existing::default()
        };
        let wanted = Wanted {
            services: vec![job],
            ..Wanted::default()
        };
        assert_eq!(show(&wanted, &existing, false), "Run job s_web again");
    }

    #[test]
    fn a_plan_names_what_would_change() {
        let old = shoal_api_types::convert::kept_spec(&service("A=secret", 2));
        let mut old = old.unwrap().unwrap();
        old["TaskTemplate"]["ContainerSpec"]["Image"] = "web:1@sha256:0".into();
        old["TaskTemplate"]["ForceUpdate"] = 3.into();
        let existing = Existing {
            services: vec![json!({"Spec": old}), json!({"Spec": {"Name": "s_old"}})],
            ..Existing::default()
        };
        let wanted = |env: &str, replicas| Wanted {
            networks: vec![json!({"Name": "s_default"})],
            services: vec![WantedService {
                spec: service(env, replicas),
                secrets: Vec::new(),
                configs: Vec::new(),
            }],
            ..Wanted::default()
        };
        assert_eq!(
            show(&wanted("A=other", 3), &existing, true),
            "Create network s_default\n\
             Update service s_web\n  \
             Mode.Replicated.Replicas: 2 -> 3\n  \
             TaskTemplate.ContainerSpec.Env: A\n\
             Remove service s_old"
        );
        assert_eq!(
            show(&wanted("A=secret", 2), &existing, false),
            "Create network s_default\nKeep service s_old, which no file names (--prune removes it)"
        );
    }
}
