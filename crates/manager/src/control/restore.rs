//! Requests that restore a volume from a snapshot or a backup.

use std::time::Duration;

use shoal_raft_store::{Change, State};
use shoal_transport::clock::{self, Utc};
use shoal_types::{
    Id, NodeId, Timestamp,
    wire::backup::{Backup, FailureKind, Progress},
};
use tokio::time;

use super::{error::ControlError, handle::Control, snapshot::Snapshots};
use crate::{
    backups,
    volumes::{
        self, Restore,
        lifecycle::{self, Action},
        operations::lost_node,
        sources::{self, LATEST, RestorePoint},
    },
};

/// The longest name of a volume, in bytes.
const NAME_LIMIT: usize = 255;
/// The time to find the data. It is shorter than the timeout of a request that another manager
/// forwards, so that no restore starts after its client has received an error.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(25);

#[derive(Debug, Clone)]
pub struct RestoreRequest {
    /// The volume whose snapshot or backup is read.
    pub source: String,
    /// The name of a snapshot, the start of a backup's ID, or `latest`.
    pub from: String,
    /// Selects the data by its time if `from` names nothing.
    pub at: Option<Timestamp>,
    /// The volume that gets the data.
    pub target: String,
    /// A target other than the source may already exist.
    pub may_replace: bool,
    pub node: Option<NodeId>,
    pub is_dry_run: bool,
}

#[derive(Debug, Clone)]
pub struct RestorePlan {
    pub point: RestorePoint,
    pub node: NodeId,
    /// The other volumes of the target's tasks, which keep their data.
    pub companions: Vec<String>,
    /// The epoch of the operation; 0 in a dry run.
    pub epoch: u64,
}

impl Control {
    /// Starts a restore. The record of the target shows its phase and its outcome.
    pub async fn restore_volume(
        &self,
        request: &RestoreRequest,
    ) -> Result<RestorePlan, ControlError> {
        let (state, name) = (self.state().await?, &request.target);
        check(&state, request)?;
        if let Some(volume) = state.volume(name) {
            lifecycle::check(&state, volume, Action::Restore, clock::now())?;
            let ended = crate::projects::checks::unmounted::ended_with(&state, volume, false);
            self.keep_databases(&state, ended).await?;
        }
        let node = volumes::restore_node(&state, name, request.node)?.id;

        let search = time::timeout(
            SEARCH_TIMEOUT,
            Box::pin(self.find_point(&state, request, node)),
        );
        let point = search.await.map_err(|_elapsed| {
            ControlError::precondition("timed out listing the snapshots and backups; check the nodes and the backup target: shoal status")
        })??;
        let node = match &point {
            RestorePoint::Backup(_) => node,
            RestorePoint::Snapshot(holder, _) if request.node.is_none_or(|n| n == *holder) => {
                *holder
            }
            RestorePoint::Snapshot(..) => {
                let message = "a snapshot can only be restored on its own node: omit the node, and move the volume afterwards";
                return Err(ControlError::invalid("Node", message));
            }
        };

        // The state may have changed during the search.
        let state = self.basis().await?;
        check(&state, request)?;
        let restore = Restore {
            name: name.clone(),
            source: point.source(&request.source),
            data_at: Some(point.time()),
            node: Some(node),
        };
        let id = Id::from_random(rand::random());
        let change = volumes::start_restore(&state, &restore, id, clock::now())?;

        let epoch = if request.is_dry_run {
            0
        } else {
            self.begin_restore(name, change).await?
        };
        let companions = state
            .volume(name)
            .map(|v| volumes::sets::companions(&state, v));
        Ok(RestorePlan {
            point,
            node,
            companions: companions.unwrap_or_default(),
            epoch,
        })
    }

    /// Ends a restore or conversion, unless the node is already replacing the volume.
    pub async fn cancel_restore(&self, name: &str) -> Result<(), ControlError> {
        let state = self.basis().await?;
        let change = volumes::cancel_restore(&state, name, clock::now()).ok_or_else(|| {
            ControlError::precondition(format!(
                "volume {name} has no restore that can still be cancelled"
            ))
        })?;
        self.propose(change).await.map(drop)
    }

    /// Returns the progress of the download for a restore. Only the leader knows it.
    pub fn restore_progress(&self, name: &str) -> Progress {
        self.hub
            .restores
            .lock()
            .get(name)
            .cloned()
            .unwrap_or_default()
    }

    /// Commits the start of an operation, and returns its epoch.
    async fn begin_restore(&self, name: &str, change: Change) -> Result<u64, ControlError> {
        self.propose(change).await?;

        // A confirmed read can fail in an election, and the next leader would then restore again.
        let state = self.store.state();
        Ok(state
            .volume(name)
            .map_or(0, |volume| volume.body.last_epoch))
    }

