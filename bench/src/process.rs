//! Reads process information from `/proc` in the outermost PID namespace.

use std::{collections::BTreeSet, fs, io, path::PathBuf, time::Duration};

use anyhow::{Context, Result};
use nix::{time::clock_getcpuclockid, unistd::Pid};

/// One process's `/proc` directory.
fn proc(pid: u32, file: &str) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/{file}"))
}

/// Returns all PIDs.
fn all() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Returns the processes in the PID namespace of `init`, excluding nested namespaces and `init` itself.
pub(crate) fn in_namespace_of(init: u32) -> Result<Vec<u32>> {
    in_namespaces_of(&[init])
}

/// Like [`in_namespace_of`], for several namespaces.
pub(crate) fn in_namespaces_of(inits: &[u32]) -> Result<Vec<u32>> {
    let namespace = |pid: &u32| fs::read_link(proc(*pid, "ns/pid"));
    let wanted: io::Result<Vec<_>> = inits.iter().map(namespace).collect();
    let wanted = wanted.context("the sandbox is not running")?;
    Ok(all()
        .filter(|pid| !inits.contains(pid))
        .filter(|pid| namespace(pid).is_ok_and(|found| wanted.contains(&found)))
        .collect())
}

/// Returns the first child of `pid`, once it has one.
pub(crate) fn first_child(pid: u32) -> Option<u32> {
    let children = fs::read_to_string(proc(pid, &format!("task/{pid}/children"))).ok()?;
    children.split_whitespace().next()?.parse().ok()
}

/// Returns the PIDs, as seen in `init`'s namespace, of all processes in it and in nested namespaces.
pub(crate) fn inner_pids(init: u32) -> BTreeSet<u32> {
    all()
        .filter_map(|pid| {
            let status = fs::read_to_string(proc(pid, "status")).ok()?;
            let inner = namespace_pids(&status).nth(1)?;
            descends_from(pid, init).then_some(inner)
        })
        .collect()
}

/// Translates the PID `inner` from `init`'s namespace to the outermost namespace.
pub(crate) fn outer_pid(init: u32, inner: u32) -> Option<u32> {
    all().find(|pid| {
        let Ok(status) = fs::read_to_string(proc(*pid, "status")) else {
            return false;
        };
        // Outermost first (proc_pid_status(5)); the sandbox is the second level.
        namespace_pids(&status).nth(1) == Some(inner) && descends_from(*pid, init)
    })
}

fn namespace_pids(status: &str) -> impl Iterator<Item = u32> {
    let line = status.lines().find_map(|line| line.strip_prefix("NSpid:"));
    line.into_iter()
        .flat_map(str::split_whitespace)
        .filter_map(|pid| pid.parse().ok())
}

fn descends_from(pid: u32, ancestor: u32) -> bool {
    let mut at = pid;
    while at > 1 {
        if at == ancestor {
            return true;
        }
        let Ok(status) = fs::read_to_string(proc(at, "status")) else {
            return false;
        };
        let parent = status.lines().find_map(|line| line.strip_prefix("PPid:"));
        at = parent.and_then(|pid| pid.trim().parse().ok()).unwrap_or(0);
    }
    false
}

/// Returns the CPU time of a process.
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(proc(pid, "stat")).with_context(|| format!("{pid} runs"))?;
    ticks(&stat)
        .map(|ticks| Duration::from_millis(ticks * 10))
        .context("CPU time")
}

