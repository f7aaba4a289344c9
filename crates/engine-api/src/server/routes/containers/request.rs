//! Merges the stored create request into the result of `inspect`.

use serde_json::Value;
use shoal_engine::{Snapshot, container::apparmor};
use shoal_types::spec::TaskSpec;

use super::{lifecycle::is_zero_value, links};
use crate::{convert, wire};

/// Shows the fields of the request as the client sent them, since tools recreate containers from them, and adds the
/// defaults that Docker fills in.
pub(super) fn with_request(shown: wire::ContainerInspect, container: &Snapshot) -> Value {
    let mode = shown.host_config.network_mode.clone();
    let mut shown = serde_json::to_value(shown).expect("plain data");
    let request = &container.desired.request;
    let mut sent = request.clone();
    let host = sent.as_object_mut().and_then(|sent| {
        sent.remove("NetworkingConfig");
        sent.remove("HostConfig")
    });
    // These fields show the effective values.
    let filled = [
        "Hostname",
        "Healthcheck",
        "Env",
        "Cmd",
        "Entrypoint",
        "WorkingDir",
        "Labels",
        "ExposedPorts",
        "User",
        "Volumes",
    ];
    for key in ["ExposedPorts", "Volumes"] {
        let Some(own) = sent[key].as_object() else {
            continue;
        };
        let mut all = shown["Config"][key]
            .as_object()
            .cloned()
            .unwrap_or_default();
        all.extend(own.clone());
        if !all.is_empty() {
            shown["Config"][key] = all.into();
        }
    }
    restore_process(&mut shown["Config"], &sent, container);
    put(&mut shown["Config"], &sent, &filled);
    // These include the daemon's defaults.
    let ulimits = shown["HostConfig"]["Ulimits"].clone();
    put(
        &mut shown["HostConfig"],
        &host.unwrap_or_default(),
        &["NetworkMode", "LogConfig"],
    );
    if !ulimits.is_null() {
        shown["HostConfig"]["Ulimits"] = ulimits;
    }
    if shown["HostConfig"]["MemorySwappiness"] == -1 {
        shown["HostConfig"]["MemorySwappiness"].take();
    }
    if container.is_managed && !container.spec().mounts.is_empty() {
        let spec = convert::task_spec_out(&TaskSpec::new(container.spec().clone()), false);
        shown["HostConfig"]["Mounts"] =
            serde_json::json!(spec.container_spec.map(|spec| spec.mounts));
    }
    let endpoints = &request["NetworkingConfig"]["EndpointsConfig"];
    let endpoint = endpoints
        .get(&mode)
        .unwrap_or_else(|| &endpoints["default"]);
    if endpoint["MacAddress"]
        .as_str()
        .is_some_and(|mac| !mac.is_empty())
    {
        shown["Config"]["MacAddress"] = endpoint["MacAddress"].clone();
    }
    if mode != "bridge" && endpoint["Links"] == shown["HostConfig"]["Links"] {
        // In other networks, links belong to the endpoint.
        shown["HostConfig"]["Links"].take();
    } else if mode == "bridge"
        && let Some(links) = shown["HostConfig"]["Links"].as_array_mut()
    {
        for link in links {
            if let Some(text) = link.as_str() {
                *link = links::shown(text, container.name()).into();
            }
        }
    }
    shown
}

/// Restores the parts of `Env` and `Entrypoint` that the running process does not show.
fn restore_process(config: &mut Value, sent: &Value, container: &Snapshot) {
    if let Some(own) = sent["Env"].as_array() {
        // The image's variables follow the container's own, which include names without a value.
        let has_value = |entry: &&Value| entry.as_str().is_some_and(|entry| entry.contains('='));
        let of_image = container
            .env()
            .into_iter()
            .skip(own.iter().filter(has_value).count());
        let of_image = of_image.map(Value::from);
        config["Env"] = own.iter().cloned().chain(of_image).collect();
    }
    config["Entrypoint"] = match sent["Entrypoint"].as_array().map(Vec::as_slice) {
        Some([]) => Value::Array(Vec::new()),
        Some([word]) if word == "" => Value::Null,
        _ => return,
    };
    config["Cmd"] = container.command().into();
}

pub(super) fn is_privileged(container: &Snapshot) -> bool {
    container.desired.request["HostConfig"]["Privileged"] == true
}

/// Returns the container's AppArmor profile, or an empty string if AppArmor is disabled.
pub(super) fn profile(container: &Snapshot) -> String {
    if !apparmor::is_on() {
        return String::new();
    }
    let options = container.desired.request["HostConfig"]["SecurityOpt"].as_array();
    let mut options = options.into_iter().flatten().filter_map(Value::as_str);
    let named = options.rfind(|option| option.starts_with("apparmor"));
    if let Some((_, named)) = named.and_then(|option| option.split_once(['=', ':'])) {
        return named.to_owned();
    }
    if is_privileged(container) || container.spec().privileges.apparmor_disabled {
        apparmor::UNCONFINED.to_owned()
    } else {
        apparmor::DEFAULT.to_owned()
    }
}

/// Copies the fields of the request, except those in `skipped` and those that select a default.
fn put(shown: &mut Value, sent: &Value, skipped: &[&str]) {
    let (Some(shown), Some(sent)) = (shown.as_object_mut(), sent.as_object()) else {
        return;
    };
    for (key, value) in sent {
        let is_default = match key.as_str() {
            // Empty values have a meaning here: no paths, a random host port, an option without a value.
            "MaskedPaths" | "ReadonlyPaths" | "PortBindings" | "Sysctls" => value.is_null(),
            _ => is_zero_value(value) && shown.get(key).is_some_and(|default| !default.is_null()),
        };
        if !is_default && !skipped.contains(&key.as_str()) {
            shown.insert(key.clone(), value.clone());
        }
    }
}
