//! Reads what a recovery chooses from. Nothing here writes to the target or to the state.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt as _, stream};
use shoal_raft_store::State;
use shoal_types::{
    ClusterId,
    object::SnapshotId,
    spec::stack_of,
    wire::{
        Open, ReplicaRequest,
        backup::{Backup, Failure, FailureKind},
    },
};

use super::{
    archive,
    content::Content,
    lineage,
    projects::Project,
    run::Run,
    sources::{self, Listings},
    survivors::Rounds,
    volumes,
};
use crate::{
    backups::{self, points},
    control::ControlError,
    transfer::relay,
    volumes::sets,
};

/// The number of repositories that a node reads at once.
const CONCURRENT_LISTS: usize = 3;

/// The cluster to recover.
pub(super) struct Origin {
    pub(super) backup: Backup,
    pub(super) content: Content,
    /// The cluster itself, and those that it was recovered from.
    pub(super) lineage: BTreeSet<ClusterId>,
    pub(super) projects: Vec<Project>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn unreadable(id: &str, error: &str) -> ControlError {
    ControlError::precondition(format!(
        "failed to read the cluster backup {id:.8}: {error}"
    ))
}

impl Run<'_> {
    pub(super) async fn find_origin(&self, state: &State) -> Result<Origin, ControlError> {
        let listed = backups::list(
            &self.control.hub,
            self.node,
            self.request.cluster_repository(),
        )
        .await;
        let all = listed.map_err(|error| {
            let message = format!("failed to list the cluster's backups: {error}");
            match error.kind {
                FailureKind::Denied => ControlError::invalid("RecoveryFile", message),
                _ => ControlError::precondition(message),
            }
        })?;
        let heads = self
            .request
            .candidates(state, &all)
            .map_err(ControlError::precondition)?;

        let (mut replaced, mut contents) = (BTreeSet::new(), BTreeMap::new());
        for head in &heads {
            if !replaced.contains(&head.cluster) {
                let content = self.read_cluster(head, &heads).await?;
                replaced.extend(lineage::predecessors(&content.state, &all));
                contents.insert(head.cluster, content);
            }
        }

        let backup = lineage::choose(&heads, &replaced).map_err(ControlError::precondition)?;
        let content = contents
            .remove(&backup.cluster)
            .ok_or(ControlError::NoCluster)?;
        let mut lineage = lineage::predecessors(&content.state, &all);
        lineage.insert(backup.cluster);
        // A repeated run would warn of this cluster's own backups.
        let warning = lineage::warning(&content.state, backup, &all, self.request.at)
            .filter(|_| state.recovery().is_none());
        Ok(Origin {
            backup: backup.clone(),
            content,
            lineage,
            projects: Vec::new(),
            warnings: Vec::from_iter(warning),
        })
    }

    async fn read_cluster(
        &self,
        head: &Backup,
        heads: &[&Backup],
    ) -> Result<Content, ControlError> {
        let repository = self.request.cluster_repository();
        let content =
            archive::read(&self.control.hub, self.node, repository, head.id.clone()).await;
        content.map_err(|mut error| {
            if heads.len() > 1 {
                error = format!(
                    "{error}. To read only one swarm, add --cluster: {}",
                    lineage::describe(heads)
                );
            }
            unreadable(&head.id, &error)
        })
    }

    /// Adds the restore point of each project that has one.
    pub(super) async fn read_projects(
        &self,
        state: &State,
        origin: &mut Origin,
    ) -> Result<(), ControlError> {
        let lost = &origin.content.state;
        let users = lost.services().filter_map(|own| stack_of(&own.spec.labels));
        let mut stacks: BTreeSet<String> = users.map(str::to_owned).collect();
        stacks.retain(|stack| {
            !sets::of_project(lost, stack).is_empty()
                || lost
                    .services_in_stack(stack)
                    .any(|own| !own.spec.task.container.mounts.is_empty())
        });

        let mut reads = Vec::new();
        for stack in &stacks {
            let read = self.read_project(state, stack, origin.backup.cluster);
            reads.push(async move { (stack, read.await) });
        }

        let mut results = stream::iter(reads).buffered(CONCURRENT_LISTS);
        while let Some((stack, result)) = results.next().await {
            match result {
                Ok(project) => origin.projects.extend(project),
                Err(error) => {
                    let text =
                        format!("failed to read the restore point of project {stack}: {error}");
                    // A repeated run must not mix the point with other data.
                    if error.kind == FailureKind::Unreachable || state.recovery().is_some() {
                        return Err(ControlError::precondition(text));
                    }
                    origin.warnings.push(text);
                }
            }
        }
        Ok(())
    }

