//! Writes a container's log: line splitting, Docker's JSON format and rotation.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::ErrorKind::NotFound;
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};
use rustix::io::{ReadWriteFlags, pwritev2};

use super::log::note;
use crate::errors::ignore;
use crate::log_view::LogView;
use crate::paths::{CONTINUES_LOG, rotated};
use crate::plan::LogConfig;
use crate::state::Stream;

/// A line longer than this is split, as Docker's log copier does (`defaultBufSize`).
pub(super) const LINE_LIMIT: usize = 16 * 1024;

const FILE_MODE: u32 = 0o640;

/// The last entry before a log stops growing.
const RESERVE_NOTICE: &[u8] =
    b"shoal: the disk is nearly full; of the following lines, only the newest are kept\n";

/// Splits `carry` and `data` into log entries: lines with their newline, with longer lines cut at [`LINE_LIMIT`]. Returns
/// the trailing partial line. With `end`, that also becomes an entry.
pub(super) fn split(carry: &[u8], data: &[u8], end: bool, mut entry: impl FnMut(&[u8])) -> Vec<u8> {
    let mut pending = carry.to_vec();
    for line in data.split_inclusive(|byte| *byte == b'\n') {
        let mut line = line;
        loop {
            let room = LINE_LIMIT - pending.len();
            // The newline itself does not count: Docker splits on 16 KiB of text.
            let text = line.strip_suffix(b"\n").unwrap_or(line);
            if text.len() <= room {
                break;
            }
            pending.extend_from_slice(&line[..room]);
            entry(&pending);
            pending.clear();
            line = &line[room..];
        }
        pending.extend_from_slice(line);
        if line.ends_with(b"\n") {
            entry(&pending);
            pending.clear();
        }
    }
    if end && !pending.is_empty() {
        entry(&pending);
        pending.clear();
    }
    pending
}

