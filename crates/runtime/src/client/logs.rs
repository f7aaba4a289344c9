//! Reads logs in Docker's JSON format directly from their files, so they stay readable after a daemon or supervisor
//! restart.

mod since;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;

use futures_util::{Stream as AsyncStream, TryStreamExt, stream};
use jiff::Timestamp;
use serde::Deserialize;
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

use super::error::{LogError, OperationError};
use super::executor::join;
use super::runtime::Runtime;
use super::watches::Watch;
use crate::paths::rotated;
use crate::state::{ExitStatus, Stream};

/// How much is read at a time.
const CHUNK: usize = 64 * 1024;
/// The upper bound when searching for rotated files. No rotation keeps this many.
const MOST_FILES: u32 = 10_000;

/// Selects the lines of a log, and whether to wait for more.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogOptions {
    /// Keep streaming until the container exits.
    pub follow: bool,
    /// Only lines at or after this.
    pub since: Option<Timestamp>,
    /// Only lines at or before this.
    pub until: Option<Timestamp>,
    /// Only this many lines from the end of the existing log.
    pub tail: Option<usize>,
    /// Standard output.
    pub stdout: bool,
    /// Standard error.
    pub stderr: bool,
}

/// One line of output, or a piece of 16 KiB of a longer one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// The stream it was written to.
    pub stream: Stream,
    /// When the supervisor read it.
    pub at: Timestamp,
    /// The text, with its newline if it had one.
    pub bytes: Vec<u8>,
}

/// One wait request that is reused across polls, because the supervisor stores every wait that it receives.
type Ending = Pin<Box<dyn Future<Output = Result<ExitStatus, OperationError>> + Send>>;

struct Reader {
    options: LogOptions,
    path: PathBuf,
    /// Files still to be read, the oldest first; the last one is the current log.
    files: VecDeque<Arc<File>>,
    offset: u64,
    /// The end of the newest file when reading began. Later lines are read only when following.
    end: Option<u64>,
    partial: Vec<u8>,
    ready: VecDeque<LogLine>,
    watch: Option<Watch>,
    /// Completes when the container exits, if following.
    ending: Ending,
    /// The container has exited, so the files are complete.
    ended: bool,
    /// A line after `until` was seen.
    past_end: bool,
}

async fn begin(runtime: Runtime, id: String, options: LogOptions) -> Result<Reader, LogError> {
    crate::plan::check_id(&id)?;
    let own = runtime.inner.paths.container(&id);
    let path = own.log();
    let failed = |source| LogError::Read {
        path: path.clone(),
        source,
    };
    // Watched before anything is read, so that nothing is missed in between.
    let watch = if options.follow {
        let watches = &runtime.inner.watches;
        Some(watches.watch(&own.state).map_err(failed)?)
    } else {
        None
    };
    let files = open_log(&path, None).map_err(failed)?;
    let newest = files.back().map_or(Ok(0), |file| length(file));
    let newest = newest.map_err(failed)?;
    let mut reader = Reader {
        options,
        path: path.clone(),
        files,
        offset: 0,
        end: (!options.follow).then_some(newest),
        partial: Vec::new(),
        ready: VecDeque::new(),
        watch,
        // The request is sent on the first poll and then runs in its own task. Otherwise a reader that stops polling it
        // could keep the connection locked and block all other requests.
        ending: Box::pin(async move {
            let wait = tokio::spawn(async move { runtime.wait(&id).await });
            join(AbortOnDropHandle::new(wait)).await
        }),
        ended: false,
        past_end: false,
    };
    if options.tail.is_some() || options.since.is_some() {
        reader.seek(newest).await?;
    }
    Ok(reader)
}

