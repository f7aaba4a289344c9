//! The restore points in a project's repository.
//!
//! Each is a backup in the cluster's format, with only the project's objects and images. Its
//! `point.json` names the backups of the volumes. `node` must be the leader's own node, because
//! the repository holds secrets.

use shoal_raft_store::State;
use shoal_types::{
    NodeId,
    object::Sensitive,
    wire::backup::{Backup, Failure, FailureKind, Repository, Target},
};

use super::{repository_at, run_id};
pub(crate) use crate::recovery::archive::read_point as read;
use crate::{hub::Hub, recovery::archive};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SavedPoint {
    /// It has the time and the run of the volumes' backups. Its epoch is the project's generation,
    /// which is higher for a later project of the same name.
    pub(crate) backup: Backup,
    pub(crate) is_complete: bool,
}

pub(crate) fn project_repository(target: &Target, key: &Sensitive, stack: &str) -> Repository {
    repository_at(target, key, format!("projects/{stack}"))
}

/// Returns the points, oldest first. A repository that does not exist has none.
pub(crate) async fn list(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
) -> Result<Vec<SavedPoint>, Failure> {
    let backups = match super::list(hub, node, repository).await {
        Err(failure) if failure.kind == FailureKind::Missing => Vec::new(),
        listed => listed?,
    };

    let points = backups.into_iter().map(|backup| SavedPoint {
        is_complete: run_id::is_complete(&backup.run),
        backup: Backup {
            run: run_id::of_tag(&backup.run).to_owned(),
            ..backup
        },
    });
    Ok(points.collect())
}

/// Stores the images of the point `id` on `node`. `saved` has the point's objects.
pub(crate) async fn load_images(
    hub: &Hub,
    node: NodeId,
    repository: Repository,
    id: &str,
    saved: &State,
) -> Result<(), String> {
    archive::load_images(hub, node, repository, id.to_owned(), saved).await
}
