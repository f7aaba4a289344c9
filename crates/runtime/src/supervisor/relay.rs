//! Relays between the master side of a container's terminal and its FIFOs.
//!
//! When nobody holds it, the terminal hangs up, and nobody can open it again. So a process of its own does, which brings what
//! the container writes to the FIFO that other containers write to themselves: from there output goes its usual way, and
//! the container outlives daemon and supervisor as they do. It takes what is typed from the FIFO of the container's input,
//! and the terminal's size from another one. The process ends when the container has.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, WaitOptions, waitpid};

use super::container;
use crate::paths::ContainerPaths;
use crate::sys::{fdpass, process, terminal};
use crate::{Stream, TerminalSize};

/// How often a relay whose output nobody takes looks whether its container is still known.
const LOOK: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// How often a terminal that takes no more input is offered it again: the kernel does not always tell when it does.
const AGAIN: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 50_000_000,
};

/// Starts the relay of a container about to be made, whose process sends the terminal's other end through the socket returned.
pub(super) fn start(own: &ContainerPaths) -> io::Result<OwnedFd> {
    let (theirs, ours) = UnixStream::pair()?;
    let mode = Mode::from_raw_mode(0o600);
    mknodat(CWD, own.sizes(), FileType::Fifo, mode, 0)?;
    // Open before the container's process has gone on to its program: a FIFO without a writer is at its end. And whoever
    // has both ends of one never waits for the other.
    let fifos = Fifos {
        output: open(&own.fifo(Stream::Stdout))?,
        input: open(&own.input())?,
        sizes: open(&own.sizes())?,
    };
    let Some(pid) = process::fork()? else {
        // A grandchild is nobody's to wait for.
        match process::fork() {
            Ok(None) => run(&ours, &fifos),
            Ok(Some(_)) => process::exit_now(0),
            Err(_) => process::exit_now(1),
        }
    };
    let pid = Pid::from_raw(pid).expect("fork returned a positive pid");
    match waitpid(Some(pid), WaitOptions::empty())? {
        Some((_, status)) if status.exit_status() == Some(0) => Ok(theirs.into()),
        _ => Err(io::Error::other("failed to start the terminal relay")),
    }
}

/// What connects the terminal with the rest of the node. None of them ever blocks.
struct Fifos {
    output: fs::File,
    input: fs::File,
    sizes: fs::File,
}

fn open(fifo: &Path) -> io::Result<fs::File> {
    fs::OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(fifo)
}

fn run(socket: &UnixStream, fifos: &Fifos) -> ! {
    let kept = [
        socket.as_fd(),
        fifos.output.as_fd(),
        fifos.input.as_fd(),
        fifos.sizes.as_fd(),
    ];
    let _ = process::close_all_but(&kept);
    let _ = rustix::thread::set_name(c"shoal-terminal");
    let _ = rename();
    // Whatever goes wrong has one end: the terminal hangs up.
    if let Ok(Some(master)) = receive(socket) {
        let _ = relay(&fs::File::from(master), fifos);
    }
    process::exit_now(0)
}

/// Has lists of processes tell this one from the supervisor, of which it is a copy.
fn rename() -> io::Result<()> {
    const OLD: &[u8] = b"\0supervisor\0";
    const NEW: &[u8] = b"\0pseudo-tty\0";
    /// `arg_start` of proc_pid_stat(5).
    const ARGUMENTS: usize = 48;
    let arguments = fs::read("/proc/self/cmdline")?;
    let at = arguments.windows(OLD.len()).position(|word| word == OLD);
    let start: Option<u64> = container::stat_field(std::process::id(), ARGUMENTS);
    if let (Some(at), Some(start)) = (at, start) {
        let memory = fs::OpenOptions::new().write(true).open("/proc/self/mem")?;
        memory.write_all_at(NEW, start + at as u64)?;
    }
    Ok(())
}

/// The terminal's other end; `None`: the container was not made.
fn receive(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut fds = Vec::new();
    poll(&mut [PollFd::new(socket, PollFlags::IN)], None)?;
    fdpass::receive(socket.as_fd(), &mut [0], &mut fds)?;
    Ok(fds.pop())
}

/// Brings bytes both ways, neither waiting for the other. Ends with an error when nobody has the terminal open any more.
fn relay(master: &fs::File, fifos: &Fifos) -> io::Result<()> {
    // This process alone holds it, so nobody else is surprised.
    rustix::io::ioctl_fionbio(master, true)?;
    let (mut shown, mut typed) = (RelayBuffer::new(), RelayBuffer::new());
    let (mut has_input, mut has_size) = (true, true);
    loop {
        if !shown.carry(master, &fifos.output)? {
            return Ok(());
        }
        // What the terminal does not take when it has hung up is lost; its output tells of that.
        if (has_input || !typed.is_empty()) && typed.carry(&fifos.input, master).is_err() {
            typed = RelayBuffer::new();
        }
        if has_size {
            take_size(master, &fifos.sizes)?;
        }

        let output = if shown.is_empty() {
            PollFd::new(master, PollFlags::IN)
        } else {
            PollFd::new(&fifos.output, PollFlags::OUT)
        };
        let wanted = if typed.is_empty() {
            PollFlags::IN
        } else {
            PollFlags::empty()
        };
        let input = PollFd::new(&fifos.input, wanted);
        let pause = match (typed.is_empty(), shown.is_empty()) {
            (false, _) => Some(&AGAIN),
            (true, false) => Some(&LOOK),
            (true, true) => None,
        };
        let mut events = [output, input, PollFd::new(&fifos.sizes, PollFlags::IN)];
        let ready = poll(&mut events, pause);
        (has_input, has_size) = (
            !events[1].revents().is_empty(),
            !events[2].revents().is_empty(),
        );
        // The container was removed while no supervisor read: nobody ever will.
        if ready == Ok(0) && !shown.is_empty() && fifos.output.metadata()?.nlink() == 0 {
            return Ok(());
        }
    }
}

/// Bytes that were read and not yet written.
struct RelayBuffer {
    buffer: Box<[u8]>,
    /// Those of the buffer that were read and not yet written.
    bytes: std::ops::Range<usize>,
}

impl RelayBuffer {
    fn new() -> Self {
        Self {
            buffer: vec![0; 16 * 1024].into(),
            bytes: 0..0,
        }
    }

    fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Reads if there is nothing left to write, and writes what can be written. `false`: nothing more comes.
    fn carry(&mut self, mut from: &fs::File, mut to: &fs::File) -> io::Result<bool> {
        if self.is_empty() {
            match from.read(&mut self.buffer) {
                Ok(0) => return Ok(false),
                Ok(count) => self.bytes = 0..count,
                Err(error) if is_passing(&error) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        match to.write(&self.buffer[self.bytes.clone()]) {
            Ok(count) => self.bytes.start += count,
            Err(error) if is_passing(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(true)
    }
}

fn is_passing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

/// Gives the terminal the size that was asked for last.
fn take_size(master: &fs::File, mut sizes: &fs::File) -> io::Result<()> {
    // Each was written as a whole.
    let mut buffer = [0; 64 * TerminalSize::BYTES];
    let count = match sizes.read(&mut buffer) {
        Err(error) if is_passing(&error) => return Ok(()),
        other => other?,
    };
    match buffer[..count].last_chunk() {
        Some(last) => terminal::set_size(master.as_fd(), TerminalSize::from_bytes(*last)),
        None => Ok(()),
    }
}
