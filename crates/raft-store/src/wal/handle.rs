//! [`Wal`], the handle that opens the log, queues writes and reads entries.

use std::{
    io,
    os::unix::fs::FileExt,
    sync::{Arc, atomic::Ordering, mpsc},
};

use parking_lot::{Mutex, MutexGuard};

use super::{
    config::WalConfig,
    record::{Marks, Record},
    recover::{self, Recovered},
    segment::Segment,
    spare::{SpareStatus, copy_of},
    tail::{Found, Tail},
    writer::{Done, Op, Order, Shared, Writer},
};
use crate::{
    disk::{DiskError, create_dir},
    record::Location,
    stored::{Ballot, Item, Point},
};

/// A handle to an open log. Clones share the log, which is closed by [`Wal::close`] or when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct Wal(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    queue: mpsc::Sender<Order>,
    spare: SpareStatus,
    writer: Mutex<Option<std::thread::JoinHandle<()>>>,
}

/// A log that has been read and verified, but not yet modified.
pub(crate) struct Unopened {
    config: WalConfig,
    recovered: Recovered,
}

impl Unopened {
    /// Reads the log in the directory, if there is any. Blocks on the disk.
    pub(crate) fn read(config: WalConfig) -> Result<Self, DiskError> {
        let recovered = recover::recover(&config)?;
        Ok(Self { config, recovered })
    }

    /// Returns the last entry that was purged from the log.
    pub(crate) fn purged(&self) -> Option<Point> {
        self.recovered.tail.marks.purged
    }

    /// Returns the last entry, or the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<Point> {
        self.recovered.tail.last().or_else(|| self.purged())
    }

    /// Opens the log for writing. Blocks on the disk.
    pub(crate) fn open(self) -> Result<Wal, DiskError> {
        let dir = self.config.dir.clone();
        create_dir(&dir)?;
        let started = Writer::start(self.config, self.recovered);
        let writer = started.map_err(DiskError::io("write the log in", &dir))?;
        let shared = writer.shared();
        let spare = writer.spare_status();
        let (queue, ops) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name("wal-writer".to_owned())
            .spawn(move || writer.run(&ops))
            .map_err(DiskError::io("start the writer thread for", &dir))?;
        Ok(Wal(Arc::new(Inner {
            shared,
            queue,
            spare,
            writer: Mutex::new(Some(thread)),
        })))
    }
}

impl Wal {
    /// Opens the log, creating its directory if needed. This blocks on disk I/O.
    #[cfg(test)]
    pub(crate) fn open(config: WalConfig) -> Result<Self, DiskError> {
        Unopened::read(config)?.open()
    }

    /// Queues entries that follow the last one. `done` is called when they are on disk.
    pub(crate) fn append(
        &self,
        items: impl IntoIterator<Item = Item>,
        done: Done,
    ) -> io::Result<()> {
        let mut tail = self.usable()?;
        let items = items
            .into_iter()
            .map(|item| {
                let item = Arc::new(item);
                tail.push(item.clone()).map(|ticket| (ticket, item))
            })
            .collect::<io::Result<Vec<_>>>()?;
        // Queue the operation while holding the lock, so that the writer sees entries in log order.
        self.0.send(&mut tail, Op::Append { items, done })
    }

    pub(crate) fn save_vote(&self, vote: Ballot, done: Done) -> io::Result<()> {
        let mut tail = self.usable()?;
        tail.marks.vote = Some(vote);
        self.0.send(&mut tail, Op::Vote(vote, done))
    }

    /// Records this member's group. Returns false, and writes nothing, if the member already has entries or a vote from
    /// another group.
    pub(crate) fn join_group(&self, group: u64, done: Done) -> io::Result<bool> {
        let mut tail = self.usable()?;
        if tail.marks.group == Some(group) {
            self.0.send(&mut tail, Op::Sync(done))?;
            return Ok(true);
        }
        let is_fresh =
            tail.last().is_none() && tail.marks.purged.is_none() && tail.marks.vote.is_none();
        if tail.marks.group.is_some() && !is_fresh {
            return Ok(false);
        }
        tail.marks.group = Some(group);
        self.0.send(&mut tail, Op::Group(group, done))?;
        Ok(true)
    }

    /// Makes this member the only member of a new group. In one atomic write, it appends the membership entry, records a vote
    /// for itself, and replaces the group number.
    pub(crate) fn leave_alone(
        &self,
        group: u64,
        vote: Ballot,
        item: Item,
        done: Done,
    ) -> io::Result<()> {
        let mut tail = self.usable()?;
        let item = Arc::new(item);
        let ticket = tail.push(item.clone())?;
        tail.marks.vote = Some(vote);
        tail.marks.group = Some(group);
        let item = (ticket, item);
        let alone = Op::Alone {
            group,
            vote,
            item,
            done,
        };
        self.0.send(&mut tail, alone)
    }

    /// Deletes the entries after `last`.
    pub(crate) fn truncate_after(&self, last: Option<u64>) -> io::Result<()> {
        let mut tail = self.usable()?;
        tail.truncate_after(last);
        self.0.send(&mut tail, Op::TruncateAfter(last))
    }

