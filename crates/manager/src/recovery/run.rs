//! Executes a recovery on the leader. Every step is derived from the state, so a repeated request
//! continues an interrupted one.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::{BoxFuture, join_all};
use shoal_raft_store::{Change, State};
use shoal_transport::clock;
use shoal_types::{
    NodeId, ServiceId, Timestamp,
    format::FeatureLevel,
    object::{Recovery, RecoveryFile},
    wire::backup::{Backup, FailureKind, Repository},
};

use super::{
    archive,
    content::Content,
    hold::should_start,
    import::{self, Import},
    nodes,
    volumes::{self, Listings, RecoveredVolume},
    warnings,
};
use crate::{
    backups,
    control::{Control, ControlError},
    draft::Draft,
    propose,
};

/// The number of repositories that a node lists at once.
const CONCURRENT_LISTS: usize = 2;
/// How long after its last restore a drill can be continued.
const DRILL_LIFETIME: Duration = Duration::from_hours(12);

#[derive(Debug, Clone)]
pub struct RecoveryRequest {
    pub file: RecoveryFile,
    /// Backups after this time are ignored.
    pub at: Option<Timestamp>,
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
}

impl RecoveryRequest {
    /// Fails unless the cluster is empty, or is the result of an equal request.
    pub(super) fn check(&self, state: &State, now: Timestamp) -> Result<(), ControlError> {
        state.admit(FeatureLevel::STORAGE)?;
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

    fn repository(&self, path: String) -> Repository {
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

impl Control {
    /// Fills this cluster from a backup, and starts the restores of its volumes. `node` is the
    /// leader's own node.
    pub fn recover(
        &self,
        node: NodeId,
        request: RecoveryRequest,
    ) -> BoxFuture<'_, Result<RecoveryPlan, ControlError>> {
        Box::pin(async move {
            let run = Run {
                control: self,
                node,
                request,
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

struct Run<'a> {
    control: &'a Control,
    node: NodeId,
    request: RecoveryRequest,
}

impl Run<'_> {
    async fn execute(&self) -> Result<RecoveryPlan, ControlError> {
        let (hub, store) = (&self.control.hub, &self.control.store);
        let state = self.control.state().await?;
        self.request.check(&state, clock::now())?;

        let repository = self.request.repository("cluster".to_owned());
        let (backup, all) = self.find_backup(&state, repository.clone()).await?;
        let unreadable = |error: String| {
            ControlError::precondition(format!(
                "failed to read the cluster backup {:.8}: {error}",
                backup.id
            ))
        };
        let content = archive::read(hub, self.node, repository.clone(), backup.id.clone()).await;
        let content = content.map_err(unreadable)?;
        if self.request.is_check {
            return Ok(RecoveryPlan {
                backup,
                release: content.release,
                services: Vec::new(),
                nodes: BTreeMap::new(),
                volumes: Vec::new(),
                warnings: Vec::new(),
            });
        }

        let listings = self.list_volumes(&content).await?;
        if !self.request.is_dry_run && (state.recovery().is_none() || state.is_importing()) {
            let loaded = archive::load_images(
                hub,
                self.node,
                repository,
                backup.id.clone(),
                &content.state,
            );
            loaded.await.map_err(unreadable)?;
        }

        let (mut plan, changes) = self.plan(&store.state(), backup, &content, &listings)?;
        plan.warnings
            .extend(warnings::of_rival(&content.state, &plan.backup, &all));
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
            if let Ok((backup, _)) = &volume.source {
                let change = volumes::start(&store.state(), &volume.name, backup, clock::now());
                self.commit(change.map_err(ControlError::precondition)?)
                    .await?;
            }
        }
        self.commit(import::finish(&store.state())).await?;
        Ok(plan)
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

    /// Returns the cluster backup to use, and all that exist.
    async fn find_backup(
        &self,
        state: &State,
        repository: Repository,
    ) -> Result<(Backup, Vec<Backup>), ControlError> {
        let listed = backups::list(&self.control.hub, self.node, repository).await;
        let all = listed.map_err(|error| {
            ControlError::precondition(format!("failed to list the cluster's backups: {error}"))
        })?;

        let found = match state.recovery() {
            Some(known) => all.iter().find(|backup| backup.id == known.backup).ok_or(
                "the servers were recovered from a backup that this target does not have: use empty servers",
            ),
            None if all.is_empty() => Err("the target has no backup of the cluster"),
            None => volumes::choose(&all, None, self.request.at).ok_or("all backups of the cluster are newer than the time of --at"),
        };
        let found = found.cloned().map_err(ControlError::precondition)?;
        Ok((found, all))
    }

    /// One damaged repository does not prevent the recovery of everything else.
    async fn list_volumes(&self, content: &Content) -> Result<Listings, ControlError> {
        let mut listings = Listings::new();
        for names in Vec::from_iter(volumes::names(content)).chunks(CONCURRENT_LISTS) {
            let mut calls = Vec::new();
            for name in names {
                let repository = self.request.repository(format!("volumes/{name}"));
                calls.push(backups::list(&self.control.hub, self.node, repository));
            }

            let results = join_all(calls).await;
            for (name, listed) in names.iter().zip(results) {
                let listing = match listed {
                    Err(error) if error.kind == FailureKind::Missing => Ok(Vec::new()),
                    Err(error) if error.kind == FailureKind::Unreachable => {
                        return Err(ControlError::precondition(format!(
                            "failed to list the backups of volume {name}: {error}"
                        )));
                    }
                    listed => {
                        listed.map_err(|error| format!("failed to list its backups: {error}"))
                    }
                };
                listings.insert(name.clone(), listing);
            }
        }
        Ok(listings)
    }

    /// Returns the plan, and the changes that remain to be imported.
    fn plan(
        &self,
        state: &State,
        backup: Backup,
        content: &Content,
        listings: &Listings,
    ) -> Result<(RecoveryPlan, Vec<Change>), ControlError> {
        // The cluster may have changed while the backup was read.
        self.request.check(state, clock::now())?;
        let (lost, now) = (&content.state, clock::now());
        let chosen = nodes::resolve(lost, state, &self.request.nodes)?;
        let recovery = state.recovery().cloned().unwrap_or_else(|| Recovery {
            backup: backup.id.clone(),
            at: self.request.at,
            nodes: nodes::map(lost, state, &chosen),
            is_drill: self.request.is_drill,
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

        let mut draft = Draft::new(state.clone(), now);
        if recovery.is_importing {
            let import = Import {
                lost,
                recovery: &recovery,
                file: &self.request.file,
                image_holder: self.node,
            };
            import.add_to(&mut draft)?;
            volumes::add_records(&mut draft, content, &recovery, listings, &mut rand::rng())?;
        }

        let volumes = volumes::plan(&draft.state, lost, listings, now);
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
            warnings: warnings::list(lost, &draft.state, &volumes, &self.control.usage()),
            volumes,
        };
        Ok((plan, draft.into_changes()))
    }
}
