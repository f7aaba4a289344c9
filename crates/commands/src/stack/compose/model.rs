//! The model of a Compose file, with fields in Docker's output order. `keys.rs` lists how each key is treated.

use std::collections::BTreeMap;

use super::{
    fault::Faults,
    field::{Count, Field, Idle, Named, sections},
    node::Node,
    uses::{Attachments, FileUse, Keyed, Mount, Port, Ulimit},
    values::{
        External, Hosts, ListFiles, Loose, Names, Options, Pairs, Size, Test, Texts, Variables,
        Words,
    },
};
use crate::opts::{Bytes, GoDuration};

sections! {
    /// One file, or several merged files.
    Project: extensions {
        version: String = "version";
        services: Named<Service> = "services";
        networks: Objects<Network> = "networks";
        volumes: Objects<Volume> = "volumes";
        secrets: Objects<FileObject> = "secrets";
        configs: Objects<FileObject> = "configs";
        include: Vec<Include> = "include";
    }

    Service: extensions {
        build: Idle<Build> = "build";
        cap_add: Vec<String> = "cap_add";
        cap_drop: Vec<String> = "cap_drop";
        cgroupns_mode: Idle<String> = "cgroupns_mode";
        cgroup_parent: Idle<String> = "cgroup_parent";
        command: Words = "command";
        configs: Keyed<FileUse> = "configs";
        container_name: Idle<String> = "container_name";
        cpus: Loose = "cpus";
        depends_on: Idle<Names> = "depends_on";
        deploy: Deploy = "deploy";
        devices: Idle<Vec<String>> = "devices";
        dns: Texts = "dns";
        dns_opt: Vec<String> = "dns_opt";
        dns_search: Texts = "dns_search";
        domainname: Idle<String> = "domainname";
        entrypoint: Words = "entrypoint";
        environment: Variables = "environment";
        env_file: ListFiles = "env_file";
        expose: Idle<Vec<Loose>> = "expose";
        extends: Extends = "extends";
        external_links: Idle<Vec<String>> = "external_links";
        extra_hosts: Hosts = "extra_hosts";
        group_add: Vec<Loose> = "group_add";
        hostname: String = "hostname";
        healthcheck: Option<HealthCheck> = "healthcheck";
        image: String = "image";
        init: Option<bool> = "init";
        ipc: Idle<String> = "ipc";
        isolation: String = "isolation";
        label_file: ListFiles = "label_file";
        labels: Pairs = "labels";
        links: Idle<Vec<String>> = "links";
        logging: Logging = "logging";
        mac_address: Idle<String> = "mac_address";
        mem_limit: Size = "mem_limit";
        mem_reservation: Size = "mem_reservation";
        mem_swappiness: Option<Count> = "mem_swappiness";
        memswap_limit: Size = "memswap_limit";
        network_mode: Idle<String> = "network_mode";
        networks: Attachments = "networks";
        pid: Idle<Option<String>> = "pid";
        pids_limit: i64 = "pids_limit";
        ports: Keyed<Port> = "ports";
        privileged: Idle<bool> = "privileged";
        profiles: Vec<String> = "profiles";
        read_only: bool = "read_only";
        restart: String = "restart";
        scale: Option<Count> = "scale";
        secrets: Keyed<FileUse> = "secrets";
        security_opt: Vec<String> = "security_opt";
        shm_size: Loose = "shm_size";
        stdin_open: bool = "stdin_open";
        stop_grace_period: Option<GoDuration> = "stop_grace_period";
        stop_signal: String = "stop_signal";
        sysctls: Pairs = "sysctls";
        tmpfs: Texts = "tmpfs";
        tty: bool = "tty";
        ulimits: Named<Ulimit> = "ulimits";
        user: String = "user";
        oom_score_adj: i64 = "oom_score_adj";
        userns_mode: Idle<String> = "userns_mode";
        volumes: Keyed<Mount> = "volumes";
        working_dir: String = "working_dir";
    }

    Deploy: nullable {
        mode: String = "mode";
        replicas: Option<Count> = "replicas";
        labels: Pairs = "labels";
        update_config: Option<UpdateConfig> = "update_config";
        rollback_config: Option<UpdateConfig> = "rollback_config";
        resources: Resources = "resources";
        restart_policy: Option<RestartPolicy> = "restart_policy";
        placement: Placement = "placement";
        endpoint_mode: String = "endpoint_mode";
    }

    HealthCheck {
        test: Test = "test";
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
        order: Order = "order";
    }

    Resources {
        limits: Option<Limits> = "limits";
        reservations: Option<Reservations> = "reservations";
    }

    Limits {
        cpus: Loose = "cpus";
        memory: Bytes = "memory";
        pids: i64 = "pids";
    }

    Reservations {
        cpus: Loose = "cpus";
        memory: Bytes = "memory";
        generic_resources: Vec<GenericResource> = "generic_resources";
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
        driver_opts: Options = "driver_opts";
        ipam: Ipam = "ipam";
        external: External = "external";
        internal: bool = "internal";
        attachable: bool = "attachable";
        labels: Pairs = "labels";
    }

    Ipam {
        driver: String = "driver";
        config: Vec<IpamPool> = "config";
    }

    IpamPool {
        subnet: String = "subnet";
        ip_range: String = "ip_range";
        aux_addresses: Options = "aux_addresses";
        gateway: String = "gateway";
    }

    Volume: nullable extensions {
        name: String = "name";
        driver: String = "driver";
        driver_opts: Options = "driver_opts";
        external: External = "external";
        labels: Pairs = "labels";
    }

    /// A secret or config.
    FileObject: extensions {
        name: String = "name";
        file: String = "file";
        content: Option<String> = "content";
        environment: String = "environment";
        external: External = "external";
        labels: Pairs = "labels";
        driver: String = "driver";
        driver_opts: Options = "driver_opts";
        template_driver: String = "template_driver";
    }
}

