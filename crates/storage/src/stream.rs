//! Runs `btrfs send`, `btrfs receive` and `btrfs scrub`. All functions block.

use std::{
    fs::File,
    io::{self, Read, Seek, Write},
    os::unix::process::CommandExt,
    path::Path,
    process::{Child, Command, Stdio},
};

use nix::{
    sched::{CloneFlags, unshare},
    sys::{prctl, signal::Signal},
};
use rustix::{
    fs::{MemfdFlags, memfd_create},
    thread::CapabilitySet,
};

use crate::capabilities::{RESTORE_FILES, keep_only};

/// The number of bytes that are read of the program's messages.
const MESSAGE_LIMIT: u64 = 16 << 10;

/// A running `btrfs` command. It is killed when it is dropped, or when its creator's thread ends.
#[derive(Debug)]
pub struct Process {
    verb: &'static str,
    child: Child,
    /// Its standard error. Unlike a pipe, a file needs no concurrent reader.
    messages: File,
}

impl Process {
    /// Starts to write a read-only snapshot, as its difference from `parent`, for [`Self::read`].
    pub fn send(snapshot: &Path, parent: Option<&Path>) -> io::Result<Self> {
        Self::spawn("send", |command| {
            if let Some(parent) = parent {
                command.arg("-p").arg(parent);
            }
            command.arg(snapshot).stdout(Stdio::piped());
        })
    }

    /// Starts to apply the stream from [`Self::write`]. The process cannot reach any file outside
    /// of `directory`, which must have the stream's parent.
    pub fn receive(directory: &Path) -> io::Result<Self> {
        Self::spawn("receive", |command| {
            command
                .args(["--chroot", "-e"])
                .arg(directory)
                .stdin(Stdio::piped());
        })
    }

    fn spawn(verb: &'static str, configure: impl FnOnce(&mut Command)) -> io::Result<Self> {
        let messages = File::from(memfd_create("btrfs", MemfdFlags::CLOEXEC)?);
        let mut command = Command::new("btrfs");
        command
            .arg(verb)
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(messages.try_clone()?);
        configure(&mut command);
        confine(&mut command);

        let child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                io::Error::other("the program btrfs is missing; install the package btrfs-progs")
            }
            _ => error,
        })?;
        Ok(Self {
            verb,
            child,
            messages,
        })
    }

    /// Replaces `chunk` with up to `limit` bytes of output. It is empty at the end.
    pub fn read(&mut self, chunk: &mut Vec<u8>, limit: u64) -> io::Result<()> {
        chunk.clear();
        let output = self
            .child
            .stdout
            .as_mut()
            .ok_or(io::ErrorKind::BrokenPipe)?;
        output.take(limit).read_to_end(chunk).map(drop)
    }

    /// Writes input. If the process has failed, returns its error.
    pub fn write(&mut self, chunk: &[u8]) -> io::Result<()> {
        let input = self.child.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?;
        let written = input.write_all(chunk);
        if written.is_err() {
            self.finish()?;
        }
        written
    }

    /// Closes the input, and waits for a successful exit.
    pub fn finish(&mut self) -> io::Result<()> {
        let status = self.child.wait()?;
        if status.success() {
            return Ok(());
        }

        let mut bytes = Vec::new();
        self.messages.rewind()?;
        (&self.messages)
            .take(MESSAGE_LIMIT)
            .read_to_end(&mut bytes)?;
        let text = String::from_utf8_lossy(&bytes);

        // The message may contain the name of a container's file.
        let cause = text.lines().find_map(|line| line.strip_prefix("ERROR: "));
        let cause = cause.map_or_else(
            || status.to_string(),
            |line| line.replace(char::is_control, "?"),
        );
        Err(io::Error::other(format!(
            "btrfs {} failed: {cause}",
            self.verb
        )))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Neither call has an effect after `finish`.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads all data of the file system at `top`, and fails if any does not match its checksum.
pub fn scrub(top: &Path) -> io::Result<()> {
    // Without `-f`, the status file of a killed scrub would prevent all later ones.
    let mut process = Process::spawn("scrub", |command| {
        command.args(["start", "-B", "-f"]).arg(top);
    })?;
    process.finish()
}

/// Takes away the network and most capabilities, because a stream comes from another node.
#[expect(unsafe_code, reason = "std has no safe way to prepare a child process")]
fn confine(command: &mut Command) {
    let prepare = || -> io::Result<()> {
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWIPC | CloneFlags::CLONE_NEWUTS)?;
        keep_only(RESTORE_FILES | CapabilitySet::SYS_CHROOT)?;
        Ok(prctl::set_pdeathsig(Signal::SIGKILL)?)
    };

    // SAFETY: the closure only makes system calls. It neither allocates nor takes a lock.
    unsafe { command.pre_exec(prepare) };
}
