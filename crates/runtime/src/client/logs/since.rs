//! Finds a point in time in a log by bisection: its lines are ordered by time.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use jiff::Timestamp;

use super::{CHUNK, length, parse};

/// Bytes read for one probe: more than two entries of the greatest length.
const PROBE: usize = 4 * CHUNK;

/// The index of a file and the offset of a line in it, shortly before the first line at or after `since`. `None`: the start of
/// the log. The last file ends at `newest`.
pub(super) fn start(
    files: &VecDeque<Arc<File>>,
    newest: u64,
    since: Timestamp,
) -> io::Result<Option<(usize, u64)>> {
    let mut buffer = vec![0; PROBE];
    for (index, file) in files.iter().enumerate().rev() {
        let is_newest = index + 1 == files.len();
        let mut end = if is_newest { newest } else { length(file)? };
        let mut older_line = |offset| {
            let line = line_after(file, offset, &mut buffer)?;
            io::Result::Ok(line.filter(|(_, at)| *at < since).map(|(start, _)| start))
        };
        let Some(mut start) = older_line(0)?.filter(|start| *start < end) else {
            continue;
        };
        while end - start > CHUNK as u64 {
            let middle = start.midpoint(end);
            match older_line(middle)? {
                Some(found) if found < end => start = found,
                _ => end = middle,
            }
        }
        return Ok(Some((index, start)));
    }
    Ok(None)
}

/// The offset and time of the first valid line after the one that contains `offset`.
fn line_after(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<Option<(u64, Timestamp)>> {
    let count = file.read_at(buffer, offset)?;
    let mut start = offset;
    for line in buffer[..count].split_inclusive(|byte| *byte == b'\n') {
        if start > offset
            && let Some(line) = line.strip_suffix(b"\n").and_then(parse)
        {
            return Ok(Some((start, line.at)));
        }
        start += line.len() as u64;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_reader_seeks_to_just_before_the_requested_start_time() {
        const LINES: u64 = 5000;
        let time = |second: u64| Timestamp::from_second(second.cast_signed()).unwrap();
        let entry = |second| {
            let (text, at) = ("x".repeat(40), time(second));
            format!("{{\"log\":\"{text}\\n\",\"stream\":\"stdout\",\"time\":\"{at}\"}}\n")
        };
        let size = entry(0).len() as u64;
        let file = |first: u64| {
            let file = tempfile::tempfile().unwrap();
            let text: String = (first..first + LINES).map(entry).collect();
            file.write_all_at(text.as_bytes(), 0).unwrap();
            Arc::new(file)
        };
        let files = VecDeque::from([file(0), file(LINES)]);
        for second in [0, 1, 2, 2345, 4999, 5000, 5001, 5002, 8765, 9999, 10_000] {
            let found = start(&files, LINES * size, time(second)).unwrap();
            let (index, offset) = found.unwrap_or_default();
            assert_eq!(offset % size, 0, "{second}");
            let first = index as u64 * LINES + offset / size;
            assert!(first <= second, "{second}: {first}");
            assert!(
                (second - first) * size <= CHUNK as u64 + 4 * size,
                "{second}: {first}"
            );
        }
    }
}
