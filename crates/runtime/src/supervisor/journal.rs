//! Moves output from FIFOs to log files exactly once, even if the supervisor is killed at any point.
//!
//! One atomic splice(2) moves bytes from a FIFO into the *spool* file. Before that, the *journal*, a shared file mapping, records
//! their container, their stream, the log's size, the carried partial line and the first line's timestamp. These determine the
//! log entries, so a supervisor that finds the journal open rewrites the same bytes at the same offset. All containers share one
//! journal, which holds one batch at a time.

use std::fs;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use jiff::{SignedDuration, Timestamp};
use rustix::pipe::{SpliceFlags, splice};
use serde::{Deserialize, Serialize};

use super::dropped;
use super::output::{self, LINE_LIMIT, LogFile, Stamp};
use super::replay::Replay;
use crate::paths::{ContainerPaths, Paths};
use crate::state::Stream;
use crate::sys::shared::SharedMemory;

/// One batch: the capacity of a FIFO.
const BATCH: usize = 64 * 1024;
/// The layout: one byte for whether the journal is open, four for the header's length, the header, and the carried
/// bytes.
const HEAD_START: usize = 5;
const JOURNAL_SIZE: usize = 4096 + LINE_LIMIT;

/// Describes the bytes in the spool.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct BatchHeader {
    id: String,
    stream: Stream,
    /// The batch's offset in the log.
    offset: u64,
    /// The timestamp of the first line. Each following line is one nanosecond later.
    at: Timestamp,
    carried: usize,
    /// The stream has ended, so a partial line also becomes an entry.
    end: bool,
    /// The batch's offset in the replay file, if there is one.
    #[serde(default)]
    replay: Option<u64>,
}

/// The unwritten part of a dead supervisor's last batch.
pub(super) struct PendingBatch {
    head: BatchHeader,
    carry: Vec<u8>,
    data: Vec<u8>,
}

impl PendingBatch {
    pub(super) fn id(&self) -> &str {
        &self.head.id
    }
}

/// The in-memory state of a container's output.
pub(super) struct Output {
    pub(super) log: LogFile,
    /// The partial line of each stream.
    carry: [Vec<u8>; 2],
    /// The earliest timestamp for the next line, even if the clock is set back.
    next_at: Timestamp,
    discard: bool,
    /// The `attrs` member of every entry, encoded; see [`output::encode_attributes`].
    attributes: Vec<u8>,
    replay: Option<Replay>,
    paths: ContainerPaths,
    id: String,
}

impl Output {
    /// Opens the log and restores the saved partial lines.
    pub(super) fn open(
        id: &str,
        paths: &ContainerPaths,
        config: &crate::LogConfig,
    ) -> io::Result<Self> {
        let mut output = Self::adopt(id, paths, config);
        // A container that starts again gets the real time, even if the clock was once ahead.
        output.next_at = Timestamp::MIN;
        if !output.discard {
            output.log.open()?;
        }
        Ok(output)
    }

    /// Opens the log of a running container. A failure to open it must not affect the container, so it is retried with each
    /// batch.
    pub(super) fn adopt(id: &str, paths: &ContainerPaths, config: &crate::LogConfig) -> Self {
        let carry =
            Stream::BOTH.map(|stream| fs::read(paths.partial_line(stream)).unwrap_or_default());
        let mut log = LogFile::new(&paths.log(), config.clone());
        if !config.discard {
            let _ = log.open();
        }

        // A search relies on the order of the entries' times.
        let next_at = log
            .last_time()
            .and_then(|last| last.checked_add(SignedDuration::from_nanos(1)).ok())
            .unwrap_or(Timestamp::MIN);
        Self {
            log,
            carry,
            next_at,
            discard: config.discard,
            attributes: output::encode_attributes(&config.attributes),
            replay: Replay::adopt(&paths.replay()),
            paths: paths.clone(),
            id: id.to_owned(),
        }
    }

    /// The replay file, created if needed, and the offset of the next frame in it.
    pub(super) fn share_replay(&mut self) -> io::Result<(u64, fs::File)> {
        let replay = match &mut self.replay {
            Some(replay) => replay,
            none => none.insert(Replay::create(&self.paths.replay())?),
        };
        Ok((replay.position, replay.file.try_clone()?))
    }

    /// Removes the replay file after the last client has left.
    pub(super) fn release_replay(&mut self) {
        if self.replay.take_if(|replay| !replay.is_adopted).is_some() {
            let _ = fs::remove_file(self.paths.replay());
        }
    }

