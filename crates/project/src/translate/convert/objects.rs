//! Converts networks, secrets, configs and services.

use std::collections::{BTreeMap, BTreeSet};

use shoal_api_types::wire::{
    DriverConfig, Ipam, IpamConfig, Map, NetworkAttachmentConfig, NetworkCreate, SecretSpec,
    ServiceSpec, TaskSpec,
};
use shoal_compose::{
    FileObject, FileUse, Network, Project, Service, is_user_defined, syntax::BadValue,
};
use shoal_types::spec::{ContainerOptions, Route};

use super::{
    errors::{Result, ServiceErrors, defined, undefined},
    policy,
};
use crate::{
    error::Error,
    model::{
        file_reference::FileReference,
        route::{self, RouteOption},
        spec::{self, IMAGE},
        stack::Stack,
    },
};

impl Stack<'_> {
    /// Returns the networks to create, and the names of the external ones. Unused networks are skipped.
    pub fn networks(&self, project: &Project) -> (Vec<NetworkCreate>, Vec<String>) {
        let (mut converted, mut external) = (Vec::new(), Vec::new());
        for name in used_networks(project) {
            let network = project.networks.get(name);
            let unnamed = Network::default();
            let network = network.unwrap_or(&unnamed);
            if network.external.external {
                external.push(network.name.clone());
            } else {
                converted.push(self.network(name, network));
            }
        }
        (converted, external)
    }

    fn network(&self, name: &str, network: &Network) -> NetworkCreate {
        // Services cannot use a bridge network, which is local to one node.
        let driver = match network.driver.as_str() {
            "" | "bridge" => "overlay",
            driver => driver,
        };
        // These drivers are local by default.
        let is_lan = shoal_types::spec::LanDriver::named(driver).is_some();
        let ipam = &network.ipam;
        let pools = ipam.config.iter().filter(|pool| !pool.is_ipv6());
        let pools = pools.map(|pool| IpamConfig {
            subnet: pool.subnet.clone(),
            ip_range: pool.ip_range.clone(),
            gateway: pool.gateway.clone(),
            aux_address: pool.aux_addresses.clone(),
        });
        let pools6 = ipam
            .config
            .iter()
            .filter(|pool| network.enable_ipv6 && pool.is_ipv6());
        let pools = pools.chain(pools6.map(|pool| IpamConfig {
            subnet: pool.subnet.clone(),
            ..IpamConfig::default()
        }));
        NetworkCreate {
            name: self.name(&network.name, name),
            driver: driver.to_owned(),
            scope: if is_lan { "swarm" } else { "" }.to_owned(),
            options: network.driver_opts.clone(),
            internal: network.internal,
            attachable: network.attachable,
            enable_ipv6: network.enable_ipv6.then_some(true),
            labels: self.labels(&network.labels),
            ipam: (!ipam.driver.is_empty() || !ipam.config.is_empty()).then(|| Ipam {
                driver: ipam.driver.clone(),
                options: None,
                config: Some(pools.collect()),
            }),
            ..NetworkCreate::default()
        }
    }

    /// Builds a secret or config. `content` is only called if it has no driver.
    pub(crate) fn file_object(
        &self,
        name: &str,
        object: &FileObject,
        content: impl FnOnce() -> Result<Vec<u8>, Error>,
    ) -> Result<SecretSpec, Error> {
        let driver = (!object.driver.is_empty()).then(|| DriverConfig {
            name: object.driver.clone(),
            options: object.driver_opts.clone(),
        });
        Ok(SecretSpec {
            name: self.name(&object.name, name),
            labels: self.labels(&object.labels),
            data: if driver.is_none() {
                content()?
            } else {
                Vec::new()
            },
            driver,
            templating: spec::driver(&object.template_driver),
        })
    }

    /// Converts a service's `secrets` or `configs`, which refer to the top-level `objects`.
    pub fn file_references(
        &self,
        kind: &str,
        uses: &[FileUse],
        objects: &BTreeMap<String, FileObject>,
    ) -> Result<Vec<FileReference>> {
        let or_zero = |id: &str| if id.is_empty() { "0" } else { id }.to_owned();
        uses.iter()
            .map(|used| {
                let object = defined(kind, &used.source, objects)?;
                Ok(FileReference {
                    source: self.name(&object.name, &used.source),
                    target: used.target().to_owned(),
                    uid: or_zero(&used.uid),
                    gid: or_zero(&used.gid),
                    mode: used.mode.unwrap_or(0o444),
                })
            })
            .collect()
    }

    /// Builds a service spec without its secrets and configs, or returns all of its errors.
    pub fn service(
        &self,
        name: &str,
        service: &Service,
        project: &Project,
    ) -> Result<ServiceSpec, ServiceErrors> {
        let deploy = &service.deploy;
        let mut errors = ServiceErrors::default();
        let mut labels = self.labels(&deploy.labels);
        labels.insert(IMAGE.to_owned(), service.image.clone());
        errors.take("x-routes", self.routes(service, project, &mut labels));
        let restart = policy::restart(&service.restart, deploy.restart_policy.as_ref());
        let task_template = TaskSpec {
            container_spec: Some(self.container(service, project, &mut errors)),
            log_driver: service.logging.0.as_ref().map(|logging| DriverConfig {
                name: logging.driver.clone(),
                options: logging.options.clone(),
            }),
            resources: Some(errors.take("deploy.resources", policy::resources(service))),
            restart_policy: errors.take("restart", restart),
            placement: Some(policy::placement(deploy)),
            networks: self.attachments(name, service, project, &mut errors),
            ..TaskSpec::default()
        };
        let spec = ServiceSpec {
            name: self.scope(name),
            labels,
            task_template,
            mode: errors.take("deploy.mode", policy::mode(service)),
            update_config: deploy.update_config.as_ref().map(policy::update),
            rollback_config: deploy.rollback_config.as_ref().map(policy::update),
            networks: Vec::new(),
            endpoint_spec: Some(policy::endpoint(&deploy.endpoint_mode, &service.ports.0)),
        };
        if errors.0.is_empty() {
            Ok(spec)
        } else {
            Err(errors)
        }
    }

    /// Adds a label for each entry of `x-routes`. The options `auth` and `cert` refer to the top-level secrets.
    fn routes(&self, service: &Service, project: &Project, labels: &mut Map) -> Result<()> {
        let mut routes = Vec::new();
        for text in &service.routes.0 {
            if !routes.is_empty() && format!("host:1,{text}").parse::<RouteOption>().is_ok() {
                let message = "an option is listed as a route: inside [...], quote each route that has options";
                return Err(BadValue::new(message));
            }
            // Validated first, because the next error would quote a password that was given instead of a secret.
            text.parse::<RouteOption>()?;
            let scoped = Route::fields(text).map(|option| match route::secret_option(option) {
                Some((key, name)) => {
                    let secret = defined("secret", name, &project.secrets)?;
                    Ok(format!("{key}={}", self.name(&secret.name, name)))
                }
                None => Ok(option.to_owned()),
            });
            routes.push(scoped.collect::<Result<Vec<_>>>()?.join(",").parse()?);
        }
        route::add(labels, &routes)
    }

    /// Returns a service's networks. The service's short name `own` is the last alias on each.
    fn attachments(
        &self,
        own: &str,
        service: &Service,
        project: &Project,
        errors: &mut ServiceErrors,
    ) -> Vec<NetworkAttachmentConfig> {
        let mut attachments = Vec::new();
        for name in networks_of(service) {
            let network = project.networks.get(name);
            if network.is_none() && name != DEFAULT_NETWORK {
                let why = undefined("network", name, &project.networks);
                errors.0.push((format!("networks.{name}"), why));
                continue;
            }
            let target = self.name(network.map_or("", |network| &network.name), name);
            let used = service.networks.0.get(name).cloned().flatten();
            let used = used.unwrap_or_default();
            let (mut aliases, driver_opts) = (used.aliases, used.driver_opts);
            if is_user_defined(&target) {
                aliases.push(own.to_owned());
            }
            attachments.push(NetworkAttachmentConfig {
                target,
                aliases,
                driver_opts,
            });
        }
        attachments.sort_by(|a, b| a.target.cmp(&b.target));
        attachments
    }
}

/// The network of services that list no networks.
const DEFAULT_NETWORK: &str = "default";

/// Returns the keys of a service's networks.
pub(crate) fn networks_of(service: &Service) -> Vec<&str> {
    if service
        .deploy
        .labels
        .contains_key(ContainerOptions::NETWORK_MODE)
    {
        return Vec::new();
    }
    if service.networks.0.is_empty() {
        return vec![DEFAULT_NETWORK];
    }
    service.networks.0.keys().map(String::as_str).collect()
}

fn used_networks(project: &Project) -> BTreeSet<&str> {
    let services = project.services.0.values();
    services.flat_map(networks_of).collect()
}
