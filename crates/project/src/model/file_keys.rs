//! The Compose key and the unit of each field of a service's spec, for plans and errors.

use Unit::{Cpus, Digest, Duration, List, Map, Octal, Plain, Section, Size, Text, Variables};
use shoal_compose::Service;

/// How a Compose file writes a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Plain,
    Size,
    Cpus,
    Duration,
    Octal,
    /// A large value, of which only a digest is shown.
    Digest,
    /// Free text, which may contain a password. A plan only says that it changes.
    Text,
    /// A mapping with the user's own keys. Most values are [`Unit::Text`].
    Map,
    /// A list whose items are added and removed one by one.
    List,
    /// Only names are shown, because values may be passwords and CI logs are widely readable.
    Variables,
    /// An object whose fields have their own rows.
    Section,
}

/// The field of the API, its key relative to the parent's, its unit, and the rows of its own fields.
pub(crate) struct Key(
    pub &'static str,
    pub &'static str,
    pub(crate) Unit,
    pub &'static [Self],
);

const fn key(field: &'static str, name: &'static str, unit: Unit) -> Key {
    Key(field, name, unit, &[])
}

pub(crate) const SERVICE: &[Key] = &[
    key("Labels", "deploy.labels", Map),
    Key("TaskTemplate", "", Section, TASK),
    Key("Mode", "deploy", Section, MODE),
    Key("UpdateConfig", "deploy.update_config", Section, UPDATE),
    Key("RollbackConfig", "deploy.rollback_config", Section, UPDATE),
    Key("Networks", "networks", List, NETWORK),
    Key("EndpointSpec", "", Section, ENDPOINT),
];

const MODE: &[Key] = &[
    Key("Replicated", "", Section, REPLICAS),
    Key("ReplicatedJob", "", Section, REPLICAS),
    key("Global", "mode", Plain),
    key("GlobalJob", "mode", Plain),
];

const REPLICAS: &[Key] = &[
    key("Replicas", "replicas", Plain),
    key("MaxConcurrent", "replicas", Plain),
    key("TotalCompletions", "replicas", Plain),
];

const UPDATE: &[Key] = &[
    key("Parallelism", "parallelism", Plain),
    key("Delay", "delay", Duration),
    key("FailureAction", "failure_action", Plain),
    key("Monitor", "monitor", Duration),
    key("MaxFailureRatio", "max_failure_ratio", Plain),
    key("Order", "order", Plain),
];

const ENDPOINT: &[Key] = &[
    key("Mode", "deploy.endpoint_mode", Plain),
    Key("Ports", "ports", List, PORT),
];

const PORT: &[Key] = &[
    key("Name", "name", Plain),
    key("Protocol", "protocol", Plain),
    key("TargetPort", "target", Plain),
    key("PublishedPort", "published", Plain),
    key("PublishMode", "mode", Plain),
];

const NETWORK: &[Key] = &[
    key("Target", "name", Plain),
    key("Aliases", "aliases", Plain),
    key("DriverOpts", "driver_opts", Map),
];

const TASK: &[Key] = &[
    Key("ContainerSpec", "", Section, CONTAINER),
    Key("Resources", "", Section, RESOURCES),
    Key("RestartPolicy", "deploy.restart_policy", Section, RESTART),
    Key("Placement", "deploy.placement", Section, PLACEMENT),
    Key("Networks", "networks", List, NETWORK),
    Key("LogDriver", "logging", Section, LOGGING),
];

const LOGGING: &[Key] = &[key("Name", "driver", Plain), key("Options", "options", Map)];

const RESOURCES: &[Key] = &[
    Key("Limits", "deploy.resources.limits", Section, AMOUNTS),
    Key(
        "Reservations",
        "deploy.resources.reservations",
        Section,
        AMOUNTS,
    ),
    key("SwapBytes", "memswap_limit", Size),
    key("MemorySwappiness", "mem_swappiness", Plain),
];

const AMOUNTS: &[Key] = &[
    key("NanoCPUs", "cpus", Cpus),
    key("MemoryBytes", "memory", Size),
    key("Pids", "pids", Plain),
    Key("GenericResources", "generic_resources", List, GENERIC),
];

