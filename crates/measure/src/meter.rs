//! Turns the cumulative counters of a node's containers into the usage of projects. It does no IO.
//!
//! The meter is stored in the same file as the usage that it has counted. After a crash it
//! continues from those counters, so the CPU time and traffic of running containers stay exact.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    shelf::Sum as _,
    usage::{Gap, Usage},
};

/// A container is remembered for this long after its last reading, so that a late or missed
/// reading does not count it again from its start.
const MEMORY_MILLIS: u64 = 600_000;
/// Sizes are assumed to last this long at most. A longer pause may be a jump of the clock.
const LONGEST_MILLIS: u64 = 3_600_000;

pub(crate) type Projects = BTreeMap<String, Usage>;

/// A container's counters since it started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reading {
    pub project: String,
    pub started_millis: u64,
    pub at_millis: u64,
    pub cpu_micros: u64,
    /// The current working set. It is 0 in the reading of an exit.
    pub memory_bytes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub has_exited: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeSize {
    /// Empty until it is known.
    pub project: String,
    pub bytes: u64,
    /// The size of the files in its newest backup.
    pub backup_bytes: u64,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Meter {
    /// The node's host name.
    pub node: String,
    /// By name. Their sizes count until they are changed or removed here.
    pub volumes: BTreeMap<String, VolumeSize>,
    /// The time of the last round, or 0.
    pub(crate) at_millis: u64,
    /// The newest reading of each container, by its ID.
    containers: BTreeMap<String, Reading>,
    /// What has been counted since the last write.
    #[serde(skip)]
    pub(crate) unsaved: Projects,
}

impl Meter {
    /// Counts what a container has used since its previous reading.
    pub fn read(&mut self, container: &str, mut reading: Reading) {
        let known = self.containers.get(container);
        let before = match known.filter(|own| own.started_millis == reading.started_millis) {
            Some(before) if before.has_exited || before.at_millis > reading.at_millis => return,
            Some(before) => before.clone(),
            // It is not known when an old container has used what it shows.
            None if reading.started_millis + MEMORY_MILLIS < self.start(reading.at_millis) => {
                reading.clone()
            }
            None => Reading {
                at_millis: reading.started_millis,
                memory_bytes: reading.memory_bytes,
                ..Reading::default()
            },
        };

        if reading.has_exited {
            reading.memory_bytes = before.memory_bytes;
        }
        let memory = before.memory_bytes.midpoint(reading.memory_bytes);
        let usage = Usage {
            cpu_micros: reading.cpu_micros.saturating_sub(before.cpu_micros),
            memory_kib_seconds: integral(memory, before.at_millis, reading.at_millis),
            received_bytes: reading.received_bytes.saturating_sub(before.received_bytes),
            sent_bytes: reading.sent_bytes.saturating_sub(before.sent_bytes),
            ..during(before.at_millis, reading.at_millis)
        };
        self.add(&reading.project, usage);
        self.containers.insert(container.to_owned(), reading);
    }

    /// Returns the time from which this meter knows what has run.
    fn start(&self, now_millis: u64) -> u64 {
        match self.at_millis {
            0 => now_millis,
            at => at,
        }
    }

    /// Counts the readings of all running containers, and the volumes. A round that is more than
    /// `tolerance_millis` after the previous one ends a gap.
    pub fn round(
        &mut self,
        readings: Vec<(String, Reading)>,
        now_millis: u64,
        tolerance_millis: u64,
    ) {
        let from = self.start(now_millis);
        let pause = now_millis.saturating_sub(from);
        let mut missed = BTreeSet::new();
        if pause > tolerance_millis {
            missed = self.running();
        }
        if pause > LONGEST_MILLIS {
            missed.extend(self.volumes.values().map(|own| own.project.clone()));
        }
        missed.remove("");
        for project in missed {
            let gap = Gap {
                from: from / 1000,
                to: now_millis / 1000,
                node: self.node.clone(),
            };
            self.unsaved.entry(project).or_default().gaps.push(gap);
        }

        for (container, reading) in readings {
            self.read(&container, reading);
        }
        for volume in self.volumes.clone().into_values() {
            let usage = Usage {
                disk_kib_seconds: integral(volume.bytes, from, now_millis),
                backup_kib_seconds: integral(volume.backup_bytes, from, now_millis),
                ..during(from, now_millis)
            };
            self.add(&volume.project, usage);
        }

        self.at_millis = now_millis;
        self.containers
            .retain(|_, own| own.at_millis.abs_diff(now_millis) < MEMORY_MILLIS);
    }

    pub(crate) fn add(&mut self, project: &str, usage: Usage) {
        if project.is_empty() {
            return;
        }
        self.unsaved
            .entry(project.to_owned())
            .or_default()
            .absorb(usage);
    }

    /// Returns the projects that had a running container in the last round.
    pub(crate) fn running(&self) -> BTreeSet<String> {
        let running = self.containers.values();
        let running = running.filter(|own| !own.has_exited && own.at_millis >= self.at_millis);
        running.map(|own| own.project.clone()).collect()
    }
}

/// Returns no usage in the period between two times.
pub(crate) fn during(from_millis: u64, to_millis: u64) -> Usage {
    Usage {
        first: from_millis.max(to_millis.saturating_sub(LONGEST_MILLIS)) / 1000,
        last: to_millis / 1000,
        ..Usage::default()
    }
}

/// Returns KiB × seconds.
fn integral(bytes: u64, from_millis: u64, to_millis: u64) -> u64 {
    let millis = to_millis.saturating_sub(from_millis).min(LONGEST_MILLIS);
    (bytes / 1024).saturating_mul(millis) / 1000
}
