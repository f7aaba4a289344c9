//! Detects daemons that lack protected volumes.

use shoal_api_types::client::Client;
use shoal_project::run::dry_run::UNSUPPORTED;

use crate::error::{CliError, Result};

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