/// Opens the log's files, the oldest first; with `after`, only those newer than that inode.
///
/// A concurrent rotation renames the files, oldest first. One file may then be missing briefly, and another may be found
/// twice.
pub fn open_log(log: &Path, after: Option<u64>) -> io::Result<VecDeque<Arc<File>>> {
    let mut files = VecDeque::new();
    let mut last = None;
    let mut is_gap = false;
    for n in 0..MOST_FILES {
        match File::open(rotated(log, n)) {
            Ok(file) => {
                is_gap = false;
                let inode = Some(file.metadata()?.ino());
                if inode == after {
                    break;
                }
                if inode != last {
                    files.push_front(Arc::new(file));
                    last = inode;
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if is_gap {
                    break;
                }
                is_gap = true;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(files)
}

fn length(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.len())
}

/// Returns the file index and offset at which the last `tail` matching lines begin, or `None` if there are fewer. Reads
/// backwards from `newest` in the last file, and only as far as needed.
fn start_of_tail(
    files: &VecDeque<Arc<File>>,
    newest: u64,
    options: &LogOptions,
    tail: usize,
) -> io::Result<Option<(usize, u64)>> {
    let mut left = tail;
    // Whether a line ending was seen, for each stream.
    let mut seen = [false; 2];
    for (index, file) in files.iter().enumerate().rev() {
        let is_newest = index + 1 == files.len();
        let mut start = if is_newest { newest } else { length(file)? };
        // The unscanned bytes from `start` on. Once a newline was found, they end with one.
        let mut rest = Vec::new();
        loop {
            let is_line = rest.last() == Some(&b'\n');
            let end = rest.len() - usize::from(is_line);
            let before = rest[..end].iter().rposition(|byte| *byte == b'\n');
            if before.is_none() && start > 0 {
                let length = usize::try_from(start).map_or(CHUNK, |start| start.min(CHUNK));
                start -= length as u64;
                let mut chunk = vec![0; length];
                file.read_exact_at(&mut chunk, start)?;
                chunk.append(&mut rest);
                rest = chunk;
                continue;
            }
            let first = before.map_or(0, |newline| newline + 1);
            let line = is_line.then(|| parse(&rest[first..end])).flatten();
            if let Some(line) = line {
                if options.since.is_some_and(|since| line.at < since) {
                    return Ok(Some((index, start + first as u64)));
                }
                let seen = &mut seen[usize::from(line.stream == Stream::Stderr)];
                // The earlier pieces of a long line belong to its last one, which was counted.
                let is_end = line.bytes.ends_with(b"\n") || !*seen;
                if options.wants(&line) && is_end {
                    if left == 0 {
                        return Ok(Some((index, start + end as u64 + 1)));
                    }
                    left -= 1;
                }
                *seen = true;
            }
            if before.is_none() {
                break;
            }
            rest.truncate(first);
        }
    }
    Ok(None)
}

impl LogOptions {
    fn wants(&self, line: &LogLine) -> bool {
        let stream = match line.stream {
            Stream::Stdout => self.stdout,
            Stream::Stderr => self.stderr,
        };
        stream
            && self.since.is_none_or(|since| line.at >= since)
            && self.until.is_none_or(|until| line.at <= until)
    }
}

impl Reader {
    /// Skips the lines before the last `tail`, or before `since`.
    async fn seek(&mut self, newest: u64) -> Result<(), LogError> {
        let (files, options) = (self.files.clone(), self.options);
        let found = spawn_blocking(move || match (options.tail, options.since) {
            (Some(tail), _) => start_of_tail(&files, newest, &options, tail),
            (None, Some(since)) => since::start(&files, newest, since),
            (None, None) => Ok(None),
        });
        match join(found).await {
            Ok(Some((index, offset))) => {
                self.files.drain(..index);
                self.offset = offset;
                Ok(())
            }
            Ok(None) => Ok(()),
            // A single-file log was truncated meanwhile.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(()),
            Err(error) => Err(self.failed(error)),
        }
    }

    async fn next(&mut self) -> Result<Option<LogLine>, LogError> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                return Ok(Some(line));
            }
            if self.past_end {
                return Ok(None);
            }
            if self.read_more().await? {
                continue;
            }
            if !self.options.follow || self.ended {
                return Ok(None);
            }
            self.changed_or_ended().await?;
        }
    }

    /// Reads the next chunk, moving on to newer files. Returns `false` if no more data is available
    /// now.
    async fn read_more(&mut self) -> Result<bool, LogError> {
        loop {
            let Some(file) = self.files.front().map(Arc::clone) else {
                if self.end.is_some() {
                    return Ok(false);
                }
                self.files = self.open_newer(None)?;
                if self.files.is_empty() {
                    return Ok(false);
                }
                continue;
            };
            let offset = self.offset;
            let end = self.end.filter(|_| self.files.len() == 1);
            let left = end.map_or(u64::MAX, |end| end.saturating_sub(offset));
            if left == 0 {
                return Ok(false);
            }
            let wanted = usize::try_from(left).map_or(CHUNK, |left| left.min(CHUNK));
            let handle = Arc::clone(&file);
            let read = spawn_blocking(move || {
                let mut buffer = vec![0; wanted];
                let count = handle.read_at(&mut buffer, offset)?;
                buffer.truncate(count);
                // A single-file log is truncated when it is full.
                let length = length(&handle)?;
                Ok((buffer, (count == 0 && length < offset).then_some(length)))
            });
            let (bytes, shrunk) = join(read).await.map_err(|source| self.failed(source))?;
            if let Some(length) = shrunk {
                (self.offset, self.partial) = (0, Vec::new());
                self.end = self.end.map(|_| length);
                continue;
            }
            if bytes.is_empty() {
                if end.is_some() {
                    return Ok(false);
                }
                if self.files.len() == 1 {
                    let own = file.metadata().map_err(|source| self.failed(source))?;
                    let mut newer = self.open_newer(Some(own.ino()))?;
                    // On a nearly full disk, files that are older than a deleted one stay.
                    if own.nlink() == 0 {
                        let written = own.modified().ok();
                        newer.retain(|file| {
                            file.metadata()
                                .is_ok_and(|file| file.modified().ok() >= written)
                        });
                    }
                    if newer.is_empty() {
                        return Ok(false);
                    }
                    // It may have grown between the last read and its rotation.
                    let grown =
                        file.metadata().map_err(|source| self.failed(source))?.len() > self.offset;
                    self.files.extend(newer);
                    if grown {
                        continue;
                    }
                }
                self.files.pop_front();
                (self.offset, self.partial) = (0, Vec::new());
                continue;
            }
            self.offset += bytes.len() as u64;
            self.take_lines(&bytes);
            return Ok(true);
        }
    }

    fn open_newer(&self, after: Option<u64>) -> Result<VecDeque<Arc<File>>, LogError> {
        open_log(&self.path, after).map_err(|source| self.failed(source))
    }

    fn failed(&self, source: io::Error) -> LogError {
        LogError::Read {
            path: self.path.clone(),
            source,
        }
    }

    fn take_lines(&mut self, bytes: &[u8]) {
        self.partial.extend_from_slice(bytes);
        let mut rest = std::mem::take(&mut self.partial);
        let mut start = 0;
        while let Some(length) = rest[start..].iter().position(|byte| *byte == b'\n') {
            // Skip a line that a machine crash cut off.
            if let Some(line) = parse(&rest[start..start + length]) {
                self.take_line(line);
            }
            start += length + 1;
        }
        rest.drain(..start);
        self.partial = rest;
    }

    fn take_line(&mut self, line: LogLine) {
        if self.options.until.is_some_and(|until| line.at > until) {
            self.past_end = true;
        }
        if !self.past_end && self.options.wants(&line) {
            self.ready.push_back(line);
        }
    }

    /// Waits until the log may have grown or the container has ended.
    async fn changed_or_ended(&mut self) -> Result<(), LogError> {
        let watch = self.watch.as_ref().expect("a follower has a watch");
        let until = self.options.until;
        let deadline = async {
            match until {
                // Stop waiting at `until`.
                Some(until) => {
                    let left = until.duration_since(Timestamp::now());
                    tokio::time::sleep(left.try_into().unwrap_or_default()).await;
                }
                None => std::future::pending().await,
            }
        };
        // All arms are cancel-safe: a change stays pending, the deadline is absolute, and the wait
        // future is stored.
        tokio::select! {
            () = watch.changed() => {}
            ended = &mut self.ending => match ended {
                Ok(_) | Err(OperationError::NotFound(_)) => self.ended = true,
                Err(error) => return Err(LogError::Wait(error)),
            },
            () = deadline => self.ended = true,
        }
        Ok(())
    }
}

