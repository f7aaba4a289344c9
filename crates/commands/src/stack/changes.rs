//! Compares the specs of a service, and describes their differences for a plan.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use shoal_api_types::{
    client::DataKind,
    convert::{container_options, kept_spec, options},
    wire::{Mount, NetworkInspect, PortConfig, Service, ServiceSpec, UpdateState, json},
};
use shoal_types::{
    project_files::{IMAGE_LABEL, PATH_LABEL},
    spec::Route,
};

use super::{convert::IMAGE, order, plan::is_compose, pre_start};
use crate::{object, output::printable, template::truth};

/// Describes what is new in `new`: its differences from `old`, or the routes and ports of a service
/// that does not exist yet.
pub(crate) fn describe(
    old: Option<&ServiceSpec>,
    new: &ServiceSpec,
    networks: &[NetworkInspect],
) -> Vec<String> {
    let Some(old) = old else {
        let none = ServiceSpec::default();
        return [route_changes(&none, new), opened_ports(&none, new)].concat();
    };

    let rest = [opened_ports(old, new), changed_files(old, new)].concat();
    let [old, new] = [old, new].map(|spec| normalized(with_network_names(spec.clone(), networks)));
    [changes(old, new), rest].concat()
}

/// Returns where a published port of `spec` accepts connections, such as "on every node".
pub(crate) fn port_scope(spec: &ServiceSpec, port: &PortConfig) -> String {
    let addresses = container_options::port_addresses(spec, port);
    let is_everywhere = addresses
        .iter()
        .all(|addr| addr.is_loopback() || addr.is_unspecified());
    let nodes = match port.protocol_and_mode() {
        (_, "host") => "on the nodes of its tasks",
        _ if is_everywhere => "on every node",
        _ => "on the nodes that have the address",
    };

    let texts: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    match texts.join(" and ") {
        list if list.is_empty() => nodes.to_owned(),
        list if addresses.iter().any(std::net::IpAddr::is_unspecified) => {
            format!("{nodes}, at {list}")
        }
        list => format!("{nodes}, at {list} only"),
    }
}

fn opened_ports(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let line = |spec: &ServiceSpec, port: &PortConfig| {
        let (protocol, scope) = (port.protocol_and_mode().0, port_scope(spec, port));
        match port.published_port {
            0 => format!(
                "opens a free port for {}/{protocol} {scope}",
                port.target_port
            ),
            number => format!("opens port {number}/{protocol} {scope}"),
        }
    };

    let open: BTreeSet<_> = old.ports().iter().map(|port| line(old, port)).collect();
    let lines = new.ports().iter().map(|port| line(new, port));
    lines.filter(|line| !open.contains(line)).collect()
}

/// Describes the secrets, configs and project files that keep their name, but get other content.
fn changed_files(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for kind in DataKind::ALL {
        for file in object::files(new, kind) {
            let mut others = object::files(old, kind).iter();
            if others.any(|other| other.source() == file.source() && other.id() != file.id()) {
                lines.push(format!(
                    "{} {}: new content",
                    kind.singular(),
                    file.source()
                ));
            }
        }
    }

    let label = |mount: &Mount, key: &str| mount.volume_options.as_ref()?.labels.get(key).cloned();
    for mount in mounts(new) {
        let before = mounts(old)
            .iter()
            .find(|other| other.target == mount.target);
        if before.is_some_and(|before| label(before, IMAGE_LABEL) != label(mount, IMAGE_LABEL)) {
            let content = if is_shipped(mount) {
                "content"
            } else {
                "initial content"
            };
            lines.extend(label(mount, PATH_LABEL).map(|path| format!("{path}: new {content}")));
        }
    }
    lines
}

pub(crate) fn mounts(spec: &ServiceSpec) -> &[Mount] {
    let container = spec.task_template.container_spec.as_ref();
    container.map_or(&[], |container| &container.mounts)
}

/// Returns whether `mount` is a named volume or a writable path of the host.
pub(crate) fn holds_data(mount: &Mount) -> bool {
    match mount.kind.as_str() {
        "volume" => !mount.source.is_empty(),
        "bind" => !mount.read_only,
        _ => false,
    }
}

