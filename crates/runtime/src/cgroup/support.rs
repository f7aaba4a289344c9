//! Detects which resource limits the kernel supports.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::host::visible_mounts;

/// Which limits of containers have an effect on this machine.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LimitSupport {
    pub memory: bool,
    pub swap: bool,
    /// The CPU quota and its period.
    pub cpu_quota: bool,
    pub cpu_shares: bool,
    pub cpuset: bool,
    pub pids: bool,
    pub swappiness: bool,
    pub oom_control: bool,
    /// The weight of a container's reads and writes.
    pub block_weight: bool,
    /// The rate of a container's reads and writes.
    pub block_throttle: bool,
}

impl LimitSupport {
    /// Inspects this machine's cgroup trees. If none is readable, no limit is supported.
    pub fn of_kernel() -> Self {
        let mounts = fs::read("/proc/self/mountinfo").unwrap_or_default();
        let (v2, v1) = visible_mounts(&mounts);
        Self::of_trees(v2.as_deref(), &v1)
    }

    fn of_trees(v2: Option<&Path>, v1: &HashMap<String, PathBuf>) -> Self {
        let controllers = v2
            .and_then(|root| fs::read_to_string(root.join("cgroup.controllers")).ok())
            .unwrap_or_default();
        let in_v2 = |name: &str| controllers.split_whitespace().any(|known| known == name);
        let in_v1 =
            |name: &str, file: &str| v1.get(name).is_some_and(|root| root.join(file).exists());
        // The root of the tree has no limit files.
        let is_below_root = |root: Option<&Path>, file: &str| {
            let groups = root.and_then(|root| fs::read_dir(root).ok());
            let mut groups = groups.into_iter().flatten().flatten();
            groups.any(|group| group.path().join(file).exists())
        };
        let is_below = |file: &str| is_below_root(v2, file);
        let blkio = v1.get("blkio").map(PathBuf::as_path);
        Self {
            memory: in_v2("memory") || in_v1("memory", "memory.limit_in_bytes"),
            swap: in_v2("memory") && is_below("memory.swap.max")
                || in_v1("memory", "memory.memsw.limit_in_bytes"),
            cpu_quota: in_v2("cpu") && is_below("cpu.max") || in_v1("cpu", "cpu.cfs_quota_us"),
            cpu_shares: in_v2("cpu") || in_v1("cpu", "cpu.shares"),
            cpuset: in_v2("cpuset") || in_v1("cpuset", "cpuset.cpus"),
            // The root of a v1 hierarchy has no limit of its own.
            pids: in_v2("pids") || v1.contains_key("pids"),
            swappiness: in_v1("memory", "memory.swappiness"),
            oom_control: in_v1("memory", "memory.oom_control"),
            block_weight: in_v2("io") && (is_below("io.bfq.weight") || is_below("io.weight"))
                || is_below_root(blkio, "blkio.weight")
                || is_below_root(blkio, "blkio.bfq.weight"),
            block_throttle: in_v2("io") || in_v1("blkio", "blkio.throttle.read_bps_device"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_detects_supported_resource_limits_from_cgroup_files() {
        let root = tempfile::tempdir().unwrap();
        let (unified, memory) = (root.path().join("unified"), root.path().join("memory"));
        for path in [unified.join("a"), memory.clone()] {
            fs::create_dir_all(path).unwrap();
        }
        let write = |path: PathBuf, text: &str| fs::write(path, text).unwrap();
        write(unified.join("cgroup.controllers"), "cpu pids\n");
        write(unified.join("a/cpu.max"), "max 100000\n");
        write(memory.join("memory.limit_in_bytes"), "1\n");
        let v1 = HashMap::from([("memory".to_owned(), memory.clone())]);
        let is = LimitSupport::of_trees(Some(&unified), &v1);
        let wanted = LimitSupport {
            memory: true,
            cpu_quota: true,
            cpu_shares: true,
            pids: true,
            ..LimitSupport::default()
        };
        assert_eq!(is, wanted);
        write(memory.join("memory.memsw.limit_in_bytes"), "1\n");
        assert!(LimitSupport::of_trees(None, &v1).swap);
        assert_eq!(
            LimitSupport::of_trees(None, &HashMap::new()),
            LimitSupport::default()
        );
    }
}
