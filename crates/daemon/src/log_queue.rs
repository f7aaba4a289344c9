//! Writes the daemon's log on a separate thread, because the log may be on a stalled disk.

use std::{
    io::{self, Write},
    mem,
    sync::Arc,
    thread,
    time::Duration,
};

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Lines are dropped while this many bytes are waiting.
const MAX_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct LogQueue {
    state: Mutex<State>,
    filled: Condvar,
    emptied: Condvar,
}

#[derive(Default)]
struct State {
    lines: Vec<u8>,
    dropped: u64,
    has_unwritten: bool,
}

impl LogQueue {
    pub(crate) fn start(output: impl Write + Send + 'static) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let source = queue.clone();
        thread::Builder::new()
            .name("log".to_owned())
            .spawn(move || source.copy_to(output))?;
        Ok(queue)
    }

    /// Waits until all lines are written, or for `limit`.
    pub(crate) fn drain(&self, limit: Duration) {
        self.emptied
            .wait_while_for(&mut self.state.lock(), |state| state.has_unwritten, limit);
    }

    fn copy_to(&self, mut output: impl Write) {
        let mut state = self.state.lock();
        loop {
            while state.lines.is_empty() {
                state.has_unwritten = false;
                self.emptied.notify_all();
                self.filled.wait(&mut state);
            }

            let (lines, dropped) = (mem::take(&mut state.lines), mem::take(&mut state.dropped));
            MutexGuard::unlocked(&mut state, || {
                // There is nowhere else to report the error.
                let _ = output.write_all(&lines);
                if dropped > 0 {
                    tracing::warn!(dropped, "failed to log some lines: the output was blocked");
                }
            });
        }
    }
}

impl Write for &LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut state = self.state.lock();
        if state.lines.len() < MAX_BYTES {
            state.lines.extend_from_slice(line);
            state.has_unwritten = true;
            self.filled.notify_one();
        } else {
            state.dropped += 1;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn a_blocked_output_loses_the_newest_lines_and_blocks_no_writer() {
        let (mut reader, writer) = io::pipe().unwrap();
        let queue = LogQueue::start(writer).unwrap();
        for byte in 1..=8 {
            (&*queue).write_all(&vec![byte; MAX_BYTES]).unwrap();
        }
        assert!(queue.state.lock().lines.len() <= MAX_BYTES);

        let mut first = vec![0; MAX_BYTES];
        reader.read_exact(&mut first).unwrap();
        assert!(first.iter().all(|byte| *byte == 1));
    }
}
