//! The model of a Compose file, with fields in Docker's output order. `keys.rs` lists how each key is treated.

use std::collections::BTreeMap;

use shoal_api_types::wire::Map;

use super::{
    auto_rollback::rollback_rule,
    copy_data::CopyRule,
    fault::Faults,
    field::{Count, Field, Ignored, list_of, sections},
    node::Node,
    protect::Protection,
    rehearse::RehearsalRule,
    restore_points::PointScope,
    service_parts::{Attachments, FileUse, Keyed, Mount, Port, Ulimit},
    startup::{Dependencies, Hook},
    timeouts::TimeoutRule,
    updates::update_policy,
    values::{
        External, Feature, ListFile, Variables, Words, driver_options, health_test, hosts,
        list_files, pairs, size, string_or_list, string_or_number, strings_or_numbers,
    },
};
use crate::syntax::{Bytes, GoDuration};

sections! {
    /// One file, or several merged files.
    Project: extensions {
        version: String = "version";
        services: Services = "services";
        networks: BTreeMap<String, Network> = "networks";
        volumes: BTreeMap<String, Volume> = "volumes";
        secrets: BTreeMap<String, FileObject> = "secrets";
        configs: BTreeMap<String, FileObject> = "configs";
        include: Vec<Include> = "include" with includes;
        auto_rollback: Feature = "x-auto-rollback" with rollback_rule;
        copy_data: CopyRule = "x-copy-data";
        rehearse: RehearsalRule = "x-rehearse";
        restore_points: PointScope = "x-restore-points";
        timeout: TimeoutRule = "x-timeout";
        updates: Feature = "x-updates" with update_policy;
        error_pages: Map = "x-error-pages" with driver_options;
        mounts: Map = "x-shoal-mounts" with driver_options;
    }

    Service: extensions {
        build: Ignored<Build> = "build" with build;
        cap_add: Vec<String> = "cap_add";
        cap_drop: Vec<String> = "cap_drop";
        cgroup: String = "cgroup";
        cgroupns_mode: Ignored<String> = "cgroupns_mode";
        cgroup_parent: Ignored<String> = "cgroup_parent";
        command: Words = "command";
        configs: Keyed<FileUse> = "configs";
        container_name: Ignored<String> = "container_name";
        cpu_period: String = "cpu_period" with string_or_number;
        cpu_quota: String = "cpu_quota" with string_or_number;
        cpu_shares: String = "cpu_shares" with string_or_number;
        cpuset: String = "cpuset" with string_or_number;
        cpus: String = "cpus" with string_or_number;
        depends_on: Dependencies = "depends_on";
        deploy: Deploy = "deploy";
        devices: Ignored<Vec<String>> = "devices";
        dns: Vec<String> = "dns" with string_or_list;
        dns_opt: Vec<String> = "dns_opt";
        dns_search: Vec<String> = "dns_search" with string_or_list;
        domainname: Ignored<String> = "domainname";
        entrypoint: Words = "entrypoint";
        environment: Variables = "environment";
        env_file: Vec<ListFile> = "env_file" with list_files;
        expose: Ignored<Vec<String>> = "expose" with expose;
        extends: Option<Base> = "extends" with extends;
        external_links: Ignored<Vec<String>> = "external_links";
        extra_hosts: Vec<String> = "extra_hosts" with hosts;
        gpus: Vec<DeviceRequest> = "gpus" with gpus;
        group_add: Vec<String> = "group_add" with strings_or_numbers;
        hostname: String = "hostname";
        healthcheck: Option<HealthCheck> = "healthcheck";
        image: String = "image";
        init: Option<bool> = "init";
        ipc: Ignored<String> = "ipc";
        isolation: String = "isolation";
        label_file: Vec<ListFile> = "label_file" with list_files;
        labels: Map = "labels" with pairs;
        links: Ignored<Vec<String>> = "links";
        logging: Logging = "logging";
        mac_address: Ignored<String> = "mac_address";
        mem_limit: i64 = "mem_limit" with size;
        mem_reservation: i64 = "mem_reservation" with size;
        mem_swappiness: Option<Count> = "mem_swappiness";
        memswap_limit: i64 = "memswap_limit" with size;
        network_mode: Ignored<String> = "network_mode";
        networks: Attachments = "networks";
        pid: Ignored<Option<String>> = "pid";
        pids_limit: i64 = "pids_limit";
        platform: Ignored<String> = "platform";
        ports: Keyed<Port> = "ports";
        pre_start: Vec<Hook> = "pre_start";
        privileged: Ignored<Switch> = "privileged";
        profiles: Vec<String> = "profiles";
        pull_policy: Ignored<String> = "pull_policy";
        read_only: bool = "read_only";
        restart: String = "restart";
        runtime: String = "runtime";
        scale: Option<Count> = "scale";
        secrets: Keyed<FileUse> = "secrets";
        security_opt: Vec<String> = "security_opt";
        /// The content of the file in `security_opt`. Compose files cannot set this key.
        seccomp_profile: String = "seccomp_profile";
        shm_size: String = "shm_size" with string_or_number;
        stdin_open: bool = "stdin_open";
        stop_grace_period: Option<GoDuration> = "stop_grace_period";
        stop_signal: String = "stop_signal";
        sysctls: Map = "sysctls" with pairs;
        tmpfs: Vec<String> = "tmpfs" with string_or_list;
        tty: bool = "tty";
        ulimits: BTreeMap<String, Ulimit> = "ulimits";
        user: String = "user";
        oom_score_adj: i64 = "oom_score_adj";
        userns_mode: Ignored<String> = "userns_mode";
        uts: String = "uts";
        volumes: Keyed<Mount> = "volumes";
        volumes_from: Vec<String> = "volumes_from";
        working_dir: String = "working_dir";
        routes: Words = "x-routes" with routes;
    }

    Deploy: nullable {
        mode: String = "mode";
        replicas: Option<Count> = "replicas";
        labels: Map = "labels" with pairs;
        update_config: Option<UpdateConfig> = "update_config";
        rollback_config: Option<UpdateConfig> = "rollback_config";
        resources: Resources = "resources";
        restart_policy: Option<RestartPolicy> = "restart_policy";
        placement: Placement = "placement";
        endpoint_mode: String = "endpoint_mode";
    }

    HealthCheck {
        test: Words = "test" with health_test;
        timeout: Option<GoDuration> = "timeout";
        interval: Option<GoDuration> = "interval";
        retries: Option<Count> = "retries";
        start_period: Option<GoDuration> = "start_period";
        start_interval: Option<GoDuration> = "start_interval";
        disable: bool = "disable";
    }

    UpdateConfig {
        parallelism: Option<Count> = "parallelism";
        delay: GoDuration = "delay";
        failure_action: String = "failure_action";
        monitor: GoDuration = "monitor";
        max_failure_ratio: f32 = "max_failure_ratio";
        order: String = "order" with order;
    }

    Resources {
        limits: Option<Limits> = "limits";
        reservations: Option<Reservations> = "reservations";
    }

    Limits {
        cpus: String = "cpus" with string_or_number;
        memory: Bytes = "memory";
        pids: i64 = "pids";
    }

    Reservations {
        cpus: String = "cpus" with string_or_number;
        memory: Bytes = "memory";
        generic_resources: Vec<GenericResource> = "generic_resources";
        devices: Vec<DeviceRequest> = "devices";
    }

    /// An entry of `gpus` or `reservations.devices`.
    DeviceRequest {
        capabilities: Vec<String> = "capabilities";
        driver: String = "driver";
        count: String = "count" with string_or_number;
        device_ids: Vec<String> = "device_ids" with strings_or_numbers;
        options: Map = "options" with pairs;
    }

    GenericResource {
        discrete: Option<DiscreteResource> = "discrete_resource_spec";
    }

    DiscreteResource {
        kind: String = "kind";
        value: i64 = "value";
    }

    RestartPolicy {
        condition: String = "condition";
        delay: Option<GoDuration> = "delay";
        max_attempts: Option<Count> = "max_attempts";
        window: Option<GoDuration> = "window";
    }

    Placement {
        constraints: Vec<String> = "constraints";
        preferences: Vec<Preference> = "preferences";
        max_replicas_per_node: u64 = "max_replicas_per_node";
    }

    Preference { spread: String = "spread"; }

    Network: nullable extensions {
        name: String = "name";
        driver: String = "driver";
        driver_opts: Map = "driver_opts" with driver_options;
        ipam: Ipam = "ipam";
        external: External = "external";
        internal: bool = "internal";
        attachable: bool = "attachable";
        enable_ipv6: bool = "enable_ipv6";
        labels: Map = "labels" with pairs;
    }

    Ipam {
        driver: String = "driver";
        config: Vec<IpamPool> = "config";
    }

    IpamPool {
        subnet: String = "subnet";
        ip_range: String = "ip_range";
        aux_addresses: Map = "aux_addresses" with driver_options;
        gateway: String = "gateway";
    }

    Volume: nullable extensions {
        name: String = "name";
        driver: String = "driver";
        driver_opts: Map = "driver_opts" with driver_options;
        external: External = "external";
        labels: Map = "labels" with pairs;
        protect: Protection = "x-protect";
    }

    /// A secret or config.
    FileObject: extensions {
        name: String = "name";
        file: String = "file";
        content: Option<String> = "content";
        environment: String = "environment";
        /// The value of that variable in an included project. Compose files cannot set this key.
        value: Unwritten = "value";
        external: External = "external";
        labels: Map = "labels" with pairs;
        driver: String = "driver";
        driver_opts: Map = "driver_opts" with driver_options;
        template_driver: String = "template_driver";
    }

    /// Build options. Only `shoal deploy` uses them.
    Build {
        context: String = "context";
        dockerfile: String = "dockerfile";
        args: Variables = "args";
        labels: Map = "labels" with pairs;
        cache_from: Vec<String> = "cache_from" with string_or_list;
        extra_hosts: Vec<String> = "extra_hosts" with hosts;
        network: String = "network";
        target: String = "target";
        additional_contexts: Map = "additional_contexts" with pairs;
        dockerfile_inline: Option<String> = "dockerfile_inline";
        no_cache: bool = "no_cache";
        pull: bool = "pull";
        secrets: Keyed<FileUse> = "secrets";
        ssh: Map = "ssh" with pairs;
    }

    /// An `include` entry.
    Include {
        path: Vec<String> = "path" with string_or_list;
        env_file: Vec<String> = "env_file" with string_or_list;
        project_directory: String = "project_directory";
    }

    /// The service that another service extends.
    Base {
        service: String = "service";
        file: String = "file";
    }

    LogDriver {
        driver: String = "driver";
        options: Map = "options" with driver_options;
    }
}

