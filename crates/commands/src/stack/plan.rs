//! `stack deploy --plan`: compares a stack's desired objects with the existing ones.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use shoal_api_types::{
    client::DataKind,
    convert::{kept_spec, options},
    wire::{NetworkInspect, PortConfig, Secret, Service, ServiceSpec, json},
};
use shoal_types::spec::Route;

use super::{convert::IMAGE, desired::Desired, order, pre_start};
use crate::{object, output::printable, template::truth};

pub(super) const NO_CHANGES: &str = "Nothing would change.";

/// The stack's objects in the cluster, and all networks.
#[derive(Debug, Default)]
pub(super) struct Existing {
    pub(super) networks: Vec<NetworkInspect>,
    pub(super) secrets: Vec<Secret>,
    pub(super) configs: Vec<Secret>,
    pub(super) services: Vec<Service>,
    pub(super) replaced: Replaced,
}

/// The names of the existing secrets and configs whose content differs from the Compose files.
#[derive(Debug, Default)]
pub(super) struct Replaced {
    pub(super) secrets: Vec<String>,
    pub(super) configs: Vec<String>,
    /// The leader runs Docker or an older release, which cannot replace content. The lists are empty.
    pub(super) is_unsupported: bool,
}

impl Replaced {
    pub(super) fn of(&self, kind: DataKind) -> &[String] {
        match kind {
            DataKind::Secret => &self.secrets,
            DataKind::Config => &self.configs,
        }
    }
}

impl Existing {
    pub(super) fn service(&self, name: &str) -> Option<&Service> {
        self.services
            .iter()
            .find(|service| service.spec.name == name)
    }

    /// Describes the secrets and configs of `spec` that get new content. After a rollback or an interrupted deployment, a
    /// service still uses content that has already been replaced.
    fn outdated_files(&self, spec: &ServiceSpec) -> Vec<String> {
        let mut lines = Vec::new();
        for (kind, objects) in DataKind::ALL
            .into_iter()
            .zip([&self.secrets, &self.configs])
        {
            for file in object::files(spec, kind) {
                let name = file.source();
                let is_newer = |object: &Secret| object.spec.name == name && object.id != file.id();
                if self.replaced.of(kind).iter().any(|other| other == name)
                    || objects.iter().any(is_newer)
                {
                    lines.push(format!("{} {name}: new content", kind.singular()));
                }
            }
        }
        lines
    }
}

/// Describes each object that would change, and how.
pub(super) fn show(desired: &Desired, existing: &Existing, prunes: bool) -> String {
    let mut lines = Vec::new();
    for network in &desired.networks {
        if !existing.networks.iter().any(|old| old.name == network.name) {
            lines.push(format!("Create network {}", network.name));
        }
    }
    for (kind, objects) in DataKind::ALL
        .into_iter()
        .zip([&existing.secrets, &existing.configs])
    {
        for spec in desired.data(kind) {
            if !objects.iter().any(|old| old.spec.name == spec.name) {
                lines.push(format!("Create {} {}", kind.singular(), spec.name));
            } else if existing.replaced.of(kind).contains(&spec.name) {
                lines.push(format!("Replace {} {}", kind.singular(), spec.name));
            }
        }
    }
    for service in &desired.services {
        let name = &service.spec.name;
        let steps = &service.pre_start;
        let run_steps = (!steps.is_empty()).then(|| format!("Run pre_start of {name}"));
        let Some(old) = existing.service(name) else {
            lines.extend(run_steps);
            lines.push(format!("Create service {name}"));
            let routes = route_changes(&ServiceSpec::default(), &service.spec);
            lines.extend(routes.iter().map(|change| format!("  {change}")));
            continue;
        };
        let old = with_network_names(old.spec.clone(), &existing.networks);
        let outdated = existing.outdated_files(&old);
        let revision = old.labels.get(pre_start::LABEL);
        let has_same_steps = revision.is_some_and(|r| r.starts_with(&pre_start::definition(steps)));
        let mut changes = changes(normalized(old), normalized(service.unresolved()));
        let is_of_tasks = |change: &String| {
            change.starts_with("TaskTemplate") && !change.starts_with("TaskTemplate.Placement")
        };
        if !has_same_steps || !outdated.is_empty() || changes.iter().any(is_of_tasks) {
            lines.extend(run_steps);
        }
        changes.extend(outdated);
        if !changes.is_empty() {
            lines.push(format!("Update service {name}"));
            lines.extend(changes.iter().map(|change| format!("  {change}")));
        } else if service.spec.runs_when_updated() {
            lines.push(format!("Run job {name} again"));
        }
    }
    let names = existing.services.iter().map(|old| &old.spec.name);
    for name in names.filter(|name| !desired.has_service(name)) {
        lines.push(if prunes {
            format!("Remove service {name}")
        } else {
            format!("Keep service {name}, which is not in the Compose files (--prune removes it)")
        });
    }
    if lines.is_empty() {
        return NO_CHANGES.to_owned();
    }
    lines.join("\n")
}

/// Whether an update from the stored spec `old` to `new` would have no effect.
pub(super) fn is_same(old: &ServiceSpec, new: &ServiceSpec, networks: &[NetworkInspect]) -> bool {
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
pub(super) fn changes(old: ServiceSpec, mut new: ServiceSpec) -> Vec<String> {
    order::keep(&old, &mut new);
    if old.labels.get(IMAGE) == new.labels.get(IMAGE) {
        // The deployed image has a digest.
        old.image().clone_into(&mut new.container_mut().image);
    }
    let mut out = route_changes(&old, &new);
    let [old, new] = [old, new].map(|mut spec| {
        spec.labels
            .retain(|label, _| Route::name_in(label).is_none());
        spec.labels.remove(IMAGE);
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

    use super::{super::desired::DesiredService, *};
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

    #[test]
    fn a_job_runs_with_each_deployment() {
        let mut spec = service("A=1", 1);
        spec.mode = typed(json!({"GlobalJob": {}}));
        let job = DesiredService {
            spec,
            ..DesiredService::default()
        };
        let existing = Existing {
            services: vec![typed(json!({"Spec": normalized(job.unresolved())}))],
            ..Existing::default()
        };
        let desired = Desired {
            services: vec![job],
            ..Desired::default()
        };
        assert_eq!(show(&desired, &existing, false), "Run job s_web again");
    }

    #[test]
    fn a_plan_names_what_would_change() {
        let mut old = kept_spec(&service("A=secret", 2)).unwrap().unwrap();
        old.container_mut().image = "web:1@sha256:0".into();
        old.task_template.force_update = 3;
        let existing = Existing {
            services: typed(json!([{"Spec": old}, {"Spec": {"Name": "s_old"}}])),
            ..Existing::default()
        };
        let desired = |env: &str, replicas| Desired {
            networks: typed(json!([{"Name": "s_default"}])),
            services: vec![DesiredService {
                spec: service(env, replicas),
                ..DesiredService::default()
            }],
            ..Desired::default()
        };
        assert_eq!(
            show(&desired("A=other", 3), &existing, true),
            "Create network s_default\n\
             Update service s_web\n  \
             Mode.Replicated.Replicas: 2 -> 3\n  \
             TaskTemplate.ContainerSpec.Env: A\n\
             Remove service s_old"
        );
        assert_eq!(
            show(&desired("A=secret", 2), &existing, false),
            "Create network s_default\nKeep service s_old, which is not in the Compose files (--prune removes it)"
        );
    }
}