    fn set_carry(&mut self, stream: Stream, carry: Vec<u8>) -> io::Result<()> {
        let slot = &mut self.carry[stream as usize];
        let written = if slot.is_empty() && carry.is_empty() {
            Ok(())
        } else {
            fs::write(self.paths.partial_line(stream), &carry)
        };
        *slot = carry;
        written
    }
}

/// The result of pumping one batch.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Pumped {
    /// The number of bytes read from the FIFO.
    Bytes(usize),
    /// Nothing to read now.
    Empty,
    /// No writer is left.
    End,
}

/// A failure to pump one batch.
#[derive(Debug)]
pub(super) enum PumpError {
    /// Nothing was read from the FIFO, and an immediate retry would fail too.
    Stuck(io::Error),
    /// This many bytes were read, but the log failed, so they may be lost.
    Log(usize, io::Error),
}

pub(super) struct Journal {
    map: SharedMemory,
    spool: fs::File,
    /// `/dev/null`.
    null: fs::File,
    buffer: Vec<u8>,
    /// The length of the latest batch in the buffer.
    taken: usize,
    lines: Vec<u8>,
    /// See [`Paths::dropped`].
    dropped: PathBuf,
}

impl Journal {
    /// Opens the journal, and returns the batch that a dead supervisor left unfinished.
    pub(super) fn open(paths: &Paths) -> io::Result<(Self, Option<PendingBatch>)> {
        let open = |path| {
            fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(path)
        };
        let map = SharedMemory::map(&open(paths.journal())?, JOURNAL_SIZE)?;
        let spool = open(paths.spool())?;
        let journal = Self {
            map,
            spool,
            null: fs::OpenOptions::new().write(true).open("/dev/null")?,
            buffer: vec![0; BATCH],
            taken: 0,
            lines: Vec::new(),
            dropped: paths.dropped(),
        };
        let unfinished = journal.unfinished()?;
        Ok((journal, unfinished))
    }

    fn unfinished(&self) -> io::Result<Option<PendingBatch>> {
        let bytes = self.map.bytes();
        if bytes[0] == 0 {
            return Ok(None);
        }
        let length = u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize;
        let Some(head) = bytes.get(HEAD_START..HEAD_START + length) else {
            return Ok(None);
        };
        let Ok(head) = serde_json::from_slice::<BatchHeader>(head) else {
            return Ok(None);
        };
        let start = HEAD_START + length;
        let Some(carry) = bytes.get(start..start + head.carried) else {
            return Ok(None);
        };
        let mut data = vec![0; usize::try_from(self.spool.metadata()?.len()).unwrap_or(0)];
        self.spool.read_exact_at(&mut data, 0)?;
        if data.is_empty() && !head.end {
            return Ok(None);
        }
        Ok(Some(PendingBatch {
            carry: carry.to_vec(),
            head,
            data,
        }))
    }

    /// Completes a dead supervisor's batch.
    pub(super) fn finish(
        &mut self,
        unfinished: PendingBatch,
        output: &mut Output,
    ) -> io::Result<()> {
        let PendingBatch { head, carry, data } = unfinished;
        let result = self.write(&head, &carry, &data, output);
        self.close();
        result
    }

    /// Forgets an unfinished batch whose container is gone.
    pub(super) fn close(&mut self) {
        self.map.bytes_mut()[0] = 0;
    }

    /// Returns the bytes that [`Self::pump`] read last, if it was called with `wanted`.
    pub(super) fn batch(&self) -> &[u8] {
        &self.buffer[..self.taken]
    }

    /// Moves one batch from a FIFO into the container's log. With `wanted`, it is in [`Self::batch`] even if nothing is logged.
    ///
    /// If the log fails (a full disk), the batch is dropped: a container must not block because its log cannot grow.
    pub(super) fn pump(
        &mut self,
        fifo: BorrowedFd<'_>,
        stream: Stream,
        output: &mut Output,
        wanted: bool,
    ) -> Result<Pumped, PumpError> {
        self.taken = 0;
        if output.discard && output.replay.is_none() {
            return if wanted {
                self.read(fifo)
            } else {
                discard(fifo, &self.null)
            };
        }
        // Rotate only if there is more output. Otherwise a single-file log would lose the container's final
        // lines.
        let prepared = match rustix::io::ioctl_fionread(fifo) {
            _ if output.discard => Ok(()),
            Ok(0) => output.log.open(),
            _ => output.log.prepare(),
        };
        let head = self
            .begin(stream, output, false)
            .map_err(PumpError::Stuck)?;
        let moved = splice(
            fifo,
            None,
            self.spool.as_fd(),
            Some(&mut 0),
            output.log.batch(BATCH),
            SpliceFlags::NONBLOCK,
        );
        let result = match moved {
            Ok(0) => Ok(Pumped::End),
            Err(rustix::io::Errno::AGAIN) => Ok(Pumped::Empty),
            Err(error) => Err(PumpError::Stuck(error.into())),
            Ok(count) => {
                let mut buffer = std::mem::take(&mut self.buffer);
                let result = self
                    .spool
                    .read_exact_at(&mut buffer[..count], 0)
                    .and_then(|()| {
                        self.taken = count;
                        let carry = output.carry[stream as usize].clone();
                        self.write(&head, &carry, &buffer[..count], output)
                    });
                self.buffer = buffer;
                prepared
                    .and(result)
                    .map(|()| Pumped::Bytes(count))
                    .map_err(|error| PumpError::Log(count, error))
            }
        };
        self.close();
        result
    }

