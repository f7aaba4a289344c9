//! Computes the changes that add the objects of a lost cluster to a new one.
//!
//! The new cluster keeps its ID, certificate authority and join tokens, so the old servers cannot
//! connect to it. Objects keep their IDs, which lets a repeated import skip those that it finds.

use std::path::Path;

use shoal_raft_store::{Change, State, StoredObject};
use shoal_types::{
    NetworkId, NodeId, Timestamp, Version,
    object::{
        AnyNamed, Cluster, Kind, Named, NamedKind, Network, Node, Recovery, RecoveryFile,
        RunOutcome, Service, Task, Trust, kind, project::ProjectState,
    },
    spec::{Constraint, MountKind, ServiceSpec},
};

use super::nodes;
use crate::{
    control::{ControlError, network::new_network},
    draft::Draft,
    volumes::directories,
};

/// Spec versions are indexes of the lost log, which the new log could reach again. These two are
/// below the index of any later update.
const SPEC_VERSION: Version = Version(2);
const PREVIOUS_VERSION: Version = Version(1);

/// Returns whether the cluster has nothing that a user created.
pub(super) fn is_empty(state: &State) -> bool {
    state.objects().all(|object| match object {
        StoredObject::Cluster(_) | StoredObject::Node(_) => true,
        StoredObject::Network((_, Some(network))) => network.predefined || network.spec.ingress,
        _other => false,
    })
}

/// Returns the change that lets the leader act on the imported objects.
pub(super) fn finish(state: &State) -> Option<Change> {
    let mut cluster = Box::new(Cluster::clone(state.cluster()?));
    cluster.extensions.recovery.as_mut()?.is_importing = false;
    let version = cluster.meta.version;
    state
        .is_importing()
        .then_some(Change::UpdateCluster { version, cluster })
}

pub(super) struct Import<'a> {
    pub(super) lost: &'a State,
    pub(super) recovery: &'a Recovery,
    pub(super) file: &'a RecoveryFile,
    /// The node that has the backup's images.
    pub(super) image_holder: NodeId,
}

