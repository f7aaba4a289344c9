//! Joins log records into lines, and formats the lines for clients.

use std::{pin::Pin, sync::Arc};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, stream};
use shoal_engine::{LogRecord, runtime::Stream as OutputStream};
use shoal_types::Timestamp;

use crate::{
    swarm::{LogRecords, Result, SwarmError},
    wire::LogStream,
};

/// Longer lines are stored in pieces of this size.
const PIECE: usize = 16 * 1024;
/// The pieces of a line are joined up to this length.
const LONGEST_LINE: usize = 1024 * 1024;

/// The output format of records.
#[derive(Debug, Clone, Copy)]
pub(super) struct Format {
    pub(super) timestamps: bool,
    pub(super) details: bool,
    /// Whether the container has a terminal. Terminal output is a single stream without frames.
    pub(super) tty: bool,
}

/// A record, with the attributes that `details` shows.
pub(super) struct Line {
    pub(super) record: LogRecord,
    pub(super) origin: Arc<str>,
    /// The record continues a line that was split at [`LONGEST_LINE`].
    pub(super) is_rest: bool,
}

pub(super) type Lines = Pin<Box<dyn Stream<Item = Result<Line>> + Send>>;

pub(super) fn lines(
    records: LogRecords,
    origin: Arc<str>,
) -> impl Stream<Item = Result<Line>> + Send + Unpin {
    let mut cut = Vec::new();
    join_pieces(records).map(move |record| {
        let record = record?;
        let is_rest = cut.contains(&record.stream);
        cut.retain(|stream| *stream != record.stream);
        cut.extend(is_cut(&record).then_some(record.stream));
        Ok(Line {
            record,
            origin: origin.clone(),
            is_rest,
        })
    })
}

fn is_cut(record: &LogRecord) -> bool {
    record.bytes.len() >= LONGEST_LINE && !record.bytes.ends_with(b"\n")
}

/// Joins lines that were stored in pieces, so that each has one timestamp and one origin.
fn join_pieces(records: LogRecords) -> impl Stream<Item = Result<LogRecord>> + Send + Unpin {
    let begun: Vec<LogRecord> = Vec::new();
    let next = |(mut records, mut begun): (stream::Fuse<_>, Vec<LogRecord>)| async move {
        loop {
            let record: LogRecord = match records.next().await {
                Some(Ok(record)) => record,
                Some(Err(error)) => return Some((Err(error), (records, begun))),
                // The stream ended within a line.
                None => return begun.pop().map(|last| (Ok(last), (records, begun))),
            };
            let goes_on = record.bytes.len() >= PIECE && !record.bytes.ends_with(b"\n");
            let before = begun.iter().position(|line| line.stream == record.stream);
            let line = match before.map(|at| begun.swap_remove(at)) {
                Some(line) => LogRecord {
                    bytes: [&line.bytes[..], &record.bytes].concat().into(),
                    ..line
                },
                None => record,
            };
            if !goes_on || line.bytes.len() >= LONGEST_LINE {
                return Some((Ok(line), (records, begun)));
            }
            begun.push(line);
        }
    };
    Box::pin(stream::unfold((records.fuse(), begun), next))
}

pub(super) fn encode(line: Result<Line>, format: Format) -> Bytes {
    let (stream, payload) = match line {
        Ok(Line {
            record,
            origin,
            is_rest,
        }) => {
            let stream = match record.stream {
                OutputStream::Stdout => LogStream::Stdout,
                OutputStream::Stderr => LogStream::Stderr,
            };
            let mut payload = String::new();
            // In a service log, each piece of a long line is sent as its own line, because clients read the task and node from
            // every frame. In a container log, the pieces are joined.
            let stands_alone = format.details && !origin.is_empty();
            let begins = stands_alone || !is_rest;
            let end: &[u8] = if stands_alone && is_cut(&record) {
                b"\n"
            } else {
                b""
            };
            if format.timestamps && begins {
                payload.push_str(&fixed_time(record.at));
                payload.push(' ');
            }
            if format.details && begins {
                payload.push_str(&origin);
                payload.push(' ');
            }
            if payload.is_empty() {
                (stream, record.bytes)
            } else {
                (
                    stream,
                    Bytes::from([payload.as_bytes(), &record.bytes, end].concat()),
                )
            }
        }
        Err(error) => (LogStream::System, error_text(&error)),
    };
    if format.tty {
        payload
    } else {
        stream.frame(&payload)
    }
}

