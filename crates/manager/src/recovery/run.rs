//! Executes a recovery on the leader. Every step is derived from the state, so a repeated request
//! continues an interrupted one.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::BoxFuture;
use shoal_raft_store::{Change, State};
use shoal_transport::clock;
use shoal_types::{
    NodeId, ServiceId, Timestamp,
    object::{Activity, Recovery, RecoveryFile},
    wire::{
        Open, ReplicaRequest,
        backup::{Backup, Repository},
    },
};
use tracing::warn;

use super::{
    archive,
    hold::should_start,
    import::{self, Import},
    lineage, nodes,
    read::{Origin, unreadable},
    sources::{Choice, Listings},
    survivors::{Rounds, Search},
    volumes::{self, RecoveredVolume},
    warnings,
};
use crate::{
    backups::{self, points},
    control::{Control, ControlError},
    draft::Draft,
    propose,
    transfer::relay,
};

/// How long after its last restore a drill can be continued.
const DRILL_LIFETIME: Duration = Duration::from_hours(12);

#[derive(Debug, Clone)]
pub struct RecoveryRequest {
    pub file: RecoveryFile,
    /// Backups after this time are ignored.
    pub at: Option<Timestamp>,
    /// The start of the ID of the cluster to recover. If it is empty, the last successor is chosen.
    pub cluster: String,
    /// The user's successors of lost nodes. Each node is a hostname, an address or an ID.
    pub nodes: BTreeMap<String, String>,
    pub is_drill: bool,
    /// Only the backup of the cluster is read.
    pub is_check: bool,
    /// Only the plan is computed.
    pub is_dry_run: bool,
}

#[derive(Debug, Clone)]
pub struct RecoveryPlan {
    pub backup: Backup,
    /// The release that wrote the backup.
    pub release: String,
    /// The services that are expected to start. A drill leaves some out.
    pub services: Vec<ServiceId>,
    /// The successor of each lost node, by the lost node's hostname.
    pub nodes: BTreeMap<String, NodeId>,
    pub volumes: Vec<RecoveredVolume>,
    pub warnings: Vec<String>,
    pub missing_protections: Vec<String>,
}

impl RecoveryRequest {
    /// Fails unless the cluster is empty, or is the result of an equal request.
    pub(super) fn check(&self, state: &State, now: Timestamp) -> Result<(), ControlError> {
        let problem = match state.recovery() {
            None if import::is_empty(state) => return Ok(()),
            None => "the servers belong to a swarm that is in use",
            Some(known) if known.is_drill && !self.is_drill => "the servers run a drill",
            Some(known) if !known.is_drill && self.is_drill => {
                "the servers run a recovered swarm, not a drill"
            }
            Some(known) if known.at != self.at => {
                "the servers were recovered with another value of --at (repeat the exact time that the first run printed)"
            }
            Some(known) if known.is_drill && is_old(state, now) => {
                "the servers run an earlier drill, which says nothing about today's backups"
            }
            Some(_) => return Ok(()),
        };
        Err(ControlError::precondition(format!(
            "{problem}: use empty servers"
        )))
    }

    /// Returns one backup of each cluster that this request may recover, newest first.
    pub(super) fn candidates<'a>(
        &self,
        state: &State,
        all: &'a [Backup],
    ) -> Result<Vec<&'a Backup>, String> {
        let heads = lineage::heads(all, self.at);
        let problem = match state.recovery() {
            Some(known) => match all.iter().find(|backup| backup.id == known.backup) {
                Some(own) if own.cluster.as_str().starts_with(&self.cluster) => {
                    return Ok(vec![own]);
                }
                Some(_) => {
                    "the servers were recovered with another value of --cluster: use empty servers"
                }
                None => {
                    "the servers were recovered from a backup that this target does not have: use empty servers"
                }
            },
            None if all.is_empty() => "the target has no backup of the cluster",
            None if heads.is_empty() => {
                "all backups of the cluster are newer than the time of --at"
            }
            None if self.cluster.is_empty() => return Ok(heads),
            None => return Ok(vec![lineage::named(&heads, &self.cluster)?]),
        };
        Err(problem.to_owned())
    }

    /// A drill tests the backups, and a time asks for earlier data.
    pub(super) fn uses_survivors(&self) -> bool {
        !self.is_drill && self.at.is_none()
    }

    pub(super) fn project_repository(&self, stack: &str) -> Repository {
        points::project_repository(&self.file.target, &self.file.key, stack)
    }

    pub(super) fn cluster_repository(&self) -> Repository {
        self.repository("cluster".to_owned())
    }

    pub(super) fn repository(&self, path: String) -> Repository {
        backups::repository_at(&self.file.target, &self.file.key, path)
    }
}

