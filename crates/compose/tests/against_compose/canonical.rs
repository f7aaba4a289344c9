//! Writes a loaded project so that equal meanings give equal values.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use shoal_compose::Loaded;

/// The lists whose order has no meaning.
const SETS: [&str; 18] = [
    "aliases",
    "cap_add",
    "cap_drop",
    "configs",
    "constraints",
    "devices",
    "dns",
    "dns_opt",
    "dns_search",
    "expose",
    "extra_hosts",
    "group_add",
    "ports",
    "profiles",
    "secrets",
    "security_opt",
    "tmpfs",
    "volumes",
];

pub(crate) fn canonical(loaded: &Loaded) -> Value {
    let mut project: Value = serde_saphyr::from_str(&loaded.to_yaml()).expect("the output is YAML");
    for (_, service) in entries(&mut project["services"]) {
        let arguments = service
            .pointer_mut("/build/args")
            .into_iter()
            .flat_map(entries);
        for (name, value) in arguments.filter(|(_, value)| value.is_null()) {
            *value = json!(loaded.variable(name));
        }
        fill_service(service, &loaded.directory.to_string_lossy());
    }

    // Compose leaves out what no service uses, and spells out the default names.
    for kind in ["networks", "volumes", "secrets", "configs"] {
        let mut used = BTreeSet::new();
        for (_, service) in entries(&mut project["services"]) {
            let keys = service[kind]
                .as_object()
                .into_iter()
                .flatten()
                .map(|(key, _)| key.as_str());
            let listed = service[kind].as_array().into_iter().flatten();
            used.extend(
                keys.chain(listed.filter_map(|own| own["source"].as_str()))
                    .map(str::to_owned),
            );
        }
        let objects = used.iter().map(|key| {
            let mut object = project[kind][key].clone();
            default(&mut object, "name", json!(format!("{}_{key}", loaded.name)));
            (key.clone(), object)
        });
        project[kind] = objects.collect();
    }
    sort(&mut project);
    project
}

/// Adds the defaults that Compose spells out.
fn fill_service(service: &mut Value, directory: &str) {
    service["env_file"] = Value::Null;
    default(service, "privileged", json!(false));
    default(service, "networks", json!({"default": null}));
    // A variable without a value does not reach the container.
    for variables in ["/environment", "/build/args"] {
        if let Some(Value::Object(all)) = service.pointer_mut(variables) {
            all.retain(|_, value| !value.is_null());
        }
    }
    if !service["build"].is_null() {
        default(&mut service["build"], "context", json!(directory));
        default(&mut service["build"], "dockerfile", json!("Dockerfile"));
    }
    if let Value::Array(names) = service["depends_on"].clone() {
        let names = names.iter().filter_map(Value::as_str);
        service["depends_on"] = names.map(|name| (name, json!({}))).collect();
    }
    for (_, dependency) in entries(&mut service["depends_on"]) {
        default(dependency, "condition", json!("service_started"));
        default(dependency, "required", json!(true));
    }
    for port in items(&mut service["ports"]) {
        default(port, "mode", json!("ingress"));
        default(port, "protocol", json!("tcp"));
    }
    for (kind, parent) in [("secrets", "/run/secrets"), ("configs", "/")] {
        for file in items(&mut service[kind]) {
            let target = file["target"].as_str().or_else(|| file["source"].as_str());
            file["target"] = json!(std::path::Path::new(parent).join(target.unwrap_or_default()));
        }
    }
    // Compose sets this for the short syntax. For Shoal, see docs/project-files.md.
    for mount in items(&mut service["volumes"]) {
        mount["bind"]["create_host_path"] = Value::Null;
        mount["target"] = json!(
            mount["target"]
                .as_str()
                .map(|own| own.trim_end_matches('/'))
        );
    }
}

fn default(object: &mut Value, key: &str, value: Value) {
    if object[key].is_null() {
        object[key] = value;
    }
}

fn entries(value: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    value.as_object_mut().into_iter().flatten()
}

fn items(value: &mut Value) -> impl Iterator<Item = &mut Value> {
    value.as_array_mut().into_iter().flatten()
}

/// Sorts the sets, and drops empty mappings. Those of `networks` attach a service, and stay.
fn sort(value: &mut Value) {
    items(value).for_each(sort);
    let Value::Object(all) = value else { return };
    for (key, inner) in all.iter_mut() {
        if key == "networks" {
            entries(inner).for_each(|(_, network)| network["is_listed"] = json!(true));
        }
        sort(inner);
        if let (Value::Array(list), true) = (inner, SETS.contains(&key.as_str())) {
            list.sort_by_cached_key(Value::to_string);
            list.dedup();
        }
    }
    all.retain(|_, inner| !inner.is_null() && *inner != json!({}) && *inner != json!([]));
    all.sort_keys();
}

pub(crate) fn differences(path: &str, expected: &Value, found: &Value) -> Vec<String> {
    match (expected.as_object(), found.as_object()) {
        _ if expected == found || is_intended(path, expected) => Vec::new(),
        (Some(a), Some(b)) => {
            let keys: BTreeSet<_> = a.keys().chain(b.keys()).collect();
            let inner =
                |key: &String| differences(&format!("{path}/{key}"), &expected[key], &found[key]);
            keys.into_iter().flat_map(inner).collect()
        }
        _ => vec![format!("{path} is {found}, but Compose has {expected}")],
    }
}

/// The differences that docs/compose-differences.md lists. `expected` is the value of Compose.
fn is_intended(path: &str, expected: &Value) -> bool {
    // Compose has not looked a variable up in the included project's `.env`.
    let text = expected.as_str().unwrap_or_default();
    let is_computed = text.starts_with("double ") || text.ends_with("-more");
    if path.starts_with("/services/wiki/environment/") {
        return expected.is_null() || is_computed;
    }

    // Compose has kept two targets for one published port, which it cannot start.
    let ports = expected.as_array().filter(|_| path.ends_with("/ports"));
    let published = ports
        .into_iter()
        .flatten()
        .filter(|port| !port["published"].is_null());
    let mut seen = BTreeSet::new();
    published
        .map(|port| json!([port["host_ip"], port["published"], port["protocol"]]))
        .any(|port| !seen.insert(port.to_string()))
}
