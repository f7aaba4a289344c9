//! What users ask for, checked and turned into commands.
//!
//! Keeps true: bad input changes nothing; every write names the version it read, and a write on an
//! older one is refused; `apply` has the last word, so two managers' users cannot both take a name.

mod cluster;
mod dry_run;
mod error;
mod find;
mod validate;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use rand::{RngExt, rng};
use shoal_raft_store::{
    Applied, Change, Command, Commits, Kind, Leadership, MembershipError, ProposeError, Rejection,
    State, Store,
};
use shoal_types::{
    ClusterId, ConfigId, NetworkId, NodeId, RaftId, SecretId, ServiceId, Version,
    object::{Config, Meta, Network, Node, NodeState, Secret, UpdateState, UpdateStatus},
    spec::{Ipv4Net, NetworkSpec, NodeSpec, Role, ServiceSpec},
};
use tokio::{sync::watch, time::sleep};

pub use self::{
    cluster::{ClusterSettings, Rotation, new_unlock_key},
    dry_run::DryRun,
    error::{ControlError, Unavailable},
};
use crate::{
    allocate::{self, Claim},
    clock::Clock,
    cluster::{NoQuorum, Port},
};

/// A decision that is refused because something it chose is taken meanwhile is made again this often.
const ATTEMPTS: usize = 16;

/// The release whose managers do not know [`Change::RemoveIngress`], and would take no change after it. It does not know
/// encrypted networks, either: its managers would have other nodes send in the clear.
const BEFORE: &str = "0.1.0";

/// The raft group is without a demoted manager after a fraction of this, unless it needs that one.
const DEMOTION: Duration = Duration::from_secs(5);

/// The cluster, as its users see it. Copies share one store.
#[derive(Clone)]
pub struct Control {
    store: Store,
    clock: Clock,
    /// Set while too few managers answer to elect a leader.
    quorum: watch::Receiver<Option<Arc<NoQuorum>>>,
    claims: Claims,
}

/// What the networks that are being made have chosen, so that no two that are made at once choose the same.
pub(crate) type Claims = Arc<Mutex<Vec<Claim>>>;

/// Gives a network's claims back when it is made, or not.
struct Claimed<'a> {
    claims: &'a Claims,
    network: NetworkId,
}

impl Drop for Claimed<'_> {
    fn drop(&mut self) {
        self.claims
            .lock()
            .retain(|claim| claim.network != self.network);
    }
}

/// A secret or config to be made.
#[derive(Clone, PartialEq, Eq)]
pub struct NewFile {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    pub data: Vec<u8>,
    /// The data is a template, filled in for each task.
    pub templated: bool,
}

impl std::fmt::Debug for NewFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewFile")
            .field("name", &self.name)
            .field("data", &format_args!("{} bytes", self.data.len()))
            .finish_non_exhaustive()
    }
}

impl Control {
    pub(crate) fn new(port: &Port) -> Self {
        Self {
            store: port.store.clone(),
            clock: port.hub.clock,
            quorum: port.quorum.subscribe(),
            claims: port.claims.clone(),
        }
    }

    /// The state that holds everything acknowledged before this call. While too few managers answer to tell, it is the
    /// newest that this one has.
    pub async fn state(&self) -> Result<Arc<State>, ControlError> {
        let state = tokio::select! {
            biased;
            _lost = self.quorum_lost() => self.store.state(),
            read = self.store.read() => read?,
        };
        if state.cluster().is_none() {
            return Err(ControlError::NoCluster);
        }
        Ok(state)
    }

    /// The state to check a request against that is to change it. A leader shows what it acknowledges
    /// before it does, so it need not ask the others whether it still leads: if it does not, the change
    /// is refused anyway, and `apply` checks again what another change may have taken in between.
    pub async fn basis(&self) -> Result<Arc<State>, ControlError> {
        if !self.store.leadership().borrow().is_leader() {
            return self.state().await;
        }
        let state = self.store.state();
        if state.cluster().is_none() {
            return Err(ControlError::NoCluster);
        }
        Ok(state)
    }

