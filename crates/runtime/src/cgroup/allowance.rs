//! The memory and process IDs that the cgroups above the containers allow them together.
//!
//! The daemon's own cgroup does not count: under systemd, the containers are outside of its unit.

use std::fs;
use std::path::{Path, PathBuf};

use super::host::CgroupHost;
use super::statistics::{number, value_of};

/// An amount of the resources without which no container can run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// In bytes.
    pub memory: u64,
    /// The number of processes and threads.
    pub processes: u64,
}

/// What all containers may use together, and how much of it is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allowance {
    pub limit: Footprint,
    /// The page cache counts as free.
    pub free: Footprint,
}

impl CgroupHost {
    /// Lowers the allowance of the `machine` to that of the tightest group above the containers.
    pub(crate) fn restrict(&self, machine: Allowance) -> Allowance {
        let Allowance {
            mut limit,
            mut free,
        } = machine;

        for (max, used) in self.enclosing("memory").iter().filter_map(|g| memory(g)) {
            limit.memory = limit.memory.min(max);
            free.memory = free.memory.min(max.saturating_sub(used));
        }
        for (max, used) in self.enclosing("pids").iter().filter_map(|g| processes(g)) {
            limit.processes = limit.processes.min(max);
            free.processes = free.processes.min(max.saturating_sub(used));
        }
        Allowance { limit, free }
    }

    /// Returns the containers' parent group and its visible ancestors. Inside a container, even
    /// the root has limits.
    fn enclosing(&self, controller: &str) -> Vec<PathBuf> {
        let v2 = self.v2.as_ref().map(|(root, _)| root);
        let Some(root) = self.v1.get(controller).or(v2) else {
            return Vec::new();
        };
        let groups = Path::new(&self.parent).ancestors();
        groups.map(|group| root.join(group)).collect()
    }
}

/// Returns a group's memory limit, and its usage without the page cache.
fn memory(group: &Path) -> Option<(u64, u64)> {
    let read = |file: &str| fs::read_to_string(group.join(file)).ok();
    let details = read("memory.stat")?;

    // Version 1 also shows the limits of ancestors that are not visible. Above `memory.high`,
    // processes are throttled almost to a halt.
    let limits = [
        value_of(&details, "hierarchical_memory_limit"),
        number(read("memory.max")),
        number(read("memory.high")),
    ];
    let limit = limits.into_iter().flatten().min()?;

    let usage = number(read("memory.usage_in_bytes").or_else(|| read("memory.current")))?;
    let cached = |key: &str| {
        let with_children = value_of(&details, &format!("total_{key}"));
        with_children.or_else(|| value_of(&details, key))
    };
    let cache = cached("active_file").unwrap_or(0) + cached("inactive_file").unwrap_or(0);
    Some((limit, usage.saturating_sub(cache)))
}

/// Returns a group's limit for processes, and their number.
fn processes(group: &Path) -> Option<(u64, u64)> {
    let read = |file: &str| number(fs::read_to_string(group.join(file)).ok());
    Some((read("pids.max")?, read("pids.current")?))
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    const fn footprint(memory: u64, processes: u64) -> Footprint {
        Footprint { memory, processes }
    }

    const MACHINE: Allowance = Allowance {
        limit: footprint(9000, 900),
        free: footprint(8000, 800),
    };

    fn restricted(is_v1: bool, files: &[(&str, &str)]) -> Allowance {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }

        let mut host = CgroupHost {
            parent: "shoal".to_owned(),
            owns_parent: false,
            v2: Some((root.path().to_owned(), Vec::new())),
            v1: HashMap::new(),
            programs: HashMap::new(),
        };
        if is_v1 {
            let trees = ["memory", "pids"].map(|name| (name.to_owned(), root.path().join(name)));
            host.v1.extend(trees);
        }
        host.restrict(MACHINE)
    }

    #[test]
    fn the_tightest_group_above_the_containers_counts_but_not_the_daemons_unit() {
        let files = [
            ("memory.max", "4000\n"),
            ("memory.current", "3500\n"),
            ("memory.stat", "active_file 100\ninactive_file 200\n"),
            ("pids.max", "max\n"),
            ("pids.current", "70\n"),
            ("shoal/memory.max", "max\n"),
            ("shoal/memory.high", "3000\n"),
            ("shoal/memory.current", "1000\n"),
            ("shoal/memory.stat", ""),
            ("shoal/pids.max", "100\n"),
            ("shoal/pids.current", "30\n"),
            ("system.slice/pids.max", "10\n"),
            ("system.slice/pids.current", "5\n"),
        ];
        let expected = Allowance {
            limit: footprint(3000, 100),
            free: footprint(800, 70),
        };

        assert_eq!(restricted(false, &files), expected);
        assert_eq!(restricted(false, &[]), MACHINE);
    }

    #[test]
    fn version_1_shows_the_limit_of_a_hidden_ancestor() {
        let details = "active_file 1\nhierarchical_memory_limit 2000\ntotal_active_file 500\n";
        let files = [
            ("memory/memory.stat", details),
            ("memory/memory.usage_in_bytes", "1500\n"),
            ("pids/pids.max", "50\n"),
            ("pids/pids.current", "60\n"),
        ];
        let expected = Allowance {
            limit: footprint(2000, 50),
            free: footprint(1000, 0),
        };

        assert_eq!(restricted(true, &files), expected);
    }
}
