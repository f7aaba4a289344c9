//! The CPU and memory usage of the whole machine, from `/proc`.

use std::fs;

/// The cumulative usage of the machine. Times are in nanoseconds and sizes in bytes. Unreadable values are 0.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Machine {
    /// The time of all CPUs, including idle time.
    pub total_time: u64,
    pub busy_time: u64,
    pub user_time: u64,
    pub memory_total: u64,
    /// The memory that is not available to new processes.
    pub memory_used: u64,
    pub memory_free: u64,
    /// The load average over one minute.
    pub load: f32,
}

impl Machine {
    pub fn read() -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let files = ["/proc/stat", "/proc/meminfo", "/proc/loadavg"];
        let [stat, meminfo, loadavg] = files.map(read);
        Self::parse(&stat, &meminfo, &loadavg)
    }

    fn parse(stat: &str, meminfo: &str, loadavg: &str) -> Self {
        // The first line counts hundredths of a second (proc_stat(5)). Its later columns are left out.
        const TICK: u64 = 10_000_000;
        let mut columns = stat
            .lines()
            .next()
            .unwrap_or_default()
            .split_whitespace()
            .skip(1);
        let times: [u64; 7] = std::array::from_fn(|_| {
            let ticks = columns.next().and_then(|ticks| ticks.parse::<u64>().ok());
            ticks.unwrap_or(0) * TICK
        });
        let [user, nice, system, idle, iowait, irq, softirq] = times;
        let busy_time = user + nice + system + irq + softirq;
        let bytes = |key: &str| {
            let line = meminfo.lines().find_map(|line| line.strip_prefix(key));
            let number = line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok());
            number.unwrap_or(0) * 1024
        };
        let load = loadavg.split(' ').next().and_then(|load| load.parse().ok());
        Self {
            total_time: busy_time + idle + iowait,
            busy_time,
            user_time: user + nice,
            memory_total: bytes("MemTotal:"),
            memory_used: bytes("MemTotal:").saturating_sub(bytes("MemAvailable:")),
            memory_free: bytes("MemFree:"),
            load: load.unwrap_or(0.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_parsed() {
        let machine = Machine::parse(
            "cpu  1 2 3 4 5 6 7 100 100 100\ncpu0 9\n",
            "MemTotal:       8 kB\nMemFree: 1 kB\nMemAvailable: 3 kB\n",
            "1.50 0.40 0.10 2/300 4242\n",
        );
        let expected = Machine {
            total_time: 280_000_000,
            busy_time: 190_000_000,
            user_time: 30_000_000,
            memory_total: 8192,
            memory_used: 5120,
            memory_free: 1024,
            load: 1.5,
        };
        assert_eq!(machine, expected);
    }
}
