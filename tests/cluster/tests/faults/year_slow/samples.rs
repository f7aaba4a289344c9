//! Measures what each node uses, and checks that it has stopped growing.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Write,
    ops::Range,
    os::unix::fs::MetadataExt,
    path::Path,
};

use anyhow::Result;
use cluster_tests::{Cluster, Host};
use nix::sys::statvfs::statvfs;

use super::{NODES, STEADY, YEAR, journal::Journal, site::Site};

/// A series that must become level.
pub(super) struct Measure {
    pub(super) series: &'static str,
    pub(super) title: &'static str,
    /// The number of the series' units in the unit of the title.
    pub(super) scale: u64,
    /// The variation with the work in progress, which is allowed in addition to 5%.
    slack: u64,
    /// Whether it is level within days. Histories and caches fill for months.
    settles_early: bool,
    /// Otherwise it follows the time since the last boot, and only the steady node is checked.
    survives_reboots: bool,
}

pub(super) const MEASURES: [Measure; 5] = [
    Measure {
        series: "memory_kib",
        title: "Memory of Shoal's processes, MiB",
        scale: 1024,
        slack: 2048,
        settles_early: false,
        survives_reboots: false,
    },
    // The Raft log grows and shrinks by segments of 16 MiB.
    Measure {
        series: "disk_kib",
        title: "Disk, MiB",
        scale: 1024,
        slack: 16 << 10,
        settles_early: false,
        survives_reboots: true,
    },
    Measure {
        series: "inodes",
        title: "Inodes",
        scale: 1,
        slack: 300,
        settles_early: false,
        survives_reboots: true,
    },
    Measure {
        series: "descriptors",
        title: "File descriptors",
        scale: 1,
        slack: 150,
        settles_early: true,
        survives_reboots: false,
    },
    Measure {
        series: "snapshot_bytes",
        title: "Raft snapshot, KiB",
        scale: 1024,
        slack: 16 << 10,
        settles_early: false,
        survives_reboots: true,
    },
];

/// The API's lists of the cluster's objects.
const LISTS: [&str; 7] = [
    "/services",
    "/tasks",
    "/networks",
    "/configs",
    "/secrets",
    "/swarm/stacks",
    "/swarm/volumes",
];

/// The value of each series. A name with a colon is a detail that helps to explain growth.
type Values = BTreeMap<String, u64>;

pub(super) struct Samples {
    csv: File,
    /// Each node's samples, with their days.
    nodes: [Vec<(u32, Values)>; NODES],
}

impl Samples {
    pub(super) fn create(path: &Path) -> Self {
        let mut csv = File::create(path).unwrap();
        writeln!(csv, "seconds,day,node,series,value").unwrap();
        Self {
            csv,
            nodes: Default::default(),
        }
    }

    pub(super) fn take(&mut self, site: &Site, cluster: &Cluster, day: u32) -> Result<()> {
        if self.nodes[STEADY]
            .last()
            .is_some_and(|(last, _)| *last == day)
        {
            return Ok(());
        }

        let seconds = site.journal.seconds();
        for (node, host) in cluster.hosts().iter().enumerate() {
            let mut values = Values::new();
            measure_processes(host, &mut values);
            measure_disk(host, &mut values)?;
            let shared = if node == STEADY { &LISTS[..] } else { &[] };
            for path in shared
                .iter()
                .chain(&["/images/json?all=1", "/containers/json?all=1"])
            {
                let count = host.api("GET", path, None).as_array().map_or(0, Vec::len);
                values.insert(format!("objects:{path}"), count as u64);
            }

            let name = Cluster::hostname(node);
            for (series, value) in &values {
                self.csv
                    .write_all(format!("{seconds},{day},{name},{series},{value}\n").as_bytes())?;
            }
            self.nodes[node].push((day, values));
        }

        let (leader, counts) = (
            Cluster::hostname(cluster.leader(STEADY)),
            site.journal.counts(),
        );
        site.journal
            .note(format!("day {day}, {leader} leads: {counts}"));
        Ok(())
    }

