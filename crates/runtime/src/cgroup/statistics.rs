//! Reads a container's resource usage from cgroup v1 and v2.

use std::collections::BTreeMap;
use std::fs;

use super::allowance::Footprint;
use super::group::Cgroup;

/// A container's resource usage and limits. Values that the kernel does not track are 0, `None` or empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// CPU time.
    pub cpu: CpuStatistics,
    /// Memory.
    pub memory: MemoryStatistics,
    /// The current number of processes and threads.
    pub pids: u64,
    /// The limit on processes and threads; `None` if unlimited.
    pub pids_limit: Option<u64>,
    /// Bytes read from and written to block devices.
    pub block_bytes: Vec<BlockStatistic>,
    /// Read and write operations on block devices.
    pub block_operations: Vec<BlockStatistic>,
}

/// CPU usage. Times are in nanoseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CpuStatistics {
    /// Total CPU time.
    pub total: u64,
    /// Time in user mode.
    pub user: u64,
    /// Time in kernel mode.
    pub kernel: u64,
    /// Total time per CPU; only with cgroup v1.
    pub per_cpu: Vec<u64>,
    /// The number of online CPUs.
    pub online: u32,
    /// The number of quota enforcement periods.
    pub periods: u64,
    /// The number of periods in which the container was throttled.
    pub throttled_periods: u64,
    /// The total time for which the container was throttled.
    pub throttled_time: u64,
}

/// Memory usage. Sizes are in bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryStatistics {
    /// Current usage, including the page cache.
    pub usage: u64,
    /// Peak usage; `None` with cgroup v2 before Linux 5.19.
    pub highest_usage: Option<u64>,
    /// `None`: no limit.
    pub limit: Option<u64>,
    /// How often the limit was reached.
    pub failures: u64,
    /// The number of processes that the OOM killer has ended.
    pub oom_kills: u64,
    /// Those processes were killed because the node ran out of memory.
    pub node_ran_out: bool,
    /// All of `memory.stat`, by the kernel's own names.
    pub details: BTreeMap<String, u64>,
}

impl MemoryStatistics {
    /// Returns a value of `memory.stat`, including child groups, by its names with cgroup v1 and v2.
    pub fn detail(&self, v1: &str, v2: &str) -> u64 {
        let value = self.details.get(v1).or_else(|| self.details.get(v2));
        value.copied().unwrap_or(0)
    }

    /// Returns the usage without the inactive page cache.
    pub fn working_set(&self) -> u64 {
        let inactive = self.detail("total_inactive_file", "inactive_file");
        self.usage.saturating_sub(inactive)
    }
}

/// Selects the values of [`Statistics`] to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Full,
    /// Only the total CPU time, the throttled periods, the working set and the OOM kills.
    Brief,
}

/// One I/O counter of a block device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockStatistic {
    /// The device's major number.
    pub major: u64,
    /// The device's minor number.
    pub minor: u64,
    /// `read`, `write`, `discard`, and with cgroup v1 `sync`, `async` and `total`.
    pub operation: String,
    /// Bytes or operations.
    pub value: u64,
}

impl Statistics {
    /// Reads the files of a container's groups.
    pub(crate) fn of(group: &Cgroup) -> Self {
        let files = Files(group);
        let (block_bytes, block_operations) = files.block();
        Self {
            cpu: files.cpu(),
            memory: files.memory(),
            pids: number(files.either("pids", "pids.current", "pids.current")).unwrap_or(0),
            pids_limit: number(files.either("pids", "pids.max", "pids.max")),
            block_bytes,
            block_operations,
        }
    }

    /// Reads the values of [`Detail::Brief`], which takes a third of the files.
    pub(crate) fn brief(group: &Cgroup) -> Self {
        let files = Files(group);
        let text = |controller: &str, v1: &str, v2: &str| {
            files.either(controller, v1, v2).unwrap_or_default()
        };
        let (cpu, memory) = (
            text("cpu", "cpu.stat", "cpu.stat"),
            text("memory", "memory.stat", "memory.stat"),
        );
        let of_v2 = || {
            let microseconds = value_of(&cpu, "usage_usec")
                .or_else(|| value_of(&group.read_v2("cpu.stat")?, "usage_usec"));
            Some(microseconds?.saturating_mul(1000))
        };
        let inactive = |key: &str| Some((key.to_owned(), value_of(&memory, key)?));
        let inactive = inactive("total_inactive_file").or_else(|| inactive("inactive_file"));
        let oom_kills = files.oom_kills();
        let usage = files.either("memory", "memory.usage_in_bytes", "memory.current");
        Self {
            cpu: CpuStatistics {
                total: number(files.v1("cpuacct", "cpuacct.usage"))
                    .or_else(of_v2)
                    .unwrap_or(0),
                periods: value_of(&cpu, "nr_periods").unwrap_or(0),
                throttled_periods: value_of(&cpu, "nr_throttled").unwrap_or(0),
                ..CpuStatistics::default()
            },
            memory: MemoryStatistics {
                usage: number(usage).unwrap_or(0),
                oom_kills,
                node_ran_out: oom_kills > 0 && group.stayed_within_memory_limit(),
                details: inactive.into_iter().collect(),
                ..MemoryStatistics::default()
            },
            ..Self::default()
        }
    }
}