/// Parses user and system time (fields 14 and 15 of proc_pid_stat(5)). The unit is `USER_HZ`, which is always 1/100 s.
fn ticks(stat: &str) -> Option<u64> {
    // The second field, in parentheses, can contain any character.
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

/// Returns the CPU time of the exited children that these processes have waited for.
pub(crate) fn children_time(pids: &[u32]) -> Duration {
    let ticks = pids.iter().filter_map(|pid| {
        let stat = fs::read_to_string(proc(*pid, "stat")).ok()?;
        let fields = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
        fields
            .map(|field| field.parse::<u64>().ok())
            .sum::<Option<u64>>()
    });
    Duration::from_millis(ticks.sum::<u64>() * 10)
}

/// Returns the total CPU time of these processes. A process that has exited counts as zero.
pub(crate) fn cpu_time_of(pids: &[u32]) -> Duration {
    pids.iter().filter_map(|pid| cpu_time(*pid).ok()).sum()
}

/// Like [`cpu_time_of`], with the scheduler's resolution.
pub(crate) fn exact_time(pids: &[u32]) -> Duration {
    let times = pids.iter().filter_map(|pid| {
        let clock = clock_getcpuclockid(Pid::from_raw(i32::try_from(*pid).ok()?));
        clock.ok()?.now().ok()
    });
    times.map(Duration::from).sum()
}

/// Returns the CPU time of the running threads of these processes, with the scheduler's resolution.
pub(crate) fn thread_time(pids: &[u32]) -> Duration {
    let threads = pids
        .iter()
        .filter_map(|pid| fs::read_dir(proc(*pid, "task")).ok());
    let times = threads.flatten().flatten().filter_map(|thread| {
        let statistics = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        statistics.split(' ').next()?.parse().ok()
    });
    times.map(Duration::from_nanos).sum()
}

/// Returns the MiB that these processes, and the children that they have waited for, have read.
pub(crate) fn read_mebibytes(pids: &[u32]) -> f64 {
    io_counter(pids, "rchar: ")
}

/// Like [`read_mebibytes`], for writes to files on a disk.
pub(crate) fn written_mebibytes(pids: &[u32]) -> f64 {
    io_counter(pids, "write_bytes: ")
}

fn io_counter(pids: &[u32], counter: &str) -> f64 {
    let bytes = pids.iter().filter_map(|pid| {
        let counters = fs::read_to_string(proc(*pid, "io")).ok()?;
        let count = counters.lines().find_map(|line| line.strip_prefix(counter));
        count?.parse::<f64>().ok()
    });
    bytes.sum::<f64>() / f64::from(1 << 20)
}

/// Returns the descendants of `init` whose first argument starts with `prefix`.
pub(crate) fn with_argument(init: u32, prefix: &str) -> Vec<u32> {
    let matches = |pid: &u32| {
        let line = fs::read_to_string(proc(*pid, "cmdline")).unwrap_or_default();
        let first = line.split('\0').nth(1);
        first.is_some_and(|first| first.starts_with(prefix)) && descends_from(*pid, init)
    };
    all().filter(matches).collect()
}

/// The total memory of a set of processes, in MiB.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Memory {
    /// Counts a shared page once per process.
    pub(crate) rss: f64,
    /// Divides a shared page among the processes that map it.
    pub(crate) pss: f64,
    /// The part of `pss` that no file backs: heaps and stacks.
    pub(crate) anonymous: f64,
}

/// A process that exits during the measurement counts as zero.
pub(crate) fn memory(pids: &[u32]) -> Memory {
    pids.iter().fold(Memory::default(), |sum, pid| {
        let rollup = fs::read_to_string(proc(*pid, "smaps_rollup")).unwrap_or_default();
        Memory {
            rss: sum.rss + mebibytes(&rollup, "Rss:"),
            pss: sum.pss + mebibytes(&rollup, "Pss:"),
            anonymous: sum.anonymous + mebibytes(&rollup, "Pss_Anon:"),
        }
    })
}

/// Returns the highest RSS that a process has had, in MiB, or zero if it has exited.
pub(crate) fn peak_rss(pid: u32) -> f64 {
    let status = fs::read_to_string(proc(pid, "status")).unwrap_or_default();
    mebibytes(&status, "VmHWM:")
}

fn mebibytes(rollup: &str, name: &str) -> f64 {
    let line = rollup.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| {
        line.trim()
            .trim_end_matches("kB")
            .trim()
            .parse::<f64>()
            .ok()
    });
    kib.unwrap_or(0.0) / 1024.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_pids_are_read_outermost_first() {
        let status = "Name:\tsleep\nPPid:\t1\nNSpid:\t1234\t56\t1\nThreads:\t1\n";
        assert_eq!(namespace_pids(status).collect::<Vec<_>>(), [1234, 56, 1]);
        assert_eq!(namespace_pids("Name:\tx\n").count(), 0);
    }

    #[test]
    fn cpu_time_is_that_of_user_and_system() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 9 9 20 0 1 0 100 1 1";
        assert_eq!(ticks(stat), Some(300));
        assert!(cpu_time(std::process::id()).is_ok());
        assert!(cpu_time(u32::MAX).is_err());
    }

    #[test]
    fn own_memory_is_seen_and_a_process_that_is_gone_counts_nothing() {
        let own = memory(&[std::process::id()]);
        assert!(own.rss >= own.pss && own.pss > 0.0, "{own:?}");
        assert_eq!(memory(&[u32::MAX]), Memory::default());
    }

    #[test]
    fn own_process_descends_from_its_parent() {
        let parent = std::os::unix::process::parent_id();
        assert!(descends_from(std::process::id(), parent));
        assert!(!descends_from(parent, std::process::id()));
    }
}