/// The `attrs` member of an entry, with its leading comma; empty without attributes.
pub(super) fn encode_attributes(attributes: &BTreeMap<String, String>) -> Vec<u8> {
    if attributes.is_empty() {
        return Vec::new();
    }
    let object = serde_json::to_string(attributes).expect("strings always become JSON");
    format!(r#","attrs":{object}"#).into_bytes()
}

/// Appends one entry as Docker's `json-file` driver writes it.
pub(super) fn encode(
    entry: &[u8],
    stream: Stream,
    at: &str,
    attributes: &[u8],
    into: &mut Vec<u8>,
) {
    into.extend_from_slice(br#"{"log":"#);
    serde_json::to_writer(&mut *into, &String::from_utf8_lossy(entry))
        .expect("a string always becomes JSON, a vector always takes it");
    into.extend_from_slice(br#","stream":""#);
    into.extend_from_slice(stream.name().as_bytes());
    into.push(b'"');
    into.extend_from_slice(attributes);
    into.extend_from_slice(br#","time":""#);
    into.extend_from_slice(at.as_bytes());
    into.extend_from_slice(b"\"}\n");
}

/// The timestamps of lines that were read together. They are one nanosecond apart, so that a timestamp identifies a line of
/// a container.
pub(super) struct Stamp {
    at: Timestamp,
    text: String,
}

impl Stamp {
    /// The length of a timestamp up to the seconds, `2024-01-02T03:04:05`. Years before 0 and after 9999 do not occur.
    const SECONDS: usize = 19;

    pub(super) fn new(first: Timestamp) -> Self {
        Self {
            at: first,
            text: first.to_string(),
        }
    }

    /// Returns the timestamp of the next line.
    pub(super) fn at(&self) -> Timestamp {
        self.at
    }

    /// RFC 3339 with as many digits of a second as are needed, as Go's `RFC3339Nano`.
    pub(super) fn text(&self) -> &str {
        &self.text
    }

    pub(super) fn advance(&mut self) {
        self.at = self
            .at
            .saturating_add(SignedDuration::from_nanos(1))
            .expect("no units but of time");
        let nanos = self.at.subsec_nanosecond();
        if nanos <= 0 {
            self.text = self.at.to_string();
            return;
        }
        self.text.truncate(Self::SECONDS);
        write!(self.text, ".{nanos:09}").expect("a string takes everything");
        self.text.truncate(self.text.trim_end_matches('0').len());
        self.text.push('Z');
    }
}

/// A container's log file.
pub(super) struct LogFile {
    path: PathBuf,
    config: LogConfig,
    /// `None`: it could not be opened yet.
    file: Option<fs::File>,
    /// The offset of the next entry.
    size: u64,
    /// An upper bound on the file's length. Bytes beyond `size` are left over from a failed write.
    reach: u64,
    /// The log's size when the free space was last measured.
    measured_at: u64,
    /// The number of rotations since the disk reached the reserve.
    short_rotations: u32,
}

impl LogFile {
    pub(super) fn new(path: &Path, config: LogConfig) -> Self {
        Self {
            path: path.to_path_buf(),
            config,
            file: None,
            size: 0,
            reach: 0,
            measured_at: 0,
            short_rotations: 0,
        }
    }

    /// Opens the file. If it is open, notices whether another program has truncated it.
    pub(super) fn open(&mut self) -> io::Result<()> {
        if let Some(file) = &self.file {
            let length = file.metadata()?.len();
            if length < self.size {
                (self.size, self.reach, self.measured_at) = (length, length, 0);
            }
        } else {
            let file = open(&self.path)?;
            self.size = file.metadata()?.len();
            self.reach = self.size;
            self.file = Some(file);
        }
        Ok(())
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns the time of the newest entry, also directly after a rotation.
    pub(super) fn last_time(&self) -> Option<Timestamp> {
        (0..2).find_map(|n| last_time_in(&rotated(&self.path, n)))
    }

    /// Returns the batch size, at most `most`. Files rotate only between batches, and even an empty line takes about 70 bytes,
    /// so small files use small batches to stay near their size limit.
    pub(super) fn batch(&self, most: usize) -> usize {
        let size = self
            .config
            .max_size
            .or_else(|| (self.config.reserve > 0).then_some(self.config.reserve / 16))
            .and_then(|size| usize::try_from(size).ok());
        size.map_or(most, |size| (size / 128).clamp(128, most))
    }

    /// Writes `bytes` at `offset` and truncates the file after them. If a dead supervisor wrote part of the batch, the same
    /// bytes are rewritten. On failure, the file is truncated to `offset`, because a partial entry would corrupt the next
    /// one.
    pub(super) fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let Some(file) = &self.file else {
            return Err(io::Error::other("the log is not open"));
        };
        let end = offset + bytes.len() as u64;
        let before = self.reach;
        self.reach = before.max(end);
        // Appending leaves no hole if the file was truncated a moment ago.
        let append = || pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND);
        let appended = if offset == before {
            append().unwrap_or(0)
        } else {
            0
        };
        let written = file.write_all_at(&bytes[appended..], offset + appended as u64);
        self.size = if written.is_ok() { end } else { offset };
        if written.is_err() || self.size < before {
            match file.set_len(self.size) {
                Ok(()) => self.reach = self.size,
                // The next write tries again.
                Err(error) => return written.and(Err(error)),
            }
        }
        written
    }

    /// Opens the log if needed, and rotates it when it is full: `log` becomes `log.1`, `log.1` becomes `log.2`, and the
    /// oldest file is deleted. If rotation fails, the current file stays in use regardless of its size.
    pub(super) fn prepare(&mut self) -> io::Result<()> {
        self.open()?;
        let Some(file) = &self.file else {
            return Ok(());
        };
        match self.config.max_size {
            None => self.respect_reserve(),
            Some(limit) if self.size < limit && self.config.has_default_limit => {
                self.respect_reserve()
            }
            Some(limit) if self.size < limit => Ok(()),
            Some(_) if self.config.max_files > 1 => self.rotate(self.config.max_files),
            Some(_) => {
                file.set_len(0)?;
                (self.size, self.reach) = (0, 0);
                Ok(())
            }
        }
    }

    /// Stops a log from filling the disk. One with the default limit rotates early, which frees space.
    /// An unlimited one keeps what it has stored, and two small files take turns to hold the newest lines.
    fn respect_reserve(&mut self) -> io::Result<()> {
        let reserve = self.config.reserve;
        let step = (reserve / 128).clamp(128 << 10, 8 << 20);
        if reserve == 0 || self.size < self.measured_at + step {
            return Ok(());
        }

        self.measured_at = self.size;
        let disk = rustix::fs::statvfs(&self.path)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) >= reserve {
            self.short_rotations = 0;
            return Ok(());
        }

        if self.config.has_default_limit {
            return self.rotate(self.config.max_files);
        }
        if self.short_rotations == 0 {
            let at = Timestamp::now().max(self.last_time().unwrap_or(Timestamp::MIN));
            let (mut notice, now) = (Vec::new(), at.to_string());
            encode(RESERVE_NOTICE, Stream::Stderr, &now, b"", &mut notice);
            self.write_at(self.size, &notice)?;
        }

        // The first two rotations move the stored files behind the two that take turns.
        let mut files = 2;
        while self.short_rotations < 2 && rotated(&self.path, files - 1).exists() {
            files += 1;
        }
        self.rotate(files)?;
        self.short_rotations = self.short_rotations.saturating_add(1);
        Ok(())
    }

    /// Starts a new file, and replaces the last of the newest `files`.
    fn rotate(&mut self, files: u32) -> io::Result<()> {
        // Created first, so that a full disk cannot leave the log without a current file.
        let fresh = self.path.with_extension("log.new");
        let file = open(&fresh)?;
        file.set_len(0)?;
        if self.config.has_default_limit {
            file.set_permissions(fs::Permissions::from_mode(FILE_MODE | CONTINUES_LOG))?;
        }

        for n in (1..files).rev() {
            let (from, to) = (rotated(&self.path, n - 1), rotated(&self.path, n));
            ignore(NotFound, fs::rename(from, to))?;
        }
        fs::rename(fresh, &self.path)?;

        self.file = Some(file);
        (self.size, self.reach, self.measured_at) = (0, 0, 0);

        if let Err(error) = LogView::follow(&self.path) {
            note(&format!(
                "failed to show {} to log shippers: {error}",
                self.path.display()
            ));
        }
        Ok(())
    }
}

fn last_time_in(path: &Path) -> Option<Timestamp> {
    // An entry ends with its time. A torn entry needs no search, because the journal rewrites it.
    let mut end = [0_u8; 48];
    let file = fs::File::open(path).ok()?;
    let offset = file.metadata().ok()?.len().checked_sub(end.len() as u64)?;
    file.read_exact_at(&mut end, offset).ok()?;

    let text = String::from_utf8_lossy(&end);
    let (_, time) = text.strip_suffix("\"}\n")?.rsplit_once('"')?;
    time.parse().ok()
}

fn open(path: &Path) -> io::Result<fs::File> {
    use std::os::unix::fs::OpenOptionsExt;
    fs::OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(FILE_MODE)
        .open(path)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn entries(carry: &[u8], data: &[u8], end: bool) -> (Vec<Vec<u8>>, Vec<u8>) {
        let mut entries = Vec::new();
        let rest = split(carry, data, end, |entry| entries.push(entry.to_vec()));
        (entries, rest)
    }

    #[test]
    fn the_logger_buffers_only_incomplete_lines() {
        let (lines, rest) = entries(b"a", b"b\n\nc", false);
        assert_eq!(lines, [b"ab\n".to_vec(), b"\n".to_vec()]);
        assert_eq!(rest, b"c");
        assert_eq!(entries(b"c", b"", true), (vec![b"c".to_vec()], Vec::new()));
    }

    #[test]
    fn long_lines_are_split_at_16_kib() {
        let mut line = vec![b'x'; LINE_LIMIT + 10];
        line.push(b'\n');
        let (lines, rest) = entries(b"", &line, false);
        assert_eq!(
            lines.iter().map(Vec::len).collect::<Vec<_>>(),
            [LINE_LIMIT, 11]
        );
        assert!(rest.is_empty());
        let mut exact = vec![b'x'; LINE_LIMIT];
        exact.push(b'\n');
        assert_eq!(entries(b"", &exact, false).0.len(), 1);
    }

    proptest! {
        #[test]
        fn no_output_is_lost_when_it_arrives_in_arbitrary_chunks(
            parts in prop::collection::vec(prop::collection::vec(prop_oneof![Just(b'\n'), Just(b'x')], 0..40), 0..10),
        ) {
            let (mut seen, mut carry) = (Vec::new(), Vec::new());
            for part in &parts {
                carry = split(&carry, part, false, |entry| seen.extend_from_slice(entry));
            }
            split(&carry, b"", true, |entry| seen.extend_from_slice(entry));
            prop_assert_eq!(seen, parts.concat());
        }
    }

    #[test]
    fn container_log_entries_use_the_docker_json_format() {
        let mut line = Vec::new();
        encode(
            b"say \"hi\"\n",
            Stream::Stderr,
            "2024-01-02T03:04:05.5Z",
            b"",
            &mut line,
        );
        let expected = "{\"log\":\"say \\\"hi\\\"\\n\",\"stream\":\"stderr\",\"time\":\"2024-01-02T03:04:05.5Z\"}\n";
        assert_eq!(String::from_utf8(line).expect("UTF-8"), expected);
    }

    #[test]
    fn a_truncated_log_continues_at_its_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("c-json.log");
        let mut log = LogFile::new(&path, LogConfig::default());
        for line in ["first\n", "next\n"] {
            log.prepare().expect("prepares");
            fs::write(&path, "").expect("truncates");
            log.write_at(log.size(), line.as_bytes()).expect("writes");
            assert_eq!(fs::read_to_string(&path).expect("a log"), line);
        }

        log.prepare().expect("prepares");
        assert_eq!(log.size(), 5);
    }

    #[test]
    fn at_the_reserve_old_and_newest_lines_stay() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("c-json.log");
        let config = LogConfig {
            reserve: u64::MAX,
            ..LogConfig::default()
        };
        let mut log = LogFile::new(&path, config);
        for mark in 1..=5 {
            log.prepare().expect("prepares");
            log.write_at(0, &[mark]).expect("writes");
            log.write_at(8 << 20, b"\n").expect("writes");
        }

        let mark = |n| fs::read(rotated(&path, n)).ok().map(|bytes| bytes[0]);
        assert_eq!([0, 1, 2, 3].map(mark), [Some(5), Some(4), Some(1), None]);
    }

    #[test]
    fn at_the_reserve_a_log_with_the_default_limit_drops_its_oldest_lines() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("c-json.log");
        let config = LogConfig {
            max_size: Some(1 << 30),
            max_files: 2,
            has_default_limit: true,
            reserve: u64::MAX,
            ..LogConfig::default()
        };
        let mut log = LogFile::new(&path, config);
        let mut write = || {
            log.prepare().expect("prepares");
            log.write_at(8 << 20, b"\n").expect("writes");
            let oldest = fs::metadata(rotated(&path, 1));
            oldest
                .ok()
                .map(|file| file.permissions().mode() & CONTINUES_LOG != 0)
        };

        assert_eq!([write(), write(), write()], [None, Some(false), Some(true)]);
        assert!(!rotated(&path, 2).exists());
    }

    #[test]
    fn every_log_line_gets_a_unique_timestamp() {
        for first in [
            "2024-01-02T03:04:05Z",
            "2024-01-02T03:04:05.123456789Z",
            "2024-12-31T23:59:59.999999998Z",
        ] {
            let mut at: Timestamp = first.parse().expect("a time");
            let mut stamp = Stamp::new(at);
            for _ in 0..12 {
                assert_eq!(stamp.text(), at.to_string());
                assert_eq!(stamp.at(), at);
                stamp.advance();
                at += SignedDuration::from_nanos(1);
            }
        }
    }

    #[test]
    fn the_supervisor_retries_opening_a_log_file_after_a_failure() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("later/log");
        let mut log = LogFile::new(&path, LogConfig::default());
        assert!(log.prepare().is_err());
        assert!(log.write_at(0, b"lost").is_err());
        fs::create_dir(directory.path().join("later")).expect("a directory");
        log.prepare().expect("opens");
        log.write_at(log.size(), b"kept").expect("writes");
        assert_eq!(fs::read(&path).expect("a log"), b"kept");
    }

    #[test]
    fn a_container_log_keeps_its_content_if_rotating_it_fails() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("log");
        let config = LogConfig {
            max_size: Some(2),
            max_files: 3,
            ..LogConfig::default()
        };
        let mut log = LogFile::new(&path, config);
        log.prepare().expect("opens");
        log.write_at(0, b"aa").expect("writes");
        // A file cannot take the place of a directory that is not empty.
        fs::create_dir_all(rotated(&path, 1).join("x")).expect("a directory");
        fs::create_dir_all(rotated(&path, 2).join("x")).expect("a directory");
        assert!(log.prepare().is_err());
        log.write_at(log.size(), b"bb").expect("writes");
        assert_eq!(fs::read(&path).expect("a log"), b"aabb");
        fs::remove_dir_all(rotated(&path, 1)).expect("is removed");
        fs::remove_dir_all(rotated(&path, 2)).expect("is removed");
        log.prepare().expect("rotates");
        assert_eq!(fs::read(rotated(&path, 1)).expect("a log"), b"aabb");
        assert_eq!(fs::read(&path).expect("a log"), b"");
    }

    #[test]
    fn a_failed_log_write_does_not_leave_a_partial_entry() {
        // Writes to `/dev/full` fail with ENOSPC.
        let mut log = LogFile::new(Path::new("/dev/full"), LogConfig::default());
        log.prepare().expect("opens");
        assert!(log.write_at(0, b"text").is_err());
        assert_eq!(log.size(), 0);
    }

    #[test]
    fn log_rotation_keeps_only_the_configured_number_of_files() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let path = directory.path().join("log");
        let config = LogConfig {
            max_size: Some(2),
            max_files: 3,
            ..LogConfig::default()
        };
        let mut log = LogFile::new(&path, config);
        for text in ["aa", "bb", "cc", "dd"] {
            log.prepare().expect("rotates");
            log.write_at(log.size(), text.as_bytes()).expect("writes");
        }
        let read = |n| fs::read_to_string(rotated(&path, n)).ok();
        assert_eq!(
            [read(0), read(1), read(2), read(3)],
            [
                Some("dd".into()),
                Some("cc".into()),
                Some("bb".into()),
                None
            ]
        );
    }
}
