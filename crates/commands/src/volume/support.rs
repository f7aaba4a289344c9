//! Detects daemons that lack protected volumes.

use shoal_api_types::{client::Client, wire::DeploymentCheck};

use crate::error::{CliError, Result};

const UNSUPPORTED: &str = "the cluster does not support x-protect, snapshots, restores or failover: \
    upgrade all nodes to the release of this client";

/// Fails unless all nodes support protection. Older releases store its labels without any effect.
pub(crate) async fn require_protection(api: &Client) -> Result {
    match api.check_deployment(&DeploymentCheck::default()).await {
        Ok(verdict) if verdict.supports_storage => return Ok(()),
        Err(error) if !matches!(error.status(), Some(404 | 405 | 501)) => return Err(error.into()),
        _ => {}
    }

    // A current manager names the node that is too old.
    match api.backup_overview().await {
        Err(error) if !matches!(error.status(), Some(403 | 404)) => Err(error.into()),
        _ => Err(CliError::message(UNSUPPORTED)),
    }
}

/// Replaces the "page not found" of Docker and of older releases.
pub(super) async fn explained(api: &Client, result: Result) -> Result {
    if matches!(
        result,
        Err(CliError::Refused { status: 404, .. } | CliError::Several(_))
    ) && let Err(error) = api.backup_overview().await
        && error.status() == Some(404)
    {
        return Err(CliError::message(UNSUPPORTED));
    }
    result
}
