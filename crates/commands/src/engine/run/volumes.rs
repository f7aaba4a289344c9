//! Copies a volume to another name.

use std::time::Duration;

use futures_util::TryStreamExt as _;
use shoal_api_types::{
    client::{Client, Filters},
    wire::SwarmVolume,
};
use tokio_util::io::StreamReader;

use super::wait::Wait;
use crate::{
    engine::error::{CliError, Result},
    output::Terminal,
};

/// How long a command waits for the node to report the volume to the managers.
pub(crate) const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Copies a volume without writers to the new volume `to` of `stack`, on the same node. That volume
/// appears only when it is complete.
pub(crate) async fn copy(api: &Client, from: &SwarmVolume, to: &str, stack: &str) -> Result {
    let node = from
        .home
        .as_ref()
        .or_else(|| Some(&from.copies.first()?.node));
    let node = node.map_or("", |node| node.id.as_str());
    // Only a name with the stack's prefix can get its label.
    let stack = Some(stack).filter(|stack| to.starts_with(&format!("{stack}_")));

    let archive = api
        .export_volume(&from.name, false)
        .query("node", node)
        .await?;
    api.import_volume(to)
        .query("node", node)
        .query("stack", stack.unwrap_or_default())
        .tar(StreamReader::new(archive.map_err(std::io::Error::other)))
        .await?;

    let reported = wait_until_reported(api, to, node).await;
    reported.map_err(|_| CliError::message(format!("the managers do not list volume {to} yet")))
}

/// Waits until the managers know the volume on `node`, or on any node if that is empty. Before that, they could place its
/// first task on another node.
///
/// Returns at once if the daemon cannot list the cluster's volumes, as on a worker.
pub(crate) async fn wait_until_reported(api: &Client, name: &str, node: &str) -> Result {
    let filters = Filters::default().with("name", name);
    let is_reported = |volume: &SwarmVolume| {
        let mut copies = volume.copies.iter();
        volume.name == name && copies.any(|copy| node.is_empty() || copy.node.id == node)
    };
    Wait::within(&Terminal, REPORT_TIMEOUT)
        .until(async |_| match api.swarm_volumes(&filters).await {
            Err(error) if error.status().is_some() => Ok(Some(())),
            volumes => Ok(volumes?.iter().any(is_reported).then_some(())),
        })
        .await
}