/// Returns whether `mount` has files that travel with the deployment.
pub(crate) fn is_shipped(mount: &Mount) -> bool {
    let mut options = mount.volume_options.iter();
    mount.source.is_empty() && options.any(|options| options.labels.contains_key(PATH_LABEL))
}

/// Whether `old` needs no update to reach `spec`. An update with the same spec resumes a paused rollout and runs a job again.
pub(crate) fn is_current(old: &Service, spec: &ServiceSpec, networks: &[NetworkInspect]) -> bool {
    !matches!(
        old.update_state(),
        UpdateState::Paused | UpdateState::RollbackPaused
    ) && !spec.runs_when_updated()
        && is_same(&old.spec, spec, networks)
}

/// Whether an update from the stored spec `old` to `new` would have no effect.
pub(crate) fn is_same(old: &ServiceSpec, new: &ServiceSpec, networks: &[NetworkInspect]) -> bool {
    let [old, new] = [old, new].map(|spec| normalized(with_network_names(spec.clone(), networks)));
    old == new
}

/// Returns the spec as the cluster would store it. A spec that this build cannot handle is unchanged; another daemon may accept it.
fn normalized(spec: ServiceSpec) -> ServiceSpec {
    kept_spec(&spec).ok().flatten().unwrap_or(spec)
}

fn with_network_names(mut spec: ServiceSpec, networks: &[NetworkInspect]) -> ServiceSpec {
    let used = &mut spec.task_template.networks;
    for network in used.iter_mut() {
        if let Some(found) = networks.iter().find(|known| known.id == network.target) {
            network.target.clone_from(&found.name);
        }
    }
    used.sort_by(|a, b| a.target.cmp(&b.target));
    spec
}

/// Lists the differences between two specs, ignoring the fields that a deployment or the cluster fills in.
fn changes(old: ServiceSpec, mut new: ServiceSpec) -> Vec<String> {
    order::keep(&old, &mut new);
    let mut out = route_changes(&old, &new);
    out.extend(response_changes(&old, &new));
    match [&old, &new].map(is_compose) {
        [false, true] => out.push("switches to Compose's rules for volumes and names".to_owned()),
        [true, false] => out.push("switches to Swarm's rules for volumes and names".to_owned()),
        _ => {}
    }

    let [old, new] = [old, new].map(|mut spec| {
        spec.labels.retain(|label, _| {
            Route::name_in(label).is_none() && !label.starts_with(pages::PREFIX)
        });
        spec.labels.remove(options::AUTO_ROLLBACK);
        spec.labels.remove(IMAGE);
        spec.labels.remove(options::COMPOSE);
        spec.labels.remove(pre_start::LABEL);
        let task = &mut spec.task_template;
        task.force_update = 0;
        task.runtime.clear();
        task.placement.get_or_insert_default().platforms.clear();
        let container = spec.container_mut();
        for file in container.secrets.iter_mut().chain(&mut container.configs) {
            file.secret_id.clear();
            file.config_id.clear();
        }
        for options in container
            .mounts
            .iter_mut()
            .filter_map(|mount| mount.volume_options.as_mut())
        {
            options.labels.remove(IMAGE_LABEL);
        }
        without_empty(json::to_value(&spec))
    });
    differ(&old, &new, "", &mut out);
    out
}

/// Lists the removed routes, then the added ones.
fn route_changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let mut lines = Vec::new();
    for (sign, from, other) in [("-", old, new), ("+", new, old)] {
        let routes = options::route_labels(&from.labels);
        let missing = routes.filter(|(label, text)| other.labels.get(*label) != Some(*text));
        lines.extend(
            missing.map(|(_, text)| format!("route: {sign} {}", printable::one_line(text))),
        );
    }
    lines
}

