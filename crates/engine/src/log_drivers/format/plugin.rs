//! Docker's frames for log plugins: a big-endian length, and a `LogEntry` in protobuf.

use prost::Message;
use shoal_runtime::{LogLine, Stream};

use super::{is_partial, text};

#[derive(Clone, PartialEq, Message)]
struct Entry {
    #[prost(string, tag = "1")]
    source: String,
    #[prost(int64, tag = "2")]
    time_nano: i64,
    #[prost(bytes = "vec", tag = "3")]
    line: Vec<u8>,
    #[prost(bool, tag = "4")]
    partial: bool,
    #[prost(message, optional, tag = "5")]
    part: Option<Part>,
}

#[derive(Clone, PartialEq, Message)]
struct Part {
    #[prost(bool, tag = "1")]
    last: bool,
    #[prost(string, tag = "2")]
    id: String,
    #[prost(int32, tag = "3")]
    ordinal: i32,
}

/// The unfinished line of stdout and of stderr: its time, and the number of parts so far.
#[derive(Debug, Default)]
pub(in super::super) struct Unfinished([Option<(i64, i32)>; 2]);

pub(super) fn frame(container: &str, line: &LogLine, unfinished: &mut Unfinished) -> Vec<u8> {
    let (source, open) = match line.stream {
        Stream::Stdout => ("stdout", &mut unfinished.0[0]),
        Stream::Stderr => ("stderr", &mut unfinished.0[1]),
    };
    // As in Docker, all parts of a line have the time of the first.
    let now = i64::try_from(line.at.as_nanosecond()).unwrap_or_default();
    let (time_nano, earlier) = open.unwrap_or((now, 0));
    let ordinal = earlier.saturating_add(1);
    *open = is_partial(line).then_some((time_nano, ordinal));

    let part = (earlier > 0 || is_partial(line)).then(|| Part {
        last: !is_partial(line),
        id: format!("{container:.12}-{source}-{time_nano}"),
        ordinal,
    });
    let entry = Entry {
        source: source.to_owned(),
        time_nano,
        line: text(line).to_vec(),
        partial: part.is_some(),
        part,
    };
    let body = entry.encode_to_vec();
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    [&length.to_be_bytes()[..], &body].concat()
}

#[cfg(test)]
mod tests {
    use super::{super::tests::line, *};

    #[test]
    fn the_parts_of_a_line_are_numbered_for_each_stream() {
        let mut unfinished = Unfinished::default();
        let lines = [
            ("a", Stream::Stdout),
            ("other\n", Stream::Stderr),
            ("b\n", Stream::Stdout),
            ("c\n", Stream::Stdout),
        ];
        let parts = lines.map(|(text, stream)| {
            let frame = frame("id", &line(text, stream), &mut unfinished);
            assert_eq!(usize::from(frame[3]), frame.len() - 4);
            let part = Entry::decode(&frame[4..]).unwrap().part;
            part.map(|part| (part.ordinal, part.last))
        });
        assert_eq!(parts, [Some((1, false)), None, Some((2, true)), None]);
    }
}
