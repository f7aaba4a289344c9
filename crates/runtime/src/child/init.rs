//! The built-in init: process 1, which reaps orphans, forwards signals and exits with the program's status.
//!
//! It is the process that set up the container, and has the program's user, capabilities and filter. Its memory is a copy of the
//! supervisor's, so it is not dumpable. But programs write to `/proc/1/fd/1` and read `/proc/1/environ`, so it executes a tiny
//! program (`init/main.rs`) that holds no secrets. If a filter or the kernel forbids that, it does the same work itself.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};
use rustix::process::{Pid, WaitOptions, kill_process, wait};

use crate::plan::ContainerFile;
use crate::sys::process;

const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/init"));

/// Where Docker mounts its init. Scripts look for it there, and some run it.
pub(super) const PATH: &str = "/sbin/docker-init";

/// The init program as a file of the container.
pub(super) fn file() -> ContainerFile {
    ContainerFile {
        target: PATH.to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o755,
        data: PROGRAM.to_vec(),
    }
}

/// Forks, and returns in the child once the parent is init. Called with all signals blocked.
pub(super) fn start(args: &[CString], env: &[CString]) -> io::Result<()> {
    // Set before any program could inspect this process. An exec makes it dumpable again.
    process::set_not_dumpable()?;
    // Hide the supervisor's arguments, which contain the node's paths. Without /proc this fails, but they are
    // unreadable too.
    let _ = process::set_title(PATH.as_bytes());
    let (mut reader, writer) = io::pipe()?;
    let Some(program) = process::fork()? else {
        drop(writer);
        return reader.read(&mut [0]).map(drop);
    };
    if rustix::stdio::dup2_stdin(&writer).is_ok() {
        let _refused = execute(program, args, env);
    }
    run(program)
}

fn execute(program: i32, args: &[CString], env: &[CString]) -> io::Result<Infallible> {
    let flags = MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC;
    // Before Linux 6.3 this flag does not exist, and every memfd is executable.
    let made = memfd_create("init", flags | MemfdFlags::EXEC);
    let mut file = File::from(made.or_else(|_| memfd_create("init", flags))?);
    file.write_all(PROGRAM)?;
    fcntl_add_seals(
        &file,
        SealFlags::WRITE | SealFlags::GROW | SealFlags::SHRINK,
    )?;
    let args = [&[CString::new(PATH)?, c"--".to_owned()], args].concat();
    let env = [&[CString::new(format!("SHOAL_INIT_CHILD={program}"))?], env].concat();
    Err(process::execute(file.as_fd(), &args, &env))
}

/// Waits for `program` to end.
fn run(program: i32) -> ! {
    // The report FIFO must close when the program executes.
    let _ = process::close_from(0);
    let program = Pid::from_raw(program).expect("fork returned a positive pid");
    loop {
        if let Some(code) = reap(program) {
            process::exit_now(code);
        }
        let Ok(signal) = process::wait_signal() else {
            continue;
        };
        if signal == libc::SIGCHLD {
            continue;
        }
        if let Some(signal) = process::signal(signal) {
            // The program may just have ended; the next reap sees it.
            let _ = kill_process(program, signal);
        }
    }
}

/// Reaps all exited children. Returns the program's exit code if it was among them.
fn reap(program: Pid) -> Option<i32> {
    while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
        if pid == program {
            let signalled = status.terminating_signal().map(|signal| 128 + signal);
            return status.exit_status().or(signalled);
        }
    }
    None
}
