//! Checks the spec of a service.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    object::{Kind, kind},
    spec::{
        ContainerSpec, DEFAULT_CAPABILITIES, EndpointSpec, ForwardAuth, Isolation, LogDriver,
        NetworkAttachmentSpec, Privileges, ProxyOptions, Route, STACK_LABEL, SeccompMode,
        ServiceSpec, TaskSpec, stack_of,
    },
};

use super::rules::{Checked, Confinement, Labels, Refusal, has_prefix};

const NETWORKS: &str = "TaskTemplate.Networks";

impl Confinement<'_> {
    /// Checks a spec that a create, update or rollback would store.
    pub fn service(self, state: &State, spec: &ServiceSpec) -> Result<(), Refusal> {
        let ServiceSpec {
            name,
            labels,
            task,
            mode: _,
            update: _,
            rollback: _,
            endpoint: EndpointSpec { mode: _, ports },
            extensions,
        } = spec;
        let (
            _client_diff,
            _volume_policy,
            _single_writer,
            _restart_max_delay,
            _schedule,
            routes,
            _autoscale,
            _confined,
            _compose,
            // A constraint can select a node too, and names link only within the stack.
            _group_node,
            _group_with,
            _protects_volumes,
            _keeps_protection,
            // They answer only for the service's own routes.
            _has_pages,
        ) = extensions.all();
        let stored = state.service_named(name);
        if stored.is_some_and(|stored| self.owns(&stored.spec.labels)) {
            self.labels(Kind::Service, labels)?;
        } else {
            self.new_object(state, Kind::Service, name, labels)?;
        }
        self.task(state, task)?;
        if let Some(prefix) = shoal_types::anonymous::inherited_prefix(labels) {
            self.volume_name(state, &prefix)?;
            self.copied_volumes(state, &|copy| copy.starts_with(&prefix), false)?;
        }
        self.gpus(state, Some(name), task)?;
        for mount in &task.container.mounts {
            self.protection(state, name, mount)?;
            self.migrated_path(state, mount)?;
        }
        for port in ports {
            let (first, last) = (port.published, port.published);
            let needed = Allow::Ports { first, last };
            self.require(&needed, "EndpointSpec.Ports", "publish a port")?;
        }
        for route in routes {
            self.route(state, route)?;
        }
        self.dns_names(state, spec)
    }

    /// Checks that the containers of `spec` reach nothing beyond the stack. A token may enter only such containers.
    pub fn task(self, state: &State, spec: &TaskSpec) -> Result<(), Refusal> {
        let TaskSpec {
            container,
            limits: _,
            // `gpus` checks them.
            reservations: _,
            restart: _,
            placement: _,
            networks,
            force_update: _,
            log_driver,
            host_network,
            swap: _,
            extensions,
        } = spec;
        let (_image_origin, interface_sysctls, discover_socket, options, _one_off) =
            extensions.all();
        self.options(state, options)?;
        self.copies(state, spec)?;
        self.gpus(state, None, spec)?;
        if *host_network {
            let needed = Allow::Network("host".to_owned());
            self.require(&needed, NETWORKS, "use the host's network")?;
        }
        // `dns_names` checks the aliases.
        for NetworkAttachmentSpec {
            network,
            aliases: _,
        } in networks
        {
            let found = state.network(network).map(|found| &found.spec);
            if !found.is_some_and(|found| self.owns(&found.labels)) {
                let name = found.map_or(network.as_str(), |found| found.name.as_str());
                let needed = Allow::Network(name.to_owned());
                self.require(&needed, NETWORKS, "join a network outside the stack")?;
            }
        }
        for sysctl in interface_sysctls.values().flatten() {
            let key = format!("net.{}", sysctl.path("IFNAME").replace('/', "."));
            self.require(&Allow::Sysctl(key), NETWORKS, "set a sysctl")?;
        }
        if let Some(driver) = log_driver {
            self.log_driver(driver)?;
        }
        self.container(state, container, *discover_socket)
    }

    fn container(self, state: &State, spec: &ContainerSpec, discover_socket: bool) -> Checked {
        let ContainerSpec {
            // The node checks the image, and `dns_names` the hostname.
            image: _,
            hostname: _,
            labels,
            command: _,
            args: _,
            env: _,
            dir: _,
            user: _,
            groups: _,
            privileges:
                Privileges {
                    no_new_privileges: _,
                    seccomp,
                    apparmor_disabled,
                },
            init: _,
            stop_signal: _,
            stop_grace: _,
            tty: _,
            open_stdin: _,
            read_only: _,
            mounts,
            health: _,
            hosts: _,
            dns: _,
            secrets,
            configs,
            isolation: Isolation::Default,
            sysctls,
            cap_add,
            cap_drop: _,
            ulimits,
            oom_score_adj,
            registry_auth: _,
        } = spec;
        let field = "TaskTemplate.ContainerSpec.Labels";
        self.inner_labels(field, labels)?;
        if shoal_types::metadata::is_requested(labels) {
            self.require(
                &Allow::Metadata,
                field,
                "reach the cloud's metadata service",
            )?;
        }
        for mount in mounts {
            self.mount(state, mount, discover_socket)?;
        }
        // The ID selects the content. The name in a reference is arbitrary.
        for file in secrets {
            let found = state.get(file.id);
            if found.is_some_and(|found| crate::variables::pattern_for(found, self.stack).is_some())
            {
                continue;
            }
            let found = found.map(|found| (&found.name, &found.labels));
            let field = "TaskTemplate.ContainerSpec.Secrets";
            self.file(Allow::Secret, field, &file.name, found)?;
        }
        for file in configs {
            let found = state.get(file.id).map(|found| (&found.name, &found.labels));
            let field = "TaskTemplate.ContainerSpec.Configs";
            self.file(Allow::Config, field, &file.name, found)?;
        }
        if *seccomp != SeccompMode::Default || *apparmor_disabled {
            let field = "TaskTemplate.ContainerSpec.Privileges";
            let action = "change the seccomp or AppArmor profile";
            self.require(&Allow::SecurityOpt, field, action)?;
        }
        for key in sysctls.keys() {
            let field = "TaskTemplate.ContainerSpec.Sysctls";
            self.require(&Allow::Sysctl(key.clone()), field, "set a sysctl")?;
        }
        for needed in cap_add.iter().map(|name| Allow::capability(name)) {
            let mut defaults = DEFAULT_CAPABILITIES.split(' ');
            if !defaults.any(|name| Allow::capability(name) == needed) {
                let field = "TaskTemplate.ContainerSpec.CapabilityAdd";
                self.require(&needed, field, "add a capability")?;
            }
        }
        // These limits let a process take precedence over the host's own, as the capability does.
        let is_priority = |name: &str| {
            ["rtprio", "nice"]
                .iter()
                .any(|known| known.eq_ignore_ascii_case(name))
        };
        if ulimits.iter().any(|limit| is_priority(&limit.name)) {
            let field = "TaskTemplate.ContainerSpec.Ulimits";
            let action = "raise the scheduling priority";
            self.require(&Allow::capability("SYS_NICE"), field, action)?;
        }
        if *oom_score_adj < 0 {
            let field = "TaskTemplate.ContainerSpec.OomScoreAdj";
            self.require(&Allow::OomScoreAdj, field, "lower the OOM score")?;
        }
        Ok(())
    }

    /// Checks that the labels of a container or volume name no other stack. The node adds a missing label.
    pub(super) fn inner_labels(self, field: &'static str, labels: &Labels) -> Checked {
        if stack_of(labels).is_none_or(|stack| stack == self.stack) {
            return Ok(());
        }
        let fix = format_args!("set the label {STACK_LABEL}={}", self.stack);
        Err(self.refusal(field, "use the label of another stack", fix))
    }

    /// Checks a reference to a secret or config. `found` has the name and labels of the stored object.
    fn file(
        self,
        exception: fn(String) -> Allow,
        field: &'static str,
        requested: &str,
        found: Option<(&String, &Labels)>,
    ) -> Checked {
        if found.is_some_and(|(_, labels)| self.owns(labels)) {
            return Ok(());
        }
        let name = found.map_or(requested, |(name, _)| name.as_str());
        let action = "use a secret or config outside the stack";
        self.require(&exception(name.to_owned()), field, action)
    }

    /// The daemon connects to a log server as root, and reads the driver's key files.
    fn log_driver(self, LogDriver { name, options }: &LogDriver) -> Checked {
        let is_local = |name: &&str| matches!(*name, "" | "json-file" | "local" | LogDriver::NONE);
        // Without a name, the options apply to the node's default driver.
        let has_options = |driver: &&str| {
            name.is_empty() && options.keys().any(|option| option.starts_with(*driver))
        };
        let implied = LogDriver::NAMES.into_iter().filter(has_options);
        for driver in implied.chain([name.as_str()]) {
            if !is_local(&driver) {
                let needed = Allow::LogDriver(driver.to_owned());
                self.require(&needed, "TaskTemplate.LogDriver", "forward logs")?;
            }
        }
        Ok(())
    }

    /// The state refuses hosts that another stack has claimed.
    fn route(self, state: &State, route: &Route) -> Checked {
        let Route {
            name: _,
            host,
            path: _,
            port: _,
            https: _,
            strip: _,
            h2c: _,
            sticky: _,
            weight: _,
            redirect: _,
            auth,
            allow: _,
            cert,
            ready: _,
            body: _,
            timeout: _,
            drain: _,
            idle: _,
            share: _,
            proxy:
                ProxyOptions {
                    compress: _,
                    // The stack's own tasks can send any response header.
                    headers: _,
                    hsts: _,
                    hsts_subdomains: _,
                    hsts_preload: _,
                    tls: _,
                    allow_http: _,
                    hide_password: _,
                    forward_auth,
                    forward_auth_headers: _,
                    forward_auth_cookies: _,
                    // The page is requested from the service of `forward_auth`.
                    forward_auth_page: _,
                    rate: _,
                    burst: _,
                    // Only the stack's own tasks see that host.
                    stands_for: _,
                },
        } = route;
        // The router's request bypasses the `auth=` and `allow=` of the service that it asks.
        if let Some(ForwardAuth { service: name, .. }) = forward_auth {
            let is_own = match state.service_named(name) {
                Some(service) => self.owns(&service.spec.labels),
                None => has_prefix(name, self.stack) && !self.has_longer_prefix(state, name),
            };
            if !is_own {
                let needed = Allow::ForwardAuth(name.clone());
                self.require(
                    &needed,
                    "Labels.shoal.route",
                    "send requests to a service outside the stack",
                )?;
            }
        }
        if host.starts_with('*') {
            let needed = Allow::Host(host.clone());
            self.require(&needed, "Labels.shoal.route", "route a wildcard host")?;
        }
        for name in auth.iter().chain(cert) {
            let found = state.get_by_name::<kind::Secret>(name);
            let found = found.map(|found| (&found.name, &found.labels));
            self.file(Allow::Secret, "Labels.shoal.route", name, found)?;
        }
        Ok(())
    }
}