    /// The newest state this manager has, which may lag behind the leader's.
    pub fn local_state(&self) -> Arc<State> {
        self.store.state()
    }

    /// Whether the local state has everything that this manager knew before it was started. It has not until a leader is found.
    pub fn is_caught_up(&self) -> bool {
        self.store.is_caught_up()
    }

    /// Wakes after every commit.
    pub fn watch(&self) -> watch::Receiver<Arc<State>> {
        self.store.watch()
    }

    /// Wakes when another manager may lead than before.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.store.leadership()
    }

    /// Receives every commit from now on.
    pub fn changes(&self) -> Commits {
        self.store.changes()
    }

    /// Receives every commit after `version`.
    pub fn changes_after(&self, version: Version) -> Commits {
        self.store.changes_after(version)
    }

    pub async fn create_service(&self, spec: ServiceSpec) -> Result<ServiceId, ControlError> {
        let state = self.basis().await?;
        check_service(&state, None, &spec)?;
        let id = ServiceId::from_random(rng().random());
        self.propose(allocate::creation(id, spec)).await?;
        Ok(id)
    }

    /// Replaces the spec of the service if it is still at `version`.
    pub async fn update_service(
        &self,
        id: ServiceId,
        version: Version,
        spec: ServiceSpec,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let service = state
            .service(&id)
            .ok_or_else(|| ControlError::not_found(Kind::Service, id))?;
        if spec.name != service.spec.name {
            return Err(ControlError::NotSupported {
                message: "renaming services is not supported".to_owned(),
            });
        }
        check_service(&state, Some(id), &spec)?;
        self.propose(Change::UpdateServiceSpec {
            id,
            version,
            spec: Box::new(spec),
        })
        .await
    }

    /// Goes back to the spec before the newest one.
    pub async fn rollback_service(
        &self,
        id: ServiceId,
        version: Version,
    ) -> Result<Applied, ControlError> {
        self.basis().await?;
        let update = UpdateStatus {
            state: UpdateState::RollbackStarted,
            started_at: self.clock.wall(),
            completed_at: None,
            message: "manually requested rollback".to_owned(),
        };
        self.propose(Change::RollbackService {
            id,
            version,
            update,
        })
        .await
    }

    pub async fn remove_service(&self, id: ServiceId) -> Result<Applied, ControlError> {
        self.propose(Change::RemoveService { id }).await
    }

    pub async fn update_node(
        &self,
        id: NodeId,
        version: Version,
        spec: NodeSpec,
    ) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let node = state
            .node(&id)
            .ok_or_else(|| ControlError::not_found(Kind::Node, id))?;
        if node.is_manager() && spec.role == Role::Worker {
            let managers = state.nodes().filter(|node| node.is_manager()).count();
            if managers == 1 {
                return Err(ControlError::Precondition {
                    message: "attempting to demote the last manager of the swarm".to_owned(),
                });
            }
            if let Some(manager) = &node.manager {
                self.check_demotion(manager.raft).await?;
            }
        }
        self.propose(Change::UpdateNodeSpec { id, version, spec })
            .await
    }

    /// The leader takes a demoted manager out of the raft group afterwards; whether it can is told now.
    async fn check_demotion(&self, raft: RaftId) -> Result<(), ControlError> {
        match self.store.check_removal(raft).await {
            Ok(()) => Ok(()),
            Err(MembershipError::NotLeader { leader }) => Err(ControlError::NoLeader { leader }),
            Err(error) => Err(ControlError::Precondition {
                message: error.to_string(),
            }),
        }
    }

    /// Removes a node that is down; `force` removes one that is not, too.
    pub async fn remove_node(&self, id: NodeId, force: bool) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let node = state
            .node(&id)
            .ok_or_else(|| ControlError::not_found(Kind::Node, id))?;
        match &node.manager {
            Some(_) if node.spec.role == Role::Manager => {
                return Err(ControlError::Precondition {
                    message: format!(
                        "node {id} is a cluster manager and is a member of the raft cluster. It must be \
                         demoted to worker before removal: `docker node demote {id}`"
                    ),
                });
            }
            Some(manager) => self.wait_demoted(id, manager.raft).await?,
            None => {}
        }
        if node.status.state == NodeState::Ready && !force {
            return Err(ControlError::Precondition {
                message: format!(
                    "node {id} is not down and can't be removed: run `docker swarm leave` on it first, or use --force"
                ),
            });
        }
        self.propose(Change::RemoveNode { id }).await
    }

    /// Waits until the leader has taken a demoted manager out of the raft group, which takes it a moment.
    async fn wait_demoted(&self, id: NodeId, raft: RaftId) -> Result<(), ControlError> {
        let mut states = self.store.watch();
        let mut leadership = self.store.leadership();
        let has_left = |state: &Arc<State>| {
            let node = state.node(&id);
            node.is_none_or(|node| node.manager.is_none())
        };
        // The store is shut down when there is no more to come, which whatever follows will tell.
        let left = async { drop(states.wait_for(has_left).await) };
        let lost = async { drop(leadership.wait_for(|now| !now.is_leader()).await) };
        tokio::select! {
            () = left => Ok(()),
            // The leader itself was demoted, or is replaced: the next one goes on with it.
            () = lost => Err(ControlError::NoLeader { leader: None }),
            () = sleep(DEMOTION) => {
                self.check_demotion(raft).await?;
                Err(ControlError::Precondition {
                    message: format!(
                        "node {id} is still being taken out of the raft group after its demotion; try again in a moment"
                    ),
                })
            }
        }
    }

    /// Makes a network; a subnet that is not named comes from the cluster's pools.
    pub async fn create_network(&self, spec: NetworkSpec) -> Result<NetworkId, ControlError> {
        let id = NetworkId::from_random(rng().random());
        for _ in 0..ATTEMPTS {
            // Whether this manager leads, which may take a while to tell.
            let state = self.basis().await?;
            check_network_support(&state, &spec)?;
            let (network, _claimed) = self.claim_network(id, spec.clone())?;
            let chosen = spec.ipam.subnet.is_none();
            let changes = vec![Change::CreateNetwork(Box::new(network))];
            match self.send(changes).await {
                Ok(_applied) => return Ok(id),
                // Another leader, not long ago, gave away what was just chosen.
                Err(ProposeError::Rejected(Rejection::SubnetOverlap { .. })) if chosen => {}
                Err(ProposeError::Rejected(Rejection::VniTaken { .. })) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(ControlError::Unavailable {
            source: Unavailable::Contention,
        })
    }

    fn claim_network(
        &self,
        id: NetworkId,
        spec: NetworkSpec,
    ) -> Result<(Network, Claimed<'_>), ControlError> {
        let mut claims = self.claims.lock();
        // Read under the lock: a network whose claims are given back is in it.
        let network = checked_network(&self.store.state(), &claims, id, spec)?;
        claims.push(Claim {
            network: id,
            subnet: network.subnet,
            vni: network.vni,
        });
        let claimed = Claimed {
            claims: &self.claims,
            network: id,
        };
        Ok((network, claimed))
    }

    pub async fn remove_network(&self, id: NetworkId) -> Result<Applied, ControlError> {
        let state = self.basis().await?;
        let network = state.network(&id);
        if network.is_some_and(|network| network.spec.ingress) {
            let publishes = |service: &&Arc<shoal_types::object::Service>| {
                allocate::publishes_ingress(&service.spec.endpoint.ports)
            };
            if let Some(service) = state.services().find(publishes) {
                return Err(ControlError::InUse {
                    kind: Kind::Network,
                    message: format!(
                        "ingress network cannot be removed because service {} depends on it",
                        service.spec.name
                    ),
                });
            }
        }
        // Clusters made by the release before call their first ingress network predefined.
        let is_first = network.is_some_and(|network| network.spec.ingress && network.predefined);
        if is_first {
            let is_manager = |node: &Node| node.manager.is_some();
            check_upgraded(&state, is_manager, "remove the ingress network")?;
        }
        self.propose(if is_first {
            Change::RemoveIngress { id }
        } else {
            Change::RemoveNetwork { id }
        })
        .await
    }

    pub async fn create_secret(&self, file: NewFile) -> Result<SecretId, ControlError> {
        self.basis().await?;
        validate::secret(&file.name, &file.data)?;
        let id = SecretId::from_random(rng().random());
        self.propose(Change::CreateSecret(Box::new(Secret {
            id,
            meta: Meta::default(),
            name: file.name,
            labels: file.labels,
            data: file.data,
            templated: file.templated,
        })))
        .await?;
        Ok(id)
    }

    /// Only the labels of a secret can change.
    pub async fn update_secret(
        &self,
        id: SecretId,
        version: Version,
        labels: BTreeMap<String, String>,
    ) -> Result<Applied, ControlError> {
        let labels = labels.into_iter().collect();
        self.propose(Change::UpdateSecretLabels {
            id,
            version,
            labels,
        })
        .await
    }

    pub async fn remove_secret(&self, id: SecretId) -> Result<Applied, ControlError> {
        self.propose(Change::RemoveSecret { id })
            .await
            .map_err(in_use_by_service)
    }

    pub async fn create_config(&self, file: NewFile) -> Result<ConfigId, ControlError> {
        self.basis().await?;
        validate::config(&file.name, &file.data)?;
        let id = ConfigId::from_random(rng().random());
        self.propose(Change::CreateConfig(Box::new(Config {
            id,
            meta: Meta::default(),
            name: file.name,
            labels: file.labels,
            data: file.data,
            templated: file.templated,
        })))
        .await?;
        Ok(id)
    }

    /// Only the labels of a config can change.
    pub async fn update_config(
        &self,
        id: ConfigId,
        version: Version,
        labels: BTreeMap<String, String>,
    ) -> Result<Applied, ControlError> {
        let labels = labels.into_iter().collect();
        self.propose(Change::UpdateConfigLabels {
            id,
            version,
            labels,
        })
        .await
    }

    pub async fn remove_config(&self, id: ConfigId) -> Result<Applied, ControlError> {
        self.propose(Change::RemoveConfig { id })
            .await
            .map_err(in_use_by_service)
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.store.state().cluster().map(|cluster| cluster.id)
    }

    async fn propose(&self, change: Change) -> Result<Applied, ControlError> {
        let sent = self.send(vec![change]).await;
        sent.map_err(|error| self.explained(error))
    }

    async fn send(&self, changes: Vec<Change>) -> Result<Applied, ProposeError> {
        let at = self.clock.wall();
        // A majority that is known to be lost is not waited for.
        tokio::select! {
            biased;
            result = self.store.propose(Command { at, changes }) => result,
            _lost = self.quorum_lost() => Err(ProposeError::Timeout),
        }
    }

    /// Names the managers that do not answer, where that is why.
    fn explained(&self, error: ProposeError) -> ControlError {
        let lost = self.quorum.borrow().clone();
        match (error, lost) {
            (ProposeError::Timeout, Some(lost)) => ControlError::NoQuorum { lost },
            (error, _) => error.into(),
        }
    }

    /// Returns when too few managers answer to elect a leader.
    async fn quorum_lost(&self) {
        let mut quorum = self.quorum.clone();
        if quorum.wait_for(Option::is_some).await.is_err() {
            // The manager stops, which the store says in its own words.
            std::future::pending::<()>().await;
        }
    }
}

/// Refuses a network that a node of an older release cannot take part in.
fn check_network_support(state: &State, spec: &NetworkSpec) -> Result<(), ControlError> {
    if spec.is_encrypted() {
        check_upgraded(state, |_node| true, "encrypt networks")?;
    }
    if !spec.set_aside.is_empty() {
        check_upgraded(state, |_node| true, "set addresses aside")?;
    }
    Ok(())
}

/// Refuses what one of these nodes cannot do yet.
fn check_upgraded(
    state: &State,
    counts: impl Fn(&Node) -> bool,
    what: &str,
) -> Result<(), ControlError> {
    let is_old = |node: &&Arc<Node>| node.description.engine_version == BEFORE && counts(node);
    let Some(node) = state.nodes().find(is_old) else {
        return Ok(());
    };
    let host = &node.description.hostname;
    Err(ControlError::Precondition {
        message: format!(
            "node {host} runs release {BEFORE}, which cannot {what}: upgrade it first"
        ),
    })
}

/// Whether `spec` may be that of service `id`, or of a new one.
pub(crate) fn check_service(
    state: &State,
    id: Option<ServiceId>,
    spec: &ServiceSpec,
) -> Result<(), ControlError> {
    validate::service(state, id, spec)
}

/// The network that a user's `spec` asks for.
pub(crate) fn checked_network(
    state: &State,
    claims: &[Claim],
    id: NetworkId,
    spec: NetworkSpec,
) -> Result<Network, ControlError> {
    validate::network(state, &spec)?;
    new_network(state, claims, id, spec)
}

/// Docker's sentence for a secret or config that a service still names.
fn in_use_by_service(error: ControlError) -> ControlError {
    match error {
        ControlError::InUse { kind, message } => {
            // "secret x is in use by service y" becomes what the docker CLI's users know.
            let message =
                message.replacen("in use by service ", "in use by the following service: ", 1);
            ControlError::InUse { kind, message }
        }
        other => other,
    }
}

/// The network that `spec` asks for, with everything filled in.
pub(crate) fn new_network(
    state: &State,
    claims: &[Claim],
    id: NetworkId,
    mut spec: NetworkSpec,
) -> Result<Network, ControlError> {
    let subnet = if let Some(subnet) = spec.ipam.subnet {
        subnet
    } else {
        let cluster = state.cluster().ok_or(ControlError::NoCluster)?;
        allocate::free_subnet(state, cluster, claims)
            .map_err(|message| ControlError::Precondition { message })?
    };
    let vni = match spec.driver_options.get(NetworkSpec::VXLAN_IDS) {
        Some(text) => asked_vni(state, claims, text)?,
        None => allocate::free_vni(state, claims).ok_or_else(|| ControlError::Precondition {
            message: "all network identifiers are in use: remove unused networks".to_owned(),
        })?,
    };
    if spec.driver.is_empty() {
        "overlay".clone_into(&mut spec.driver);
    }
    Ok(Network {
        id,
        meta: Meta::default(),
        gateway: spec.ipam.gateway.unwrap_or_else(|| first_host(subnet)),
        spec,
        subnet,
        vni,
        predefined: false,
    })
}

/// The network identifier that a user has chosen.
fn asked_vni(state: &State, claims: &[Claim], text: &str) -> Result<u32, ControlError> {
    let vni = text.trim().parse().ok();
    let vni = vni.filter(|vni| (1..=allocate::LAST_VNI).contains(vni));
    let vni = vni.ok_or_else(|| ControlError::Invalid {
        field: format!("Options.{}", NetworkSpec::VXLAN_IDS),
        message: format!(
            "invalid vxlan id value {text:?}: use one number from 1 to {}",
            allocate::LAST_VNI
        ),
    })?;
    let user = state.networks().find(|network| network.vni == vni);
    let claimed = claims.iter().any(|claim| claim.vni == vni);
    if user.is_none() && !claimed {
        return Ok(vni);
    }
    let name = user.map_or("another network", |network| network.spec.name.as_str());
    Err(ControlError::Precondition {
        message: format!("the vxlan id {vni} is {name}'s: choose another one"),
    })
}

/// The address `.1` of a subnet.
pub(crate) fn first_host(subnet: Ipv4Net) -> Ipv4Addr {
    subnet.nth(1).unwrap_or_else(|| subnet.addr())
}
