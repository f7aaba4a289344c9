//! Reads the log at startup, without modifying it. The result is every record that was acknowledged, or an error that
//! locates the damage.
//!
//! A crash can leave only these states:
//! - The last batch of the last segment may be partly written. Nothing after it was started.
//! - The last segment may have no head yet. It still has its full size, because it is named only after it is fully
//!   allocated.
//! - A segment is truncated to its contents only after the next one has a head. So the last segment is never shorter than
//!   its original size, and never completely full. If it is, data or later segments are missing.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use shoal_transport::codec;

use super::{
    config::WalConfig,
    record::{Marks, Record},
    segment::{self, FILE_HEADER_BYTES, HeaderError, Segment},
    tail::{Position, Tail},
};
use crate::{
    disk::DiskError,
    record::{self, Location},
    stored::Item,
};

/// The recovered log, and the position at which writing resumes.
pub(super) struct Recovered {
    pub(super) tail: Tail,
    pub(super) sealed: Vec<ClosedSegment>,
    /// Earlier segments that have not been truncated yet, each with its used size.
    pub(super) uncut: Vec<(Arc<Segment>, u64)>,
    /// None for a new log.
    pub(super) resume: Option<Resume>,
    /// A batch number greater than that of any frame in the log.
    pub(super) batch: u64,
    /// Temporary files left by interrupted operations.
    pub(super) unfinished: Vec<PathBuf>,
}

/// A segment that is no longer written to.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClosedSegment {
    pub(super) sequence: u64,
    /// The highest entry index in the segment, including truncated entries.
    pub(super) max_index: Option<u64>,
}

/// The segment in which writing resumes.
pub(super) struct Resume {
    pub(super) segment: Arc<Segment>,
    pub(super) capacity: u64,
    /// The write offset, or zero if the segment has no head yet.
    pub(super) offset: u64,
    pub(super) previous_end: Option<u64>,
    pub(super) max_index: Option<u64>,
    pub(super) unproven: Unproven,
}

/// The last batch, followed by zeros that overwrite any torn write. After a failed flush, the page cache can show data that
/// is not on disk, so these bytes are written again before anything depends on them.
#[derive(Debug, Default)]
pub(super) struct Unproven {
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
}

pub(super) fn recover(config: &WalConfig) -> Result<Recovered, DiskError> {
    let segment::Listed {
        sequences,
        unfinished,
    } = match segment::list(&config.dir) {
        Err(DiskError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => {
            segment::Listed::default()
        }
        listed => listed?,
    };
    // Check the keys first, because with the wrong key every record would look damaged.
    let headers = sequences.iter().map(|sequence| {
        let path = segment::path_of(&config.dir, *sequence);
        let header = segment::read_header(&path).map_err(DiskError::io("read", &path))?;
        match segment::check_header(&header, *sequence, &config.key) {
            Ok(sealer) => Ok(Some(sealer)),
            Err(HeaderError::Damaged) => Ok(None),
            Err(HeaderError::Format { found }) => Err(DiskError::Format { path, found }),
            Err(HeaderError::OtherKey) => Err(DiskError::OtherKey { path }),
        }
    });
    let sealers = headers.collect::<Result<Vec<_>, _>>()?;
    if let Some(gap) = sequences.windows(2).find(|w| w[1] != w[0] + 1) {
        return Err(missing(config, gap[0] + 1));
    }
    if sequences.is_empty() && config.has_state {
        return Err(DiskError::MissingLog {
            dir: config.dir.clone(),
        });
    }
    let mut replay = Replay {
        config,
        tail: Tail::new(config.cache_bytes),
        batch: 0,
        previous: None,
        run: Run::default(),
        before_first: None,
    };
    let mut sealed = Vec::new();
    let mut uncut = Vec::new();
    let mut resume: Option<Resume> = None;
    for (nth, (&sequence, sealer)) in sequences.iter().zip(sealers).enumerate() {
        let segment = Arc::new(Segment::open(&config.dir, sequence, sealer)?);
        let is_last = nth + 1 == sequences.len();
        let read = replay.segment(&segment, is_last)?;
        if read.end > 0 {
            replay
                .tail
                .segments
                .insert(segment.sequence, segment.clone());
        }
        let next = Resume {
            segment,
            capacity: read.capacity,
            offset: read.end,
            previous_end: resume.as_ref().map(|before| before.offset),
            max_index: read.max_index,
            unproven: read.unproven,
        };
        if let Some(before) = resume.replace(next) {
            sealed.push(ClosedSegment {
                sequence: before.segment.sequence,
                max_index: before.max_index,
            });
            if before.offset < before.capacity {
                uncut.push((before.segment, before.offset));
            }
        }
    }
    let mut tail = replay.tail;
    if let Some(purged) = tail.marks.purged {
        tail.purge(purged);
    }
    check_gap(&tail, replay.before_first, &config.dir)?;
    tail.evict();
    Ok(Recovered {
        tail,
        sealed,
        uncut,
        resume,
        batch: replay.batch + 1,
        unfinished,
    })
}

/// Checks that the entries continue directly after the purged ones. `before_first` is the last known entry of the
/// deleted segments.
fn check_gap(tail: &Tail, before_first: Option<u64>, dir: &Path) -> Result<(), DiskError> {
    let expected = tail.marks.purged.map_or(0, |purged| purged.index + 1);
    let missing = match tail.first() {
        Some(first) => first.checked_sub(1),
        None => before_first,
    };
    match missing {
        Some(to) if to >= expected => Err(DiskError::MissingEntries {
            dir: dir.to_owned(),
            from: expected,
            to,
        }),
        _ => Ok(()),
    }
}

struct Replay<'a> {
    config: &'a WalConfig,
    tail: Tail,
    /// The highest batch number so far.
    batch: u64,
    previous: Option<Previous>,
    run: Run,
    before_first: Option<u64>,
}

