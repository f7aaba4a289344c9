//! Processes of the machine, as /proc shows them.

use std::fs;

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// Returns the PIDs of the processes whose command line satisfies `wanted`.
pub(crate) fn processes(wanted: impl Fn(&[String]) -> bool) -> Vec<u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| {
            let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
            let cmdline = fs::read(entry.path().join("cmdline")).ok()?;
            let cmdline: Vec<String> = cmdline
                .split(|byte| *byte == 0)
                .map(|arg| String::from_utf8_lossy(arg).into_owned())
                .collect();
            wanted(&cmdline).then_some(pid)
        })
        .collect()
}

/// Returns the parent's PID, which is the fourth field in `proc_pid_stat`(5).
pub(crate) fn parent_of(pid: u32) -> u32 {
    stat_fields(pid)
        .get(1)
        .and_then(|ppid| ppid.parse().ok())
        .unwrap_or(0)
}

/// Returns whether a thread with this name is running, or waits for a CPU or a disk.
pub(crate) fn is_thread_busy(pid: u32, name: &str) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task"))
        .into_iter()
        .flatten()
        .flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("stat")).ok())
        .any(|stat| {
            stat.split_once(&format!("({name}) "))
                .is_some_and(|(_, state)| state.starts_with(['R', 'D']))
        })
}

/// Returns whether the process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    stat_fields(pid)
        .first()
        .is_some_and(|state| !["Z", "X"].contains(&state.as_str()))
}

/// Returns the start time in clock ticks since boot. It distinguishes processes that reuse a PID.
pub fn start_time(pid: u32) -> Option<u64> {
    stat_fields(pid).get(19)?.parse().ok()
}

fn stat_fields(pid: u32) -> Vec<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let after_name = stat.rsplit_once(") ").map_or("", |(_, rest)| rest);
    after_name.split_whitespace().map(str::to_owned).collect()
}

/// Sends a signal. Does nothing if the process has exited.
pub fn send(pid: u32, signal: Signal) {
    if let Ok(pid) = i32::try_from(pid)
        && pid > 0
    {
        let _ = kill(Pid::from_raw(pid), signal);
    }
}
