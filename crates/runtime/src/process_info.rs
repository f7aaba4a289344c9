//! Identifies processes and reads their status through `/proc`.

use std::fs;
use std::io::{self, Read};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::LazyLock;

use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::sys::process::pidfd_exit_status;

/// When a process was started, in clock ticks since boot (field 22 of `proc_pid_stat(5)`).
pub(crate) fn start_time(pid: u32) -> Option<u64> {
    stat_field(pid, 22)
}

/// Returns the PID of a process's parent (field 4 of `proc_pid_stat(5)`).
pub(crate) fn parent(pid: u32) -> Option<u32> {
    stat_field(pid, 4)
}

/// Returns the wait status of a zombie process, from fields 3, 22 and 52 of its `stat` file. Before Linux 5.17, this is the
/// status of its first thread.
fn zombie_status(pid: u32, started: u64) -> Option<i32> {
    let stat = stat(pid)?;
    let is_it = field(&stat, 3) == Some('Z') && field(&stat, 22) == Some(started);
    field(&stat, 52).filter(|_| is_it)
}

/// Returns field `number` of `proc_pid_stat(5)`. The field must come after the name.
pub(crate) fn stat_field<T: std::str::FromStr>(pid: u32, number: usize) -> Option<T> {
    field(&stat(pid)?, number)
}

fn stat(pid: u32) -> Option<String> {
    // The line has 52 fields of at most 21 bytes and a short name, and the kernel returns it in one read.
    let mut line = [0; 2048];
    let mut file = fs::File::open(format!("/proc/{pid}/stat")).ok()?;
    let length = file.read(&mut line).ok()?;
    Some(String::from_utf8_lossy(&line[..length]).into_owned())
}

pub(crate) fn field<T: std::str::FromStr>(stat: &str, number: usize) -> Option<T> {
    // The name, field 2, is in parentheses and may contain anything, parentheses and spaces too.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut fields = fields.split_ascii_whitespace();
    fields.nth(number - 3)?.parse().ok()
}

/// Returns the boot id, which changes with each boot (random(4)).
pub fn boot_id() -> String {
    static ID: LazyLock<String> = LazyLock::new(|| {
        let text = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        text.trim().to_owned()
    });
    ID.clone()
}

/// Opens a pidfd of a recorded process, unless it is gone or its pid was reused.
pub(crate) fn process_of(pid: u32, started: u64, boot: &str) -> io::Result<Option<OwnedFd>> {
    if boot != boot_id() {
        return Ok(None);
    }
    // Check the start time after opening the pidfd, so that a reused PID is detected.
    Ok(open(pid)?.filter(|_| start_time(pid) == Some(started)))
}

/// Opens a pidfd, unless no process has this PID.
pub(crate) fn open(pid: u32) -> io::Result<Option<OwnedFd>> {
    let Some(number) = i32::try_from(pid).ok().and_then(Pid::from_raw) else {
        return Ok(None);
    };
    match pidfd_open(number, PidfdFlags::empty()) {
        Err(rustix::io::Errno::SRCH) => Ok(None),
        opened => Ok(Some(opened?)),
    }
}

/// Returns the exit status of a process that is not a child of this one. Kernels before 6.15 discard the status when the
/// process is reaped.
pub(crate) fn status_of_other(pid: u32, start_time: u64, pidfd: &OwnedFd) -> Option<i32> {
    zombie_status(pid, start_time).or_else(|| pidfd_exit_status(pidfd.as_fd()))
}

/// Converts a waitpid(2) status to an exit code.
pub(crate) fn code_of_wait_status(status: i32) -> i32 {
    let signal = status & 0x7f;
    if signal == 0 {
        status >> 8 & 0xff
    } else {
        128 + signal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waitpid_status_is_converted_to_an_exit_code() {
        assert_eq!(code_of_wait_status(0x2a00), 42);
        assert_eq!(code_of_wait_status(9), 137);
        assert_eq!(code_of_wait_status(0x8b), 139);
    }
}
