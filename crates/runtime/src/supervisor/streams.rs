//! Moves the output of containers from their FIFOs to their logs.

use std::io;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use rustix::event::epoll;

use super::container::Container;
use super::journal::{PumpError, Pumped};
use super::log::note;
use super::server::{RETRY_INTERVAL, Server, Source};
use crate::state::Stream;

/// The minimum interval between error messages about one container's log.
const NOTE_INTERVAL: Duration = Duration::from_mins(1);

impl Server {
    pub(super) fn output_ready(&mut self, key: u64, stream: Stream) {
        match self.pump(key, stream) {
            None | Some(Ok(Pumped::Bytes(_) | Pumped::Empty)) => {}
            // The process is running but has closed its output. No writer can reopen the FIFO, so the stream has ended.
            Some(Ok(Pumped::End)) => {
                self.close_output(key, stream);
                self.conclude(key);
            }
            Some(Err(PumpError::Log(_, error))) => self.log_failed(key, &error),
            Some(Err(PumpError::Stuck(error))) => {
                // The FIFO stays readable, so pause to avoid a busy loop.
                if let Some(container) = self.containers.get_mut(&key) {
                    container.retries[stream as usize] = Some(Instant::now() + RETRY_INTERVAL);
                }
                self.log_failed(key, &error);
                self.listen_to(key);
            }
        }
    }

    /// Moves one batch of a stream to the container's log and its attached clients. Returns `None` if the stream has
    /// ended.
    fn pump(&mut self, key: u64, stream: Stream) -> Option<Result<Pumped, PumpError>> {
        let container = self.containers.get_mut(&key)?;
        let fifo = container.fifos[stream as usize].as_ref()?;
        let wanted = !container.clients.is_empty();
        let output = &mut container.output;
        let pumped = self.journal.pump(fifo.as_fd(), stream, output, wanted);
        if wanted && matches!(pumped, Ok(Pumped::Bytes(_)) | Err(PumpError::Log(..))) {
            self.broadcast(key, stream);
        }
        Some(pumped)
    }

    /// Updates epoll to watch only those streams of a container that should be read now.
    pub(super) fn listen_to(&mut self, key: u64) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        let reads = !container.held_back || container.ending.is_some();
        for stream in Stream::BOTH {
            let index = stream as usize;
            let wanted = reads && container.retries[index].is_none();
            let Some(fifo) = &container.fifos[index] else {
                continue;
            };
            if wanted == container.listening[index] {
                continue;
            }
            let changed = if wanted {
                Source::Output(key, stream).watch(&self.epoll, fifo)
            } else {
                epoll::delete(&self.epoll, fifo).map_err(io::Error::from)
            };
            match changed {
                Ok(()) => container.listening[index] = wanted,
                Err(error) => {
                    container.retries[index] = Some(Instant::now() + RETRY_INTERVAL);
                    report_log_error(container, &error);
                }
            }
        }
    }

    /// Resumes watching the streams whose retry delay has passed.
    pub(super) fn retry_outputs(&mut self) {
        let now = Instant::now();
        let mut due = Vec::new();
        for (key, container) in &mut self.containers {
            for retry in &mut container.retries {
                if retry.take_if(|at| *at <= now).is_some() {
                    due.push(*key);
                }
            }
        }
        for key in due {
            self.listen_to(key);
        }
    }

    pub(super) fn close_output(&mut self, key: u64, stream: Stream) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        if let Some(fifo) = container.fifos[stream as usize].take() {
            let _ = epoll::delete(&self.epoll, &fifo);
        }
        container.retries[stream as usize] = None;
        if let Err(error) = self.journal.flush(stream, &mut container.output) {
            report_log_error(container, &error);
        }
    }

    /// Reads only the bytes that an exited container left in a FIFO, because another process may keep writing to it.
    pub(super) fn drain(&mut self, key: u64, stream: Stream) {
        let Some(container) = self.containers.get_mut(&key) else {
            return;
        };
        let Some(fifo) = &container.fifos[stream as usize] else {
            return;
        };
        let mut left = match rustix::io::ioctl_fionread(fifo) {
            Ok(left) => usize::try_from(left).unwrap_or(usize::MAX),
            Err(error) => return report_log_error(container, &error.into()),
        };
        while left > 0 {
            let moved = match self.pump(key, stream) {
                Some(Ok(Pumped::Bytes(moved))) => moved,
                None | Some(Ok(Pumped::Empty | Pumped::End)) => return,
                Some(Err(PumpError::Log(moved, error))) => {
                    self.log_failed(key, &error);
                    moved
                }
                Some(Err(PumpError::Stuck(error))) => return self.log_failed(key, &error),
            };
            left = left.saturating_sub(moved);
        }
    }

    fn log_failed(&mut self, key: u64, error: &io::Error) {
        if let Some(container) = self.containers.get_mut(&key) {
            report_log_error(container, error);
        }
    }
}

/// Reports an error of a container's log, with rate limiting.
fn report_log_error(container: &mut Container, error: &io::Error) {
    let recently = |at: Instant| at.elapsed() < NOTE_INTERVAL;
    if container.log_noted.is_some_and(recently) {
        return;
    }
    container.log_noted = Some(Instant::now());
    let id = &container.record.id;
    note(&format!(
        "failed to write the log of container {id}: {error}"
    ));
}
