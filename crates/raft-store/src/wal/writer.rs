//! The thread that writes the log.
//!
//! It takes all queued records, writes them with one call, flushes them with one `fdatasync`, and notifies all waiters.
//! Proposals that arrive during a flush share the next one.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{
    config::WalConfig,
    record::{Head, Marks, Record},
    recover::{ClosedSegment, Recovered, Resume},
    segment::{self, FILE_HEADER_BYTES, Segment},
    spare::Spare,
    tail::{Position, Tail},
};
use crate::{
    disk::sync_dir,
    record::{self, Location},
    seal::Nonces,
    stored::{Ballot, Item, Point},
};

/// The maximum size of a batch, which bounds the wait for a flush.
const BATCH_BYTES: usize = 4 << 20;

/// A purge ends a segment of this size and age, so that a later purge can delete it. A start would
/// otherwise read a whole segment of purged entries.
const EARLY_END_BYTES: u64 = 256 << 10;
const EARLY_END_AGE: Duration = Duration::from_secs(5);

/// The completion callback of a write. It is called exactly once, even if the writer dies.
pub(crate) struct Done(Option<Box<dyn FnOnce(io::Result<()>) + Send>>);

impl Done {
    pub(crate) fn new(tell: impl FnOnce(io::Result<()>) + Send + 'static) -> Self {
        Self(Some(Box::new(tell)))
    }

    /// Returns a callback, and a future that resolves to the result of the write.
    pub(crate) fn channel() -> (Self, impl Future<Output = io::Result<()>>) {
        let (sender, receiver) = oneshot::channel();
        let done = Self::new(move |result| drop(sender.send(result)));
        let closed = |_| Err(io::ErrorKind::BrokenPipe.into());
        (done, async move { receiver.await.unwrap_or_else(closed) })
    }

    fn tell(mut self, result: io::Result<()>) {
        if let Some(tell) = self.0.take() {
            tell(result);
        }
    }
}

impl Drop for Done {
    fn drop(&mut self) {
        if let Some(tell) = self.0.take() {
            let text = "the log writer has stopped";
            tell(Err(io::Error::new(io::ErrorKind::BrokenPipe, text)));
        }
    }
}

/// A queued write.
pub(super) struct Order {
    /// A new commit index to write before the operation, if there is one.
    pub(super) committed: Option<Point>,
    pub(super) op: Op,
}

pub(super) enum Op {
    Append {
        items: Vec<(u64, Arc<Item>)>,
        done: Done,
    },
    Vote(Ballot, Done),
    Group(u64, Done),
    Alone {
        group: u64,
        vote: Ballot,
        item: (u64, Arc<Item>),
        done: Done,
    },
    /// Writes nothing, and completes when all earlier operations are on disk.
    Sync(Done),
    TruncateAfter(Option<u64>),
    Purge(Point),
    Stop(Done),
}

/// The state that the writer shares with the handles.
pub(super) struct Shared {
    pub(super) tail: Mutex<Tail>,
    pub(super) flushes: AtomicU64,
}

pub(super) struct Writer {
    config: WalConfig,
    shared: Arc<Shared>,
    spare: Spare,
    nonces: Nonces,
    active: Active,
    sealed: VecDeque<ClosedSegment>,
    /// The marks after the records encoded so far.
    marks: Marks,
    /// The index of the last entry or the last purged entry, after the records encoded so far.
    last: Option<u64>,
    batch: u64,
    /// Encoded records that will be appended to the active segment.
    buffer: Vec<u8>,
    /// Where the last frame starts in `buffer`.
    last_frame: usize,
    placed: Vec<(u64, u64, Position)>,
    done: Vec<Done>,
    purged: bool,
    rotated_at: Option<Instant>,
}

struct Active {
    segment: Arc<Segment>,
    /// The header of a new segment, until it is written.
    header: Option<[u8; FILE_HEADER_BYTES]>,
    capacity: u64,
    offset: u64,
    max_index: Option<u64>,
}

