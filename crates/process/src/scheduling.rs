//! A helper's requests to the kernel's scheduler.

use std::{io, time::Duration};

use nix::{errno::Errno, libc};

/// Sets the time slice of the calling thread and its future threads (`sched_setattr(2)`).
///
/// A thread with a shorter slice runs sooner after it wakes, but gets no larger share of the CPU.
/// Linux ignores the request before version 6.12.
pub fn set_time_slice(slice: Duration) -> io::Result<()> {
    let mut attributes = attributes()?;
    attributes.sched_runtime = u64::try_from(slice.as_nanos()).map_err(io::Error::other)?;

    #[expect(unsafe_code, reason = "no dependency wraps this system call")]
    // SAFETY: the kernel only reads the struct, whose size it has stored in the first field.
    let result = unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) };
    Errno::result(result)?;
    Ok(())
}

#[expect(unsafe_code, reason = "no dependency wraps this system call")]
fn attributes() -> io::Result<libc::sched_attr> {
    // SAFETY: all fields are integers.
    let mut attributes: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of_val(&attributes);

    // SAFETY: the kernel writes at most `size` bytes.
    let result = unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut attributes, size, 0) };
    Errno::result(result)?;
    Ok(attributes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_threads_inherit_the_slice_and_keep_their_priority() {
        let before = attributes().unwrap();
        set_time_slice(Duration::from_micros(250)).unwrap();

        let after = std::thread::spawn(attributes).join().unwrap().unwrap();
        assert_eq!(after.sched_nice, before.sched_nice);
        // An older kernel reports no slice.
        assert!(before.sched_runtime == 0 || after.sched_runtime == 250_000);
    }
}
