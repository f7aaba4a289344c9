//! Applies the bounds of what the node stores for itself, and frees more when the data root's file
//! system is short of bytes or inodes.

use std::{convert::Infallible, time::Duration};

use anyhow::{Context, Result};
use shoal_build::{CacheFilter, SpaceLimits};
use shoal_engine::{
    Engine,
    cleanup::{ImageCleanup, LayerCleanup, Target},
};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Pruning measures every cache mount, so it pauses while other data keeps the disk nearly full.
const PRUNE_INTERVAL: Duration = Duration::from_secs(30);

struct Cleanup {
    engine: Engine,
    min_free_percent: u8,
    images: ImageCleanup,
    layers: LayerCleanup,
    prune_after: Instant,
}

/// Runs until it is dropped.
pub(crate) async fn run(engine: Engine, min_free_percent: u8) -> Infallible {
    if min_free_percent == 0 {
        return std::future::pending().await;
    }

    let mut cleanup = Cleanup {
        engine,
        min_free_percent,
        images: ImageCleanup::default(),
        layers: LayerCleanup::default(),
        prune_after: Instant::now(),
    };
    let mut has_failed = false;
    loop {
        sleep(CHECK_INTERVAL).await;
        let cleaned = cleanup.run().await;

        // A lasting shortage is logged once.
        if !has_failed && let Err(error) = &cleaned {
            warn!(error = format!("{error:#}"), "failed to free disk space");
        }
        has_failed = cleaned.is_err();
    }
}

impl Cleanup {
    /// Each step runs even if an earlier one fails. What can be built or fetched again goes first.
    async fn run(&mut self) -> Result<()> {
        let changes = self.engine.images().watch();
        let bounded = self.images.run(&self.engine, None).await;
        let limited = self.layers.run(&self.engine, None).await;
        let Some(target) = self.target().await? else {
            bounded?;
            return Ok(limited?);
        };

        let pruned = self.prune_cache(target).await;
        let evicted = self.images.run(&self.engine, Some(target)).await;
        // A cached step may be the last user of a removed image's layer.
        if changes.has_changed()? {
            self.prune_after = Instant::now();
        }
        let pruned = pruned.and(self.prune_cache(target).await);
        let discarded = self.layers.run(&self.engine, Some(target)).await;

        bounded.and(evicted)?;
        limited.and(discarded)?;
        pruned?;
        anyhow::ensure!(
            self.target().await?.is_none(),
            "less than {}% of the data root's bytes or inodes are free, and nothing is left to remove; \
             `shoal system df` shows the disk usage",
            self.min_free_percent
        );
        Ok(())
    }

    async fn target(&self) -> Result<Option<Target>> {
        let disk = self.engine.disk_space().await;
        let disk = disk.context("failed to read the free space of the data root")?;
        Ok(Target::of(disk, self.min_free_percent))
    }

    async fn prune_cache(&mut self, target: Target) -> Result<()> {
        if Instant::now() < self.prune_after || !target.is_missed(&self.engine).await {
            return Ok(());
        }

        // The cache does not know the inodes of its entries, so a lack of them removes all.
        let min_free = if target.inodes > 0 { 0 } else { target.bytes };
        let filter = CacheFilter {
            all: true,
            space: SpaceLimits {
                min_free,
                ..SpaceLimits::default()
            },
            ..CacheFilter::default()
        };

        match shoal_build::prune(&self.engine, filter).await?.bytes {
            0 => self.prune_after = Instant::now() + PRUNE_INTERVAL,
            bytes => info!(bytes, "pruned the build cache to free disk space"),
        }
        Ok(())
    }
}
