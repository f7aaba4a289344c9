//! Reads and builds the parts of a service's spec.

use std::collections::BTreeSet;

use shoal_api_types::{
    client::DataKind,
    convert::{options, traefik},
    wire::{
        self, DriverConfig, FileReference, HealthConfig, Mount, NetworkInspect,
        PlacementPreference, Service, ServiceSpec, Spread,
    },
};
use shoal_types::{project_files::PATH_LABEL, spec::Route};

/// The label with a service's image as written in the Compose file.
pub const IMAGE: &str = "com.docker.stack.image";

/// Returns the secrets or configs that a service uses.
pub fn files(spec: &ServiceSpec, kind: DataKind) -> &[FileReference] {
    match (&spec.task_template.container_spec, kind) {
        (Some(container), DataKind::Secret) => &container.secrets,
        (Some(container), DataKind::Config) => &container.configs,
        (None, _) => &[],
    }
}

/// Returns a driver without options, or `None` if the name is empty.
pub fn driver(name: &str) -> Option<DriverConfig> {
    (!name.is_empty()).then(|| DriverConfig {
        name: name.to_owned(),
        ..DriverConfig::default()
    })
}

pub fn mounts(spec: &ServiceSpec) -> &[Mount] {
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

pub(crate) fn with_network_names(
    mut spec: ServiceSpec,
    networks: &[NetworkInspect],
) -> ServiceSpec {
    let used = &mut spec.task_template.networks;
    for network in used.iter_mut() {
        if let Some(found) = networks.iter().find(|known| known.id == network.target) {
            network.target.clone_from(&found.name);
        }
    }
    used.sort_by(|a, b| a.target.cmp(&b.target));
    spec
}

/// Returns whether the service follows Compose's rules instead of Swarm's.
pub(crate) fn is_compose(spec: &ServiceSpec) -> bool {
    spec.labels
        .get(options::COMPOSE)
        .is_some_and(|value| value == "true")
}

/// Returns whether the service lacks tasks that its restart policy may never start.
pub(crate) fn has_stopped(service: &Service) -> bool {
    let policy = service.spec.task_template.restart_policy.as_ref();
    let (Some(policy), Some(status)) = (policy, &service.service_status) else {
        return false;
    };
    if service.spec.mode.is_job()
        || service.asleep
        || service.is_held()
        || service.replicas() == Some(0)
    {
        return false;
    }

    match policy.condition.as_str() {
        "none" => status.running_tasks < status.desired_tasks.max(1),
        "on-failure" => status.running_tasks == 0,
        _ => false,
    }
}

/// Returns whether creating or updating the service runs a one-time command, such as a migration. A service that is never
/// restarted counts as one, unless it accepts connections from outside.
pub(crate) fn runs_once(spec: &ServiceSpec) -> bool {
    let policy = spec.task_template.restart_policy.as_ref();
    let ends =
        policy.is_some_and(|policy| policy.condition == "none") && !accepts_connections(spec);
    spec.runs_when_updated() || (ends && !spec.mode.is_job())
}

/// Returns whether a task counts as running only after it has answered. The image may have a
/// health check even if this is `false`.
pub(crate) fn is_probed(spec: &ServiceSpec) -> bool {
    let container = spec.task_template.container_spec.iter();
    let mut checks = container.filter_map(|own| own.healthcheck.as_ref());
    checks.any(|check| check.test.first().is_some_and(|kind| kind != "NONE"))
        || options::route_labels(&spec.labels).next().is_some()
}

/// Returns whether the service has a published port or a route.
pub(crate) fn accepts_connections(spec: &ServiceSpec) -> bool {
    let mut routes = options::route_labels(&spec.labels);
    !spec.ports().is_empty() || routes.next().is_some() || traefik::has_any(&spec.labels)
}

pub fn routes(spec: &ServiceSpec) -> Vec<Route> {
    [options::routes(&spec.labels), traefik::routes(&spec.labels)]
        .into_iter()
        .flatten()
        .flatten()
        .collect()
}

/// Disables the health check of the image.
pub fn no_healthcheck() -> HealthConfig {
    HealthConfig {
        test: vec!["NONE".into()],
        ..HealthConfig::default()
    }
}

/// Spreads tasks evenly over the values of a node label.
pub fn preference(label: &str) -> PlacementPreference {
    let spread_descriptor = label.to_owned();
    PlacementPreference {
        spread: Some(Spread { spread_descriptor }),
    }
}

pub fn discrete(kind: &str, value: i64) -> wire::GenericResource {
    let kind = kind.to_owned();
    wire::GenericResource {
        named: None,
        discrete: Some(wire::DiscreteResource { kind, value }),
    }
}

/// Converts `HOST:IP` entries to the `/etc/hosts` format that service specs use.
pub fn hosts_lines(entries: &[String]) -> Vec<String> {
    let pairs = entries.iter().filter_map(|entry| entry.split_once(':'));
    pairs.map(|(host, ip)| format!("{ip} {host}")).collect()
}

/// Normalizes a capability to `ALL` or `CAP_NAME`.
pub fn capability(text: &str) -> String {
    let upper = text.trim().to_uppercase();
    if upper == "ALL" || upper == "RESET" || upper.starts_with("CAP_") {
        upper
    } else {
        format!("CAP_{upper}")
    }
}

/// Reduces a set of capabilities that contains `ALL` to only that.
pub fn collapse_all(mut capabilities: BTreeSet<String>) -> BTreeSet<String> {
    if capabilities.contains("ALL") {
        capabilities.retain(|capability| capability == "ALL");
    }
    capabilities
}

/// Returns the sorted capabilities to add and to drop. Adding wins, and `ALL` replaces all others.
pub fn capabilities(add: &[String], drop: &[String]) -> (Vec<String>, Vec<String>) {
    let set = |texts: &[String]| collapse_all(texts.iter().map(|text| capability(text)).collect());
    let (add, drop) = (set(add), set(drop));
    let dropped = drop.difference(&add).filter(|cap| *cap != "RESET").cloned();
    let dropped = dropped.collect();
    let added = add.into_iter().filter(|cap| cap != "RESET").collect();
    (added, dropped)
}

/// Explains why a service has no current task.
pub fn idle_reason(service: &Service) -> &'static str {
    if service.is_held() {
        "stopped"
    } else if service.asleep {
        "asleep until the next request"
    } else if service.replicas() == Some(0) {
        "scaled to 0"
    } else {
        "not running"
    }
}
