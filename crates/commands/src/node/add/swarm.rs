//! Creates the swarm, joins nodes to it, and waits for them. Tokens travel only in API requests.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use shoal_api_types::{
    client::{Client, Filters},
    wire::{
        InitRequest, JoinRequest, LOGIN_LABEL, LocalNodeState, Node, NodeRole, NodeState,
        Reachability, SwarmInfo,
    },
};
use shoal_project::run::wait::Wait;
use shoal_types::nat::is_private;

use super::{
    network::{CLUSTER_PORT, Host, Network, VXLAN_PORT},
    plan::Role,
    server::Server,
};
use crate::{error::Result, node::health::is_healthy, output::Terminal};

const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// A daemon repeats a pending join at least every ten seconds.
const PENDING_TIMEOUT: Duration = Duration::from_secs(15);

/// A swarm, as one of its managers reported it.
pub(super) struct Swarm {
    pub(super) api: Client,
    pub(super) nodes: Vec<Node>,
    details: shoal_api_types::wire::Swarm,
}

fn listen_address(address: IpAddr) -> String {
    let any = if address.is_ipv4() { "0.0.0.0" } else { "[::]" };
    format!("{any}:{CLUSTER_PORT}")
}

/// A public address may be behind NAT, where the daemon's default is the private address.
fn data_path(address: IpAddr) -> String {
    if is_private(address) {
        String::new()
    } else {
        address.to_string()
    }
}

/// Updates the states of the servers that an interrupted run has told to join. They complete that
/// join by themselves once their manager runs again, so they must not be treated as new.
pub(super) async fn wait_for_joins(servers: &[Server], states: &mut [SwarmInfo]) -> Result {
    let wait = Wait::within(&Terminal, PENDING_TIMEOUT);
    for (server, state) in servers.iter().zip(states) {
        let is_pending = |state: &SwarmInfo| state.local_node_state == LocalNodeState::Pending;
        if is_pending(state) {
            *state = wait
                .until(async |is_late| {
                    let info = server.api.info().await;
                    let now = info.map_err(server.failed("reach the daemon"))?.swarm;
                    Ok((is_late || !is_pending(&now)).then_some(now))
                })
                .await?;
        }
    }
    Ok(())
}

impl Swarm {
    pub(super) async fn read(api: &Client) -> Result<Self> {
        let filters = Filters::default();
        let (details, nodes) =
            tokio::try_join!(api.swarm().into_future(), api.nodes(&filters).into_future())?;
        let api = api.clone();
        Ok(Self {
            api,
            nodes,
            details,
        })
    }

    /// Creates a swarm with `host` as its manager. An empty `pool` selects the default one.
    pub(super) async fn create(host: &Host<'_>, pool: Vec<String>) -> Result<Self> {
        let request = InitRequest {
            listen_addr: listen_address(host.address),
            advertise_addr: host.address.to_string(),
            data_path_addr: data_path(host.address),
            default_addr_pool: pool,
            subnet_size: 24,
            ..InitRequest::default()
        };
        let server = host.server;
        let created = server.api.init_swarm(&request).await;
        created.map_err(server.failed("create the swarm"))?;
        let swarm = Self::read(&server.api).await?;
        swarm.wait_until_healthy(server).await?;
        Ok(swarm)
    }

    /// An unreachable manager is left out, so that it does not prevent adding its replacement.
    pub(super) fn network(&self) -> Network {
        let managers = self
            .nodes
            .iter()
            .filter_map(|node| node.manager_status.as_ref());
        let managers = managers.filter(|manager| manager.reachability == Reachability::Reachable);
        let port = u16::try_from(self.details.data_path_port).ok();
        Network {
            managers: managers.filter_map(|own| own.addr.parse().ok()).collect(),
            vxlan: port.filter(|port| *port != 0).unwrap_or(VXLAN_PORT),
            token: self.details.join_tokens.worker.clone(),
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.details.spec.encryption_config.encrypt_traffic == Some(true)
    }

    /// An interrupted join can leave a node that has the role, but never becomes a manager.
    pub(super) fn managers(&self) -> usize {
        let nodes = self.nodes.iter();
        nodes
            .filter(|node| node.spec.role == NodeRole::Manager)
            .filter(|node| node.manager_status.is_some() || node.status.state == NodeState::Ready)
            .count()
    }

    pub(super) async fn join(&self, host: &Host<'_>, managers: &[SocketAddr]) -> Result {
        let tokens = &self.details.join_tokens;
        // The default address follows the changes that a home router's DHCP server makes.
        let fixed = host.outside.is_none().then_some(host.address);
        let request = JoinRequest {
            listen_addr: listen_address(host.address),
            advertise_addr: fixed.map(|ip| ip.to_string()).unwrap_or_default(),
            data_path_addr: fixed.map(data_path).unwrap_or_default(),
            remote_addrs: managers.iter().map(ToString::to_string).collect(),
            join_token: match host.role {
                Role::Manager => tokens.manager.clone(),
                Role::Worker => tokens.worker.clone(),
            },
            ..JoinRequest::default()
        };
        let joined = host.server.api.join_swarm(&request).await;
        joined.map_err(host.server.failed("join the swarm"))?;
        self.wait_until_healthy(host.server).await
    }

    pub(super) async fn encrypt(&self) -> Result {
        let changed = crate::swarm::change(&self.api, None, |swarm| {
            swarm.spec.encryption_config.encrypt_traffic = Some(true);
        });
        changed.await.map(drop)
    }

    /// Tells other clients how to reach the server, for the time when it is a manager.
    pub(super) async fn publish_login(&self, server: &Server) -> Result {
        let id = server.api.info().await?.swarm.node_id;
        crate::node::set_label(
            &self.api,
            &id,
            LOGIN_LABEL,
            Some(&server.address().to_string()),
        )
        .await
    }

    /// Waits until both the server and the managers report that its node is working.
    pub(super) async fn wait_until_healthy(&self, server: &Server) -> Result {
        Wait::within(&Terminal, READY_TIMEOUT).until(async |is_late| {
            let reason = match server.api.info().await.map(|info| info.swarm) {
                Ok(info) if info.local_node_state == LocalNodeState::Locked => {
                    return Err(server.error(LOCKED));
                }
                Ok(info)
                    if info.local_node_state != LocalNodeState::Active
                        || !info.error.is_empty() =>
                {
                    format!("it is {}: {}", info.local_node_state, info.error)
                }
                Ok(info) => match self.api.node(&info.node_id).await {
                    Ok(node) if is_healthy(&node) => return Ok(Some(())),
                    Ok(node) if node.status.state == NodeState::Ready => {
                        "its manager is unreachable".to_owned()
                    }
                    Ok(node) => format!("its status is {}", node.status.state),
                    Err(error) => error.to_string(),
                },
                Err(error) => error.to_string(),
            };
            if is_late {
                let log = if server.survey.has_systemd {
                    "journalctl -u shoal"
                } else {
                    "/var/log/shoal.log"
                };
                return Err(server.error(&format!(
                    "the node is not ready after a minute ({reason}). See {log} there, then run the command again"
                )));
            }
            Ok(None)
        }).await
    }
}

pub(super) const LOCKED: &str =
    "the manager is locked. Run \"shoal swarm unlock\" there, then run the command again";