const GENERIC: &[Key] = &[
    Key("NamedResourceSpec", "", Section, GENERIC_VALUE),
    Key("DiscreteResourceSpec", "", Section, GENERIC_VALUE),
];

const GENERIC_VALUE: &[Key] = &[key("Kind", "kind", Plain), key("Value", "value", Plain)];

const RESTART: &[Key] = &[
    key("Condition", "condition", Plain),
    key("Delay", "delay", Duration),
    key("MaxAttempts", "max_attempts", Plain),
    key("Window", "window", Duration),
];

const PLACEMENT: &[Key] = &[
    key("Constraints", "constraints", List),
    Key("Preferences", "preferences", List, PREFERENCE),
    key("MaxReplicas", "max_replicas_per_node", Plain),
];

const PREFERENCE: &[Key] = &[Key("Spread", "", Section, SPREAD)];
const SPREAD: &[Key] = &[key("SpreadDescriptor", "spread", Plain)];

const CONTAINER: &[Key] = &[
    key("Image", "image", Plain),
    key("Labels", "labels", Map),
    key("Command", "entrypoint", Text),
    key("Args", "command", Text),
    key("Hostname", "hostname", Plain),
    key("Env", "environment", Variables),
    key("Dir", "working_dir", Plain),
    key("User", "user", Plain),
    key("Groups", "group_add", List),
    Key("Privileges", "", Section, PRIVILEGES),
    key("Init", "init", Plain),
    key("StopSignal", "stop_signal", Plain),
    key("TTY", "tty", Plain),
    key("OpenStdin", "stdin_open", Plain),
    key("ReadOnly", "read_only", Plain),
    Key("Mounts", "volumes", List, MOUNT),
    key("StopGracePeriod", "stop_grace_period", Duration),
    Key("Healthcheck", "healthcheck", Section, HEALTH),
    key("Hosts", "extra_hosts", List),
    Key("DNSConfig", "", Section, DNS),
    Key("Secrets", "secrets", List, FILE_USE),
    Key("Configs", "configs", List, FILE_USE),
    key("Isolation", "isolation", Plain),
    key("Sysctls", "sysctls", Map),
    key("CapabilityAdd", "cap_add", List),
    key("CapabilityDrop", "cap_drop", List),
    Key("Ulimits", "ulimits", List, ULIMIT),
    key("OomScoreAdj", "oom_score_adj", Plain),
];

const PRIVILEGES: &[Key] = &[
    key("CredentialSpec", "credential_spec", Digest),
    key("SELinuxContext", "security_opt.label", Digest),
    Key("Seccomp", "security_opt.seccomp", Section, PROFILE),
    Key("AppArmor", "security_opt.apparmor", Section, PROFILE),
    key("NoNewPrivileges", "security_opt.no-new-privileges", Plain),
];

const PROFILE: &[Key] = &[key("Mode", "", Plain), key("Profile", "profile", Digest)];

const HEALTH: &[Key] = &[
    key("Test", "test", Text),
    key("Interval", "interval", Duration),
    key("Timeout", "timeout", Duration),
    key("StartPeriod", "start_period", Duration),
    key("StartInterval", "start_interval", Duration),
    key("Retries", "retries", Plain),
];

const DNS: &[Key] = &[
    key("Nameservers", "dns", List),
    key("Search", "dns_search", List),
    key("Options", "dns_opt", List),
];

const FILE_USE: &[Key] = &[
    key("SecretName", "source", Plain),
    key("ConfigName", "source", Plain),
    Key("File", "", Section, FILE),
];

const FILE: &[Key] = &[
    key("Name", "target", Plain),
    key("UID", "uid", Plain),
    key("GID", "gid", Plain),
    key("Mode", "mode", Octal),
];

const ULIMIT: &[Key] = &[
    key("Name", "name", Plain),
    key("Soft", "soft", Plain),
    key("Hard", "hard", Plain),
];

