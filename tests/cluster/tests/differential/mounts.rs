//! Turns a container's mount table into facts that do not depend on the host's kernel or file system.

use std::path::Path;

use super::{facts::Facts, machine::own};

/// Paths that Docker hides, if the kernel has them.
const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];

/// Paths that Docker mounts read-only, if the kernel has them.
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// A line of `mountinfo`.
#[derive(Debug)]
struct Mount<'a> {
    device: &'a str,
    target: &'a str,
    flags: Vec<&'a str>,
    propagation: Option<&'a str>,
    kind: &'a str,
    options: &'a str,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Self {
        let (mount, file_system) = line.split_once(" - ").unwrap();
        let fields: Vec<&str> = mount.split(' ').collect();
        let propagation = [(" shared:", "shared"), (" master:", "slave")]
            .into_iter()
            .find(|(tag, _)| mount.contains(tag));
        Self {
            device: fields[2],
            target: fields[4],
            flags: fields[5].split(',').collect(),
            propagation: propagation.map(|(_, name)| name),
            kind: file_system.split(' ').next().unwrap(),
            options: file_system.rsplit(' ').next().unwrap(),
        }
    }

    fn describe(&self, disk: &Self) -> String {
        let mut words = Vec::new();
        if self.device == disk.device {
            // Omit the file system type and the other flags, because they depend on the host.
            words.extend(["disk", self.flags[0]]);
        } else {
            words.push(self.kind);
            words.extend(self.flags.iter().filter(|flag| **flag != "relatime"));
            let portable = ["size=", "mode=", "uid=", "gid=", "nr_inodes=", "ptmxmode="];
            let options = self.options.split(',');
            words.extend(options.filter(|o| portable.iter().any(|name| o.starts_with(name))));
        }
        words.extend(self.propagation);
        words.join(" ")
    }
}

/// `directory` holds the daemon's data.
pub(super) fn facts(mountinfo: &[&str], directory: &Path) -> Facts {
    let host = own("mountinfo");
    let host: Vec<Mount> = host.lines().map(Mount::parse).collect();
    let parents = host.iter().filter(|m| directory.starts_with(m.target));
    let disk = parents.max_by_key(|mount| mount.target.len()).unwrap();
    let mounts: Vec<Mount> = mountinfo.iter().map(|line| Mount::parse(line)).collect();
    let find = |path: &str| mounts.iter().rfind(|mount| mount.target == path);

    let mut facts = Facts::new();
    for mount in &mounts {
        let target = mount.target;
        let is_summarized = MASKED.contains(&target)
            || READ_ONLY.contains(&target)
            || target.starts_with("/sys/fs/cgroup")
            || target.ends_with("/thermal_throttle");
        if !is_summarized {
            facts.insert(format!("mount {target}"), mount.describe(disk));
        }
    }
    let exists = |path: &&str| Path::new(path).exists();
    let masked = summary(MASKED.into_iter().filter(exists), |p| find(p).is_some());
    facts.insert("masked-paths".to_owned(), masked);
    let is_read_only = |path: &str| find(path).is_some_and(|mount| mount.flags[0] == "ro");
    let read_only = summary(READ_ONLY.into_iter().filter(exists), is_read_only);
    facts.insert("read-only-paths".to_owned(), read_only);

    let hierarchies = host.iter().filter(|mount| mount.kind == "cgroup");
    let hierarchies = summary(hierarchies.map(|m| m.target), |p| find(p).is_some());
    facts.insert("cgroupfs.hierarchies".to_owned(), hierarchies);
    if let Some(mount) = find("/sys/fs/cgroup/memory").or_else(|| find("/sys/fs/cgroup")) {
        facts.insert("cgroup.access".to_owned(), mount.flags[0].to_owned());
    }
    facts
}

/// Summarizes the results of `test` for the paths. Only failing paths are named.
fn summary<'a>(paths: impl Iterator<Item = &'a str>, test: impl Fn(&str) -> bool) -> String {
    let (passed, failed): (Vec<&str>, Vec<&str>) = paths.partition(|path| test(path));
    match (passed.len(), failed.len()) {
        (0, _) => "none".to_owned(),
        (_, 0) => "all".to_owned(),
        _ => format!("all except {}", failed.join(" ")),
    }
}