impl Import<'_> {
    /// Adds everything except the volumes. Any prefix of the changes leaves a state from which the
    /// import can continue.
    pub(super) fn add_to(&self, draft: &mut Draft) -> Result<(), ControlError> {
        self.settings(draft)?;
        self.node_labels(draft)?;
        self.networks(draft)?;
        self.named_objects(draft)?;
        self.projects(draft)?;

        for old in self.lost.services() {
            if draft.state.service(&old.id).is_none() {
                let service = self.service(&draft.state, old, draft.now);
                draft.push(Change::ImportService(Box::new(service)))?;
            }
        }
        for old in self.lost.tasks() {
            if draft.state.task(&old.id).is_none() {
                let task = finished_task(draft.state.existing_service(old.service)?, old);
                draft.push(Change::CreateTask(Box::new(task)))?;
            }
        }
        Ok(())
    }

    fn settings(&self, draft: &mut Draft) -> Result<(), ControlError> {
        if draft.state.recovery().is_some() {
            return Ok(());
        }
        let old = self.lost.cluster().ok_or(ControlError::NoCluster)?;
        let new = draft.state.cluster().ok_or(ControlError::NoCluster)?;

        let mut cluster = Box::new(Cluster {
            labels: old.labels.clone(),
            task_history_limit: old.task_history_limit,
            heartbeat_period: old.heartbeat_period,
            snapshots: old.snapshots,
            subnet_prefix: old.subnet_prefix,
            extensions: old.extensions.clone(),
            ..Cluster::clone(new)
        });
        // Unless a user chose the old pools, the new ones fit the new servers' networks better.
        if old.address_pools != Cluster::new(old.id, Trust::default()).address_pools {
            cluster.address_pools.clone_from(&old.address_pools);
        }
        cluster.trust.certificate_life = old.trust.certificate_life;
        cluster
            .extensions
            .root_rotation
            .clone_from(&new.extensions.root_rotation);
        cluster.extensions.encrypt_traffic = new.extensions.encrypt_traffic;
        cluster.extensions.recovery = Some(Box::new(self.recovery.clone()));

        let version = new.meta.version;
        draft.push(Change::UpdateCluster { version, cluster })?;
        Ok(())
    }

    fn node_labels(&self, draft: &mut Draft) -> Result<(), ControlError> {
        for node in draft.state.clone().nodes() {
            let mut spec = node.spec.clone();
            let predecessors = self
                .lost
                .nodes()
                .filter(|old| self.successor(old.id) == Some(node.id));
            let replaced: Vec<&Node> = predecessors.map(|old| &**old).collect();
            spec.labels = nodes::labels(&draft.state, node, &replaced);

            if spec != node.spec {
                let (id, version) = (node.id, node.meta.version);
                draft.push(Change::UpdateNodeSpec { id, version, spec })?;
            }
        }
        Ok(())
    }

    /// Subnets that no user chose are allocated again, to avoid those of the new servers.
    fn networks(&self, draft: &mut Draft) -> Result<(), ControlError> {
        let ingress = draft
            .state
            .networks()
            .find(|own| own.spec.ingress)
            .map(|own| own.id);
        if let Some(id) = ingress.filter(|id| self.lost.network(id).is_none()) {
            draft.push(Change::RemoveIngress { id })?;
        }

        let mut networks: Vec<&Network> = self.lost.networks().map(|old| &**old).collect();
        networks.retain(|old| {
            (!old.predefined || old.spec.ingress) && draft.state.network(&old.id).is_none()
        });
        networks.sort_by_key(|old| (old.spec.ipam.subnet.is_none(), old.vni));
        for old in networks {
            // A restore point may have an earlier network of the same name.
            if draft.state.network_named(&old.spec.name).is_some() {
                continue;
            }

            let mut network = new_network(&draft.state, &[], old.id, old.spec.clone())?;
            // A later network may request the identifier that was just allocated.
            if draft.state.networks().all(|other| other.vni != old.vni) {
                network.vni = old.vni;
            }
            draft.push(Change::CreateNetwork(Box::new(network)))?;
        }
        Ok(())
    }

    fn named_objects(&self, draft: &mut Draft) -> Result<(), ControlError> {
        self.copy::<kind::Secret>(draft, |_| {})?;
        self.copy::<kind::Config>(draft, |_| {})?;
        self.copy::<kind::Token>(draft, |_| {})?;
        self.copy::<kind::Deployment>(draft, |_| {})?;
        self.copy::<kind::Lease>(draft, |lease| lease.renewed_at = None)?;
        // Unsaved host paths keep their lost nodes, so their tasks wait until the files are there.
        let state = draft.state.clone();
        self.copy::<kind::Homes>(draft, |homes| {
            homes.members.clear();
            for (path, holders) in &mut homes.paths {
                let holder = |old: &NodeId| self.holder(&state, *old, path).unwrap_or(*old);
                *holders = holders.iter().map(holder).collect();
            }
        })?;
        self.copy::<kind::Certificate>(draft, |certificate| {
            (certificate.order, certificate.failure) = (None, None);
            certificate.obstacle.clear();
        })?;
        self.copy::<kind::BackupConfig>(draft, |settings| {
            settings.target.clone_from(&self.file.target);
            settings.is_enabled = !self.recovery.is_drill;
        })?;
        if !self.recovery.is_drill {
            self.copy::<kind::Alert>(draft, |alert| alert.failure = None)?;
        }
        Ok(())
    }

    /// Without an epoch, the expiry, removal and source of a project wait for a person's decision.
    /// A restore is dropped, because its staged data was on the lost servers.
    fn projects(&self, draft: &mut Draft) -> Result<(), ControlError> {
        for old in self.lost.projects() {
            let mut body = ProjectState {
                epoch: None,
                restore: None,
                ..old.body.clone()
            };
            // The backup lacks the services of forks, which the hold would end with.
            body.hold.take_if(|_| old.body.origin.is_some());
            body.source.take_if(|_| self.recovery.is_drill);
            if let Some(source) = &mut body.source {
                (source.epoch, source.attempt) = (None, None);
            }

            if let Some(change) = draft.state.edit_project(&old.name, |own| *own = body) {
                draft.push(change)?;
            }
        }
        Ok(())
    }

    fn copy<K: NamedKind>(
        &self,
        draft: &mut Draft,
        edit: impl Fn(&mut K::Body),
    ) -> Result<(), ControlError> {
        // A replaced object cannot be created once its successor has the name.
        let (replaced, current): (Vec<_>, Vec<_>) = self
            .lost
            .list::<K>()
            .partition(|old| old.extensions.replaced);
        for old in replaced.into_iter().chain(current) {
            if draft.state.get(old.id).is_some() {
                continue;
            }

            let mut object = Named::<K>::clone(old);
            edit(&mut object.body);
            // A login may have ended since the backup.
            object.extensions.logins.clear();
            if draft.state.get_by_name::<K>(&old.name).is_some() {
                match K::KIND {
                    // A user has created them since an interruption. Services need these IDs.
                    Kind::Secret | Kind::Config => object.extensions.replaced = true,
                    _ => continue,
                }
            }
            draft.push(Change::create_named(AnyNamed::from(object)))?;
        }
        Ok(())
    }

    fn service(&self, state: &State, old: &Service, now: Timestamp) -> Service {
        let mut service = Service {
            spec_version: SPEC_VERSION,
            update: None,
            err: String::new(),
            ..old.clone()
        };
        self.adapt(state, &mut service.spec);
        if let Some(previous) = &mut service.previous {
            previous.version = PREVIOUS_VERSION;
            self.adapt(state, &mut previous.spec);
        }

        if let Some(endpoint) = &mut service.endpoint {
            endpoint.virtual_ips.clear();
        }
        // An idle service runs at once, so that a failed recovery is noticed.
        service.extensions.asleep = false;
        service.extensions.runs.end(now, RunOutcome::Replaced);
        service
    }

    fn adapt(&self, state: &State, spec: &mut ServiceSpec) {
        spec.extensions.group_node = spec
            .extensions
            .group_node
            .and_then(|old| self.successor(old));
        if spec.task.extensions.image_origin.is_some() {
            spec.task.extensions.image_origin = Some(self.image_holder);
        }
        self.require_host_paths(state, spec);
        for attachment in &mut spec.task.networks {
            attachment.network = self.network_id(state, attachment.network);
        }
        if self.recovery.is_drill {
            // The daemon sends logs, so the tasks' firewall rules do not stop them.
            spec.task
                .log_driver
                .take_if(|driver| matches!(driver.destination(), Ok(Some(_))));
        }
    }

    /// A task that a constraint ties to a lost node's files must not start on an empty directory.
    fn require_host_paths(&self, state: &State, spec: &mut ServiceSpec) {
        let constraints =
            Constraint::parse_all(&spec.task.placement.constraints).unwrap_or_default();
        let is_inherited = |constraint: &Constraint| {
            self.lost.nodes().any(|old| constraint.matches(old))
                && !state.nodes().any(|new| constraint.matches_itself(new))
        };
        if !constraints.iter().any(is_inherited) {
            return;
        }

        for mount in &mut spec.task.container.mounts {
            if let MountKind::Bind(bind) = &mut mount.kind
                && !directories::all(self.lost).any(|(own, path)| {
                    own.body.users.contains_key(&spec.name) && bind.source.starts_with(path)
                })
            {
                bind.create_mountpoint = false;
            }
        }
    }

    /// The predefined networks have other IDs in each cluster.
    fn network_id(&self, state: &State, id: NetworkId) -> NetworkId {
        let old = self.lost.network(&id);
        let new = old.and_then(|old| state.network_named(&old.spec.name));
        new.map_or(id, |new| new.id)
    }

    /// Returns the node that has or gets the files that `old` had in `path`.
    fn holder(&self, state: &State, old: NodeId, path: &Path) -> Option<NodeId> {
        let is_saved = directories::saved_on(self.lost, old).any(|(_, own)| path.starts_with(own));
        nodes::with_path(self.lost, state, old, path)
            .or_else(|| self.successor(old).filter(|_| is_saved))
    }

    fn successor(&self, old: NodeId) -> Option<NodeId> {
        self.recovery.nodes.get(&old).copied()
    }
}

pub(crate) fn finished_task(service: &Service, old: &Task) -> Task {
    let mut task = Task {
        spec: service.spec.task.clone(),
        spec_version: service.spec_version,
        node: None,
        attachments: Vec::new(),
        generic: Vec::new(),
        ..old.clone()
    };
    task.extensions.volumes.clear();
    task
}