const MOUNT: &[Key] = &[
    key("Type", "type", Plain),
    key("Source", "source", Plain),
    key("Target", "target", Plain),
    key("ReadOnly", "read_only", Plain),
    key("Consistency", "consistency", Plain),
    Key("BindOptions", "", Section, MOUNT_OPTIONS),
    Key("VolumeOptions", "", Section, MOUNT_OPTIONS),
    Key("ImageOptions", "", Section, MOUNT_OPTIONS),
    Key("TmpfsOptions", "", Section, MOUNT_OPTIONS),
    key("ClusterOptions", "cluster", Plain),
];

const MOUNT_OPTIONS: &[Key] = &[
    key("Propagation", "propagation", Plain),
    key("NonRecursive", "recursive.disabled", Plain),
    key("ReadOnlyNonRecursive", "recursive.writable", Plain),
    key("ReadOnlyForceRecursive", "recursive.readonly", Plain),
    key("CreateMountpoint", "create_host_path", Plain),
    key("NoCopy", "nocopy", Plain),
    key("Labels", "labels", Map),
    key("Subpath", "subpath", Plain),
    Key("DriverConfig", "", Section, DRIVER),
    key("SizeBytes", "size", Size),
    key("Mode", "mode", Octal),
    key("Options", "options", Plain),
];

const DRIVER: &[Key] = &[
    key("Name", "driver", Plain),
    key("Options", "driver_opts", Map),
];

/// The beginnings of the labels that store a key of the file, and what replaces them.
const LABELS: [(&str, &str); 5] = [
    (
        "deploy.labels.shoal.container.port_addresses",
        "ports.host_ip",
    ),
    (
        "deploy.labels.shoal.container.apparmor",
        "security_opt.apparmor",
    ),
    ("deploy.labels.shoal.container.", ""),
    ("labels.shoal.protect", "x-protect"),
    ("labels.shoal.path", "source"),
];

/// Appends `name` to the key `parent`. Either may be empty.
pub(crate) fn join(parent: &str, name: &str) -> String {
    let dot = if parent.is_empty() || name.is_empty() {
        ""
    } else {
        "."
    };
    let whole = format!("{parent}{dot}{name}");
    let own = LABELS
        .iter()
        .find_map(|(label, own)| Some(format!("{own}{}", whole.strip_prefix(label)?)));
    own.unwrap_or(whole)
}

/// The keys that a service writes in their short form, such as `mem_limit`.
#[derive(Debug, Clone, Default)]
pub struct Spelling(Vec<(&'static str, &'static str)>);

impl Spelling {
    pub fn of(service: &Service) -> Self {
        let deploy = &service.deploy;
        let limits = deploy.resources.limits.clone().unwrap_or_default();
        let reserved = deploy.resources.reservations.clone().unwrap_or_default();

        let mut short = Vec::new();
        if service.mem_limit != 0 && limits.memory.0 == 0 {
            short.push(("deploy.resources.limits.memory", "mem_limit"));
        }
        if !service.cpus.is_empty() && limits.cpus.is_empty() {
            short.push(("deploy.resources.limits.cpus", "cpus"));
        }
        if service.pids_limit != 0 && limits.pids == 0 {
            short.push(("deploy.resources.limits.pids", "pids_limit"));
        }
        if service.mem_reservation != 0 && reserved.memory.0 == 0 {
            short.push(("deploy.resources.reservations.memory", "mem_reservation"));
        }
        if service.scale.is_some() && deploy.replicas.is_none() {
            short.push(("deploy.replicas", "scale"));
        }
        if deploy.restart_policy.is_none() {
            short.push(("deploy.restart_policy.condition", "restart"));
        }
        Self(short)
    }

