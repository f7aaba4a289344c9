//! The node's local networks. This module merges them with the swarm's networks, and is the only one that applies networks to the
//! datapath.

pub(crate) mod addresses;
mod allocate;
mod bridge;
mod config_only;
mod create;
mod defaults;
pub(crate) mod error;
pub(crate) mod model;
mod of_swarm;
mod options;
mod pool6;
pub(crate) mod scope;
mod state;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
    ops::{Deref, DerefMut},
    path::PathBuf,
    sync::Arc,
};

use parking_lot::{Mutex, MutexGuard};
use shoal_network::{ApplyError, Datapath, NetworkState};
use shoal_types::{
    ContainerId,
    object::{AttachmentRequest, ContainerAttachment},
    text::error_chain,
};
use tokio::sync::watch;

use self::state::{Members, members_of, published, state};
use crate::json_file;

pub use self::{
    addresses::AddressPool,
    defaults::NetworkDefaults,
    error::NetworkError,
    model::{BRIDGE, KnownNetwork, LocalDriver, LocalNetwork, Member, NewNetwork, Pool},
    pool6::{NewPool6, Pool6},
    scope::Scope,
};

/// The pending requests for addresses in swarm networks, and the managers' replies.
#[derive(Default)]
struct OfSwarm {
    requests: watch::Sender<Vec<AttachmentRequest>>,
    replies: watch::Sender<Vec<ContainerAttachment>>,
}

/// The local networks of the node, and the swarm networks that are present on it.
pub struct Networks {
    datapath: Datapath,
    /// Holds one file for each local network.
    dir: PathBuf,
    inner: Mutex<Inner>,
    /// Held while the datapath is updated, so that the newest state is applied last.
    applying: tokio::sync::Mutex<Option<Applied>>,
    of_swarm: OfSwarm,
    defaults: NetworkDefaults,
}

#[derive(Default)]
struct Inner {
    own: BTreeMap<String, Arc<LocalNetwork>>,
    members: Members,
    /// The networks that exist in the kernel. A bridge exists even without containers, so that the host has its gateway address.
    made: BTreeSet<String>,
    /// The swarm's networks. Until the agent sets them, those of the previous daemon are left alone.
    swarm: Option<Vec<NetworkState>>,
    /// The names of the configuration-only networks that the swarm's networks on this node use.
    swarm_configs: BTreeSet<String>,
    /// Counts the mutable accesses to this struct.
    changes: u64,
}

/// The state that was last applied to the datapath.
struct Applied {
    changes: u64,
    networks: Vec<NetworkState>,
}

/// A lock guard that counts mutable accesses.
struct InnerGuard<'a>(MutexGuard<'a, Inner>);

impl Deref for InnerGuard<'_> {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl DerefMut for InnerGuard<'_> {
    fn deref_mut(&mut self) -> &mut Inner {
        self.0.changes += 1;
        &mut self.0
    }
}

impl Networks {
    pub fn open(
        datapath: Datapath,
        dir: PathBuf,
        defaults: NetworkDefaults,
    ) -> Result<Self, NetworkError> {
        fs::create_dir_all(&dir).map_err(json_file::failed("create", &dir))?;
        let mut own = BTreeMap::new();
        for entry in fs::read_dir(&dir).map_err(json_file::failed("read", &dir))? {
            let path = entry.map_err(json_file::failed("read", &dir))?.path();
            if path.extension().is_none_or(|kind| kind != "json") {
                let _ = fs::remove_file(&path);
                continue;
            }
            match json_file::read::<LocalNetwork>(&path) {
                Ok(Some(network)) => {
                    own.insert(network.id.clone(), Arc::new(network));
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(
                        error = error_chain(&error),
                        "failed to load a local network; skipping it"
                    );
                }
            }
        }
        let real = own.values();
        let real = real.filter(|network| network.exists_without_containers());
        let made = real.map(|network| network.id.clone()).collect();
        Ok(Self {
            datapath,
            dir,
            inner: Mutex::new(Inner {
                own,
                made,
                ..Inner::default()
            }),
            applying: tokio::sync::Mutex::default(),
            of_swarm: OfSwarm::default(),
            defaults,
        })
    }

    /// Returns the local networks, sorted by name.
    pub fn list(&self) -> Vec<Arc<LocalNetwork>> {
        let mut all: Vec<_> = self.inner().own.values().cloned().collect();
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all
    }

    pub fn get(&self, id: &str) -> Option<Arc<LocalNetwork>> {
        self.inner().own.get(id).cloned()
    }

    /// Looks up a local network, or a swarm network that is present on this node, by id.
    pub fn known(&self, id: &str) -> Option<KnownNetwork> {
        let inner = self.inner();
        if let Some(network) = inner.own.get(id) {
            return Some(KnownNetwork {
                name: network.name.clone(),
                subnet: network.subnet,
                gateway: network.gateway,
                v6: network.v6.clone(),
                internal: network.is_internal(),
                lan: network.lan(),
            });
        }
        let mut swarm = inner.swarm.iter().flatten();
        let network = swarm.find(|network| network.id == id)?;
        Some(KnownNetwork {
            name: network.name.clone(),
            subnet: network.subnet,
            gateway: network.gateway,
            v6: network.subnet6.as_ref().map(|own| Pool6 {
                subnet: own.subnet,
                gateway: own.gateway,
                range: None,
            }),
            internal: network.internal,
            lan: network.lan().cloned(),
        })
    }

    /// Finds a local network by full id, name or unique id prefix.
    pub fn find(&self, reference: &str) -> Option<Arc<LocalNetwork>> {
        let all = self.list();
        let by_id = all.iter().find(|network| network.id == reference);
        let by_name = || all.iter().find(|network| network.name == reference);
        let by_prefix = || {
            let mut found = all.iter().filter(|other| other.id.starts_with(reference));
            let first = found.next();
            first.filter(|_| !reference.is_empty() && found.next().is_none())
        };
        by_id.or_else(by_name).or_else(by_prefix).cloned()
    }

