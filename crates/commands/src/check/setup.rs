//! Creates and removes the temporary services and networks of a check.

use std::{cell::Cell, net::SocketAddr, time::Duration};

use serde_json::{Value, json};
use shoal_api_types::{
    client::{Client, Filters},
    wire::{
        Availability, DeploymentCheck, NetworkCreate, NetworkInspect, Node, NodeState, ServiceSpec,
        Task, TaskState, json::from_value,
    },
};
use shoal_image_name::reference::HELLO_REFERENCE;
use shoal_project::run::wait::Wait;
use shoal_types::{check, spec::NetworkSpec};
use tokio::time::timeout;

use super::plan::{Container, Layout, Outcome, Site};
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
};

/// Each node contacts every other, and takes an address in the ingress network.
const MAX_NODES: usize = 100;
const START_TIMEOUT: Duration = Duration::from_mins(1);
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

struct Network {
    name: String,
    is_encrypted: bool,
    /// The UDP port that carries its traffic.
    port: u32,
}

pub(super) struct Setup {
    api: Client,
    /// The service in the overlay networks, and the one in the host's network.
    services: [String; 2],
    networks: Vec<Network>,
    nodes: Vec<Node>,
    ingress: Option<NetworkInspect>,
    unused_port: Option<u32>,
    untested_port: Option<u32>,
    /// Whether the first object was refused, so that there is nothing to remove.
    is_refused: Cell<bool>,
}

impl Setup {
    pub(super) async fn read(api: &Client) -> Result<Self> {
        let swarm = api.swarm().await?;
        let mut nodes = api.nodes(&Filters::default()).await?;
        nodes.sort_by(|a, b| a.name().cmp(b.name()));
        let existing = api.networks(&Filters::default()).await?;
        let verdict = match api.check_deployment(&DeploymentCheck::default()).await {
            Err(error) if matches!(error.status(), Some(404 | 405 | 501)) => Default::default(),
            verdict => verdict?,
        };

        // `shoal deploy` encrypts its networks if it can, so a swarm may use both kinds.
        let name = format!("{}{:08x}", check::PREFIX, rand::random::<u32>());
        let kinds: &[bool] = match swarm.spec.encryption_config.encrypt_traffic {
            Some(true) => &[true],
            _ if verdict.can_encrypt && nodes.len() > 1 => &[false, true],
            _ => &[false],
        };
        let networks = kinds.iter().map(|&is_encrypted| {
            let port = swarm.data_path_port + u32::from(is_encrypted);
            Network {
                name: format!("{name}-{port}"),
                is_encrypted,
                port,
            }
        });

        let is_used = swarm.spec.encryption_config.encrypt_traffic == Some(true)
            || existing.iter().any(needs_wireguard);
        let is_tested = kinds.contains(&true);
        let wireguard = swarm.data_path_port + 1;

        Ok(Self {
            api: api.clone(),
            networks: networks.collect(),
            services: [name.clone(), format!("{name}-host")],
            nodes,
            ingress: existing.into_iter().find(|network| network.ingress),
            unused_port: (is_tested && !is_used).then_some(wireguard),
            untested_port: (is_used && !is_tested).then_some(wireguard),
            is_refused: Cell::new(false),
        })
    }

    /// Returns the reason why the swarm cannot be checked.
    pub(super) fn obstacle(&self) -> Option<String> {
        (self.nodes.len() > MAX_NODES)
            .then(|| format!("the test supports at most {MAX_NODES} nodes"))
    }

    /// Returns the seconds after which the leader removes the objects. They suffice if all probes fail.
    fn lifetime(&self) -> String {
        (150 + 15 * self.nodes.len()).to_string()
    }

    async fn create_network(&self, network: &Network) -> Result {
        let mut request = NetworkCreate {
            name: network.name.clone(),
            driver: "overlay".to_owned(),
            labels: [(check::LIFETIME_LABEL.to_owned(), self.lifetime())].into(),
            ..NetworkCreate::default()
        };
        if network.is_encrypted {
            request
                .options
                .insert(NetworkSpec::ENCRYPTED.to_owned(), String::new());
        }
        let options = self
            .ingress
            .as_ref()
            .and_then(|ingress| ingress.options.as_ref());
        if let Some(mtu) = options.and_then(|options| options.get(NetworkSpec::MTU)) {
            request
                .options
                .insert(NetworkSpec::MTU.to_owned(), mtu.clone());
        }

        self.api.create_network(&request).await?;
        Ok(())
    }