/// Reads v1 hierarchies first: a controller is either in one of them or in the v2 tree.
struct Files<'a>(&'a Cgroup);

impl Files<'_> {
    fn v1(&self, controller: &str, file: &str) -> Option<String> {
        fs::read_to_string(self.0.v1_path(controller)?.join(file)).ok()
    }

    fn either(&self, controller: &str, v1: &str, v2: &str) -> Option<String> {
        self.v1(controller, v1).or_else(|| self.0.read_v2(v2))
    }

    fn cpu(&self) -> CpuStatistics {
        const PER_MICROSECOND: u64 = 1000;
        // This file exists in every v2 tree, even without controllers.
        let all = keys(&self.0.read_v2("cpu.stat").unwrap_or_default());
        let time = |file: &str, key: &str| {
            let microseconds = || {
                all.get(key)
                    .map(|time| time.saturating_mul(PER_MICROSECOND))
            };
            let of_v1 = number(self.v1("cpuacct", file));
            of_v1.or_else(microseconds).unwrap_or(0)
        };
        let per_cpu = self.v1("cpuacct", "cpuacct.usage_percpu");
        let limits = keys(&self.v1("cpu", "cpu.stat").unwrap_or_default());
        let limit = |key: &str| limits.get(key).or_else(|| all.get(key)).copied();
        let throttled = all.get("throttled_usec").map(|time| time * PER_MICROSECOND);
        CpuStatistics {
            total: time("cpuacct.usage", "usage_usec"),
            user: time("cpuacct.usage_user", "user_usec"),
            kernel: time("cpuacct.usage_sys", "system_usec"),
            per_cpu: numbers(&per_cpu.unwrap_or_default()),
            online: online(&fs::read_to_string(ONLINE).unwrap_or_default()),
            periods: limit("nr_periods").unwrap_or(0),
            throttled_periods: limit("nr_throttled").unwrap_or(0),
            throttled_time: limit("throttled_time").or(throttled).unwrap_or(0),
        }
    }

    fn memory(&self) -> MemoryStatistics {
        /// The v1 value for no limit: the largest number, rounded down to whole pages of any size.
        const NO_LIMIT: u64 = i64::MAX as u64 >> 16 << 16;
        let value = |v1: &str, v2: &str| number(self.either("memory", v1, v2));
        let events = || keys(&self.0.read_v2("memory.events").unwrap_or_default());
        let failures = number(self.v1("memory", "memory.failcnt"));
        let oom_kills = self.oom_kills();
        let details = self.either("memory", "memory.stat", "memory.stat");
        MemoryStatistics {
            usage: value("memory.usage_in_bytes", "memory.current").unwrap_or(0),
            highest_usage: value("memory.max_usage_in_bytes", "memory.peak"),
            limit: value("memory.limit_in_bytes", "memory.max").filter(|limit| *limit < NO_LIMIT),
            failures: failures
                .or_else(|| events().get("max").copied())
                .unwrap_or(0),
            oom_kills,
            node_ran_out: oom_kills > 0 && self.0.stayed_within_memory_limit(),
            details: keys(&details.unwrap_or_default()),
        }
    }

    /// Returns `None` if the files are gone. Version 1 does not count the limit's OOM events, and
    /// its peak includes the page cache, so the kernel's log decides if the peak was at the limit.
    fn stayed_within_memory_limit(&self) -> Option<bool> {
        /// The allocation that fails is not part of the peak.
        const MARGIN: u64 = 1 << 20;

        let value = |file| number(self.v1("memory", file));
        Some(match value("memory.max_usage_in_bytes") {
            Some(peak) => {
                peak + MARGIN < value("memory.limit_in_bytes")?
                    || super::oom_log::blames_node(self.0.v1_path("memory")?)
            }
            None => value_of(&self.0.read_v2("memory.events")?, "oom")? == 0,
        })
    }

    fn oom_kills(&self) -> u64 {
        let events = self.either("memory", "memory.oom_control", "memory.events");
        value_of(&events.unwrap_or_default(), "oom_kill").unwrap_or(0)
    }

    fn block(&self) -> (Vec<BlockStatistic>, Vec<BlockStatistic>) {
        let v1 = |file: &str| self.v1("blkio", file).map(|text| block_v1(&text));
        let all = v1("blkio.throttle.io_service_bytes_recursive")
            .zip(v1("blkio.throttle.io_serviced_recursive"));
        all.unwrap_or_else(|| {
            let text = self.0.read_v2("io.stat").unwrap_or_default();
            let keys = |names: [(&str, &str); 3]| block_v2(&text, names);
            (
                keys([
                    ("rbytes", "read"),
                    ("wbytes", "write"),
                    ("dbytes", "discard"),
                ]),
                keys([("rios", "read"), ("wios", "write"), ("dios", "discard")]),
            )
        })
    }
}