    /// Returns the running containers in a network, with their addresses.
    pub fn members(&self, id: &str) -> Vec<(Ipv4Addr, Member)> {
        let inner = self.inner();
        let members = members_of(&inner.members, id);
        members
            .map(|(addr, member)| (addr, member.clone()))
            .collect()
    }

    /// Returns the MTU of a local network that sets none.
    pub async fn default_mtu(&self) -> u32 {
        self.datapath.default_mtu().await
    }

    /// Returns the default network, and creates it on first use.
    pub async fn bridge(&self) -> Result<Arc<LocalNetwork>, NetworkError> {
        let find = || self.find(BRIDGE);
        if let Some(found) = find() {
            return Ok(found);
        }
        let request = NewNetwork {
            name: BRIDGE.to_owned(),
            ..NewNetwork::default()
        };
        match self.create(request).await {
            // A concurrent request created it first.
            Err(NetworkError::Exists(name)) => find().ok_or(NetworkError::NotFound(name)),
            other => other,
        }
    }

    /// Removes a network, unless running containers use it.
    pub async fn remove(&self, id: &str) -> Result<(), NetworkError> {
        let network = self.get(id);
        let network = network.ok_or_else(|| NetworkError::NotFound(id.to_owned()))?;
        if network.name == BRIDGE {
            return Err(NetworkError::Predefined(network.name.clone()));
        }
        {
            let mut inner = self.inner();
            let users = members_of(&inner.members, id).filter_map(|(_, user)| user.names.first());
            let users: Vec<String> = users.cloned().collect();
            if !users.is_empty() {
                let (name, users) = (network.name.clone(), users.join(", "));
                return Err(NetworkError::InUse { name, users });
            }
            if inner.is_config_in_use(&network) {
                return Err(NetworkError::Forbidden(format!(
                    "error while removing network: configuration network {:?} is in use",
                    network.name
                )));
            }
            inner.own.remove(id);
            inner.made.remove(id);
        }
        if let Err(error) = crate::on_disk(|| json_file::remove(&self.path(id))) {
            self.inner().own.insert(id.to_owned(), network);
            return Err(error.into());
        }
        self.apply().await;
        Ok(())
    }

    /// Updates the container's entry in each of its networks.
    pub fn edit(&self, container: ContainerId, edit: impl Fn(&str, &mut Member)) {
        let mut inner = self.inner();
        for ((network, _), member) in &mut inner.members {
            if member.container == container {
                edit(network, member);
            }
        }
    }

    /// Releases the container's addresses in one network, or in all of them.
    pub fn release(&self, container: ContainerId, network: Option<&str>) {
        self.withdraw_requests(container, network);
        let mut inner = self.inner();
        inner.members.retain(|(id, _), member| {
            member.container != container || network.is_some_and(|network| network != id)
        });
    }

    /// Sets the swarm's networks and applies them. Returns the errors that concern them.
    pub async fn apply_swarm(&self, states: Vec<NetworkState>) -> Vec<ApplyError> {
        self.inner().swarm = Some(states);
        // Apply them even if nothing has changed.
        *self.applying.lock().await = None;
        let errors = self.apply().await.into_iter();
        let is_of_swarm = |error: &ApplyError| match error {
            ApplyError::Refused { network, .. }
            | ApplyError::Network { network, .. }
            // This includes networks that could not be removed yet.
            | ApplyError::PoolExhausted { network, .. } => Scope::infer(network) == Scope::Swarm,
            ApplyError::Host { .. } | ApplyError::Closed => true,
        };
        errors.filter(is_of_swarm).collect()
    }

    /// Applies the networks to the datapath, if anything has changed.
    pub async fn apply(&self) -> Vec<ApplyError> {
        let mut applied = self.applying.lock().await;
        let changes = self.inner().changes;
        if matches!(&*applied, Some(last) if last.changes == changes) {
            return Vec::new();
        }
        let wanted = self.wanted();
        if let Some(last) = applied.as_mut().filter(|last| last.networks == wanted) {
            last.changes = changes;
            return Vec::new();
        }
        *applied = None;
        let errors = if self.inner().swarm.is_some() {
            self.datapath.apply(wanted.clone()).await
        } else {
            let is_of_swarm = |id: &str| Scope::infer(id) == Scope::Swarm;
            self.datapath
                .apply_beside(wanted.clone(), is_of_swarm)
                .await
        };
        *applied = errors.is_empty().then_some(Applied {
            changes,
            networks: wanted,
        });
        errors
    }

    /// Like [`Self::apply`], but only logs an error, because it may concern the networks of other containers.
    pub(crate) async fn apply_or_warn(&self) {
        if let Some(error) = self.apply().await.first() {
            let error = error_chain(error);
            tracing::warn!(error, "failed to configure some of the node's networks");
        }
    }

    fn wanted(&self) -> Vec<NetworkState> {
        let inner = self.inner();
        let made = inner.made.iter().filter_map(|id| inner.own.get(id));
        let own = made.map(|network| state(network, &inner.members));
        let of_swarm = inner.swarm.iter().flatten().cloned();
        let of_swarm = of_swarm.map(|mut network| {
            network
                .published
                .extend(published(&network.id, &inner.members));
            network
        });
        of_swarm.chain(own).collect()
    }

    fn path(&self, id: &str) -> PathBuf {
        self.dir.join(format!("{id}.json"))
    }

    fn inner(&self) -> InnerGuard<'_> {
        InnerGuard(self.inner.lock())
    }
}