    pub(super) fn series(&self, node: usize, name: &str) -> Vec<(u32, u64)> {
        let samples = self.nodes[node].iter();
        samples
            .map(|(day, values)| (*day, values.get(name).copied().unwrap_or(0)))
            .collect()
    }

    fn median(&self, node: usize, name: &str, days: Range<u32>) -> Option<u64> {
        let mut series = self.series(node, name);
        series.retain(|(day, _)| days.contains(day));
        series.sort_by_key(|(_, value)| *value);
        series.get(series.len() / 2).map(|(_, value)| *value)
    }

    /// Compares the last sixth of the run with the sixth before the last third.
    pub(super) fn check(&self, journal: &Journal, days: u32) {
        for node in 0..NODES {
            let name = Cluster::hostname(node);
            let change = |series: &str| {
                let before = self.median(node, series, days / 2..days * 2 / 3);
                before.zip(self.median(node, series, days * 5 / 6..days))
            };

            for measure in &MEASURES {
                let series = measure.series;
                let Some((before, after)) = change(series) else {
                    return journal.violation("too few samples: raise SHOAL_YEAR_DAYS".into());
                };
                let text = format!("{name}: {series} went from {before} to {after}");
                let is_due = (days >= YEAR || measure.settles_early)
                    && (node == STEADY || measure.survives_reboots);
                if is_due && after > before + before / 20 + measure.slack {
                    journal.violation(text);
                } else {
                    journal.note(text);
                }
            }

            let (_, last) = self.nodes[node].last().unwrap();
            for series in last.keys().filter(|series| series.contains(':')) {
                let (before, after) = change(series).unwrap();
                if after > before + before / 10 + 10 {
                    journal.note(format!("  {series} grew from {before} to {after}"));
                }
            }
        }
    }
}

/// The pages of the program are not counted, because the kernel can drop them.
pub(super) fn anonymous_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    line.map_or(0, |line| {
        line.trim_end_matches("kB").trim().parse().unwrap()
    })
}

fn measure_processes(host: &Host, values: &mut Values) {
    for pid in host.system_pids() {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let role = line.split('\0').nth(1).unwrap_or_default();
        let descriptors = fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        let threads = fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
        for (series, value) in [
            ("threads", threads as u64),
            ("memory_kib", anonymous_kib(pid)),
            ("descriptors", descriptors as u64),
        ] {
            *values.entry(series.into()).or_default() += value;
            *values.entry(format!("{series}:{role}")).or_default() += value;
        }
    }

    let mounts = fs::read_to_string(format!("/proc/{}/mountinfo", host.daemon_pid()));
    values.insert(
        "objects:mounts".into(),
        mounts.unwrap_or_default().lines().count() as u64,
    );
    values.insert("objects:processes".into(), host.server_pids().len() as u64);
}

fn measure_disk(host: &Host, values: &mut Values) -> Result<()> {
    let root = host.data_root();
    let disk = statvfs(root.as_str())?;
    let bytes = (disk.blocks() - disk.blocks_free()) * disk.fragment_size();
    values.insert("disk_kib".into(), bytes >> 10);
    values.insert("inodes".into(), disk.files() - disk.files_free());

    measure_directory(root.as_ref(), "data", 2, values);
    measure_directory(host.path("run").as_ref(), "run", 1, values);
    Ok(())
}

/// Adds the files below `path` to the series of `label`, or of a directory up to `depth` below it.
fn measure_directory(path: &Path, label: &str, depth: u8, values: &mut Values) {
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        let Ok(file) = entry.metadata() else { continue };
        *values.entry(format!("disk_kib:{label}")).or_default() += file.blocks() / 2;
        *values.entry(format!("inodes:{label}")).or_default() += 1;

        let name = entry.file_name().to_string_lossy().into_owned();
        let is_id = name.len() > 20 || name.contains(|c: char| c.is_ascii_digit());
        if file.is_dir() && depth > 0 && !is_id {
            measure_directory(&entry.path(), &format!("{label}/{name}"), depth - 1, values);
        } else if file.is_dir() {
            measure_directory(&entry.path(), label, 0, values);
        } else if name.ends_with(".snapshot") {
            let largest = values.entry("snapshot_bytes".into()).or_default();
            *largest = file.len().max(*largest);
        }
    }
}
