//! Decides which ended tasks lose their writable layers, and deletes those.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Weak},
};

use jiff::{SignedDuration, Timestamp};
use shoal_image::DiskSpace;
use shoal_runtime::Phase;
use shoal_types::ContainerId;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tracing::info;

use super::Target;
use crate::{engine::Engine, owner::Stage, row::Row, spawn::blocking};

/// A smaller layer is worth more to somebody who examines a crash than its space is.
const SMALL_BYTES: u64 = 1 << 20;
const SMALL_FILES: u64 = 100;
/// The time to copy a job's output, while other data keeps the disk nearly full.
const RECENT: SignedDuration = SignedDuration::from_hours(1);

/// The transfers that read the files of tasks.
#[derive(Default)]
pub(crate) struct Readers(Mutex<Vec<Reader>>);

type Reader = (ContainerId, Weak<Mutex<()>>);

impl Readers {
    /// Keeps the container's layer until the result is dropped.
    pub(crate) async fn add(&self, id: ContainerId) -> OwnedMutexGuard<()> {
        let (own, mut all) = (Arc::new(Mutex::new(())), self.0.lock().await);
        all.retain(|(_, reader)| reader.strong_count() > 0);
        all.push((id, Arc::downgrade(&own)));
        own.lock_owned().await
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct Layer {
    /// `None` for a container from before a reboot.
    ended_at: Option<Timestamp>,
    bytes: u64,
    files: u64,
}

/// Returns the layers to delete, oldest first. Apart from the newest, they may use a tenth of the
/// disk. With a `target`, all go that help to reach it, except recent ones that would help little.
fn plan<K: Copy>(
    layers: &BTreeMap<K, Layer>,
    disk: DiskSpace,
    target: Option<Target>,
    now: Timestamp,
) -> Vec<K> {
    let mut large: Vec<_> = layers
        .iter()
        .filter(|(_, own)| own.bytes >= SMALL_BYTES || own.files >= SMALL_FILES)
        .collect();
    large.sort_by_key(|(_, own)| own.ended_at);

    let (mut bytes, mut files, mut doomed) = (0_u64, 0, Vec::new());
    for (newer, (id, layer)) in large.into_iter().rev().enumerate() {
        bytes = bytes.saturating_add(layer.bytes);
        files += layer.files;
        let exceeds = |used, total: u64| newer > 0 && total > 0 && used > total / 10;
        let is_old = layer
            .ended_at
            .is_none_or(|at| now.duration_since(at) >= RECENT);
        let helps = |used, wanted: u64, free: u64| wanted > 0 && (is_old || used >= free / 10);
        let (lacks_bytes, lacks_inodes) = match target {
            Some(target) => (
                helps(layer.bytes, target.bytes, disk.free),
                helps(layer.files, target.inodes, disk.free_inodes),
            ),
            None => (exceeds(bytes, disk.total), exceeds(files, disk.inodes)),
        };

        if lacks_bytes || (lacks_inodes && layer.files >= SMALL_FILES) {
            doomed.push(*id);
        }
    }
    doomed.reverse();
    doomed
}

/// Remembers the sizes of the layers, which no longer change.
#[derive(Default)]
pub struct LayerCleanup {
    layers: BTreeMap<ContainerId, Layer>,
}

impl LayerCleanup {
    /// Deletes the layers beyond their bound, or as many as `target` needs.
    pub async fn run(&mut self, engine: &Engine, target: Option<Target>) -> io::Result<()> {
        let mut result = self.measure(engine).await;

        for id in plan(
            &self.layers,
            engine.disk_space().await?,
            target,
            Timestamp::now(),
        ) {
            if let Some(target) = target
                && !target.is_missed(engine).await
            {
                break;
            }
            let engine = engine.clone();
            result = result.and(blocking(move || engine.delete_layer(id)).await);
            self.layers.remove(&id);
        }
        result
    }

    async fn measure(&mut self, engine: &Engine) -> io::Result<()> {
        let (known, mut result) = (std::mem::take(&mut self.layers), Ok(()));
        let rows = engine.inner.containers().all();
        for (id, row) in rows {
            if !is_ended_task(&row) || engine.is_in_memory() {
                continue;
            }
            if let Some(layer) = known.get(&id) {
                self.layers.insert(id, *layer);
                continue;
            }

            let runtime = engine.runtime().clone();
            let state = runtime.state(id.as_str()).await.map_err(io::Error::other)?;
            let ended_at = match state.map(|state| state.phase) {
                Some(Phase::Exited(exit)) => Some(exit.at),
                Some(_) => continue,
                None => None,
            };
            let usage = blocking(move || {
                // The previous daemon may have ended during a deletion.
                runtime.free_layer(id.as_str())?;
                shoal_fs::tree_usage(&runtime.layer(id.as_str()))
            });

            let (bytes, files) = usage.await.unwrap_or_else(|error| {
                result = Err(error);
                (0, 0)
            });
            self.layers.insert(
                id,
                Layer {
                    ended_at,
                    bytes,
                    files,
                },
            );
        }
        result
    }
}

fn is_ended_task(row: &Row) -> bool {
    matches!(row, Row::Managed(owner) if owner.stage() != Stage::Active)
}

impl Engine {
    /// Deletes the layer of an ended task, unless a transfer reads it. This call blocks.
    fn delete_layer(&self, id: ContainerId) -> io::Result<()> {
        let readers = self.inner.layer_readers.0.blocking_lock();
        let is_read = readers
            .iter()
            .any(|(read, reader)| *read == id && reader.strong_count() > 0);
        let row = self.inner.containers().row(&id).cloned();
        if is_read || !row.is_some_and(|row| is_ended_task(&row)) {
            return Ok(());
        }

        match self.runtime().discard_layer(id.as_str()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            discarded => discarded?,
        }
        drop(readers);

        info!(container.id = %id, "deleting the files of an ended task to free disk space");
        self.runtime().free_layer(id.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each layer has its mebibytes and files, and the oldest comes first.
    fn doomed(layers: &[(u64, u64)], target: Option<Target>) -> Vec<i64> {
        let disk = DiskSpace {
            total: 1000 << 20,
            inodes: 10_000,
            free: 100 << 20,
            free_inodes: 1000,
        };
        let layers = (0..).zip(layers).map(|(at, &(mebibytes, files))| {
            (
                at,
                Layer {
                    ended_at: Timestamp::from_second(at).ok(),
                    bytes: mebibytes << 20,
                    files,
                },
            )
        });
        plan(
            &layers.collect(),
            disk,
            target,
            Timestamp::UNIX_EPOCH + RECENT,
        )
    }

    #[test]
    fn older_layers_share_a_tenth_of_the_bytes_and_inodes() {
        assert_eq!(doomed(&[(0, 9), (40, 1), (40, 1), (40, 1)], None), [1]);
        assert_eq!(doomed(&[(0, 900), (0, 900)], None), [0]);
        assert!(doomed(&[(500, 1), (0, 1)], None).is_empty());
    }

    #[test]
    fn a_full_disk_loses_the_layers_that_use_what_it_lacks() {
        let layers = [(2, 9), (4, 900), (40, 1)];
        assert_eq!(
            doomed(
                &layers,
                Some(Target {
                    bytes: 1,
                    inodes: 0
                })
            ),
            [0, 2]
        );
        assert_eq!(
            doomed(
                &layers,
                Some(Target {
                    bytes: 0,
                    inodes: 1
                })
            ),
            [1]
        );
    }
}
