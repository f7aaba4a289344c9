//! Relays between the master side of a container's terminal and its FIFOs.
//!
//! When the master side closes, the terminal hangs up and cannot be reopened. So a separate process holds it and copies the
//! output to the FIFO that other containers write to directly. From there, output takes the usual path, and the container
//! outlives the daemon and the supervisor like any other. The relay reads input from the container's input FIFO and the
//! terminal's size from another FIFO. It exits when the container does.

use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::os::unix::net::UnixStream;
use std::path::Path;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::process::{Pid, WaitOptions, waitpid};

use crate::paths::ContainerPaths;
use crate::process_info;
use crate::state::Stream;
use crate::sys::terminal::{self, TerminalSize};
use crate::sys::{fdpass, process};

/// How often a relay whose output is not being read checks that its container still exists.
const CHECK_INTERVAL: Timespec = Timespec {
    tv_sec: 1,
    tv_nsec: 0,
};
/// How often a write to a full terminal is retried. The kernel does not always report when it becomes writable.
const RETRY_INTERVAL: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 50_000_000,
};

/// Starts the relay for a new container. The container's process sends the terminal's master side through the returned socket.
pub(super) fn start(own: &ContainerPaths) -> io::Result<OwnedFd> {
    let (theirs, ours) = UnixStream::pair()?;
    let mode = Mode::from_raw_mode(0o600);
    mknodat(CWD, own.sizes(), FileType::Fifo, mode, 0)?;
    // Opened before the container executes its command, because a FIFO without a writer reads as end of file. Opening
    // both ends never blocks.
    let fifos = Fifos {
        output: open(&own.fifo(Stream::Stdout))?,
        input: open(&own.input())?,
        sizes: open(&own.sizes())?,
    };
    let Some(pid) = process::fork()? else {
        // Fork twice, so that the supervisor need not reap the relay.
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

/// The FIFOs that connect the terminal to the rest of the node. All are non-blocking.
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
    // Every failure has the same result: the terminal hangs up.
    if let Ok(Some(master)) = receive(socket) {
        let _ = relay(&fs::File::from(master), fifos);
    }
    process::exit_now(0)
}

/// Renames this process, so that process lists distinguish it from the supervisor that forked it.
fn rename() -> io::Result<()> {
    const OLD: &[u8] = b"\0supervisor\0";
    const NEW: &[u8] = b"\0pseudo-tty\0";
    /// `arg_start` of proc_pid_stat(5).
    const ARGUMENTS: usize = 48;
    let arguments = fs::read("/proc/self/cmdline")?;
    let at = arguments.windows(OLD.len()).position(|word| word == OLD);
    let start: Option<u64> = process_info::stat_field(std::process::id(), ARGUMENTS);
    if let (Some(at), Some(start)) = (at, start) {
        let memory = fs::OpenOptions::new().write(true).open("/proc/self/mem")?;
        memory.write_all_at(NEW, start + at as u64)?;
    }
    Ok(())
}

/// Receives the terminal's master side. Returns `None` if the container was not created.
fn receive(socket: &UnixStream) -> io::Result<Option<OwnedFd>> {
    let mut fds = Vec::new();
    poll(&mut [PollFd::new(socket, PollFlags::IN)], None)?;
    fdpass::receive(socket.as_fd(), &mut [0], &mut fds)?;
    Ok(fds.pop())
}

/// Copies bytes in both directions independently. Returns an error once no process has the terminal open.
fn relay(master: &fs::File, fifos: &Fifos) -> io::Result<()> {
    // Only this process holds the master side, so the flag affects no other.
    rustix::io::ioctl_fionbio(master, true)?;
    let (mut shown, mut typed) = (RelayBuffer::new(), RelayBuffer::new());
    let (mut has_input, mut has_size) = (true, true);
    loop {
        if !shown.carry(master, &fifos.output)? {
            return Ok(());
        }
        // Input is dropped if the terminal has hung up. Reading its output detects the hangup.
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
            (false, _) => Some(&RETRY_INTERVAL),
            (true, false) => Some(&CHECK_INTERVAL),
            (true, true) => None,
        };
        let mut events = [output, input, PollFd::new(&fifos.sizes, PollFlags::IN)];
        let ready = poll(&mut events, pause);
        (has_input, has_size) = (
            !events[1].revents().is_empty(),
            !events[2].revents().is_empty(),
        );
        // The container was removed while no supervisor was reading, so the output will never be
        // read.
        if ready == Ok(0) && !shown.is_empty() && fifos.output.metadata()?.nlink() == 0 {
            return Ok(());
        }
    }
}

/// Bytes that were read and not yet written.
struct RelayBuffer {
    buffer: Box<[u8]>,
    /// The pending range of the buffer.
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

    /// Refills the buffer if it is empty, and writes as much as possible. Returns `false` at the end of the
    /// stream.
    fn carry(&mut self, mut from: &fs::File, mut to: &fs::File) -> io::Result<bool> {
        if self.is_empty() {
            match from.read(&mut self.buffer) {
                Ok(0) => return Ok(false),
                Ok(count) => self.bytes = 0..count,
                Err(error) if is_transient(&error) => return Ok(true),
                Err(error) => return Err(error),
            }
        }
        match to.write(&self.buffer[self.bytes.clone()]) {
            Ok(count) => self.bytes.start += count,
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(error),
        }
        Ok(true)
    }
}

fn is_transient(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
    )
}

/// Resizes the terminal to the most recently requested size.
fn take_size(master: &fs::File, mut sizes: &fs::File) -> io::Result<()> {
    // Each size was written atomically.
    let mut buffer = [0; 64 * TerminalSize::BYTES];
    let count = match sizes.read(&mut buffer) {
        Err(error) if is_transient(&error) => return Ok(()),
        other => other?,
    };
    match buffer[..count].last_chunk() {
        Some(last) => terminal::set_size(master.as_fd(), TerminalSize::from_bytes(*last)),
        None => Ok(()),
    }
}