    async fn read_project(
        &self,
        state: &State,
        stack: &str,
        cluster: ClusterId,
    ) -> Result<Option<Project>, Failure> {
        let known = state.recovery().map(|own| own.points.get(stack));
        if known == Some(None) {
            return Ok(None);
        }

        let (hub, repository) = (&self.control.hub, self.request.project_repository(stack));
        let mut all = points::list(hub, self.node, repository.clone()).await?;
        // A removed project of the same name has a lower epoch, and its points must not be used.
        let backups: Vec<Backup> = all.iter().map(|own| own.backup.clone()).collect();
        let last = sources::newest(&backups, Some(cluster), self.request.at);
        all.retain(|own| match (known.flatten(), last) {
            (Some(id), _) => own.backup.id == *id,
            (None, Some(last)) => {
                own.is_complete
                    && own.backup.time <= last.time
                    && (own.backup.cluster, own.backup.epoch) == (last.cluster, last.epoch)
            }
            (None, None) => false,
        });
        let Some(backup) = all.pop().map(|own| own.backup) else {
            return Ok(None);
        };

        let read = points::read(hub, self.node, repository, &backup.id).await;
        let (point, saved) = read.map_err(Failure::other)?;
        Ok(Some(Project {
            stack: stack.to_owned(),
            backup,
            point,
            saved,
        }))
    }

    /// Asks the servers for the snapshots of their replicas, unless the import has ended.
    pub(super) async fn list_rounds(
        &self,
        state: &State,
        listings: &Listings,
    ) -> Result<Rounds, ControlError> {
        let mut replicas = Vec::new();
        for node in state.nodes() {
            let names = node.description.extensions.replicas.keys();
            let open = names.filter(|name| {
                listings.contains_key(*name) && (state.is_importing() || state.recovery().is_none())
            });
            replicas.extend(open.map(|name| (node.id, name.clone())));
        }

        let mut rounds = Rounds::new();
        for (node, name) in replicas {
            let request = Open::Replica(ReplicaRequest::List { name: name.clone() });
            let store = |list: Vec<SnapshotId>| drop(rounds.insert((node, name.clone()), list));
            if let Err(failure) = relay::events(&self.control.hub, node, &request, store).await
                && self.request.uses_survivors()
            {
                return Err(ControlError::precondition(format!(
                    "failed to read a replica of volume {name}, which may be newer than its backups: {}. \
                     To use only backups, add --at with the current time",
                    failure.describe(state)
                )));
            }
        }
        Ok(rounds)
    }

    /// Leaves out the restores of host directories that have files of unknown age, as on a disk
    /// that has outlived its installation. In a drill, they may be production's shared storage.
    pub(super) async fn spare_directories(
        &self,
        lost: &State,
        planned: &mut [volumes::RecoveredVolume],
    ) {
        if self.request.at.is_some() && !self.request.is_drill {
            return;
        }

        let state = self.control.store.state();
        for volume in planned {
            let path = lost
                .volume(&volume.name)
                .and_then(|old| old.extensions.host_path.as_ref());
            let (Some(path), Some((_, node))) = (path, volume.backup()) else {
                continue;
            };

            let path = path.display().to_string();
            let has_started = state
                .volume(&volume.name)
                .is_some_and(|own| own.extensions.operation.is_some());
            if !has_started && (self.has_files)(node, path.clone()).await {
                volume.source = Err(format!(
                    "{path} may already have newer files on its node. A restore replaces them, and a release keeps them"
                ));
            }
        }
    }

    /// One damaged repository does not prevent the recovery of everything else.
    pub(super) async fn list_volumes(&self, origin: &Origin) -> Result<Listings, ControlError> {
        let mut all = volumes::names(&origin.content);
        for project in &origin.projects {
            // An earlier point may have volumes that were removed since.
            if project.point.at > origin.backup.time {
                all.extend(project.point.volumes.keys().cloned());
            }
        }

        let mut calls = Vec::new();
        for name in &all {
            let repository = self.request.repository(format!("volumes/{name}"));
            calls.push(async move {
                (
                    name,
                    backups::list(&self.control.hub, self.node, repository).await,
                )
            });
        }

        let mut listings = Listings::new();
        let mut results = stream::iter(calls).buffer_unordered(CONCURRENT_LISTS);
        while let Some((name, listed)) = results.next().await {
            let listing = match listed {
                Err(error) if error.kind == FailureKind::Missing => Ok(Vec::new()),
                Err(error) if error.kind == FailureKind::Unreachable => {
                    return Err(ControlError::precondition(format!(
                        "failed to list the backups of volume {name}: {error}"
                    )));
                }
                listed => listed.map_err(|error| format!("failed to list its backups: {error}")),
            };
            listings.insert(name.clone(), listing);
        }
        Ok(listings)
    }
}