/// Lists the changes of the error pages, without their content, and of the automatic rollback.
fn response_changes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let labels: BTreeSet<&String> = old.labels.keys().chain(new.labels.keys()).collect();
    let changed = labels
        .into_iter()
        .filter(|label| old.labels.get(*label) != new.labels.get(*label));
    let lines = changed.filter_map(|label| {
        let value = new.labels.get(label).map(String::as_str);
        if label == options::AUTO_ROLLBACK {
            return Some(format!("x-auto-rollback: {}", value.unwrap_or("false")));
        }
        let change = value.map_or("removed", |_| "new content");
        Some(format!(
            "x-error-pages.{}: {change}",
            label.strip_prefix(pages::PREFIX)?
        ))
    });
    lines
        .map(|line| printable::one_line(&line).into_owned())
        .collect()
}

/// Removes zero values, which mean the same as absent fields.
fn without_empty(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields
                .into_iter()
                .map(|(key, value)| (key, without_empty(value)));
            fields.filter(|(_, value)| truth(value)).collect()
        }
        Value::Array(items) => items.into_iter().map(without_empty).collect(),
        other => other,
    }
}

fn differ(old: &Value, new: &Value, path: &str, out: &mut Vec<String>) {
    if old == new {
        return;
    }
    let is_object_or_null = |value: &Value| value.is_object() || value.is_null();
    if is_object_or_null(old) && is_object_or_null(new) {
        let objects = [old, new].into_iter().filter_map(Value::as_object);
        for key in objects.flat_map(Map::keys).collect::<BTreeSet<_>>() {
            let path = if path.is_empty() {
                key.clone()
            } else {
                format!("{path}.{key}")
            };
            // A missing key yields null.
            differ(&old[key], &new[key], &path, out);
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
            let listed = out.len();
            for (sign, from, other) in [("-", before, after), ("+", after, before)] {
                let missing = from.iter().filter(|item| !other.contains(item));
                out.extend(missing.map(|item| format!("{path}: {sign} {}", shown(item))));
            }
            if out.len() == listed {
                out.push(format!("{path}: reordered"));
            }
            return;
        }
    }
    out.push(if path.ends_with(".Env") {
        // The values may be passwords, and CI logs are widely readable.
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
        Value::String(text) => match text.split_once("@sha256:") {
            Some((image, digest)) => format!("{image}@{}", digest.get(..12).unwrap_or(digest)),
            None => text.clone(),
        },
        port if port.get("PublishMode").is_some() => {
            let port: PortConfig = json::from_value(port.clone()).unwrap_or_default();
            let (published, target) = (port.published_port, port.target_port);
            format!(
                "{published}:{target}/{} ({})",
                port.protocol, port.publish_mode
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
    use serde_json::json;

    use super::*;
    use crate::json::typed;

    fn service(env: &str, replicas: u64) -> ServiceSpec {
        typed(json!({
            "Name": "s_web",
            "Labels": {IMAGE: "web:1"},
            "Mode": {"Replicated": {"Replicas": replicas}},
            "TaskTemplate": {"ContainerSpec": {"Image": "web:1", "Env": [env, "B=1"], "Args": []}},
        }))
    }

    #[test]
    fn a_list_difference_names_the_changed_items() {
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
        let pinned = |digit: &str| json!(format!("web:1@sha256:{}", digit.repeat(64)));
        assert_eq!(
            differences(pinned("a"), pinned("b")),
            ["Ports: web:1@aaaaaaaaaaaa -> web:1@bbbbbbbbbbbb"]
        );
        let long = "x".repeat(50);
        assert_eq!(
            differences(json!([long, "a", "b"]), json!([long, "a", "c", "d"])),
            ["Ports: - b", "Ports: + c", "Ports: + d"]
        );
        assert_eq!(
            differences(json!([long, "a", "b"]), json!([long, "b", "a"])),
            ["Ports: reordered"]
        );
    }

    #[test]
    fn changed_routes_are_shown_whole() {
        let with_route = |text: &str| {
            let mut spec = service("A=1", 1);
            spec.labels.insert("shoal.route.a".into(), text.into());
            spec
        };
        assert_eq!(
            changes(with_route("a.test:80"), with_route("a.test:81,strip")),
            ["route: - a.test:80", "route: + a.test:81,strip"]
        );
    }
}