impl Active {
    /// Reopens the last segment. Its last batch may be only in the page cache, so it is rewritten and flushed first.
    fn resume(config: &WalConfig, resume: Resume) -> io::Result<Self> {
        let (segment, unproven) = (resume.segment, resume.unproven);
        if !unproven.bytes.is_empty() {
            let device = &config.device;
            device.write(&segment.file, &unproven.bytes, unproven.offset)?;
            device.flush(&segment.file)?;
        }
        if resume.offset == 0 {
            let file = segment.file.try_clone()?;
            return Ok(Self::new(config, segment.sequence, file, resume.capacity));
        }
        Ok(Self {
            segment,
            header: None,
            capacity: resume.capacity,
            offset: resume.offset,
            max_index: resume.max_index,
        })
    }

    /// Creates an empty segment from a zeroed file.
    fn new(config: &WalConfig, sequence: u64, file: File, capacity: u64) -> Self {
        let (header, sealer) = segment::new_header(sequence, &config.key);
        Self {
            segment: Arc::new(Segment {
                sequence,
                path: segment::path_of(&config.dir, sequence),
                file,
                sealer: Some(sealer),
            }),
            header: Some(header),
            capacity,
            offset: 0,
            max_index: None,
        }
    }
}

impl Writer {
    /// Starts writing at the end of the recovered log. Problems with the disk are detected here.
    pub(super) fn start(config: WalConfig, recovered: Recovered) -> io::Result<Self> {
        let Recovered {
            tail,
            sealed,
            uncut,
            resume,
            batch,
            unfinished,
        } = recovered;
        for path in unfinished {
            fs::remove_file(path)?;
        }
        let spare = Spare::new(&config.dir, config.segment_bytes)?;
        let (active, previous_end) = match resume {
            Some(resume) => {
                let previous_end = resume.previous_end;
                (Active::resume(&config, resume)?, previous_end)
            }
            None => (create(&config, &spare, 1, 0)?, None),
        };
        let (marks, last) = (tail.marks, tail.last_index());
        let shared = Shared {
            tail: Mutex::new(tail),
            flushes: AtomicU64::new(0),
        };
        let mut writer = Self {
            config,
            shared: Arc::new(shared),
            spare,
            nonces: Nonces::new(),
            active,
            sealed: sealed.into(),
            marks,
            last,
            batch,
            buffer: Vec::new(),
            last_frame: 0,
            placed: Vec::new(),
            done: Vec::new(),
            purged: true,
            rotated_at: None,
        };
        let segment = writer.active.segment.clone();
        writer
            .shared
            .tail
            .lock()
            .segments
            .insert(segment.sequence, segment);
        if writer.active.header.is_some() {
            writer.begin_segment(previous_end)?;
        } else {
            writer.put_head(None)?;
        }
        writer.flush()?;
        for (segment, end) in uncut {
            cut(&segment.file, end)?;
        }
        Ok(writer)
    }

