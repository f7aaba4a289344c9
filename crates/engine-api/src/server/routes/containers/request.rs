//! What a client asked for, as it reads it back.

use shoal_engine::container::apparmor;

use super::{life::is_nothing, links, network_mode};
use crate::{engine::ContainerInfo, wire};

/// Shows the fields of the request as the client sent them, since tools recreate containers from them, and adds the
/// defaults that Docker fills in.
pub(super) fn with_request(
    shown: wire::ContainerInspect,
    container: &ContainerInfo,
) -> serde_json::Value {
    let mut shown = serde_json::to_value(shown).expect("plain data");
    let Some(request) = &container.request else {
        return shown;
    };
    let mut sent = request.clone();
    let host = sent.as_object_mut().and_then(|sent| {
        sent.remove("NetworkingConfig");
        sent.remove("HostConfig")
    });
    // These are what the container has, not what was asked for.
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
    // Names alone take a variable away, and belong to what was asked for.
    if let (Some(env), Some(asked)) = (
        shown["Config"]["Env"].as_array_mut(),
        sent["Env"].as_array(),
    ) {
        let names = asked
            .iter()
            .filter(|entry| entry.as_str().is_some_and(|entry| !entry.contains('=')));
        env.extend(names.cloned());
    }
    put(&mut shown["Config"], &sent, &filled);
    put(
        &mut shown["HostConfig"],
        &host.unwrap_or_default(),
        &["NetworkMode", "LogConfig"],
    );
    if network_mode(container) == "bridge"
        && let Some(links) = shown["HostConfig"]["Links"].as_array_mut()
    {
        for link in links {
            if let Some(text) = link.as_str() {
                *link = links::shown(text, &container.name).into();
            }
        }
    }
    shown
}

/// The profile that confines the container; empty where the kernel has none.
pub(super) fn profile(container: &ContainerInfo) -> String {
    if !apparmor::is_on() {
        return String::new();
    }
    let host = container.request.as_ref().map(|sent| &sent["HostConfig"]);
    let options = host.and_then(|host| host["SecurityOpt"].as_array());
    let mut options = options
        .into_iter()
        .flatten()
        .filter_map(serde_json::Value::as_str);
    let named = options.rfind(|option| option.starts_with("apparmor"));
    if let Some((_, named)) = named.and_then(|option| option.split_once(['=', ':'])) {
        return named.to_owned();
    }
    let is_privileged = host.is_some_and(|host| host["Privileged"] == true);
    if is_privileged || container.spec.privileges.apparmor_disabled {
        apparmor::UNCONFINED.to_owned()
    } else {
        apparmor::DEFAULT.to_owned()
    }
}

fn put(shown: &mut serde_json::Value, sent: &serde_json::Value, but: &[&str]) {
    let (Some(shown), Some(sent)) = (shown.as_object_mut(), sent.as_object()) else {
        return;
    };
    for (key, value) in sent {
        let is_nothing = is_nothing(value) && shown.contains_key(key);
        if !is_nothing && !but.contains(&key.as_str()) {
            shown.insert(key.clone(), value.clone());
        }
    }
}
