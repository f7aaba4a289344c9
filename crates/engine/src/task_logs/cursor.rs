//! Scans one log for the lines that match, a block at a time.

use std::{collections::VecDeque, io, ops::RangeInclusive};

use memchr::{memchr, memrchr};
use shoal_types::Timestamp;

use super::{
    files::{BLOCK, Entry, Files, last_time, may_have_piece},
    pattern::Pattern,
};

/// The pieces of a line are joined up to this length.
const LONGEST_LINE: usize = 1 << 20;
/// A scan pauses after this many bytes of matching entries, so that many cursors need little memory.
const MAX_FOUND: usize = 16 << 10;

/// A line that was stored in pieces has the time of the last one, which keeps the log in order.
pub(super) struct Line {
    pub(super) at: Timestamp,
    pub(super) stderr: bool,
    pub(super) text: String,
}

pub(super) struct Cursor {
    files: Files,
    position: u64,
    times: RangeInclusive<Timestamp>,
    /// A later search will return the line whose last piece is still missing.
    is_following: bool,
    read_size: usize,
    /// The unfinished line of standard output and of standard error.
    begun: [Option<(Timestamp, Vec<u8>)>; 2],
    /// The time of the last entry that was scanned.
    reached: Timestamp,
    pub(super) found: VecDeque<Line>,
    /// The number of lines before and after a match that are found too.
    context: usize,
    /// The newest lines that the next match would bring with it.
    before: VecDeque<Line>,
    /// The number of lines that still belong to the last match.
    after: usize,
}

impl Cursor {
    pub(super) fn new(
        files: Files,
        position: u64,
        times: RangeInclusive<Timestamp>,
        is_following: bool,
        context: usize,
    ) -> Self {
        Self {
            files,
            position,
            reached: *times.start(),
            times,
            is_following,
            read_size: MAX_FOUND,
            begun: [None, None],
            found: VecDeque::new(),
            context,
            before: VecDeque::new(),
            after: 0,
        }
    }

    /// Returns the earliest time that the next line can have, or `None` at the end.
    pub(super) fn next_time(&self) -> Option<Timestamp> {
        let has_more = self.position < self.files.length && self.reached <= *self.times.end();
        let found = self.found.front().map(|line| line.at);
        let earliest = self.before.front().map_or(self.reached, |line| line.at);
        found.or_else(|| has_more.then_some(earliest))
    }

    /// Scans the next block into [`Self::found`]. `buffer` has the size [`BLOCK`].
    pub(super) fn advance(&mut self, pattern: &Pattern, buffer: &mut [u8]) -> io::Result<()> {
        let size = self.read_size;
        let block = self.files.read(self.position, &mut buffer[..size])?;
        self.read_size = (size * 2).min(BLOCK);

        let scanned = match memrchr(b'\n', block) {
            Some(end) => self.scan(&block[..=end], pattern),
            None if block.len() == size && size < BLOCK => 0,
            None => block.len(),
        };
        self.position += scanned as u64;
        self.reached = last_time(&block[..scanned]).unwrap_or(self.reached);

        if self.position >= self.files.length && !self.is_following {
            for stderr in [false, true] {
                if let Some((at, text)) = self.begun[usize::from(stderr)].take() {
                    self.offer(&text, stderr, &|| Some(at), pattern);
                }
            }
        }
        Ok(())
    }

    /// Scans whole lines, and returns how many bytes of them are done.
    fn scan(&mut self, block: &[u8], pattern: &Pattern) -> usize {
        // A match may span pieces or colour codes, which the filter would miss.
        let has_pieces = self.begun.iter().any(Option::is_some) || may_have_piece(block);
        let has_colors = || memchr::memmem::find(block, br"\u001b[").is_some();
        let filter = pattern
            .encoded
            .as_ref()
            .filter(|_| self.context == 0 && !has_pieces && !has_colors());

        let (mut rest, mut found) = (block, 0);
        while !rest.is_empty() {
            if let Some(filter) = filter {
                let Some(hit) = filter.shortest_match(rest) else {
                    break;
                };
                rest = &rest[memrchr(b'\n', &rest[..hit]).map_or(0, |at| at + 1)..];
            }
            let Some(end) = memchr(b'\n', rest) else {
                break;
            };

            let count = self.found.len();
            self.take(&rest[..end], pattern);
            rest = &rest[end + 1..];

            found += end * (self.found.len() - count);
            if found >= MAX_FOUND {
                let scanned = block.len() - rest.len();
                self.read_size = scanned;
                return scanned;
            }
        }
        block.len()
    }

    fn take(&mut self, line: &[u8], pattern: &Pattern) {
        let Some(entry) = Entry::parse(line) else {
            return;
        };
        let Some((mut text, continues)) = entry.message() else {
            return;
        };

        let stderr = entry.is_stderr();
        let begun = &mut self.begun[usize::from(stderr)];
        if let Some((_, mut start)) = begun.take() {
            start.extend_from_slice(&text);
            text = start.into();
        }

        if continues && text.len() < LONGEST_LINE {
            *begun = entry.time().map(|at| (at, text.into_owned()));
        } else {
            self.offer(&text, stderr, &|| entry.time(), pattern);
        }
    }

    fn offer(
        &mut self,
        text: &[u8],
        stderr: bool,
        time: &dyn Fn() -> Option<Timestamp>,
        pattern: &Pattern,
    ) {
        // A terminal ends its lines with CR LF.
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        let is_match = pattern.matches(text);
        if !is_match && self.context == 0 {
            return;
        }
        let Some(at) = time().filter(|at| self.times.contains(at)) else {
            return;
        };

        let text = String::from_utf8_lossy(text).into_owned();
        let line = Line { at, stderr, text };
        if is_match {
            self.found.append(&mut self.before);
            self.found.push_back(line);
            self.after = self.context;
        } else if self.after > 0 {
            self.found.push_back(line);
            self.after -= 1;
        } else {
            self.before.push_back(line);
            self.before
                .drain(..self.before.len().saturating_sub(self.context));
        }
    }
}
