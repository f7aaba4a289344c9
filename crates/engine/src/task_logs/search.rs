//! Answers a [`LogSearch`] with the lines of all selected logs, merged by time.
//!
//! Following repeats the search for the entries after each log's last one. It keeps no file open,
//! so it needs no rules for a log that rotates or moves.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
    io,
    sync::{Arc, atomic::Ordering},
    thread,
    time::{Duration, Instant},
};

use shoal_types::{
    TaskId, Timestamp,
    wire::{FoundLine, LogSearch, SearchFrame},
};
use tokio::sync::mpsc;

use super::{
    cursor::{Cursor, Line},
    files::{BLOCK, Files},
    index::Listed,
    name::LogName,
    pattern::Pattern,
    store::TaskLogs,
};
use crate::clock;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The longest time without a frame. Sending one also detects that the reader has gone.
const FRAME_INTERVAL: Duration = Duration::from_millis(500);
const FRAME_BYTES: usize = 64 << 10;
/// A tail is searched in this many bytes at the end of a log, until it is complete.
const TAIL_WINDOWS: [u64; 6] = [32 << 10, 256 << 10, 2 << 20, 16 << 20, 128 << 20, u64::MAX];

impl TaskLogs {
    /// Starts a search, which runs until it is complete or the receiver is dropped.
    pub fn search(self: &Arc<Self>, query: LogSearch) -> mpsc::Receiver<SearchFrame> {
        let (frames, receiver) = mpsc::channel(2);
        let Some(permit) = self.admit(query.stack.as_deref().unwrap_or_default()) else {
            let reason = "it serves too many log searches; end some of them".to_owned();
            let _ = frames.try_send(SearchFrame::Failed(reason));
            return receiver;
        };

        let mut search = Search {
            logs: self.clone(),
            query,
            pattern: Pattern::default(),
            frames: frames.clone(),
            buffer: vec![0; BLOCK],
            batch: Vec::new(),
            batch_bytes: 0,
            sent_at: Instant::now(),
            generation: None,
            seen: BTreeMap::new(),
            ended: BTreeSet::new(),
        };
        // A follower would occupy a thread of the runtime's pool, and delay the daemon's exit.
        let spawned = thread::Builder::new().spawn(move || {
            if let Err(error) = search.run() {
                let _ = search.send(SearchFrame::Failed(error.to_string()));
            }
            drop(permit);
        });
        if let Err(error) = spawned {
            let _ = frames.try_send(SearchFrame::Failed(error.to_string()));
        }
        receiver
    }
}

/// The part of a log that is to be searched.
struct Span {
    name: Arc<LogName>,
    first: Timestamp,
    last: Timestamp,
    /// The query reaches back beyond the log's first entry.
    wants_earlier: bool,
}

struct Search {
    logs: Arc<TaskLogs>,
    query: LogSearch,
    pattern: Pattern,
    frames: mpsc::Sender<SearchFrame>,
    buffer: Vec<u8>,
    batch: Vec<FoundLine>,
    batch_bytes: usize,
    sent_at: Instant,
    /// The store's generation when the kept logs were last listed.
    generation: Option<u64>,
    /// The time of each log's last entry in the previous round.
    seen: BTreeMap<TaskId, Timestamp>,
    /// The logs that have been listed since they stopped growing.
    ended: BTreeSet<TaskId>,
}

impl Search {
    fn run(&mut self) -> io::Result<()> {
        let mut began = clock::now();
        let names = self.list()?;
        // Unlike `collect`, this does not sort the many repetitions.
        let mut services = BTreeSet::new();
        services.extend(names.iter().map(|log| &log.name.service));
        self.send(SearchFrame::Services(
            services.into_iter().cloned().collect(),
        ))?;

        let pattern = Pattern::new(&self.query.grep, self.query.ignore_case);
        self.pattern = pattern.map_err(io::Error::other)?;
        let mut spans = self.spans(names)?;
        if let Some(count) = self.query.tail {
            spans = self.tail(spans, count.min(LogSearch::MAX_TAIL))?;
        }
        self.merge(&spans)?;
        self.send(SearchFrame::CaughtUp(began))?;

        while self.query.follow {
            thread::sleep(POLL_INTERVAL);
            began = clock::now();
            let names = self.list()?;
            let spans = self.spans(names)?;
            self.merge(&spans)?;
            if !spans.is_empty() || self.sent_at.elapsed() >= FRAME_INTERVAL / 2 {
                self.send(SearchFrame::CaughtUp(began))?;
            }
        }
        Ok(())
    }

