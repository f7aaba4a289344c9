//! A project's objects in the API's words, under the names that they have in the cluster (docker/cli `cli/compose/convert`).

mod container;
mod mounts;
mod policy;

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use serde_json::{Map, Value, json};

use super::compose::{FileObject, FileUse, Network, Project, Service};
use crate::{json::put, opts::FileReference};

/// On everything that a stack has.
pub(super) const NAMESPACE: &str = "com.docker.stack.namespace";
/// On services: their image as the file names it.
pub(super) const IMAGE: &str = "com.docker.stack.image";
/// The network of services that name none.
const DEFAULT_NETWORK: &str = "default";

/// Why an object cannot be made, without its name.
pub(super) type Result<T, E = String> = std::result::Result<T, E>;

/// What is wrong with a service: each the field below it, and why.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Wrong(pub(super) Vec<(String, String)>);

impl Wrong {
    /// What was made; nothing, once the reason is noted.
    pub(super) fn take<T: Default>(&mut self, field: &str, made: Result<T>) -> T {
        made.unwrap_or_else(|why| {
            self.0.push((field.to_owned(), why));
            T::default()
        })
    }
}

/// A stack, which lends its objects its name.
pub(super) struct Stack<'a>(pub(super) &'a str);

impl Stack<'_> {
    pub(super) fn scope(&self, name: &str) -> String {
        format!("{}_{name}", self.0)
    }

    /// The name that an object was given, else its own in the stack.
    fn name(&self, given: &str, own: &str) -> String {
        if given.is_empty() {
            self.scope(own)
        } else {
            given.to_owned()
        }
    }

    fn labels(&self, labels: &BTreeMap<String, String>) -> Value {
        let mut labels = labels.clone();
        labels.insert(NAMESPACE.to_owned(), self.0.to_owned());
        json!(labels)
    }

    /// The networks that services use: those to make, and the names of those that must be there.
    pub(super) fn networks(&self, project: &Project) -> (Vec<Value>, Vec<String>) {
        let (mut made, mut external) = (Vec::new(), Vec::new());
        for name in used_networks(project) {
            let network = project.networks.0.get(name);
            let unnamed = Network::default();
            let network = network.unwrap_or(&unnamed);
            if network.external.external {
                external.push(network.name.clone());
            } else {
                made.push(self.network(name, network));
            }
        }
        (made, external)
    }

    fn network(&self, name: &str, network: &Network) -> Value {
        // What Compose makes for the containers of one node would be of no use to services.
        let driver = match network.driver.as_str() {
            "" | "bridge" => "overlay",
            driver => driver,
        };
        let mut body = json!({
            "Name": self.name(&network.name, name),
            "Driver": driver,
            "Options": network.driver_opts.0,
            "Internal": network.internal,
            "Attachable": network.attachable,
            "Labels": self.labels(&network.labels.0),
        });
        let ipam = &network.ipam;
        if !ipam.driver.is_empty() || !ipam.config.is_empty() {
            let pools = ipam
                .config
                .iter()
                .filter(|pool| !pool.is_ipv6())
                .map(|pool| {
                    let mut out = json!({"Subnet": pool.subnet});
                    if !pool.aux_addresses.0.is_empty() {
                        out["AuxiliaryAddresses"] = json!(pool.aux_addresses.0);
                    }
                    for (key, value) in [("IPRange", &pool.ip_range), ("Gateway", &pool.gateway)] {
                        if !value.is_empty() {
                            out[key] = value.as_str().into();
                        }
                    }
                    out
                });
            body["IPAM"] = json!({"Driver": ipam.driver, "Config": pools.collect::<Vec<_>>()});
        }
        body
    }

    /// A secret or config that the stack makes; `content` is asked for when it has any.
    pub(super) fn file_object(
        &self,
        name: &str,
        object: &FileObject,
        content: impl FnOnce() -> crate::error::Result<Vec<u8>>,
    ) -> crate::error::Result<Value> {
        let mut spec = json!({
            "Name": self.name(&object.name, name),
            "Labels": self.labels(&object.labels.0),
        });
        if object.driver.is_empty() {
            let content = content()?;
            spec["Data"] = base64::engine::general_purpose::STANDARD
                .encode(content)
                .into();
        } else {
            spec["Driver"] = json!({"Name": object.driver, "Options": object.driver_opts.0});
        }
        if !object.template_driver.is_empty() {
            spec["Templating"] = json!({ "Name": object.template_driver });
        }
        Ok(spec)
    }

    /// What a service uses of `objects`, as files.
    pub(super) fn file_references(
        &self,
        kind: &str,
        uses: &[FileUse],
        objects: &BTreeMap<String, FileObject>,
    ) -> Result<Vec<FileReference>> {
        let or_zero = |id: &str| if id.is_empty() { "0" } else { id }.to_owned();
        uses.iter()
            .map(|used| {
                let target = match used.target.as_str() {
                    "" => &used.source,
                    _ => &used.target,
                };
                Ok(FileReference {
                    source: self.object_name(kind, &used.source, objects)?,
                    target: target.clone(),
                    uid: or_zero(&used.uid),
                    gid: or_zero(&used.gid),
                    mode: used.mode.unwrap_or(0o444),
                })
            })
            .collect()
    }

    /// The name in the cluster of a secret or config of the file.
    pub(super) fn object_name(
        &self,
        kind: &str,
        name: &str,
        objects: &BTreeMap<String, FileObject>,
    ) -> Result<String> {
        let object = objects
            .get(name)
            .ok_or_else(|| undefined(kind, name, objects))?;
        Ok(self.name(&object.name, name))
    }

    /// The spec of a service, but for its secrets and configs; or all that is wrong with it.
    pub(super) fn service(
        &self,
        name: &str,
        service: &Service,
        project: &Project,
    ) -> Result<Value, Wrong> {
        let deploy = &service.deploy;
        let mut wrong = Wrong::default();
        let mut labels = self.labels(&deploy.labels.0);
        labels[IMAGE] = service.image.as_str().into();
        let mut task = Map::new();
        let container = self.container(service, project, &mut wrong);
        task.insert("ContainerSpec".into(), container);
        if let Some(driver) = &service.logging.0 {
            task.insert("LogDriver".into(), policy::log_driver(driver));
        }
        let resources = wrong.take("deploy.resources", policy::resources(service));
        task.insert("Resources".into(), resources);
        let restart = policy::restart(&service.restart, deploy.restart_policy.as_ref());
        if let Some(policy) = wrong.take("restart", restart) {
            task.insert("RestartPolicy".into(), policy);
        }
        task.insert("Placement".into(), policy::placement(deploy));
        let networks = self.attachments(name, service, project, &mut wrong);
        task.insert("Networks".into(), networks);
        task.insert("ForceUpdate".into(), 0.into());
        let mut spec = json!({
            "Name": self.scope(name),
            "Labels": labels,
            "TaskTemplate": task,
            "Mode": wrong.take("deploy.mode", policy::mode(service)),
            "EndpointSpec": policy::endpoint(&deploy.endpoint_mode, &service.ports.0),
        });
        for (key, config) in [
            ("UpdateConfig", &deploy.update_config),
            ("RollbackConfig", &deploy.rollback_config),
        ] {
            if let Some(config) = config {
                spec[key] = policy::update(config);
            }
        }
        if wrong.0.is_empty() {
            Ok(spec)
        } else {
            Err(wrong)
        }
    }

    /// The networks of a service, each with the service's own name as its last alias.
    fn attachments(
        &self,
        own: &str,
        service: &Service,
        project: &Project,
        wrong: &mut Wrong,
    ) -> Value {
        let mut attachments = Vec::new();
        for name in networks_of(service) {
            let network = project.networks.0.get(name);
            if network.is_none() && name != DEFAULT_NETWORK {
                let why = undefined("network", name, &project.networks.0);
                wrong.0.push((format!("networks.{name}"), why));
                continue;
            }
            let target = self.name(network.map_or("", |network| &network.name), name);
            let used = service.networks.0.get(name).and_then(Option::as_ref);
            let mut aliases = used.map(|used| used.aliases.clone()).unwrap_or_default();
            if is_user_defined(&target) {
                aliases.push(own.to_owned());
            }
            let mut attachment = Map::new();
            put(&mut attachment, "Target", target.as_str());
            put(&mut attachment, "Aliases", aliases);
            let options = used.map(|used| &used.driver_opts.0);
            put(&mut attachment, "DriverOpts", json!(options));
            attachments.push((target, Value::Object(attachment)));
        }
        attachments.sort_by(|(a, _), (b, _)| a.cmp(b));
        attachments
            .into_iter()
            .map(|(_, network)| network)
            .collect()
    }
}

fn undefined<T>(kind: &str, name: &str, defined: &BTreeMap<String, T>) -> String {
    let meant = crate::cli::nearest(name, defined.keys().map(String::as_str));
    let hint = meant.map_or_else(
        || format!("; name it under {kind}s: at the top of the file"),
        |meant| format!("; did you mean {meant}?"),
    );
    format!("undefined {kind} {name:?}{hint}")
}

fn networks_of(service: &Service) -> Vec<&str> {
    if service.networks.0.is_empty() {
        return vec![DEFAULT_NETWORK];
    }
    service.networks.0.keys().map(String::as_str).collect()
}

fn used_networks(project: &Project) -> BTreeSet<&str> {
    let services = project.services.0.values();
    services.flat_map(networks_of).collect()
}

/// Whether the network is none that every node has by itself.
pub(super) fn is_user_defined(network: &str) -> bool {
    !matches!(network, "bridge" | "host" | "none" | "default" | "nat")
        && !network.starts_with("container:")
}
