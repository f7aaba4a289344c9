//! Copies a volume to another name.

use std::time::Duration;

use shoal_api_types::{
    client::Filters,
    wire::{SwarmVolume, VolumeState},
};

use super::{context::Context, manifest::Manifest, wait::Wait};
use crate::error::{Error, Result};

/// How long a command waits for the node to report the volume to the managers.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Copies the volumes while their services still run, so that [`copy`] has only the changes left.
/// If a node has no room, this fails and leaves nothing behind.
pub(crate) async fn draft(cx: &Context, names: &[&str]) -> Result {
    for (index, name) in names.iter().enumerate() {
        cx.line(format!("Preparing the copy of volume {name}"))?;
        let node = node_of(cx, name).await?;
        if let Err(error) = cx.copy_volume(name, &node).await {
            for earlier in &names[..index] {
                // Otherwise the draft expires.
                let _ = cx.copy_volume(earlier, "").flag("discard", true).await;
            }
            let context = format!("failed to copy volume {name}: ");
            return Err(Error::from(error).wrap(context, "\nNothing was stopped."));
        }
    }
    Ok(())
}

/// Copies a volume without writers to the new volume `to` of `stack`, on the same node. That volume
/// appears only when it is complete, so an existing one is only compared.
pub(super) async fn copy(cx: &Context, from: &str, to: &str, stack: &str) -> Result {
    let volumes = cx
        .swarm_volumes(&Filters::default().with("name", to))
        .await?;
    if volumes
        .iter()
        .any(|own| own.name == to && !own.copies.is_empty())
    {
        return compare(cx, from, to, stack).await;
    }

    cx.line(format!("Copying volume {from}"))?;
    // Only a name with the stack's prefix can get its label.
    let stack = Some(stack).filter(|stack| to.starts_with(&format!("{stack}_")));
    let node = node_of(cx, from).await?;
    cx.copy_volume(from, &node)
        .query("to", to)
        .query("stack", stack.unwrap_or_default())
        .await?;

    let reported = wait_until_reported(cx, to, &node).await;
    reported.map_err(|_| Error::message(format!("the managers do not list volume {to} yet")))
}

/// Checks the copy of an interrupted rename. Either volume may have moved since, so the client reads both.
async fn compare(cx: &Context, from: &str, to: &str, stack: &str) -> Result {
    cx.line(format!("Verifying the copy of {from}"))?;
    let read = async |name| {
        let node = node_of(cx, name).await?;
        Manifest::read(cx.export_volume(name, false).query("node", &node).await?).await
    };
    let (source, copy) = tokio::try_join!(read(from), read(to))?;
    match source.difference(&copy) {
        None => Ok(()),
        Some(path) => Err(Error::message(format!(
            "the copy {to} differs from {from} at {path:?}. {from} is unchanged. Undo the rename, and delete the copy with shoal project -p {stack} rm --volumes"
        ))),
    }
}

/// Returns the ID of a volume's node, once the volume is not moving.
async fn node_of(cx: &Context, name: &str) -> Result<String> {
    let explanation = format!("Waiting for volume {name} to arrive on its new node");
    Wait::unlimited(cx)
        .explained(&explanation)
        .until(async |_| {
            let volume = cx.swarm_volume(name).await?;
            if volume.moving.is_some() || volume.status == VolumeState::Promoting {
                return Ok(None);
            }

            let node = volume
                .home
                .as_ref()
                .or_else(|| Some(&volume.copies.first()?.node));
            Ok(Some(node.map(|node| node.id.clone()).unwrap_or_default()))
        })
        .await
}

/// Waits until the managers know the volume on `node`, or on any node if that is empty. Before that, they could place its
/// first task on another node.
///
/// Returns at once if the daemon cannot list the cluster's volumes, as on a worker.
pub async fn wait_until_reported(cx: &Context, name: &str, node: &str) -> Result {
    let filters = Filters::default().with("name", name);
    let is_reported = |volume: &SwarmVolume| {
        let mut copies = volume.copies.iter();
        volume.name == name && copies.any(|copy| node.is_empty() || copy.node.id == node)
    };
    Wait::within(cx, REPORT_TIMEOUT)
        .until(async |_| match cx.swarm_volumes(&filters).await {
            Err(error) if error.status().is_some() => Ok(Some(())),
            volumes => Ok(volumes?.iter().any(is_reported).then_some(())),
        })
        .await
}