    async fn find_point(
        &self,
        state: &State,
        request: &RestoreRequest,
        node: NodeId,
    ) -> Result<RestorePoint, ControlError> {
        let (name, from) = (request.source.as_str(), request.from.as_str());
        let cluster = state.cluster().map(|cluster| cluster.id);
        let lacking = |snapshots: &Snapshots, what: &str| {
            let is_known = state.volume(name).is_some()
                || state.backup_record(name).is_some()
                || !sources::snapshot_nodes(state, name).is_empty();
            if !is_known {
                return ControlError::precondition(format!(
                    "found no volume named {name}, and no {what} under that name; see shoal volume ls --cluster"
                ));
            }
            snapshots.lacking(format!(
                "volume {name} has no {what}; see shoal backup ls {name} and shoal volume snapshot ls {name}"
            ))
        };
        if from == LATEST {
            let backups = self.backups_to_restore(state, name, node).await?;
            backups::check_latest(state, name, &backups, clock::now())
                .map_err(ControlError::precondition)?;
            return sources::newest(&[], &backups, cluster, None)
                .ok_or_else(|| lacking(&Snapshots::default(), "backup"));
        }

        // A snapshot must not depend on the backup target.
        let snapshots = self.list_snapshots(state, name).await;
        if let Some((node, snapshot)) = snapshots.named(from) {
            return Ok(RestorePoint::Snapshot(*node, snapshot.clone()));
        }

        let mut backups = Vec::new();
        if request.at.is_some() || sources::is_backup_id(from) {
            backups = self.backups_to_restore(state, name, node).await?;
        }
        if let Some(point) = sources::backup_by_id(&backups, from) {
            return Ok(point);
        }
        let at = request.at.ok_or_else(|| {
            let what =
                format!("snapshot or backup {from:?} (a time looks like 2h or 2026-01-02T13:23)");
            lacking(&snapshots, &what)
        })?;

        // Only the home's snapshots are certain to be earlier states of the current data.
        let home = state.volume(name).and_then(|volume| volume.body.home);
        let home = home.filter(|home| lost_node(state, *home).is_none());
        if let Some((_, error)) = snapshots
            .errors
            .iter()
            .find(|(node, _)| Some(*node) == home)
        {
            return Err(ControlError::precondition(format!(
                "failed to list the snapshots of volume {name}: {error}. To use a backup, pass its ID or latest"
            )));
        }
        let mut own = snapshots.found.clone();
        let claimed_at = state.volume(name).map(|v| sources::claimed_at(v));
        own.retain(|(node, snapshot)| Some(*node) == home && Some(snapshot.created) >= claimed_at);
        sources::newest(&own, &backups, cluster, Some(at)).ok_or_else(|| {
            lacking(
                &snapshots,
                &format!("snapshot or backup from before {}", Utc(at)),
            )
        })
    }

    /// Lists the backups on the node that would restore one, which also tests its access.
    async fn backups_to_restore(
        &self,
        state: &State,
        name: &str,
        node: NodeId,
    ) -> Result<Vec<Backup>, ControlError> {
        let Some(repository) = backups::volume_repository(state, name) else {
            return Ok(Vec::new());
        };

        let record = state.backup_record(name);
        let is_expected = record.is_some_and(|record| record.body.last.is_some());
        match backups::list(&self.hub, node, repository).await {
            Ok(listed) => Ok(listed),
            Err(failure) if failure.kind == FailureKind::Missing && !is_expected => Ok(Vec::new()),
            Err(failure) => Err(ControlError::precondition(format!(
                "failed to list the backups of volume {name}: {failure}"
            ))),
        }
    }
}

fn check(state: &State, request: &RestoreRequest) -> Result<(), ControlError> {
    let name = &request.target;
    check_name("name", &request.source)?;
    check_name("As", name)?;
    if request.from.len() > NAME_LIMIT || (request.from.is_empty() && request.at.is_none()) {
        let message = "name a snapshot, a backup or a time to restore from";
        return Err(ControlError::invalid("From", message));
    }

    // A record outlasts the removal of its volume, and a new volume is reported late.
    let exists = state
        .volume(name)
        .is_some_and(|volume| volume.body.home.is_some() && !volume.body.users.is_empty())
        || state.volume_copies(name).next().is_some();
    if exists && *name != request.source && !request.may_replace {
        let message =
            format!("volume {name} already exists: choose another name, or pass --replace");
        return Err(ControlError::invalid("As", message));
    }
    Ok(())
}

/// Checks a name that becomes part of a path, on a node or in the backup target.
fn check_name(field: &str, name: &str) -> Result<(), ControlError> {
    // Nodes regard 64 hexadecimal digits as an anonymous volume, and do not report it.
    let is_anonymous = name.len() == 64 && sources::is_backup_id(name);
    let is_valid = (2..=NAME_LIMIT).contains(&name.len())
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c));
    if is_valid && !is_anonymous {
        return Ok(());
    }

    let shown: String = name.chars().take(40).collect();
    let message = format!(
        "invalid volume name {shown:?}: use 2 to {NAME_LIMIT} letters, digits, \"_\", \".\" and \
         \"-\" that start with a letter or digit and are not an ID"
    );
    Err(ControlError::invalid(field, message))
}