/// Returns whether the recovery has had nothing to restore for [`DRILL_LIFETIME`].
fn is_old(state: &State, now: Timestamp) -> bool {
    let is_unfinished =
        state.is_importing() || state.volumes().any(|own| own.extensions.awaits_restore);
    let imported = state.services().map(|service| service.meta.created_at);
    let restored = state.volumes().map(|volume| volume.body.since);
    let last = imported.chain(restored).max();
    !is_unfinished && last.is_some_and(|last| now.since(last) > DRILL_LIFETIME)
}

/// Asks a node whether a host path may have files.
type HasFiles<'a> = &'a (dyn Fn(NodeId, String) -> BoxFuture<'static, bool> + Sync);

impl Control {
    /// Fills this cluster from a backup, and starts the restores of its volumes. `node` is the
    /// leader's own node.
    pub fn recover<'a>(
        &'a self,
        node: NodeId,
        request: RecoveryRequest,
        has_files: HasFiles<'a>,
    ) -> BoxFuture<'a, Result<RecoveryPlan, ControlError>> {
        Box::pin(async move {
            let run = Run {
                control: self,
                node,
                request,
                has_files,
            };
            match run.execute().await {
                // An election breaks the streams to the agent. The new leader gets the request again.
                Err(_) if !self.store.leadership().borrow().is_leader() => {
                    Err(ControlError::NoLeader { leader: None })
                }
                result => result,
            }
        })
    }
}

pub(super) struct Run<'a> {
    pub(super) control: &'a Control,
    pub(super) node: NodeId,
    pub(super) request: RecoveryRequest,
    pub(super) has_files: HasFiles<'a>,
}