/// The segment before the one that is read.
#[derive(Clone, Copy)]
struct Previous {
    end: u64,
    /// Whether the segment was truncated to its contents.
    is_cut: bool,
}

/// Properties of the writer that wrote the most recent records.
#[derive(Default)]
struct Run {
    is_at_head: bool,
    /// Whether the writer recorded the last index after its head. Only such writers keep the invariants at the top of
    /// this file. Older ones truncated a segment before the next had a head, and could fill a segment completely.
    is_strict: bool,
}

struct Read {
    /// The offset after the last intact frame, or zero if there is no head.
    end: u64,
    capacity: u64,
    max_index: Option<u64>,
    unproven: Unproven,
}

impl Replay<'_> {
    fn segment(&mut self, segment: &Arc<Segment>, is_last: bool) -> Result<Read, DiskError> {
        let mut bytes = segment.read_all()?;
        let capacity = bytes.len() as u64;
        let mut read = Read {
            end: 0,
            capacity,
            max_index: None,
            unproven: Unproven::default(),
        };
        let mut at = 0;
        let mut batch_at = 0;
        if segment.sealer.is_none() {
            self.torn_or_damaged(
                segment,
                &bytes,
                0,
                true,
                is_last,
                "the file header is invalid",
            )?;
        } else {
            at = FILE_HEADER_BYTES;
            let mut batch_is_whole = true;
            while let Some((frame, record)) =
                self.next(segment, &bytes, at, batch_is_whole, is_last)?
            {
                let position = Position {
                    segment: segment.sequence,
                    offset: at as u64,
                    size: frame.size,
                };
                let is_first = at == FILE_HEADER_BYTES;
                if let Record::Head(head) = &record {
                    self.check_head(segment, head, is_first, at)?;
                } else if is_first {
                    let reason = "the segment does not start with a head record".to_owned();
                    return Err(damaged(segment, at, reason));
                }
                let taken = self.take(record, position);
                let index = taken.map_err(|error| damaged(segment, at, error.to_string()))?;
                read.max_index = read.max_index.max(index);
                if frame.batch != self.batch && !is_first {
                    batch_at = at;
                }
                self.batch = frame.batch;
                batch_is_whole = frame.last_of_batch;
                at += frame.size;
            }
            if at == FILE_HEADER_BYTES {
                let what = "the segment header is missing";
                self.torn_or_damaged(segment, &bytes, at, true, is_last, what)?;
                at = 0;
            }
        }
        read.end = at as u64;
        if is_last {
            self.check_last(segment, &read, at)?;
            let written = bytes
                .iter()
                .rposition(|b| *b != 0)
                .map_or(0, |last| last + 1);
            if written > at {
                tracing::warn!(
                    path = %segment.path.display(),
                    offset = at,
                    bytes = written - at,
                    "discarding an incomplete write at the end of the raft log"
                );
                bytes[at..written].fill(0);
            }
            bytes.truncate(written.max(at));
            read.unproven = Unproven {
                offset: batch_at as u64,
                bytes: bytes.split_off(batch_at),
            };
        }
        self.previous = Some(Previous {
            end: read.end,
            is_cut: read.end == capacity,
        });
        Ok(read)
    }

    /// The record at `at`, unless the log ends there.
    fn next<'b>(
        &self,
        segment: &Segment,
        bytes: &'b [u8],
        at: usize,
        batch_is_whole: bool,
        is_last: bool,
    ) -> Result<Option<(record::Frame<'b>, Record<Item>)>, DiskError> {
        let torn = |what: &str| {
            self.torn_or_damaged(segment, bytes, at, batch_is_whole, is_last, what)
                .map(|()| None)
        };
        let frame = match record::parse(&bytes[at..], segment.sequence) {
            Ok(Some(frame)) => frame,
            Ok(None) if bytes[at..].iter().all(|b| *b == 0) => return Ok(None),
            Ok(None) => return torn("records are missing"),
            Err(error) => return torn(&error.to_string()),
        };
        // A writer that died during a batch leaves it unmarked, and the next writer starts a new batch.
        let in_order = frame.batch > self.batch || (frame.batch == self.batch && !batch_is_whole);
        if !in_order {
            // The frame was overwritten with zeros that never reached the disk.
            return torn("stale records follow the end of the log");
        }
        let place = Location {
            context: segment.sequence,
            offset: at as u64,
        };
        let opened = frame.open(segment.sealer(), place);
        let opened = opened.map_err(|error| damaged(segment, at, error.to_string()))?;
        let record = codec::decode(&opened).map_err(|source| DiskError::Record {
            path: segment.path.clone(),
            offset: at as u64,
            source,
        })?;
        Ok(Some((frame, record)))
    }

    fn check_head(
        &self,
        segment: &Segment,
        head: &super::record::Head,
        is_first: bool,
        at: usize,
    ) -> Result<(), DiskError> {
        if head.member != self.config.member {
            return Err(DiskError::OtherMember {
                dir: self.config.dir.clone(),
                found: head.member,
                expected: self.config.member,
            });
        }
        match (self.previous, head.previous_end) {
            (Some(Previous { end, .. }), Some(expected)) if is_first && end != expected => {
                Err(DiskError::Damaged {
                    path: segment::path_of(&self.config.dir, segment.sequence - 1),
                    offset: end,
                    reason: format!(
                        "the records up to offset {expected} are missing, according to offset {at} of the next segment"
                    ),
                })
            }
            _ => Ok(()),
        }
    }

    /// Checks that the last segment is in one of the states listed at the top of this file.
    fn check_last(&self, segment: &Segment, read: &Read, at: usize) -> Result<(), DiskError> {
        let made = self.config.segment_bytes;
        let reason = if read.capacity < made {
            format!(
                "the file has {} bytes but was created with {made}: it is truncated, or later files are missing",
                read.capacity
            )
        } else if read.end == 0 {
            match self.previous {
                None if segment.sequence > 1 => {
                    return Err(missing(self.config, segment.sequence - 1));
                }
                None if !self.config.has_state => return Ok(()),
                Some(previous) if !(previous.is_cut && self.run.is_strict) => return Ok(()),
                _ => "all of its records are missing".to_owned(),
            }
        } else if read.end == read.capacity && self.run.is_strict {
            "the files after it are missing".to_owned()
        } else {
            return Ok(());
        };
        Err(damaged(segment, at, reason))
    }

    /// Replays one record. Returns its index if it is an entry.
    fn take(&mut self, record: Record<Item>, position: Position) -> std::io::Result<Option<u64>> {
        let follows_head = std::mem::take(&mut self.run.is_at_head);
        match record {
            Record::Head(head) => {
                let purged = self.tail.marks.purged.max(head.marks.purged);
                self.tail.marks = Marks {
                    purged,
                    ..head.marks
                };
                self.run = Run {
                    is_at_head: true,
                    is_strict: false,
                };
            }
            Record::Item(item) => return self.push(item, position).map(Some),
            Record::Alone { group, vote, item } => {
                self.tail.marks.group = Some(group);
                self.tail.marks.vote = Some(vote);
                return self.push(item, position).map(Some);
            }
            Record::Group(group) => self.tail.marks.group = Some(group),
            Record::Vote(vote) => self.tail.marks.vote = Some(vote),
            Record::TruncateAfter(last) => {
                if follows_head {
                    // In the oldest remaining segment, there are no earlier entries to compare with.
                    let is_first = self.previous.is_none() && position.segment > 1;
                    let is_news = is_first && self.tail.first().is_none();
                    if is_news {
                        self.before_first = self.before_first.max(last);
                    }
                    self.run.is_strict = is_news || last == self.tail.last_index();
                }
                self.tail.truncate_after(last);
            }
            Record::Purged(point) => self.tail.purge(point),
            Record::Committed(point) => self.tail.marks.committed = Some(point),
        }
        Ok(None)
    }

    fn push(&mut self, item: Item, position: Position) -> std::io::Result<u64> {
        let index = item.at.index;
        let ticket = self.tail.push(Arc::new(item))?;
        self.tail.placed(index, ticket, position);
        self.tail.evict();
        Ok(index)
    }

    /// Returns an error unless the bad bytes at `at` can be a torn write.
    fn torn_or_damaged(
        &self,
        segment: &Segment,
        bytes: &[u8],
        at: usize,
        batch_is_whole: bool,
        is_last: bool,
        what: &str,
    ) -> Result<(), DiskError> {
        // A batch is written only after the previous one is flushed. The bad bytes therefore belong to the batch after
        // the last complete one, and were acknowledged only if a later batch exists.
        let torn = if batch_is_whole {
            self.batch + 1
        } else {
            self.batch
        };
        let rest = at.next_multiple_of(8).min(bytes.len());
        let later = record::find_batch(&bytes[rest..], segment.sequence, torn + 1);
        let follow = match later {
            Some(found) => format!("intact records follow at offset {}", rest + found),
            None if !is_last => "later segments follow".to_owned(),
            None => return Ok(()),
        };
        Err(damaged(segment, at, format!("{what}, and {follow}")))
    }
}

fn missing(config: &WalConfig, sequence: u64) -> DiskError {
    DiskError::MissingSegment {
        path: segment::path_of(&config.dir, sequence),
    }
}

fn damaged(segment: &Segment, offset: usize, reason: String) -> DiskError {
    DiskError::Damaged {
        path: segment.path.clone(),
        offset: offset as u64,
        reason,
    }
}
