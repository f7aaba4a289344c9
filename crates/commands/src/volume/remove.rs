//! `shoal volume rm`, which removes the volumes of one node.

use shoal_api_types::client::Client;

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
        let removed = api
            .remove_volume(volume, force)
            .await
            .map_err(CliError::from);

        if (was_missing || removed.as_ref().is_err_and(CliError::is_not_found))
            && let Ok(Some(nodes)) =
                tokio::time::timeout(3 * TIMEOUT, other_holders(api, volume)).await
        {
            errors.push(CliError::message(format!(
                "no such volume on this node: {volume} is on {nodes}. Remove it there with --host, or with its whole stack: shoal project -p STACK rm --volumes"
            )));
            continue;
        }
        match removed {
            Ok(()) => output::line(volume)?,
            Err(error) => errors.push(refusal(error)?),
        }
    }
    CliError::all(errors)
}

/// Lists the other nodes that have `volume`. Only a manager knows them.
async fn other_holders(api: &Client, volume: &str) -> Option<String> {
    let copies = api.swarm_volume(volume).await.ok()?.copies;
    let own = api.info().await.ok()?.swarm.node_id;
    let others = copies.into_iter().filter(|copy| copy.node.id != own);
    let names: Vec<String> = others.map(|copy| copy.node.hostname).collect();
    (!names.is_empty()).then(|| names.join(", "))
}