impl Run<'_> {
    async fn execute(&self) -> Result<RecoveryPlan, ControlError> {
        let (hub, store) = (&self.control.hub, &self.control.store);
        let state = self.control.state().await?;
        self.request.check(&state, clock::now())?;

        let mut origin = self.find_origin(&state).await?;
        if self.request.is_check {
            return Ok(RecoveryPlan {
                backup: origin.backup,
                release: origin.content.release,
                services: Vec::new(),
                nodes: BTreeMap::new(),
                volumes: Vec::new(),
                warnings: Vec::new(),
                missing_protections: Vec::new(),
            });
        }

        let loads_images =
            !self.request.is_dry_run && (state.recovery().is_none() || state.is_importing());
        if loads_images {
            let (repository, id) = (self.request.cluster_repository(), &origin.backup.id);
            let loaded = archive::load_images(
                hub,
                self.node,
                repository,
                id.clone(),
                &origin.content.state,
            );
            loaded.await.map_err(|error| unreadable(id, &error))?;
        }
        self.read_projects(&state, &mut origin).await?;
        self.use_deployments(&mut origin, loads_images).await?;
        let listings = self.list_volumes(&origin).await?;
        let rounds = self.list_rounds(&store.state(), &listings).await?;

        let (mut plan, changes) = self.plan(&store.state(), &origin, &listings, &rounds)?;
        self.spare_directories(&origin.content.state, &mut plan.volumes)
            .await;
        plan.warnings.extend(origin.warnings);
        if state.recovery().is_some() {
            let text = "this continues an earlier run. To restore newer backups, use empty servers";
            plan.warnings.push(text.to_owned());
        }
        if self.request.is_dry_run {
            return Ok(plan);
        }

        for change in changes {
            store.propose(propose::command(vec![change])).await?;
        }
        for volume in &plan.volumes {
            if let Some((backup, node)) = volume.backup() {
                self.uncover_replica(&origin.content.state, &rounds, &volume.name, node)
                    .await;
                let change = volumes::start(&store.state(), &volume.name, backup, clock::now());
                self.commit(change.map_err(ControlError::precondition)?)
                    .await?;
            }
        }
        self.commit(import::finish(&store.state())).await?;
        Ok(plan)
    }

    /// Replaces the deployments that do not belong to their project's restore point.
    async fn use_deployments(
        &self,
        origin: &mut Origin,
        loads_images: bool,
    ) -> Result<(), ControlError> {
        for project in &origin.projects {
            let (lost, stack) = (&mut origin.content.state, &project.stack);
            if !project.prevails(lost, &origin.backup, self.request.at.is_some()) {
                continue;
            }

            *lost = project.applied_to(lost);
            origin.warnings.push(format!(
                "project {stack} gets the deployment of its restore point from {}, which differs from that in the cluster's backup",
                lineage::moment(project.point.at)
            ));
            if loads_images {
                let (hub, repository) = (&self.control.hub, self.request.project_repository(stack));
                let loaded = points::load_images(
                    hub,
                    self.node,
                    repository,
                    project.backup.id.clone(),
                    &project.saved,
                );
                loaded.await.map_err(|error| {
                    ControlError::precondition(format!(
                        "failed to load the images of project {stack}: {error}"
                    ))
                })?;
            }
        }
        Ok(())
    }

    /// Turns an unused replica on the new home into the volume, so that the restore keeps its
    /// data as a snapshot. No command could read or remove it otherwise.
    async fn uncover_replica(&self, lost: &State, rounds: &Rounds, name: &str, node: NodeId) {
        let state = &self.control.store.state();
        let search = Search {
            lost,
            state,
            rounds,
        };
        let round = state
            .node(&node)
            .and_then(|node| search.replica(node, name)?.round);
        let volume = state
            .volume(name)
            .filter(|own| own.activity() == Activity::Missing);
        let (Some(snapshot), Some(volume)) = (round, volume) else {
            return;
        };

        let request = Open::Replica(ReplicaRequest::Promote {
            name: name.to_owned(),
            epoch: volume.body.epoch,
            first_epoch: volume.body.first_epoch,
            snapshot,
        });
        if let Err(failure) = relay::execute(&self.control.hub, node, &request).await {
            let error = failure.describe(state);
            warn!(
                volume.name = name,
                error, "failed to keep a replica as a snapshot"
            );
        }
    }

    async fn commit(&self, change: Option<Change>) -> Result<(), ControlError> {
        if let Some(change) = change {
            self.control
                .store
                .propose(propose::command(vec![change]))
                .await?;
        }
        Ok(())
    }

    /// Returns the plan, and the changes that remain to be imported.
    fn plan(
        &self,
        state: &State,
        origin: &Origin,
        listings: &Listings,
        rounds: &Rounds,
    ) -> Result<(RecoveryPlan, Vec<Change>), ControlError> {
        // The cluster may have changed while the backup was read.
        self.request.check(state, clock::now())?;
        let (backup, content) = (origin.backup.clone(), &origin.content);
        let (lost, now) = (&content.state, clock::now());
        let chosen = nodes::resolve(lost, state, &self.request.nodes)?;
        let recovery = state.recovery().cloned().unwrap_or_else(|| Recovery {
            backup: backup.id.clone(),
            predecessors: origin.lineage.clone(),
            at: self.request.at,
            nodes: nodes::map(lost, state, &chosen),
            is_drill: self.request.is_drill,
            points: origin
                .projects
                .iter()
                .map(|own| (own.stack.clone(), own.backup.id.clone()))
                .collect(),
            is_importing: true,
        });
        if recovery.backup != backup.id {
            return Err(ControlError::precondition(
                "another recovery has just started on these servers",
            ));
        }
        if chosen
            .iter()
            .any(|(old, new)| recovery.nodes.get(old) != Some(new))
        {
            return Err(ControlError::precondition(
                "the servers were recovered with another value of --node: use empty servers",
            ));
        }

        let choice = Choice {
            lost,
            listings,
            at: self.request.at,
            search: self.request.uses_survivors().then_some(Search {
                lost,
                state,
                rounds,
            }),
        };
        let points: Vec<_> = origin
            .projects
            .iter()
            .map(|own| (own.stack.as_str(), &own.point))
            .collect();
        let sources = choice.sources(&points);

        let mut draft = Draft::new(state.clone(), now);
        if recovery.is_importing {
            let import = Import {
                lost,
                recovery: &recovery,
                file: &self.request.file,
                image_holder: self.node,
            };
            import.add_to(&mut draft)?;
            volumes::add_records(
                &mut draft,
                content,
                &recovery,
                listings,
                &sources,
                &mut rand::rng(),
            )?;
        }

        let volumes = volumes::plan(state, &draft.state, &sources, now);
        let mut warnings = warnings::list(lost, &draft.state, &volumes, &self.control.usage());
        warnings.extend(warnings::of_unused_data(&choice, state, &volumes));

        let started = lost
            .services()
            .filter(|old| should_start(lost, old, recovery.is_drill));
        let nodes = lost.nodes().filter_map(|old| {
            Some((
                old.description.hostname.clone(),
                *recovery.nodes.get(&old.id)?,
            ))
        });
        let plan = RecoveryPlan {
            backup,
            release: content.release.clone(),
            services: started.map(|old| old.id).collect(),
            nodes: nodes.collect(),
            warnings,
            missing_protections: warnings::missing_protections(lost, &draft.state),
            volumes,
        };
        Ok((plan, draft.into_changes()))
    }
}