    /// Reads one batch from a FIFO without logging it.
    fn read(&mut self, fifo: BorrowedFd<'_>) -> Result<Pumped, PumpError> {
        match rustix::io::read(fifo, self.buffer.as_mut_slice()) {
            Ok(0) => Ok(Pumped::End),
            Ok(count) => {
                self.taken = count;
                Ok(Pumped::Bytes(count))
            }
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => Ok(Pumped::Empty),
            Err(error) => Err(PumpError::Stuck(error.into())),
        }
    }

    /// Writes the last partial line of a stream that has ended.
    pub(super) fn flush(&mut self, stream: Stream, output: &mut Output) -> io::Result<()> {
        if output.carry[stream as usize].is_empty() {
            return Ok(());
        }
        let head = self.begin(stream, output, true)?;
        let carry = output.carry[stream as usize].clone();
        let result = self.write(&head, &carry, b"", output);
        self.close();
        result
    }

    /// Empties the spool, then opens the journal for a batch.
    fn begin(&mut self, stream: Stream, output: &Output, end: bool) -> io::Result<BatchHeader> {
        self.spool.set_len(0)?;
        let carry = &output.carry[stream as usize];
        let head = BatchHeader {
            id: output.id.clone(),
            stream,
            offset: output.log.size(),
            at: Timestamp::now().max(output.next_at),
            carried: carry.len(),
            end,
            replay: output.replay.as_ref().map(|replay| replay.position),
        };
        let text = serde_json::to_vec(&head)?;
        let length = u32::try_from(text.len()).expect("a head is below a page");
        let bytes = self.map.bytes_mut();
        bytes[1..HEAD_START].copy_from_slice(&length.to_le_bytes());
        bytes[HEAD_START..HEAD_START + text.len()].copy_from_slice(&text);
        let start = HEAD_START + text.len();
        bytes[start..start + carry.len()].copy_from_slice(carry);
        bytes[0] = 1;
        Ok(head)
    }

    fn write(
        &mut self,
        head: &BatchHeader,
        carry: &[u8],
        data: &[u8],
        output: &mut Output,
    ) -> io::Result<()> {
        if let (Some(offset), Some(replay), [_, ..]) = (head.replay, &mut output.replay, data) {
            replay.write(offset, head.stream, data);
        }
        if output.discard {
            return Ok(());
        }
        self.lines.clear();
        let mut count = 0;
        let lines = &mut self.lines;
        let mut stamp = Stamp::new(head.at);
        let rest = output::split(carry, data, head.end, |entry| {
            output::encode(entry, head.stream, stamp.text(), &output.attributes, lines);
            count += 1;
            stamp.advance();
        });
        output.next_at = stamp.at();
        let written = output.log.write_at(head.offset, &self.lines);
        if let (Err(error), 1..) = (&written, count) {
            // The supervisor's own log has the error in any case.
            let _ = dropped::count(&self.dropped, &output.id, count, error);
        }
        output.set_carry(head.stream, rest)?;
        written
    }
}

