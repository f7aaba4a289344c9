//! Reports the node's CDI devices, and offers its GPUs as generic resources.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use serde_json::json;
use shoal_engine::container::cdi;
use shoal_types::spec::GenericResource;
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time,
};

use super::{Inner, report_file};
use crate::gpus;

/// The most devices that a node reports.
const LIMIT: usize = 1024;
const RESCAN: Duration = Duration::from_secs(10);
/// A device is reported until this many scans have missed it. Its file is often generated again
/// after a boot or a driver's upgrade, which must not move tasks and volumes to another node.
const MISSES: u32 = 30;

type Names = BTreeSet<String>;

/// The number of scans in a row that have missed each device.
struct Seen(BTreeMap<String, u32>);

impl Seen {
    /// Adds the result of a scan, and returns the devices to report.
    fn update(&mut self, found: Names) -> Names {
        self.0.retain(|_, misses| {
            *misses += 1;
            *misses < MISSES
        });
        self.0.extend(found.into_iter().map(|name| (name, 0)));
        self.0.keys().take(LIMIT).cloned().collect()
    }
}

/// Describes the devices at once, and keeps them up to date. `file` stores them across restarts.
pub(super) fn track(agent: Arc<Inner>, file: PathBuf) -> JoinHandle<()> {
    let configured = agent.description.borrow().resources.generic.clone();
    let mut stored: Names =
        serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
    let mut seen = Seen(stored.iter().map(|name| (name.clone(), 0)).collect());
    let mut names = seen.update(cdi::device_names(&agent.engine.defaults().cdi_dirs));
    describe(&agent, &configured, &names);

    tokio::spawn(async move {
        loop {
            if names != stored {
                report_file::store(file.clone(), json!(names)).await;
                stored = names;
            }
            time::sleep(RESCAN).await;

            let defaults = agent.engine.defaults();
            let found = spawn_blocking(move || cdi::device_names(&defaults.cdi_dirs)).await;
            names = seen.update(found.unwrap_or_default());
            describe(&agent, &configured, &names);
        }
    })
}

fn describe(agent: &Inner, configured: &[GenericResource], names: &Names) {
    agent.describe(|node| &mut node.extensions.cdi_devices, names.clone());
    agent.describe(
        |node| &mut node.resources.generic,
        gpus::offered(configured, names),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_reported_until_it_has_been_missing_for_a_while() {
        let (mut seen, gpu) = (
            Seen(BTreeMap::new()),
            Names::from(["a.com/gpu=0".to_owned()]),
        );
        assert_eq!(seen.update(gpu.clone()), gpu);

        for _ in 1..MISSES {
            assert_eq!(seen.update(Names::new()), gpu);
        }
        assert!(seen.update(Names::new()).is_empty());
    }
}
