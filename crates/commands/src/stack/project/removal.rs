//! Removes services before others take over their volumes, ports or hosts.

use std::time::Duration;

use shoal_api_types::{client::Client, wire::Service};
use tokio::time::timeout;

use super::defaults;
use crate::{
    error::{CliError, Result},
    stack::{
        convert::Stack,
        objects::{self, Kind},
        wait_until_ended,
    },
};

const STOP_TIMEOUT: Duration = Duration::from_mins(5);

/// Removes `services`, and waits until none of their tasks writes to a volume. A renamed database would otherwise start on the
/// files that its predecessor still has open.
pub(super) async fn remove(api: &Client, stack: &Stack<'_>, services: &[&Service]) -> Result {
    let objects = services.iter().map(|s| (s.spec.name.clone(), s.id.clone()));
    if !objects::remove(api, Kind::Service, objects.collect()).await? {
        return Err(CliError::message("failed to remove a service"));
    }
    for service in services
        .iter()
        .filter(|s| defaults::writable(&s.spec).next().is_some())
    {
        let ended = wait_until_ended(api, stack.0, Some(&service.id));
        timeout(STOP_TIMEOUT, ended).await.map_err(|_| {
            CliError::message(format!(
                "the tasks of the removed service {} may still write to their volumes. Check their nodes with: shoal node ls",
                service.spec.name
            ))
        })??;
    }
    Ok(())
}
