//! Reads the files of one log as a single sequence of entries, which are ordered by time.

use std::{
    borrow::Cow,
    fs::File,
    io,
    ops::Range,
    os::unix::fs::{FileExt, MetadataExt},
    path::PathBuf,
    sync::{Arc, LazyLock},
};

use memchr::{memchr, memmem::Finder, memrchr};
use rustix::fs::{SeekFrom, seek};
use shoal_runtime::{CONTINUES_LOG, open_log};
use shoal_types::Timestamp;

use crate::clock;

/// Longer lines are stored in pieces of this size.
pub(super) const PIECE: usize = 16 << 10;
/// The size of the largest read. It holds two entries of any length, and fits into the CPU's cache.
pub(super) const BLOCK: usize = 256 << 10;
const PROBE: usize = 2 << 10;
/// The longest distance between two pieces of a line that is found after a seek.
const LOOKBEHIND: usize = 64 << 10;
/// More than the encoded length of the longest line.
const MAX_LOOKBEHIND: u64 = 8 << 20;

/// A message cannot contain this text, because its quotes are escaped.
static MESSAGE_END: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(r#"","stream":""#));

/// One line of a file: `{"log":"…","stream":"…","time":"…"}`.
pub(super) struct Entry<'a> {
    /// The message as a JSON string, with its quotes.
    quoted: &'a [u8],
    /// Starts with the name of the stream.
    rest: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns `None` for a part of an entry, as a seek or a power cut leaves it.
    pub(super) fn parse(line: &'a [u8]) -> Option<Self> {
        let line = line.strip_prefix(br#"{"log":"#)?;
        let end = MESSAGE_END.find(line)?;
        Some(Self {
            quoted: &line[..=end],
            rest: &line[end + MESSAGE_END.needle().len()..],
        })
    }

    pub(super) fn is_stderr(&self) -> bool {
        self.rest.starts_with(b"stderr")
    }

    pub(super) fn time(&self) -> Option<Timestamp> {
        let rest = self.rest.strip_suffix(br#""}"#)?;
        let text = str::from_utf8(&rest[memrchr(b'"', rest)? + 1..]).ok()?;
        text.parse().ok().map(clock::from_jiff)
    }

    /// Returns the message without its line feed, and whether a later entry continues it.
    pub(super) fn message(&self) -> Option<(Cow<'a, [u8]>, bool)> {
        if let [b'"', text @ .., b'\\', b'n', b'"'] = self.quoted
            && memchr(b'\\', text).is_none()
        {
            return Some((Cow::Borrowed(text), false));
        }

        let mut text = serde_json::from_slice::<String>(self.quoted)
            .ok()?
            .into_bytes();
        let continues = text.pop_if(|last| *last == b'\n').is_none() && text.len() >= PIECE;
        Some((Cow::Owned(text), continues))
    }
}

/// Returns whether a line of `block` is long enough to be a piece.
pub(super) fn may_have_piece(mut block: &[u8]) -> bool {
    while block.len() >= PIECE {
        match memrchr(b'\n', &block[..PIECE]) {
            Some(end) => block = &block[end + 1..],
            None => return true,
        }
    }
    false
}

/// Returns the time of the last complete entry in `block`.
pub(super) fn last_time(block: &[u8]) -> Option<Timestamp> {
    let mut end = memrchr(b'\n', block)?;
    loop {
        let before = memrchr(b'\n', &block[..end]);
        let line = &block[before.map_or(0, |at| at + 1)..end];
        if let Some(time) = Entry::parse(line).and_then(|entry| entry.time()) {
            return Some(time);
        }
        end = before?;
    }
}

/// Returns the time of a log's first entry if earlier ones were dropped. This call blocks.
pub(crate) fn cut_at(log: PathBuf) -> io::Result<Option<Timestamp>> {
    let files = Files::open(&[log])?;
    if !files.is_cut {
        return Ok(None);
    }
    files.time_at(0, &mut vec![0; BLOCK])
}

/// A log as it was when it was opened.
#[derive(Clone, Default)]
pub(super) struct Files {
    /// Each file with the range that has data, the oldest first.
    parts: Vec<(Arc<File>, Range<u64>)>,
    pub(super) length: u64,
    /// A limit that the user has not chosen for this container has removed its first lines.
    pub(super) is_cut: bool,
}

impl Files {
    /// Opens the first of `paths` that has data.
    pub(super) fn open(paths: &[PathBuf]) -> io::Result<Self> {
        let mut files = Self::default();
        for path in paths {
            for file in open_log(path, None)? {
                let metadata = file.metadata()?;
                let end = metadata.len();
                // A shortened file starts with a hole.
                let start = seek(&*file, SeekFrom::Data(0)).unwrap_or(0).min(end);
                if files.length == 0 {
                    files.is_cut = start > 0 || metadata.mode() & CONTINUES_LOG != 0;
                }
                files.length += end - start;
                files.parts.push((file, start..end));
            }
            if files.length > 0 {
                break;
            }
        }
        Ok(files)
    }

    /// Fills `buffer` from `position`. The result is shorter only at the end of the log.
    pub(super) fn read<'b>(&self, mut position: u64, buffer: &'b mut [u8]) -> io::Result<&'b [u8]> {
        let mut filled = 0;
        for (file, range) in &self.parts {
            let start = range.start + position;
            position = start.saturating_sub(range.end);

            let left = usize::try_from(range.end.saturating_sub(start)).unwrap_or(usize::MAX);
            let count = left.min(buffer.len() - filled);
            let target = &mut buffer[filled..filled + count];
            match file.read_exact_at(target, start) {
                // A single-file log is truncated when it is full.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => target.fill(0),
                read => read?,
            }
            filled += count;
        }
        Ok(&buffer[..filled])
    }

    /// Returns the time of the first entry that starts at or after `position`.
    pub(super) fn time_at(
        &self,
        position: u64,
        buffer: &mut [u8],
    ) -> io::Result<Option<Timestamp>> {
        for size in [PROBE, BLOCK] {
            let block = self.read(position, &mut buffer[..size])?;
            let mut lines = block.split(|byte| *byte == b'\n');
            if let Some(time) = lines.find_map(|line| Entry::parse(line)?.time()) {
                return Ok(Some(time));
            }
        }
        Ok(None)
    }

    pub(super) fn last_time(&self, buffer: &mut [u8]) -> io::Result<Option<Timestamp>> {
        let (mut end, mut size) = (self.length, PROBE);
        loop {
            let start = end.saturating_sub(size as u64);
            let time = last_time(self.read(start, &mut buffer[..size])?);
            if time.is_some() || start == 0 {
                return Ok(time);
            }
            // A power cut can leave any number of zeros at the end.
            if size == BLOCK {
                end -= (BLOCK / 2) as u64;
            }
            size = BLOCK;
        }
    }

    /// Returns a position shortly before the first entry at or after `time`.
    pub(super) fn seek(&self, time: Timestamp, buffer: &mut [u8]) -> io::Result<u64> {
        let (mut start, mut end) = (0, self.length);
        while end - start > PROBE as u64 {
            let middle = u64::midpoint(start, end);
            match self.time_at(middle, buffer)? {
                Some(found) if found < time => start = middle,
                _ => end = middle,
            }
        }
        Ok(start)
    }

    /// Moves back from `position` until it is not among the pieces of a long line.
    pub(super) fn before_pieces(&self, mut position: u64, buffer: &mut [u8]) -> io::Result<u64> {
        let limit = position.saturating_sub(MAX_LOOKBEHIND);
        while position > limit {
            let earlier = position.saturating_sub(LOOKBEHIND as u64);
            if !may_have_piece(self.read(earlier, &mut buffer[..LOOKBEHIND + PIECE])?) {
                break;
            }
            position = earlier;
        }
        Ok(position)
    }
}
