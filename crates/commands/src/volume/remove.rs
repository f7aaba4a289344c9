//! `shoal volume rm`, which removes the volumes of one node.

use shoal_api_types::{client::Client, wire::SwarmVolume};

use crate::{
    error::{CliError, Result},
    names::TIMEOUT,
    output,
    session::refusal,
};

pub(super) async fn run(api: &Client, volumes: &[String], force: bool) -> Result {
    let mut errors = Vec::new();
    for volume in volumes {
        // With `force`, the daemon does not report a missing volume.
        let was_missing = force
            && api
                .volume(volume)
                .await
                .is_err_and(|error| error.is_not_found());
        let mut removed = api
            .remove_volume(volume, force)
            .await
            .map_err(CliError::from);

        if (was_missing || removed.as_ref().is_err_and(CliError::is_not_found))
            && let Ok(Some((known, own))) =
                tokio::time::timeout(3 * TIMEOUT, look_up(api, volume)).await
            && let Some(result) = remove_elsewhere(api, &known, &own).await
        {
            removed = result;
        }
        match removed {
            Ok(()) => output::line(volume)?,
            Err(error @ CliError::Message(_)) => errors.push(error),
            Err(error) => errors.push(refusal(error)?),
        }
    }
    CliError::all(errors)
}

/// Returns the cluster's view of `volume`, and the ID of this node. Only a manager has it.
async fn look_up(api: &Client, volume: &str) -> Option<(SwarmVolume, String)> {
    let known = api.swarm_volume(volume).await.ok()?;
    Some((known, api.info().await.ok()?.swarm.node_id))
}

/// Handles a volume that the node `own` lacks. Returns `None` if the cluster has nothing to remove.
async fn remove_elsewhere(api: &Client, volume: &SwarmVolume, own: &str) -> Option<Result> {
    let name = &volume.name;
    let others = volume.copies.iter().filter(|copy| copy.node.id != own);
    let nodes: Vec<&str> = others.map(|copy| copy.node.hostname.as_str()).collect();
    if !nodes.is_empty() {
        return Some(Err(CliError::message(format!(
            "no such volume on this node: {name} is on {}. Remove it there with --host, or with its whole stack: shoal project -p STACK rm --volumes",
            nodes.join(", ")
        ))));
    }

    // Only the record is left of a volume whose home was removed. It ends after a release.
    let home = volume.home.as_ref()?;
    if !api
        .node(&home.id)
        .await
        .is_err_and(|error| error.is_not_found())
    {
        return None;
    }
    if let Some(service) = volume.services.first() {
        return Some(Err(CliError::message(format!(
            "remove {name}: volume is in use by service {service}, and its node was removed. Restore it, or start without the data: shoal volume release {name}"
        ))));
    }
    Some(api.release_volume(name).await.map_err(CliError::from))
}