    pub fn apply<'a>(&self, key: &'a str) -> &'a str {
        let found = self.0.iter().find(|(long, _)| *long == key);
        found.map_or(key, |(_, short)| *short)
    }

    /// Returns the key that sets an API field, or an empty string.
    fn key_of(&self, field: &str) -> String {
        if field.starts_with("Labels.shoal.route") {
            return "x-routes".to_owned();
        }
        if field.starts_with("Labels.shoal.container.") {
            return join("deploy.labels", &field["Labels.".len()..]);
        }

        let (mut name, mut rows) = (String::new(), SERVICE);
        // An index ends the search, because the spec's lists have another order than the file's.
        for part in field.split(['.', '[']) {
            let Some(Key(_, own, unit, below)) = rows.iter().find(|row| row.0 == part) else {
                break;
            };
            name = join(&name, own);
            rows = if *unit == Section { *below } else { &[] };
        }
        self.apply(&name).to_owned()
    }
}

/// Returns the key of `service` that an error is about, and its message without the API's field.
pub(crate) fn blame(service: &Service, field: &str, message: &str) -> (String, String) {
    // The cluster does not name the label that causes a conflict between routes.
    let is_route = field == "Labels"
        && !service.routes.0.is_empty()
        && message
            .split([' ', ':', ','])
            .any(|word| matches!(word, "route" | "routes" | "host"));
    let key = Spelling::of(service).key_of(if is_route {
        "Labels.shoal.route"
    } else {
        field
    });
    if key.is_empty() {
        return (key, message.to_owned());
    }

    // A label's name is the user's own text.
    let rest = field
        .strip_prefix("Labels.")
        .filter(|label| key == "deploy.labels" && message.matches(*label).count() == 1);
    let rest = rest.map(|label| format!(" ({label})")).unwrap_or_default();
    let message = message.replace(&format!(" ({field})"), &rest);
    let message = message.strip_prefix("ContainerSpec: ").unwrap_or(&message);
    let message = message
        .split_once(" in HealthConfig ")
        .map_or(message, |(_, rest)| rest);
    let message = message
        .strip_prefix(field)
        .map_or(message, |rest| rest.trim_start_matches([':', ' ']));
    (key, message.to_owned())
}

#[cfg(test)]
mod tests {
    use shoal_api_types::wire::{
        ServiceSpec,
        schema::{Described as _, Schema},
    };

    use super::*;

    fn unnamed(schema: Schema, rows: &[Key], found: &mut Vec<String>) {
        match schema {
            Schema::Nullable(inner) | Schema::Array(inner) => unnamed(*inner, rows, found),
            Schema::Object { name, fields, .. } => {
                for field in fields {
                    match rows.iter().find(|row| row.0 == field.name) {
                        Some(Key(_, _, Digest, _)) => {}
                        Some(row) => unnamed(field.schema(), row.3, found),
                        None => found.push(format!("{name}.{}", field.name)),
                    }
                }
            }
            _ => {}
        }
    }

    #[test]
    fn every_field_that_a_file_sets_has_a_key() {
        let mut found = Vec::new();
        unnamed(ServiceSpec::SCHEMA, SERVICE, &mut found);
        found.sort();
        found.dedup();

        let set_by_no_file = [
            "FileReference.ConfigID",
            "FileReference.Runtime",
            "FileReference.SecretID",
            "Placement.Platforms",
            "ServiceSpec.Name",
            "TaskSpec.ForceUpdate",
            "TaskSpec.NetworkAttachmentSpec",
            "TaskSpec.PluginSpec",
            "TaskSpec.Runtime",
        ];
        assert_eq!(found, set_by_no_file);
    }

    #[test]
    fn errors_name_the_key_that_the_file_uses() {
        let mut service = Service {
            mem_limit: 1,
            ..Service::default()
        };
        service.routes.0.push("a.test:80".to_owned());

        for (field, message, key) in [
            (
                "TaskTemplate.Resources.Limits.MemoryBytes",
                "too small",
                "mem_limit",
            ),
            (
                "TaskTemplate.ContainerSpec.Mounts[1].Target",
                "not absolute",
                "volumes",
            ),
            ("Labels.shoal.container.cpuset", "no number", "cpuset"),
            ("Labels", "b already has a route for a.test", "x-routes"),
            ("Labels", "too long", "deploy.labels"),
        ] {
            let blamed = blame(&service, field, &format!("{message} ({field})"));
            assert_eq!(blamed, (key.to_owned(), message.to_owned()));
        }
    }
}
