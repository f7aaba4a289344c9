//! Runs a container's process in the foreground: relays input, output and signals.

use std::{
    io::{self, IsTerminal, Write},
    os::fd::{AsFd, BorrowedFd},
};

use nix::sys::{
    signal::SigSet,
    signalfd::{SfdFlags, SignalFd},
};
use rustix::{
    event::{PollFd, PollFlags, poll},
    process::{WaitId, WaitIdOptions, pidfd_send_signal, waitid},
    termios::{tcgetwinsize, tcsetwinsize},
};
use shoal_commands::{
    RawMode,
    error::{CliError, Result, exit_with},
};
use shoal_runtime::oci::SpawnedProcess;

/// Blocks all signals, so that they can be forwarded. Call it before the container's process starts.
pub(super) fn block_signals() -> Result<SignalFd> {
    let all = SigSet::all();
    let listening = all
        .thread_block()
        .and_then(|()| SignalFd::with_flags(&all, SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK));
    listening.map_err(|error| CliError::file("failed to block signals")(error.into()))
}

/// Waits for a process. The command exits with its exit code, or 128 plus the number of the signal that killed it.
pub(super) fn wait(process: &SpawnedProcess, signals: &SignalFd) -> Result {
    let _raw = match process.terminal {
        Some(_) if io::stdin().is_terminal() => Some(RawMode::begin()?),
        _ => None,
    };
    let code =
        relay(process, signals).map_err(CliError::file("failed to wait for the container"))?;
    exit_with(code)
}

fn relay(process: &SpawnedProcess, signals: &SignalFd) -> io::Result<u8> {
    let terminal = process.terminal.as_ref().map(AsFd::as_fd);
    terminal.into_iter().for_each(copy_size);
    let (mut input_open, mut output_open) = (terminal, terminal);
    loop {
        if let Some(code) = ended(process)? {
            // Drain the remaining output.
            while output_open.is_some_and(|terminal| copy(terminal, &mut io::stdout(), true)) {}
            return Ok(code);
        }
        let stdin = io::stdin();
        let mut ready = vec![PollFd::new(signals, PollFlags::IN)];
        ready.extend(output_open.iter().map(|fd| PollFd::new(fd, PollFlags::IN)));
        ready.extend(input_open.map(|_| PollFd::new(&stdin, PollFlags::IN)));
        match poll(&mut ready, None) {
            Err(rustix::io::Errno::INTR) => continue,
            other => other?,
        };
        let is_ready = |number: usize| ready.get(number).is_some_and(|fd| !fd.revents().is_empty());
        let output = is_ready(1);
        let input = is_ready(2) || (output_open.is_none() && output);
        while let Some(signal) = signals.read_signal()? {
            let number = i32::try_from(signal.ssi_signo).unwrap_or_default();
            forward(process, number, terminal);
        }
        if output && let Some(fd) = output_open {
            // The output ends when the last process that has the terminal open closes it.
            output_open = output_open.filter(|_| copy(fd, &mut io::stdout(), false));
        }
        if input && let Some(fd) = input_open {
            input_open = input_open.filter(|_| copy(stdin.as_fd(), &mut Terminal(fd), false));
        }
    }
}

fn ended(process: &SpawnedProcess) -> io::Result<Option<u8>> {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
    let status = waitid(WaitId::PidFd(process.pidfd.as_fd()), options)?;
    Ok(status.map(|status| {
        let signal = status.terminating_signal().map(|signal| 128 + signal);
        let code = status.exit_status().or(signal).unwrap_or(255);
        u8::try_from(code).unwrap_or(255)
    }))
}

fn forward(process: &SpawnedProcess, number: i32, terminal: Option<BorrowedFd<'_>>) {
    match number {
        nix::libc::SIGCHLD => {}
        nix::libc::SIGWINCH if terminal.is_some() => terminal.into_iter().for_each(copy_size),
        _ => {
            // Ignore errors, because the process may have just exited.
            let signal = shoal_runtime::signal(number);
            let _ = signal.map(|signal| pidfd_send_signal(&process.pidfd, signal));
        }
    }
}

fn copy_size(terminal: BorrowedFd<'_>) {
    if let Ok(size) = tcgetwinsize(io::stdout()) {
        let _ = tcsetwinsize(terminal, size);
    }
}

/// Copies one chunk, and returns `false` at the end of the stream. With `nonblocking`, it does not wait for data.
fn copy(from: BorrowedFd<'_>, to: &mut impl Write, nonblocking: bool) -> bool {
    if nonblocking {
        let mut ready = [PollFd::new(&from, PollFlags::IN)];
        let now = rustix::event::Timespec::default();
        if !poll(&mut ready, Some(&now)).is_ok_and(|count| count > 0) {
            return false;
        }
    }
    let mut buffer = [0; 16 * 1024];
    match rustix::io::read(from, &mut buffer[..]) {
        Ok(0) => false,
        Ok(count) => to
            .write_all(&buffer[..count])
            .and_then(|()| to.flush())
            .is_ok(),
        Err(error) => error == rustix::io::Errno::INTR,
    }
}

/// Unbuffered writes to a descriptor.
struct Terminal<'a>(BorrowedFd<'a>);

impl Write for Terminal<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(rustix::io::write(self.0, bytes)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
