//! The restore points in a project's repository.
//!
//! Each is a backup in the cluster's format, with only the project's objects and images. Its
//! `point.json` names the backups of the volumes. `node` must be the leader's own node, because
//! the repository holds secrets.

use shoal_types::{
    NodeId,
    object::Sensitive,
    wire::backup::{Backup, Failure, FailureKind, Repository, Target},
};

use super::{repository_at, run_id};
use crate::hub::Hub;
pub(crate) use crate::recovery::archive::{load_images, read_point as read};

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
