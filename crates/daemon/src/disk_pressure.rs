//! Frees disk space when the data root's file system is nearly full: first the build cache, then the images that were stored
//! only for tasks.

use std::{convert::Infallible, time::Duration};

use anyhow::{Context, Result};
use shoal_build::{CacheFilter, SpaceLimits};
use shoal_engine::{Engine, cleanup::free_space_target};
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while other data, such as volumes, keeps the disk nearly full.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until it is dropped.
pub(crate) async fn run(engine: Engine, min_free_percent: u8) -> Infallible {
    if min_free_percent == 0 {
        return std::future::pending().await;
    }
    let mut is_short = false;
    loop {
        let interval = if is_short {
            RETRY_INTERVAL
        } else {
            CHECK_INTERVAL
        };
        tokio::time::sleep(interval).await;
        let cleaned = clean(&engine, min_free_percent).await;
        // A lasting shortage is logged once.
        if !is_short && let Err(error) = &cleaned {
            warn!(error = format!("{error:#}"), "failed to free disk space");
        }
        is_short = cleaned.is_err();
    }
}

async fn clean(engine: &Engine, min_free_percent: u8) -> Result<()> {
    let measure = || {
        let disk = engine.images().disk_space();
        let disk = disk.context("failed to read the free space of the data root")?;
        anyhow::Ok(free_space_target(disk, min_free_percent))
    };
    let Some(target) = measure()? else {
        return Ok(());
    };
    let filter = CacheFilter {
        all: true,
        space: SpaceLimits {
            min_free: target,
            ..SpaceLimits::default()
        },
        ..CacheFilter::default()
    };
    // Images are evicted even if pruning fails.
    let pruned = shoal_build::prune(engine, filter).await;
    engine.evict_images(target).await?;
    let bytes = pruned?.bytes;
    if bytes > 0 {
        info!(bytes, "pruned the build cache to free disk space");
    }
    anyhow::ensure!(
        measure()?.is_none(),
        "less than {min_free_percent}% of the data root's disk is free, and no unused build cache or task image is \
         left; `shoal system df` shows the disk usage"
    );
    Ok(())
}