    pub(super) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }

    pub(super) fn spare_status(&self) -> super::spare::SpareStatus {
        self.spare.status()
    }

    pub(super) fn run(mut self, queue: &mpsc::Receiver<Order>) {
        while let Ok(order) = queue.recv() {
            let mut stop = None;
            let result = self.batch(order, queue, &mut stop);
            if let Err(error) = result {
                self.fail(&error);
                drop(stop);
                return;
            }
            if let Some(done) = stop {
                done.tell(Ok(()));
                return;
            }
        }
    }

    fn batch(
        &mut self,
        first: Order,
        queue: &mpsc::Receiver<Order>,
        stop: &mut Option<Done>,
    ) -> io::Result<()> {
        let mut next = Some(first);
        while let Some(Order { committed, op }) = next {
            if let Some(point) = committed {
                self.marks.committed = Some(point);
                self.put(&Record::Committed(point))?;
            }
            if let Op::Stop(done) = op {
                *stop = Some(done);
                break;
            }
            self.take(op)?;
            if self.buffer.len() >= BATCH_BYTES {
                break;
            }
            next = queue.try_recv().ok();
        }
        self.flush()?;
        if self.purged && self.should_end_segment() {
            self.rotate(0)?;
        }
        self.delete_purged();
        Ok(())
    }

    fn should_end_segment(&self) -> bool {
        // On a full disk, the log needs the space that it has allocated.
        let has_room = || {
            rustix::fs::statvfs(&self.config.dir).is_ok_and(|disk| {
                disk.f_bavail.saturating_mul(disk.f_frsize) >= 4 * self.config.segment_bytes
            })
        };

        self.marks.purged.is_some()
            && self.active.offset >= EARLY_END_BYTES
            && self
                .rotated_at
                .is_none_or(|at| at.elapsed() >= EARLY_END_AGE)
            && self.spare.is_ready()
            && has_room()
    }

    fn take(&mut self, op: Op) -> io::Result<()> {
        match op {
            Op::Append { items, done } => self.append(&items, done)?,
            Op::Vote(vote, done) => {
                self.marks.vote = Some(vote);
                let result = self.put(&Record::Vote(vote));
                self.done.push(done);
                result?;
            }
            Op::Group(group, done) => {
                self.marks.group = Some(group);
                let result = self.put(&Record::Group(group));
                self.done.push(done);
                result?;
            }
            Op::Alone {
                group,
                vote,
                item: (ticket, item),
                done,
            } => {
                // Update the marks afterwards: this record may start a new segment, whose head must have the earlier
                // marks.
                let index = item.at.index;
                let item = &*item;
                self.put_entry(&Record::Alone { group, vote, item }, index, ticket)?;
                self.marks.group = Some(group);
                self.marks.vote = Some(vote);

                self.done.push(done);
            }
            Op::Sync(done) => self.done.push(done),
            Op::TruncateAfter(last) => {
                self.put(&Record::TruncateAfter(last))?;
                let purged = self.marks.purged.map(|point| point.index);
                self.last = self.last.min(last).max(purged);
            }
            Op::Purge(point) => {
                self.marks.purged = self.marks.purged.max(Some(point));
                self.last = self.last.max(Some(point.index));
                self.purged = true;
                self.put(&Record::Purged(point))?;
            }
            Op::Stop(_) => unreachable!("the batch loop ends with it"),
        }
        Ok(())
    }

    fn append(&mut self, items: &[(u64, Arc<Item>)], done: Done) -> io::Result<()> {
        let result = items.iter().try_for_each(|(ticket, item)| {
            self.put_entry(&Record::Item(&**item), item.at.index, *ticket)
        });
        // Register the callback last, so that a flush for a new segment cannot report a partial append as complete.
        self.done.push(done);
        result
    }

    fn put_entry(&mut self, record: &Record<&Item>, index: u64, ticket: u64) -> io::Result<()> {
        let position = self.put_at(record)?;
        self.last = Some(index);
        self.placed.push((index, ticket, position));
        self.active.max_index = self.active.max_index.max(Some(index));
        Ok(())
    }

    fn put(&mut self, record: &Record<&Item>) -> io::Result<()> {
        self.put_at(record).map(drop)
    }

    fn put_at(&mut self, record: &Record<&Item>) -> io::Result<Position> {
        let start = self.buffer.len();
        let mut size = self.encode(record)?;
        // Never fill a segment completely, because recovery treats a full segment as truncated.
        if self.active.offset + self.buffer.len() as u64 >= self.active.capacity {
            self.buffer.truncate(start);
            self.flush()?;
            self.rotate(size)?;
            size = self.encode(record)?;
        }
        let start = self.buffer.len() - size;
        self.last_frame = start;
        Ok(Position {
            segment: self.active.segment.sequence,
            offset: self.active.offset + start as u64,
            size,
        })
    }

    fn encode(&mut self, record: &Record<&Item>) -> io::Result<usize> {
        let segment = &self.active.segment;
        let place = Location {
            context: segment.sequence,
            offset: self.active.offset + self.buffer.len() as u64,
        };
        // Use a new nonce even if the record is encoded again for the next segment.
        let nonce = self.nonces.next();
        let (buffer, sealer) = (&mut self.buffer, segment.sealer());
        record::append(buffer, place, self.batch, record, sealer, nonce)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }

    /// Writes and flushes the buffer, and notifies all waiters.
    fn flush(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            let sequence = self.active.segment.sequence;
            record::mark_last(&mut self.buffer[self.last_frame..], sequence);
            let (device, file) = (&self.config.device, &self.active.segment.file);
            device.write(file, &self.buffer, self.active.offset)?;
            device.flush(file)?;
            self.shared.flushes.fetch_add(1, Ordering::Relaxed);
            self.active.offset += self.buffer.len() as u64;
            self.batch += 1;
            self.buffer.clear();
            self.buffer.shrink_to(BATCH_BYTES);
            let mut tail = self.shared.tail.lock();
            for (index, ticket, position) in self.placed.drain(..) {
                tail.placed(index, ticket, position);
            }
            tail.evict();
        }
        for done in self.done.drain(..) {
            done.tell(Ok(()));
        }
        Ok(())
    }

    /// Starts the next segment, with room for a frame of `size` bytes.
    fn rotate(&mut self, size: usize) -> io::Result<()> {
        self.rotated_at = Some(Instant::now());
        let sequence = self.active.segment.sequence + 1;
        let new = create(&self.config, &self.spare, sequence, size)?;
        let old = std::mem::replace(&mut self.active, new);
        self.sealed.push_back(ClosedSegment {
            sequence: old.segment.sequence,
            max_index: old.max_index,
        });
        let segment = self.active.segment.clone();
        self.shared.tail.lock().segments.insert(sequence, segment);
        self.begin_segment(Some(old.offset))?;
        // Flush the new head before truncating, because a truncated segment without a successor counts as damage.
        // Truncate before acknowledging any write to the new segment, so that its loss can be detected.
        self.flush()?;
        cut(&old.segment.file, old.offset)
    }

    /// Puts the first bytes of the active segment into the buffer.
    fn begin_segment(&mut self, previous_end: Option<u64>) -> io::Result<()> {
        let header = self.active.header.take();
        self.buffer.extend(header.expect("a segment is begun once"));
        self.put_head(previous_end)
    }

    /// Writes the current marks and the last index, so that recovery does not need the earlier segments.
    fn put_head(&mut self, previous_end: Option<u64>) -> io::Result<()> {
        self.put(&Record::Head(Head {
            member: self.config.member,
            previous_end,
            marks: self.marks,
        }))?;
        // This truncation deletes nothing, so older releases are unaffected by it.
        self.put(&Record::TruncateAfter(self.last))
    }

    /// Removes the segments whose entries are all purged. Call this only after the purge is flushed.
    fn delete_purged(&mut self) {
        if !std::mem::take(&mut self.purged) {
            return;
        }
        let purged = self.marks.purged.map(|point| point.index);
        let mut removed = false;
        while let Some(oldest) = self.sealed.front()
            && (oldest.max_index.is_none() || oldest.max_index <= purged)
        {
            let path = segment::path_of(&self.config.dir, oldest.sequence);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                // It is tried again with the next purge.
                tracing::warn!(path = %path.display(), %error, "failed to remove a purged raft log segment");
                break;
            }
            self.shared.tail.lock().segments.remove(&oldest.sequence);
            self.sealed.pop_front();
            removed = true;
        }
        if removed && let Err(error) = sync_dir(&self.config.dir) {
            tracing::warn!(path = %self.config.dir.display(), %error, "failed to flush the raft log directory");
        }
    }

    /// Fails all pending and future writes, because the disk's contents are unknown after a write error.
    fn fail(&mut self, error: &io::Error) {
        tracing::error!(
            path = %self.active.segment.path.display(),
            offset = self.active.offset,
            error = %error,
            "failed to write the raft log; no further writes are accepted"
        );
        let text = format!(
            "failed to write the log at offset {} of {}: {error}",
            self.active.offset,
            self.active.segment.path.display(),
        );
        self.shared.tail.lock().poison = Some(io::Error::new(error.kind(), text.clone()));
        for done in self.done.drain(..) {
            done.tell(Err(io::Error::new(error.kind(), text.clone())));
        }
    }
}

/// Creates the segment file, with room for a frame of `size` bytes.
fn create(config: &WalConfig, spare: &Spare, sequence: u64, size: usize) -> io::Result<Active> {
    // An upper bound for the size of the head records.
    const OVERHEAD: u64 = 512;
    let path = segment::path_of(&config.dir, sequence);
    let needed = size as u64 + OVERHEAD + FILE_HEADER_BYTES as u64;
    let file = if needed <= config.segment_bytes {
        spare.take(&path)?
    } else {
        let temporary = path.with_extension("tmp");
        let made = segment::zeroed(&temporary, needed);
        let file = made.inspect_err(|_| {
            let _ = fs::remove_file(&temporary);
        })?;
        fs::rename(&temporary, &path)?;
        file
    };
    sync_dir(&config.dir)?;
    let capacity = needed.max(config.segment_bytes);
    Ok(Active::new(config, sequence, file, capacity))
}

/// Truncates a segment to its used size.
fn cut(file: &File, end: u64) -> io::Result<()> {
    file.set_len(end)?;
    file.sync_all()
}