/// A string is the build context.
fn build(node: &Node) -> Result<Ignored<Build>, Faults> {
    let Some(context) = node.as_text() else {
        return Ignored::read(node);
    };
    Ok(Ignored(Build {
        context: context.to_owned(),
        ..Build::default()
    }))
}

/// `all` or a number is the count of a single request.
fn gpus(node: &Node) -> Result<Vec<DeviceRequest>, Faults> {
    let Ok(count) = string_or_number(node) else {
        return Vec::read(node);
    };
    Ok(vec![DeviceRequest {
        count,
        ..DeviceRequest::default()
    }])
}

/// A string in the list is the path of one file.
fn includes(node: &Node) -> Result<Vec<Include>, Faults> {
    list_of(node, |item| match item.as_text() {
        Some(path) => Ok(Include {
            path: vec![path.to_owned()],
            ..Include::default()
        }),
        None => Include::read(item),
    })
}

/// A string is one route. Like a command, the list is replaced by a later file.
fn routes(node: &Node) -> Result<Words, Faults> {
    string_or_list(node).map(Words)
}

/// A string is the name of a service in the same file.
fn extends(node: &Node) -> Result<Option<Base>, Faults> {
    if let Some(service) = node.as_text() {
        return Ok(Some(Base {
            service: service.to_owned(),
            ..Base::default()
        }));
    }
    let base = Base::read(node)?;
    if base.service.is_empty() {
        return Err(node.fault("service is required"));
    }
    Ok(Some(base))
}

