//! `network_mode`, and the network options that isolate containers.

use std::collections::BTreeMap;

use shoal_api_types::convert::options;
use shoal_compose::{Network, Service, is_user_defined};

use super::translator::{Translator, stop_first};
use crate::{model::stack::Stack, translate::convert::objects::networks_of};

const KEY: &str = "network_mode";
/// The key of the stack's own network that stands in for Docker's default bridge.
const BRIDGE: &str = "default-bridge";

/// Puts the services that reach each other through a loopback interface or the host on one node.
pub(crate) fn keep_together(services: &mut BTreeMap<String, Service>, stack: &Stack<'_>) {
    let is_movable = |service: &Service| {
        !service.deploy.mode.starts_with("global")
            && service.deploy.placement.constraints.is_empty()
    };
    let is_on_host = |service: &Service| {
        let replicas = service.deploy.replicas.or(service.scale);
        service.network_mode.0 == "host"
            && is_movable(service)
            && replicas.is_none_or(|count| count.0 == 1)
    };
    let first_on_host = services.iter().find(|(_, service)| is_on_host(service));
    let first_on_host = first_on_host.map(|(name, _)| name.clone());

    let mut owners = Vec::new();
    for (name, service) in services.iter_mut() {
        let needs_host = is_on_host(service) || (uses_host_gateway(service) && is_movable(service));
        let owner = service.network_mode.0.strip_prefix("service:");
        owners.extend(owner.map(str::to_owned));
        let Some(partner) = owner.or_else(|| first_on_host.as_deref().filter(|_| needs_host))
        else {
            continue;
        };

        if partner != name {
            let label = service
                .deploy
                .labels
                .entry(options::GROUP_WITH.to_owned())
                .or_default();
            label.extend((!label.is_empty()).then_some(','));
            label.push_str(&stack.scope(partner));
        }
    }

    // A new owner may be healthy only when the others have joined it, after the old one has exited.
    let owners = services
        .iter_mut()
        .filter(|(name, _)| owners.contains(name));
    owners.for_each(|(_, service)| stop_first(service));
}

fn uses_host_gateway(service: &Service) -> bool {
    let mut hosts = service.extra_hosts.iter();
    service.network_mode.0 != "host" && hosts.any(|line| line.ends_with(":host-gateway"))
}

impl Translator<'_> {
    /// Adds the name that Compose gives the first container as an alias, and explains `host-gateway`.
    pub(crate) fn names(&mut self, defined: &BTreeMap<String, Network>) {
        if uses_host_gateway(self.service) {
            self.note("host-gateway is the node that each task runs on");
        }

        // A new alias would replace the tasks of an existing service.
        let alias = format!("{}-{}-1", self.stack.0, self.name);
        let is_wanted = match self.facts.deployed.get(&self.stack.scope(self.name)) {
            Some(old) => old
                .task_template
                .networks
                .iter()
                .any(|network| network.aliases.contains(&alias)),
            None => true,
        };
        if !is_wanted
            || !self.service.container_name.0.is_empty()
            || !self.service.network_mode.0.is_empty()
        {
            return;
        }

        let networks = &mut self.service.networks.0;
        if networks.is_empty() {
            networks.insert("default".to_owned(), None);
        }
        for (key, settings) in networks {
            if defined
                .get(key)
                .is_none_or(|network| is_user_defined(&network.name))
            {
                settings.get_or_insert_default().aliases.push(alias.clone());
            }
        }
    }

    pub(crate) fn network_mode(&mut self, networks: &mut BTreeMap<String, Network>) {
        let mode = self.service.network_mode.0.clone();

        if let Some(owner) = mode.strip_prefix("service:") {
            return self.share_network(owner);
        }
        match mode.as_str() {
            "" | "default" => {}
            "none" => {
                self.discard_ports(&mode);
                self.set(KEY, KEY, mode);
            }
            _ if mode.starts_with("container:") => {
                self.lose_isolation(
                    KEY,
                    &format!(
                        "names {mode}, which is not a service of this deployment: use service:NAME"
                    ),
                );
            }
            "host" => {
                self.discard_ports(&mode);
                self.service.networks.0 = [(external(networks, &mode), None)].into();
                self.note("uses the network of its node, so the ports that it listens on are open on that node only");
            }
            _ => {
                let own = networks
                    .iter()
                    .find(|(key, n)| n.name == mode || self.stack.scope(key) == mode);
                let key = match own {
                    _ if mode == "bridge" => BRIDGE.to_owned(),
                    _ if mode == self.stack.scope("default") => return,
                    Some((key, _)) => key.clone(),
                    None => external(networks, &mode),
                };
                networks.entry(key.clone()).or_default();
                // The default network has the alias from `container_name`.
                let settings = self.service.networks.0.remove("default").flatten();
                self.service.networks.0.insert(key, settings);
            }
        }
    }

    fn share_network(&mut self, owner: &str) {
        let service = &*self.service;
        let own_settings = [
            ("ports", !service.ports.0.is_empty()),
            ("x-routes", !service.routes.0.is_empty()),
            ("hostname", !service.hostname.is_empty()),
            ("dns", !service.dns.is_empty()),
            ("extra_hosts", !service.extra_hosts.is_empty()),
            ("links", !service.links.0.is_empty()),
        ];
        if let Some((key, _)) = own_settings.into_iter().find(|(_, is_set)| *is_set) {
            self.service.network_mode.0.clear();
            let message =
                format!("conflicts with {key}, which belongs on service {owner}: move it there");
            return self.lose_isolation(KEY, &message);
        }
        if !self.set(KEY, KEY, format!("service:{}", self.stack.scope(owner))) {
            return;
        }

        // Two tasks could not listen on the same port.
        stop_first(self.service);
        let owner = self.stack.scope(owner);
        self.note(format_args!(
            "shares the network of {owner}, and restarts whenever {owner} does"
        ));
    }

    fn discard_ports(&mut self, mode: &str) {
        if !std::mem::take(&mut self.service.ports.0).is_empty() {
            self.warn("ports", &format!("has no effect with network_mode: {mode}"));
        }
    }

    /// Reports the restrictions of a bridge that an overlay network lacks.
    pub(crate) fn network_options(&mut self, networks: &BTreeMap<String, Network>) {
        let own: Vec<_> = networks_of(self.service)
            .into_iter()
            .filter_map(|key| networks.get(key))
            .collect();
        for (option, fix) in [
            ("enable_icc", "give each service its own network"),
            ("enable_ip_masquerade", "use internal: true"),
        ] {
            let key = format!("com.docker.network.bridge.{option}");
            let mut values = own
                .iter()
                .filter_map(|network| network.driver_opts.get(&key));
            if values.any(|value| value == "0" || value.eq_ignore_ascii_case("false")) {
                self.lose_isolation(
                    "networks",
                    &format!("cannot apply {option}=false across nodes: {fix}"),
                );
            }
        }
    }
}

/// Declares the external network `name`, and returns its key, which no file can use.
fn external(networks: &mut BTreeMap<String, Network>, name: &str) -> String {
    let key = format!("network_mode:{name}");
    let network = networks.entry(key.clone()).or_default();
    name.clone_into(&mut network.name);
    network.external.external = true;
    key
}