/// Build options, which a stack ignores. A string is the context.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Build(BuildOptions);

sections! {
    BuildOptions {
        context: String = "context";
        dockerfile: String = "dockerfile";
        args: Variables = "args";
        labels: Pairs = "labels";
        cache_from: Texts = "cache_from";
        extra_hosts: Hosts = "extra_hosts";
        network: String = "network";
        target: String = "target";
    }
}

impl Field for Build {
    fn read(node: &Node) -> Result<Self, Faults> {
        let Some(context) = node.as_text() else {
            return BuildOptions::read(node).map(Self);
        };
        Ok(Self(BuildOptions {
            context: context.to_owned(),
            ..BuildOptions::default()
        }))
    }

    fn merge(&mut self, over: Self) {
        self.0.merge(over.0);
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// An `include` entry. A string is the path of one file.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Include(pub(crate) Included);

sections! {
    Included {
        path: Texts = "path";
        env_file: Texts = "env_file";
        project_directory: String = "project_directory";
    }
}

impl Field for Include {
    fn read(node: &Node) -> Result<Self, Faults> {
        if node.as_text().is_none() {
            return Included::read(node).map(Self);
        }
        Ok(Self(Included {
            path: Texts::read(node)?,
            ..Included::default()
        }))
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// The service that this one inherits from. A string is its name.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Extends(pub(crate) Option<Base>);

sections! {
    Base {
        service: String = "service";
        file: String = "file";
    }
}

impl Field for Extends {
    fn read(node: &Node) -> Result<Self, Faults> {
        if let Some(service) = node.as_text() {
            return Ok(Self(Some(Base {
                service: service.to_owned(),
                ..Base::default()
            })));
        }
        let base = Base::read(node)?;
        if base.service.is_empty() {
            return Err(node.fault("service is required"));
        }
        Ok(Self(Some(base)))
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// The log driver. Options are not merged across different drivers.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Logging(pub(crate) Option<LogDriver>);

sections! {
    LogDriver {
        driver: String = "driver";
        options: Options = "options";
    }
}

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

/// Whether an update starts the new task or stops the old one first.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Order(pub(crate) String);

impl Field for Order {
    fn read(node: &Node) -> Result<Self, Faults> {
        match node.as_text() {
            Some(order @ ("start-first" | "stop-first")) => Ok(Self(order.to_owned())),
            _ => Err(node.fault("must be one of the following: \"start-first\", \"stop-first\"")),
        }
    }

    fn write(&self) -> Node {
        self.0.write()
    }
}

/// Networks, volumes, secrets or configs. A later file replaces an object instead of merging it; existing stacks rely on
/// that.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Objects<T>(pub(crate) BTreeMap<String, T>);

impl<T: Field> Field for Objects<T> {
    fn read(node: &Node) -> Result<Self, Faults> {
        Named::read(node).map(|named| Self(named.0))
    }

    fn merge(&mut self, over: Self) {
        self.0.extend(over.0);
    }

    fn clear_part(&mut self, key: &str, path: &[String]) {
        super::field::clear_entry(&mut self.0, key, path);
    }

    fn write(&self) -> Node {
        super::field::sorted(self.0.iter().map(|(name, object)| (name, object.write())))
    }
}