    /// Lists the stack's logs that may have changed since the previous call.
    fn list(&mut self) -> io::Result<Vec<Listed>> {
        // A log is kept before its task stops being live, so this order misses none.
        let stack = self.query.stack.as_deref();
        let mut names = self.logs.live_names(stack);
        let is_current = |name: &LogName| Some(name.created_at) > self.query.removed_at;
        names.retain(is_current);
        let mut logs: Vec<Listed> = names.into_iter().map(Listed::from).collect();
        let generation = self.logs.generation.load(Ordering::SeqCst);
        if self.generation.replace(generation) == Some(generation) {
            return Ok(logs);
        }

        let live: BTreeSet<TaskId> = logs.iter().map(|log| log.name.task).collect();
        let mut kept = self.logs.listed(stack)?;
        kept.retain(|log| is_current(&log.name) && !live.contains(&log.name.task));
        if self.query.follow {
            let ended: BTreeSet<TaskId> = kept.iter().map(|log| log.name.task).collect();
            kept.retain(|log| !self.ended.contains(&log.name.task));
            self.seen
                .retain(|task, _| live.contains(task) || ended.contains(task));
            self.ended = ended;
        }

        logs.append(&mut kept);
        Ok(logs)
    }

    /// Returns the selected logs that have unseen entries in the query's time range.
    fn spans(&mut self, mut logs: Vec<Listed>) -> io::Result<Vec<Span>> {
        logs.retain(|log| is_selected(&self.query, &log.name));

        let mut spans = Vec::new();
        for Listed { name, times } in logs {
            let unseen = self
                .seen
                .get(&name.task)
                .map(|seen| seen.after(Duration::from_nanos(1)));
            let (first, last) = if let Some((first, last)) = times {
                (unseen.or(Some(first)), last)
            } else {
                self.flush_if_due()?;
                let files = Files::open(&self.logs.paths(&name))?;
                let Some(last) = files.last_time(&mut self.buffer)? else {
                    continue;
                };
                match unseen {
                    Some(_) => (unseen, last),
                    None => (files.time_at(0, &mut self.buffer)?, last),
                }
            };
            if self.query.follow {
                self.seen.insert(name.task, last);
            }

            let wants_earlier = unseen.is_none()
                && self.query.tail.is_none()
                && self.query.since < first
                && self
                    .query
                    .until
                    .is_none_or(|until| name.created_at <= until);
            let first = first.max(self.query.since).unwrap_or_default();
            let last = self.query.until.map_or(last, |until| until.min(last));
            // Even a range without entries may have had some.
            if first <= last || wants_earlier {
                spans.push(Span {
                    name,
                    first: first.min(last),
                    last,
                    wants_earlier,
                });
            }
        }
        Ok(spans)
    }

    /// Narrows the spans to the newest `count` matches. Only their times are held in memory.
    fn tail(&mut self, mut spans: Vec<Span>, count: usize) -> io::Result<Vec<Span>> {
        spans.sort_unstable_by_key(|span| Reverse(span.last));

        let mut newest = BTreeSet::<(Timestamp, usize)>::new();
        for (index, span) in spans.iter_mut().enumerate() {
            if newest.len() == count {
                match newest.first() {
                    Some((oldest, _)) if *oldest <= span.last => {
                        span.first = span.first.max(*oldest);
                    }
                    _ => break,
                }
            }
            for time in self.last_times(span, count)? {
                newest.insert((time, index));
                if newest.len() > count {
                    newest.pop_first();
                }
            }
        }
        self.send(SearchFrame::Count(newest.len()))?;

        let mut narrowed = BTreeMap::new();
        for (time, index) in newest {
            let span = narrowed.entry(index).or_insert_with(|| Span {
                name: spans[index].name.clone(),
                first: time,
                last: time,
                wants_earlier: false,
            });
            span.last = time;
        }
        Ok(narrowed.into_values().collect())
    }