/// Formats a time in RFC 3339 with exactly nine fractional digits, so that columns line up.
fn fixed_time(at: Timestamp) -> String {
    format!("{:.9}", shoal_engine::clock::to_jiff(at))
}

pub(super) fn error_text(error: &SwarmError) -> Bytes {
    let text = shoal_types::text::error_chain(error);
    Bytes::from(format!("Error grabbing logs: {text}\n"))
}

#[cfg(test)]
mod tests {
    use super::{super::merge::in_order, *};

    fn record(at: i64, text: &str) -> LogRecord {
        LogRecord {
            at: Timestamp(at),
            stream: OutputStream::Stdout,
            bytes: Bytes::copy_from_slice(text.as_bytes()),
        }
    }

    fn of(name: &str, records: Vec<Result<LogRecord>>) -> Lines {
        Box::pin(lines(Box::pin(stream::iter(records)), name.into()))
    }

    #[tokio::test]
    async fn interleaved_stderr_does_not_split_a_long_stdout_line() {
        let piece = "x".repeat(PIECE);
        let error = LogRecord {
            stream: OutputStream::Stderr,
            ..record(2, "e\n")
        };
        let records = vec![
            Ok(record(1, &piece)),
            Ok(error),
            Ok(record(3, &piece)),
            Ok(record(4, "end\n")),
            Ok(record(5, "?")),
        ];
        let lines: Vec<(i64, usize)> = of("a", records)
            .map(|line| line.map(|line| (line.record.at.0, line.record.bytes.len())))
            .map(|line| line.unwrap_or((0, 0)))
            .collect()
            .await;
        assert_eq!(lines, [(2, 2), (1, 2 * PIECE + 4), (5, 1)]);
    }

    #[tokio::test]
    async fn a_long_log_line_gets_only_one_timestamp() {
        let stamp = "1970-01-01T00:00:00.000000001Z";
        for (details, expected) in [
            (false, format!("{stamp} end\n{stamp} next\n")),
            (true, format!("{stamp} a \n{stamp} a end\n{stamp} a next\n")),
        ] {
            let texts = ["#".repeat(LONGEST_LINE), "end\n".into(), "next\n".into()];
            let records = texts.iter().map(|text| Ok(record(1, text))).collect();
            let format = Format {
                timestamps: true,
                details,
                tty: true,
            };
            let frames: Vec<Bytes> = of("a", records)
                .map(|line| encode(line, format))
                .collect()
                .await;
            let text = String::from_utf8(frames.concat()).unwrap();
            assert_eq!(text.replace('#', ""), expected);
        }
    }

    #[tokio::test]
    async fn merged_logs_remain_chronological_when_one_stream_fails() {
        let broken = SwarmError::Unavailable("node is down".into());
        let a = of(
            "a",
            vec![Ok(record(1, "1")), Err(broken), Ok(record(4, "4"))],
        );
        let b = of("b", vec![Ok(record(2, "2")), Ok(record(3, "3"))]);
        let merged: Vec<String> = in_order(vec![a, b])
            .map(|line| match line {
                Ok(line) => String::from_utf8(line.record.bytes.to_vec()).unwrap(),
                Err(error) => error.to_string(),
            })
            .collect()
            .await;
        assert_eq!(merged, ["1", "2", "3", "4", "node is down"]);
    }

    #[test]
    fn a_log_line_is_prefixed_with_its_timestamp_and_details() {
        let line = Line {
            record: record(1_500_000_000, "hi\n"),
            origin: "k=v".into(),
            is_rest: false,
        };
        let format = Format {
            timestamps: true,
            details: true,
            tty: true,
        };
        assert_eq!(
            encode(Ok(line), format),
            "1970-01-01T00:00:01.500000000Z k=v hi\n"
        );
    }
}