/// Discards one batch from a FIFO.
fn discard(fifo: BorrowedFd<'_>, null: &fs::File) -> Result<Pumped, PumpError> {
    match splice(fifo, None, null, None, BATCH, SpliceFlags::NONBLOCK) {
        Ok(0) => Ok(Pumped::End),
        Ok(count) => Ok(Pumped::Bytes(count)),
        Err(rustix::io::Errno::AGAIN) => Ok(Pumped::Empty),
        Err(error) => Err(PumpError::Stuck(error.into())),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn container_output_survives_a_failure_to_buffer_it_on_disk() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let paths = Paths {
            exec_root: directory.path().join("e"),
            state_root: directory.path().join("s"),
        };
        let container = paths.container("c");
        fs::create_dir_all(&container.bundle).expect("bundle");
        fs::create_dir_all(paths.dropped()).expect("counters");
        // A directory at the log's path makes opening the log fail.
        fs::create_dir_all(container.log()).expect("state");
        let (mut journal, _) = Journal::open(&paths).expect("opens");
        let mut output = Output::adopt("c", &container, &crate::LogConfig::default());
        let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
        let mut writer = fs::File::from(writer);
        writer.write_all(b"lost\n").expect("writes");
        let pumped = journal.pump(reader.as_fd(), Stream::Stdout, &mut output, true);
        assert!(matches!(pumped, Err(PumpError::Log(5, _))), "{pumped:?}");
        let counted = dropped::read(&paths.dropped().join("c"));
        assert_eq!(counted.expect("a counter").lines, 1);

        fs::remove_dir(container.log()).expect("is removed");
        writer.write_all(b"kept\n").expect("writes");
        // A read-only spool makes splice(2) fail, as a full one would.
        journal.spool = fs::File::open(paths.spool()).expect("opens read-only");
        let failed = journal.pump(reader.as_fd(), Stream::Stdout, &mut output, true);
        assert!(matches!(failed, Err(PumpError::Stuck(_))), "{failed:?}");
        (journal, _) = Journal::open(&paths).expect("opens again");
        let pumped = journal.pump(reader.as_fd(), Stream::Stdout, &mut output, true);
        assert_eq!(pumped.expect("pumps"), Pumped::Bytes(5));
        assert!(
            fs::read_to_string(container.log())
                .expect("a log")
                .contains("kept")
        );
    }

    #[test]
    fn an_adopted_log_never_goes_back_in_time() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let paths = Paths {
            exec_root: directory.path().join("e"),
            state_root: directory.path().join("s"),
        };
        let container = paths.container("c");
        fs::create_dir_all(&container.state).expect("state");

        for (file, second) in [(1, "2999-01-01T00:00:00"), (0, "2999-01-01T00:00:01")] {
            let (mut entry, at) = (Vec::new(), format!("{second}Z"));
            output::encode(b"\n", Stream::Stdout, &at, b"", &mut entry);
            fs::write(crate::paths::rotated(&container.log(), file), entry).expect("writes");

            let adopted = Output::adopt("c", &container, &crate::LogConfig::default());
            assert_eq!(adopted.next_at.to_string(), format!("{second}.000000001Z"));
        }
    }

    #[test]
    fn each_line_is_logged_exactly_once_despite_a_crash() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let paths = Paths {
            exec_root: directory.path().join("e"),
            state_root: directory.path().join("s"),
        };
        let container = paths.container("c");
        fs::create_dir_all(&container.bundle).expect("bundle");
        fs::create_dir_all(&container.state).expect("state");
        let (mut journal, none) = Journal::open(&paths).expect("opens");
        assert!(none.is_none());
        let mut output =
            Output::open("c", &container, &crate::LogConfig::default()).expect("opens");

        let (reader, writer) = rustix::pipe::pipe().expect("a pipe");
        let mut writer = fs::File::from(writer);
        writer.write_all(b"one\ntwo\nthr").expect("writes");
        assert_eq!(
            journal
                .pump(reader.as_fd(), Stream::Stdout, &mut output, true)
                .expect("pumps"),
            Pumped::Bytes(11)
        );
        let before = fs::read(container.log()).expect("a log");

        // Simulate a supervisor that was killed after the splice, while it was writing the log.
        writer.write_all(b"ee\nfour\n").expect("writes");
        journal
            .begin(Stream::Stdout, &output, false)
            .expect("begins");
        let count = splice(
            &reader,
            None,
            &journal.spool,
            Some(&mut 0),
            BATCH,
            SpliceFlags::empty(),
        )
        .expect("splices");
        assert_eq!(count, 8);
        output
            .log
            .write_at(before.len() as u64, b"{\"log\":\"torn")
            .expect("writes");
        drop((journal, output));

        let (mut journal, unfinished) = Journal::open(&paths).expect("opens");
        let unfinished = unfinished.expect("a batch is left");
        assert_eq!(unfinished.id(), "c");
        let mut output =
            Output::open("c", &container, &crate::LogConfig::default()).expect("opens");
        journal.finish(unfinished, &mut output).expect("finishes");
        let log = fs::read_to_string(container.log()).expect("a log");
        let texts: Vec<String> = log
            .lines()
            .map(|line| {
                serde_json::from_str::<serde_json::Value>(line).expect("JSON")["log"]
                    .as_str()
                    .expect("text")
                    .to_owned()
            })
            .collect();
        assert_eq!(texts, ["one\n", "two\n", "three\n", "four\n"]);
        drop(journal);
        assert!(Journal::open(&paths).expect("opens").1.is_none());
    }
}
