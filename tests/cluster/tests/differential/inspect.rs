//! Turns the response of `inspect` into facts.

use serde_json::Value;

use super::facts::Facts;

/// The fields of an endpoint that do not hold generated IDs.
const ENDPOINT: [&str; 10] = [
    "Aliases",
    "DNSNames",
    "DriverOpts",
    "Gateway",
    "GlobalIPv6Address",
    "IPAMConfig",
    "IPAddress",
    "IPPrefixLen",
    "Links",
    "MacAddress",
];

pub(super) fn facts(container: &Value) -> Facts {
    let mut facts = Facts::new();
    // Go clients cannot tell null, an empty collection and a missing field apart, and CLI versions differ in which they send.
    let mut add = |key: &str, value: &Value| {
        let text = value.to_string();
        if !matches!(text.as_str(), "null" | "[]" | "{}") {
            facts.insert(format!("inspect.{key}"), text);
        }
    };
    for key in ["Path", "Args", "RestartCount"] {
        add(key, &container[key]);
    }
    for key in ["Status", "ExitCode", "OOMKilled"] {
        add(&format!("State.{key}"), &container["State"][key]);
    }
    for section in ["Config", "HostConfig"] {
        for (key, value) in fields(&container[section]) {
            add(&format!("{section}.{key}"), &stable(key, value));
        }
    }
    for mount in container["Mounts"].as_array().into_iter().flatten() {
        let target = mount["Destination"].as_str().unwrap();
        let mut mount = mount.clone();
        mount.as_object_mut().unwrap().remove("Destination");
        add(&format!("Mounts {target}"), &mount);
    }
    let settings = &container["NetworkSettings"];
    for (port, bindings) in fields(&settings["Ports"]) {
        let bindings = bindings.as_array().into_iter().flatten();
        let text = |b: &Value| format!("[{}]:{}", b["HostIp"], b["HostPort"]).replace('"', "");
        let mut bindings: Vec<String> = bindings.map(text).collect();
        bindings.sort();
        add(&format!("Ports {port}"), &bindings.join(" ").into());
    }
    for (name, endpoint) in fields(&settings["Networks"]) {
        add(&format!("Networks.{name}"), &true.into());
        for key in ENDPOINT {
            if endpoint[key] != "" && endpoint[key] != 0 {
                add(&format!("Networks.{name}.{key}"), &endpoint[key]);
            }
        }
    }
    facts
}

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// Removes the parts of a field that vary between runs, machines or CLI versions.
fn stable(key: &str, value: &Value) -> Value {
    let Some(mut items) = value.as_array().cloned() else {
        return value.clone();
    };
    match key {
        // There is one such path for each CPU that supports throttling.
        "MaskedPaths" => items.retain(|path| !path.to_string().contains("thermal_throttle")),
        // CLI 28 sends `CAP_CHOWN` where earlier versions send `chown` as typed.
        "CapAdd" | "CapDrop" => {
            let name = |cap: &Value| cap.as_str().unwrap().to_uppercase().replace("CAP_", "");
            items = items.iter().map(|cap| name(cap).into()).collect();
        }
        // The CLI or dockerd builds these lists by iterating over a map.
        "Binds" | "Env" | "Links" | "Ulimits" => {}
        _ => return value.clone(),
    }
    items.sort_by_key(Value::to_string);
    items.dedup();
    items.into()
}