    /// Returns the times of the last `count` matches in a span.
    fn last_times(&mut self, span: &Span, count: usize) -> io::Result<VecDeque<Timestamp>> {
        let files = Files::open(&self.logs.paths(&span.name))?;
        let first = files.seek(span.first, &mut self.buffer)?;
        let last = files.seek(span.last, &mut self.buffer)?;

        let mut times = VecDeque::new();
        for window in TAIL_WINDOWS {
            let start = last.saturating_sub(window).max(first);
            let mut cursor = self.cursor(files.clone(), start, span)?;
            times.clear();
            while cursor.next_time().is_some() {
                cursor.advance(&self.pattern, &mut self.buffer)?;
                times.extend(cursor.found.drain(..).map(|line| line.at));
                times.drain(..times.len().saturating_sub(count));
                self.flush_if_due()?;
            }
            if times.len() == count || start == first {
                break;
            }
        }
        Ok(times)
    }

    fn cursor(&mut self, files: Files, position: u64, span: &Span) -> io::Result<Cursor> {
        let position = files.before_pieces(position, &mut self.buffer)?;
        Ok(Cursor::new(
            files,
            position,
            span.first..=span.last,
            self.query.follow,
            self.query.context.min(LogSearch::MAX_CONTEXT),
        ))
    }

    /// Sends the matches by time. A log is open only while the merge is within its span.
    fn merge(&mut self, spans: &[Span]) -> io::Result<()> {
        let mut cursors: Vec<Option<Box<Cursor>>> = spans.iter().map(|_| None).collect();
        let starts = spans.iter().enumerate();
        let mut queue: BinaryHeap<_> = starts
            .map(|(index, span)| Reverse((span.first, index)))
            .collect();

        while let Some(Reverse((_, index))) = queue.pop() {
            let span = &spans[index];
            let mut cursor = if let Some(cursor) = cursors[index].take() {
                cursor
            } else {
                let files = Files::open(&self.logs.paths(&span.name))?;
                let position = files.seek(span.first, &mut self.buffer)?;
                let is_incomplete = files.is_cut && span.wants_earlier;
                let mut cursor = Box::new(self.cursor(files, position, span)?);
                cursor.found.extend(is_incomplete.then(|| Line {
                    at: span.first,
                    stderr: true,
                    text: FoundLine::DROPPED.to_owned(),
                }));
                cursor
            };

            if let Some(line) = cursor.found.pop_front() {
                self.batch_bytes += line.text.len() + size_of::<FoundLine>();
                self.batch.push(FoundLine {
                    at: line.at,
                    task: span.name.task,
                    service: span.name.service.clone(),
                    replica: span.name.replica,
                    stderr: line.stderr,
                    text: line.text,
                });
            } else {
                cursor.advance(&self.pattern, &mut self.buffer)?;
            }
            self.flush_if_due()?;

            if let Some(time) = cursor.next_time() {
                queue.push(Reverse((time, index)));
                cursors[index] = Some(cursor);
            }
        }

        if self.batch.is_empty() {
            Ok(())
        } else {
            self.flush()
        }
    }

    fn flush_if_due(&mut self) -> io::Result<()> {
        if self.batch_bytes >= FRAME_BYTES || self.sent_at.elapsed() >= FRAME_INTERVAL {
            self.flush()?;
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.batch_bytes = 0;
        let lines = std::mem::take(&mut self.batch);
        self.send(SearchFrame::Lines(lines))
    }

    fn send(&mut self, frame: SearchFrame) -> io::Result<()> {
        let sent = self.frames.blocking_send(frame);
        self.sent_at = Instant::now();
        sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

fn is_selected(query: &LogSearch, log: &LogName) -> bool {
    let is_named = |name: &String| query.selects(name, &log.service);
    (query.services.is_empty() || query.services.iter().any(is_named))
        && query.service_id.is_none_or(|id| id == log.service_id)
        && query.task.is_none_or(|id| id == log.task)
        && query.replica.is_none_or(|replica| replica == log.replica)
}