#[expect(clippy::unnecessary_wraps, reason = "all field parsers have this type")]
fn expose(node: &Node) -> Result<Ignored<Vec<String>>, Faults> {
    Ok(Ignored(strings_or_numbers(node).unwrap_or_default()))
}

/// Parses whether an update starts the new task or stops the old one first.
fn order(node: &Node) -> Result<String, Faults> {
    match node.as_text() {
        Some(order @ ("start-first" | "stop-first")) => Ok(order.to_owned()),
        _ => Err(node.fault("must be one of the following: \"start-first\", \"stop-first\"")),
    }
}

/// A value that `config` does not print, because it may be a secret.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("Unwritten")]
pub struct Unwritten(pub(crate) Option<String>);

/// Only the fields that differ from their default are written.
impl PartialEq for Unwritten {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Field for Unwritten {
    fn read(_: &Node) -> Result<Self, Faults> {
        Ok(Self(None))
    }

    fn merge(&mut self, over: Self) {
        self.0 = over.0.or_else(|| self.0.take());
    }

    fn write(&self) -> Node {
        Node::default()
    }
}

/// A boolean that a later file can also turn off.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Switch(pub Option<bool>);

impl Field for Switch {
    fn read(node: &Node) -> Result<Self, Faults> {
        Option::read(node).map(Self)
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// The log driver. Options are not merged across different drivers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Logging(pub Option<LogDriver>);

impl Field for Logging {
    fn read(node: &Node) -> Result<Self, Faults> {
        LogDriver::read(node).map(|driver| Self(Some(driver)))
    }

    fn merge(&mut self, over: Self) {
        match (&mut self.0, over.0) {
            (Some(base), Some(over))
                if base.driver == over.driver
                    || base.driver.is_empty()
                    || over.driver.is_empty() =>
            {
                base.merge(over);
            }
            (_, None) => {}
            (base, over) => *base = over,
        }
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        self.0.clear_part(key, path);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// The services of a project. A later file is merged into a service of the same name.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Services(pub BTreeMap<String, Service>);

impl Field for Services {
    fn read(node: &Node) -> Result<Self, Faults> {
        BTreeMap::read(node).map(Self)
    }

    fn merge(&mut self, over: Self) {
        for (name, service) in over.0 {
            match self.0.get_mut(&name) {
                Some(base) => base.merge(service),
                None => drop(self.0.insert(name, service)),
            }
        }
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        self.0.clear_part(key, path);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}