/// Lists the online CPUs, such as `0-3,6`.
const ONLINE: &str = "/sys/devices/system/cpu/online";

fn online(list: &str) -> u32 {
    let count = |range: &str| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (u32, u32) = (first.parse().ok()?, last.parse().ok()?);
        Some(last.saturating_sub(first) + 1)
    };
    list.trim().split(',').filter_map(count).sum()
}

/// Parses a number. Returns `None` for `max`.
pub(super) fn number(text: Option<String>) -> Option<u64> {
    text?.trim().parse().ok()
}

fn numbers(text: &str) -> Vec<u64> {
    let words = text.split_whitespace();
    words.filter_map(|word| word.parse().ok()).collect()
}

/// Lines of a name and a number.
fn keys(text: &str) -> BTreeMap<String, u64> {
    let pair = |line: &str| {
        let (name, value) = line.split_once(' ')?;
        Some((name.to_owned(), value.trim().parse().ok()?))
    };
    text.lines().filter_map(pair).collect()
}

/// Returns one number from lines of a name and a number.
pub(super) fn value_of(text: &str, name: &str) -> Option<u64> {
    let value = |line: &str| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok();
    text.lines().find_map(value)
}

fn device(text: &str) -> Option<(u64, u64)> {
    let (major, minor) = text.split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// Parses lines such as `8:0 Read 4096`. The last line is the total of all devices.
fn block_v1(text: &str) -> Vec<BlockStatistic> {
    let statistic = |line: &str| {
        let mut words = line.split(' ');
        let (major, minor) = device(words.next()?)?;
        Some(BlockStatistic {
            major,
            minor,
            operation: words.next()?.to_lowercase(),
            value: words.next()?.parse().ok()?,
        })
    };
    text.lines().filter_map(statistic).collect()
}

/// Parses lines such as `8:0 rbytes=4096 wbytes=0 …`.
fn block_v2(text: &str, names: [(&str, &str); 3]) -> Vec<BlockStatistic> {
    let mut all = Vec::new();
    for line in text.lines() {
        let mut words = line.split(' ');
        let Some((major, minor)) = words.next().and_then(device) else {
            continue;
        };
        for (key, value) in words.filter_map(|word| word.split_once('=')) {
            let operation = names.iter().find(|(name, _)| *name == key);
            if let (Some((_, operation)), Ok(value)) = (operation, value.parse()) {
                all.push(BlockStatistic {
                    major,
                    minor,
                    operation: (*operation).to_owned(),
                    value,
                });
            }
        }
    }
    all
}

impl Cgroup {
    /// Returns the working set and the number of processes, or zeros if the group is gone.
    pub(crate) fn footprint(&self) -> Footprint {
        let processes = Files(self).either("pids", "pids.current", "pids.current");
        Footprint {
            memory: Statistics::brief(self).memory.working_set(),
            processes: number(processes).unwrap_or(0),
        }
    }

    /// Returns the total CPU time, or 0 if the group is gone.
    pub(crate) fn cpu_nanos(&self) -> u64 {
        let of_v2 = || value_of(&self.read_v2("cpu.stat")?, "usage_usec")?.checked_mul(1000);
        let of_v1 = number(Files(self).v1("cpuacct", "cpuacct.usage"));
        of_v1.or_else(of_v2).unwrap_or(0)
    }

    /// Returns whether the group's own memory limit is known not to have invoked the OOM killer.
    pub(crate) fn stayed_within_memory_limit(&self) -> bool {
        Files(self).stayed_within_memory_limit().unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    fn write(directory: &Path, files: &[(&str, &str)]) {
        fs::create_dir_all(directory).unwrap();
        for (name, text) in files {
            fs::write(directory.join(name), text).unwrap();
        }
    }

    fn read(value: u64, operation: &str) -> BlockStatistic {
        BlockStatistic {
            major: 8,
            minor: 16,
            operation: operation.to_owned(),
            value,
        }
    }

    #[test]
    fn cgroup_v1_and_v2_give_the_same_statistics() {
        let root = tempfile::tempdir().unwrap();
        let (unified, v1) = (root.path().join("v2"), root.path().join("v1"));
        let cpu = "usage_usec 3\nuser_usec 2\nsystem_usec 1\nnr_periods 9\nnr_throttled 8\nthrottled_usec 7\n";
        write(
            &unified,
            &[
                ("cpu.stat", cpu),
                ("memory.current", "4096\n"),
                ("memory.peak", "8192\n"),
                ("memory.max", "max\n"),
                ("memory.events", "low 0\nmax 5\noom 1\noom_kill 2\n"),
                ("memory.stat", "anon 12\nfile 34\ninactive_file 30\n"),
                ("pids.current", "3\n"),
                ("pids.max", "77\n"),
                (
                    "io.stat",
                    "8:16 rbytes=10 wbytes=20 rios=1 wios=2 dbytes=0 dios=0\n",
                ),
            ],
        );
        write(
            &v1,
            &[
                ("cpuacct.usage", "3000\n"),
                ("cpuacct.usage_user", "2000\n"),
                ("cpuacct.usage_sys", "1000\n"),
                ("cpuacct.usage_percpu", "1000 2000 \n"),
                (
                    "cpu.stat",
                    "nr_periods 9\nnr_throttled 8\nthrottled_time 7000\n",
                ),
                ("memory.usage_in_bytes", "4096\n"),
                ("memory.max_usage_in_bytes", "8192\n"),
                ("memory.limit_in_bytes", "9223372036854771712\n"),
                ("memory.failcnt", "5\n"),
                (
                    "memory.oom_control",
                    "oom_kill_disable 0\nunder_oom 0\noom_kill 2\n",
                ),
                ("memory.stat", "anon 12\nfile 34\ninactive_file 30\n"),
                ("pids.current", "3\n"),
                ("pids.max", "77\n"),
                (
                    "blkio.throttle.io_service_bytes_recursive",
                    "8:16 Read 10\n8:16 Write 20\n8:16 Discard 0\nTotal 30\n",
                ),
                (
                    "blkio.throttle.io_serviced_recursive",
                    "8:16 Read 1\n8:16 Write 2\n8:16 Discard 0\nTotal 3\n",
                ),
            ],
        );
        let unified = Cgroup {
            v2: Some(unified),
            v1: Vec::new(),
        };
        let names = "cpu,cpuacct,memory,pids,blkio".to_owned();
        let v1 = Cgroup {
            v2: None,
            v1: vec![(names, v1)],
        };
        let (mut of_v1, of_v2) = (Statistics::of(&v1), Statistics::of(&unified));
        for read in [
            &Statistics::brief(&v1),
            &Statistics::brief(&unified),
            &of_v2,
        ] {
            let (cpu, memory) = (&read.cpu, &read.memory);
            assert_eq!(
                (cpu.total, cpu.periods, cpu.throttled_periods),
                (3000, 9, 8)
            );
            assert_eq!((memory.working_set(), memory.oom_kills), (4066, 2));
        }
        assert_eq!(std::mem::take(&mut of_v1.cpu.per_cpu), [1000, 2000]);
        // Only the second group's own limit has invoked the OOM killer.
        assert!(std::mem::take(&mut of_v1.memory.node_ran_out));
        assert_eq!(of_v1, of_v2);
        assert_eq!(of_v2.cpu.total, 3000);
        assert_eq!(of_v2.cpu.throttled_time, 7000);
        assert!(of_v2.cpu.online > 0);
        assert_eq!((of_v2.pids, of_v2.pids_limit), (3, Some(77)));
        let memory = &of_v2.memory;
        assert_eq!(
            (memory.usage, memory.limit, memory.failures),
            (4096, None, 5)
        );
        assert_eq!(
            (memory.highest_usage, memory.details["file"]),
            (Some(8192), 34)
        );
        let bytes = [read(10, "read"), read(20, "write"), read(0, "discard")];
        assert_eq!(of_v2.block_bytes, bytes);
        assert_eq!(of_v2.block_operations[1], read(2, "write"));
    }

    #[test]
    fn online_cpus_are_counted_from_the_kernel_cpu_list() {
        assert_eq!(online("0-3,6\n"), 5);
        assert_eq!(online("0\n"), 1);
        assert_eq!(online(""), 0);
    }
}
