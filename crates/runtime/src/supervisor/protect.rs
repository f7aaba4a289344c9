//! Prevents containers from overwriting the supervisor's executable (CVE-2019-5736).
//!
//! A container's process runs the supervisor's executable until it executes its command, and a built-in init does so
//! permanently. So `/proc/1/exe`, or a command of `/proc/self/exe`, leads to the host's executable. The supervisor
//! therefore runs from an unwritable clone: a detached read-only mount of the same file, or a sealed copy in memory.

use std::ffi::{CString, OsString};
use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use rustix::fs::{MemfdFlags, SealFlags, StatVfsMountFlags, Timespec, Timestamps};
use rustix::mount::{OpenTreeFlags, open_tree};

use crate::sys::mount::{CLONE, MountAttributes, RDONLY, set_attributes};
use crate::sys::process;

/// The path of this process's executable.
const OWN: &str = "/proc/self/exe";

/// Re-executes this process from a protected clone. Returns only if it already runs from one, or on failure. Call it
/// before opening any descriptor that must not be inherited.
pub(crate) fn ensure() -> io::Result<()> {
    let own = fs::File::open(OWN)?;
    if is_protected(&own) {
        return Ok(());
    }
    drop(own);
    let args: Vec<CString> = std::env::args_os()
        .map(c_string)
        .collect::<Result<_, _>>()?;
    Err(execute(Path::new(OWN), &args, || {}))
}

/// Calls `last`, then executes a file from a protected clone with the current environment. Returns only on
/// failure.
pub(super) fn execute(exe: &Path, args: &[CString], last: impl FnOnce()) -> io::Error {
    let env = std::env::vars_os().map(|(key, value)| {
        let mut entry = key;
        entry.push("=");
        entry.push(value);
        c_string(entry)
    });
    let prepared = env.collect::<Result<Vec<_>, _>>();
    match prepared.and_then(|env| Ok((env, clone(exe)?))) {
        Ok((env, file)) => {
            last();
            process::execute(file.as_fd(), args, &env)
        }
        Err(error) => error,
    }
}

/// Names the process after its first argument. A process executed through a descriptor may be named after the descriptor's
/// number.
pub(super) fn restore_name() {
    let first = std::env::args_os().next().unwrap_or_default();
    if let Some(name) = Path::new(&first).file_name()
        && let Ok(name) = c_string(name.to_owned())
    {
        // The name is only for display.
        let _ = rustix::thread::set_name(&name);
    }
}

fn c_string(text: OsString) -> io::Result<CString> {
    Ok(CString::new(text.into_vec())?)
}

/// Whether the file is on a read-only mount or is sealed.
fn is_protected(file: &fs::File) -> bool {
    let read_only = rustix::fs::fstatvfs(file)
        .is_ok_and(|status| status.f_flag.contains(StatVfsMountFlags::RDONLY));
    let sealed = rustix::fs::fcntl_get_seals(file).is_ok_and(|seals| seals.contains(SEALS));
    read_only || sealed
}

const SEALS: SealFlags = SealFlags::SEAL
    .union(SealFlags::SHRINK)
    .union(SealFlags::GROW)
    .union(SealFlags::WRITE);

fn clone(exe: &Path) -> io::Result<OwnedFd> {
    let file = fs::File::open(exe)?;
    read_only_mount(&file).or_else(|_| sealed_copy(&file))
}

/// Shares the file's pages, so it costs no memory. Fails if the file's mount is in another mount namespace.
fn read_only_mount(file: &fs::File) -> io::Result<OwnedFd> {
    let flags = CLONE | OpenTreeFlags::AT_EMPTY_PATH;
    let tree = open_tree(file.as_fd(), "", flags)?;
    let attributes = MountAttributes::new(RDONLY, libc::MS_PRIVATE);
    set_attributes(tree.as_fd(), attributes, false)?;
    Ok(tree)
}

/// Creates a sealed copy with the file's timestamps, which identify the build.
fn sealed_copy(file: &fs::File) -> io::Result<OwnedFd> {
    let flags = MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC;
    let copy = rustix::fs::memfd_create("supervisor", flags | MemfdFlags::EXEC)
        // Before Linux 6.3 this flag does not exist, and every memfd is executable.
        .or_else(|_| rustix::fs::memfd_create("supervisor", flags))?;
    let mut copy = fs::File::from(copy);
    io::copy(&mut &*file, &mut copy)?;
    let modified = rustix::fs::fstat(file)?;
    let time = Timespec {
        tv_sec: modified.st_mtime,
        tv_nsec: modified.st_mtime_nsec.try_into().unwrap_or(0),
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    rustix::fs::futimens(&copy, &times)?;
    rustix::fs::fcntl_add_seals(&copy, SEALS)?;
    Ok(copy.into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    #[ignore = "needs root"]
    fn a_protected_copy_of_an_executable_cannot_be_modified() {
        let mut file = tempfile::NamedTempFile::new().expect("a file");
        file.write_all(b"#!/bin/sh\n").expect("writes");
        let original = fs::File::open(file.path()).expect("opens");
        assert!(!is_protected(&original));
        for clone in [read_only_mount(&original), sealed_copy(&original)] {
            let clone = clone.expect("a clone");
            let name = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&clone));
            let readable = fs::File::open(&name).expect("can be read");
            assert!(is_protected(&readable));
            assert_eq!(fs::read(&name).expect("can be read"), b"#!/bin/sh\n");
            let modified = |file: &fs::File| file.metadata().and_then(|data| data.modified());
            let times =
                [modified(&readable), modified(&original)].map(|time| time.expect("a time"));
            assert_eq!(times[0], times[1]);
            let written = fs::OpenOptions::new()
                .write(true)
                .open(&name)
                .and_then(|mut file| file.write_all(b"x"));
            assert!(written.is_err());
        }
    }
}