    /// Deletes the entries up to and including `upto`.
    pub(crate) fn purge(&self, upto: Point) -> io::Result<()> {
        let mut tail = self.usable()?;
        tail.purge(upto);
        self.0.send(&mut tail, Op::Purge(upto))
    }

    /// Records the commit index. To avoid an extra disk write, the index is written together with the next record.
    pub(crate) fn save_committed(&self, committed: Point) -> io::Result<()> {
        let mut tail = self.usable()?;
        tail.marks.committed = Some(committed);
        tail.unsent_commit = Some(committed);
        Ok(())
    }

    pub(crate) fn marks(&self) -> Marks {
        self.0.shared.tail.lock().marks
    }

    /// Returns the last entry, or the last purged entry if the log is empty.
    pub(crate) fn last(&self) -> Option<Point> {
        let tail = self.0.shared.tail.lock();
        tail.last().or(tail.marks.purged)
    }

    /// Returns the existing entries in `from..to`. If some of them are not cached, returns `Err` with a `DiskRead` that the
    /// caller must run to get them.
    pub(crate) fn read(&self, from: u64, to: u64, max_bytes: usize) -> Result<Vec<Item>, DiskRead> {
        let found = self.0.shared.tail.lock().find(from, to, max_bytes);
        if found.iter().all(|entry| matches!(entry, Found::Memory(_))) {
            let items = found.iter().filter_map(|entry| match entry {
                Found::Memory(item) => Some((**item).clone()),
                Found::Disk(..) => None,
            });
            Ok(items.collect())
        } else {
            Err(DiskRead(found))
        }
    }

    /// Returns the error if there is no disk space for another segment.
    pub(crate) fn low_on_space(&self) -> Option<io::Error> {
        self.0.spare.failure()
    }

    /// Returns the error that stopped the log, if any.
    pub(crate) fn failure(&self) -> Option<io::Error> {
        self.0.shared.tail.lock().poison.as_ref().map(copy_of)
    }

    /// Returns the number of flushes since the log was opened.
    pub(crate) fn flushes(&self) -> u64 {
        self.0.shared.flushes.load(Ordering::Relaxed)
    }

    /// Writes the queued records and stops the writer. Later writes fail. Blocks on the disk.
    pub(crate) fn close(&self) {
        self.0.close();
    }

    /// Locks the tail, or returns the error that stopped the log.
    fn usable(&self) -> io::Result<MutexGuard<'_, Tail>> {
        let tail = self.0.shared.tail.lock();
        match &tail.poison {
            Some(error) => Err(copy_of(error)),
            None => Ok(tail),
        }
    }
}

impl Inner {
    /// Queues an operation, preceded by any new commit index. The commit index is therefore written after the entries
    /// that it covers.
    fn send(&self, tail: &mut Tail, op: Op) -> io::Result<()> {
        let committed = tail.unsent_commit.take();
        self.queue.send(Order { committed, op }).map_err(|_order| {
            let text = "the log is closed";
            io::Error::new(io::ErrorKind::BrokenPipe, text)
        })
    }

    fn close(&self) {
        // This fails only if the writer has already stopped.
        let _ = self.send(
            &mut self.shared.tail.lock(),
            Op::Stop(Done::new(|_result| {})),
        );
        let thread = self.writer.lock().take();
        if let Some(thread) = thread {
            let _ = thread.join();
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
    }
}

/// A read of entries that are not all cached. Running it blocks on the disk.
pub(crate) struct DiskRead(Vec<Found>);

impl DiskRead {
    pub(crate) fn run(self) -> io::Result<Vec<Item>> {
        self.0
            .into_iter()
            .map(|entry| match entry {
                Found::Memory(item) => Ok((*item).clone()),
                Found::Disk(segment, position) => {
                    let mut bytes = vec![0; position.size];
                    segment.file.read_exact_at(&mut bytes, position.offset)?;
                    decode(&bytes, &segment, position.offset).map_err(|reason| {
                        let text = format!(
                            "{} is damaged at offset {}: {reason}",
                            segment.path.display(),
                            position.offset
                        );
                        io::Error::new(io::ErrorKind::InvalidData, text)
                    })
                }
            })
            .collect()
    }
}

fn decode(bytes: &[u8], segment: &Segment, offset: u64) -> io::Result<Item> {
    let context = segment.sequence;
    let frame = crate::record::parse(bytes, context).map_err(io::Error::other)?;
    let frame = frame.ok_or_else(|| io::Error::other("the record is missing"))?;
    let opened = frame.open(segment.sealer(), Location { context, offset });
    let opened = opened.map_err(io::Error::other)?;
    match shoal_transport::codec::decode(&opened) {
        Ok(Record::Item(item) | Record::Alone { item, .. }) => Ok(item),
        Ok(_) => Err(io::Error::other("the record is not an entry")),
        Err(error) => Err(io::Error::other(error)),
    }
}