fn parse(line: &[u8]) -> Option<LogLine> {
    #[derive(Deserialize)]
    struct Entry {
        log: String,
        stream: Stream,
        time: Timestamp,
    }
    let entry: Entry = serde_json::from_slice(line).ok()?;
    Some(LogLine {
        stream: entry.stream,
        at: entry.time,
        bytes: entry.log.into_bytes(),
    })
}

impl Runtime {
    /// Returns what a container has written to `stream` since its last line ended. The log does
    /// not have it yet.
    pub fn unfinished_line(&self, id: &str, stream: Stream) -> Vec<u8> {
        std::fs::read(self.inner.paths.container(id).partial_line(stream)).unwrap_or_default()
    }

    /// Streams the container's log. Following ends once the container has exited and all output is
    /// read.
    pub fn logs(
        &self,
        id: &str,
        options: LogOptions,
    ) -> impl AsyncStream<Item = Result<LogLine, LogError>> + Send + 'static {
        let (runtime, id) = (self.clone(), id.to_owned());
        let reader = stream::once(begin(runtime, id, options));
        let lines = |reader| {
            stream::try_unfold(reader, |mut reader: Reader| async move {
                Ok(reader.next().await?.map(|line| (line, reader)))
            })
        };
        reader.map_ok(lines).try_flatten()
    }
}