    fn specs(&self) -> [ServiceSpec; 2] {
        let spec = |name: &str| {
            json!({
                "Name": name,
                "Labels": {(check::LIFETIME_LABEL): self.lifetime()},
                "Mode": {"Global": {}},
                "TaskTemplate": {
                    "ContainerSpec": {"Image": HELLO_REFERENCE, "StopSignal": "SIGKILL"},
                    "RestartPolicy": {"Condition": "none"},
                    // The daemon's default may be a log server.
                    "LogDriver": {"Name": "none"},
                },
            })
        };

        let mut task = spec(&self.services[0]);
        let networks = self
            .networks
            .iter()
            .map(|network| json!({"Target": network.name}));
        task["TaskTemplate"]["Networks"] = networks.collect::<Value>();
        // A query for a name that is not known yet must not leave the node.
        task["TaskTemplate"]["ContainerSpec"]["DNSConfig"] = json!({"Nameservers": ["127.0.0.1"]});
        if self.ingress.is_some() {
            task["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80}]});
        }

        let mut host = spec(&self.services[1]);
        host["TaskTemplate"]["Networks"] = json!([{"Target": "host"}]);
        host["TaskTemplate"]["ContainerSpec"]["Args"] = json!(["--idle"]);
        [task, host].map(|spec| from_value(spec).expect("the spec above is valid"))
    }

    /// Creates the objects, and waits until each container runs or has failed.
    pub(super) async fn start(&self) -> Result<Layout> {
        for (index, network) in self.networks.iter().enumerate() {
            let created = self.create_network(network).await;
            let is_refused = matches!(
                created,
                Err(CliError::Refused {
                    status: 400..500,
                    ..
                })
            );
            self.is_refused.set(is_refused && index == 0);
            created?;
        }
        let (mut ids, mut filters) = (Vec::new(), Filters::default());
        for spec in self.specs() {
            let id = self.api.create_service(&spec, None).await?.id;
            filters.add("service", id.clone());
            ids.push(id);
        }

        let tasks = Wait::within(&Terminal, START_TIMEOUT)
            .until(async |is_late| {
                let tasks = self.api.tasks(&filters).await?;
                let is_settled = |node: &Node| {
                    ids.iter()
                        .all(|id| find(&tasks, id, node).is_some_and(has_settled))
                };
                let mut available = self.nodes.iter().filter(|node| is_available(node));
                if available.all(is_settled) || is_late {
                    return Ok(Some(tasks));
                }
                Ok(None)
            })
            .await?;

        let ports = self.api.service(&ids[0], false).await?.endpoint.ports;
        let sites = self.nodes.iter().map(|node| {
            self.site(
                node,
                find(&tasks, &ids[0], node),
                find(&tasks, &ids[1], node),
            )
        });
        Ok(Layout {
            service: self.services[0].clone(),
            port: ports
                .first()
                .and_then(|port| u16::try_from(port.published_port).ok()),
            unused_port: self.unused_port,
            untested_port: self.untested_port,
            sites: sites.collect(),
        })
    }

    fn site(&self, node: &Node, task: Option<&Task>, host: Option<&Task>) -> Site {
        let server = |network: &Network| {
            let mut attachments = task?.networks_attachments.iter();
            let own = attachments.find(|own| own.network.spec.name == network.name)?;
            let (address, _prefix) = own.addresses.first()?.split_once('/')?;
            Some((network.port, SocketAddr::new(address.parse().ok()?, 80)))
        };
        let is_ambiguous = self
            .nodes
            .iter()
            .any(|other| other.id != node.id && other.name() == node.name());

        Site {
            id: node.id.clone(),
            name: if is_ambiguous {
                node.id.clone()
            } else {
                node.name().to_owned()
            },
            address: node
                .status
                .addr
                .parse()
                .ok()
                .filter(|_| node.status.lan_addr.is_empty()),
            manager: node
                .manager_status
                .as_ref()
                .and_then(|own| own.addr.parse().ok()),
            task: container(node, task),
            host: container(node, host),
            servers: self.networks.iter().filter_map(server).collect(),
        }
    }

    /// Removes whatever [`Self::start`] has created.
    pub(super) async fn remove(&self) {
        if self.is_refused.get() {
            return;
        }

        let removal = Wait::unlimited(&Terminal).until(async |_| Ok(self.try_remove().await.ok()));
        if timeout(REMOVE_TIMEOUT, removal).await.is_err() {
            output::note(format!(
                "WARNING: failed to remove the services and networks {}*. The managers remove them later",
                self.services[0]
            ));
        }
    }

    async fn try_remove(&self) -> Result {
        let services = self
            .services
            .iter()
            .rev()
            .map(|name| self.api.remove_service(name));
        let networks = self
            .networks
            .iter()
            .map(|own| self.api.remove_network(&own.name));
        for call in services.chain(networks) {
            match call.await {
                Err(error) if !error.is_not_found() => return Err(CliError::from(error)),
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns whether a network is encrypted, and is not left over from another check.
pub(super) fn needs_wireguard(network: &NetworkInspect) -> bool {
    let options = network.options.as_ref();
    let value = options.and_then(|options| options.get(NetworkSpec::ENCRYPTED));
    !network.name.starts_with(check::PREFIX)
        && value.is_some_and(|text| !matches!(text.to_lowercase().as_str(), "false" | "f" | "0"))
}

fn find<'a>(tasks: &'a [Task], service: &str, node: &Node) -> Option<&'a Task> {
    tasks
        .iter()
        .find(|task| task.service_id == service && task.node_id == node.id)
}

fn is_available(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
}

fn has_settled(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Running
            | TaskState::Complete
            | TaskState::Shutdown
            | TaskState::Failed
            | TaskState::Rejected
    )
}

fn container(node: &Node, task: Option<&Task>) -> Container {
    if !is_available(node) {
        return Err(Outcome::Skipped(format!(
            "the node takes no tasks: its status is {}, and its availability is {}",
            node.status.state, node.spec.availability
        )));
    }

    let Some(Task { status, .. }) = task else {
        return Err(Outcome::Unfinished(
            "the node got no task; the ingress network may be out of addresses".to_owned(),
        ));
    };

    let reason = match &status.container_status {
        Some(own) if status.state == TaskState::Running => return Ok(own.container_id.clone()),
        _ if status.err.is_empty() => format!("its state is {}", status.state),
        _ => status.err.clone(),
    };
    Err(Outcome::Failed(format!(
        "a container did not start ({reason}). For the cause, run \"shoal doctor\" and \
         \"journalctl -u shoal\" on the node"
    )))
}
