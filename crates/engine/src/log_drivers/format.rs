//! Encodes log lines for each kind of log server. This module performs no I/O.

mod fluentd;
mod gelf;
mod journald;
mod plugin;
mod syslog;

use shoal_runtime::{LogLine, Stream};
use shoal_types::spec::{LogAddress, LogDestination};

pub(super) use self::plugin::Unfinished;
use super::origin::Origin;

/// An encoded batch of lines.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Batch {
    /// Each packet is sent as one datagram, or written whole to a stream.
    pub(super) packets: Vec<Vec<u8>>,
    /// The acknowledgement to expect from the server.
    pub(super) receipt: Option<Vec<u8>>,
}

pub(super) fn load(
    destination: &LogDestination,
    origin: &Origin,
    hostname: &str,
    lines: &[LogLine],
    unfinished: &mut Unfinished,
) -> Batch {
    let plain = |packets| Batch {
        packets,
        receipt: None,
    };
    let each = |write: &dyn Fn(&LogLine) -> Vec<u8>| plain(lines.iter().map(write).collect());
    match destination {
        LogDestination::Journald => each(&|line| journald::entry(origin, line)),
        LogDestination::Plugin(_) => {
            let frame = |line| plugin::frame(&origin.id, line, unfinished);
            plain(lines.iter().map(frame).collect())
        }
        LogDestination::Syslog {
            to,
            facility,
            format,
        } => {
            let is_counted = matches!(to, LogAddress::Tls(..));
            let writer = syslog::Writer {
                hostname,
                facility: *facility,
                format: *format,
                is_counted,
            };
            each(&|line| writer.line(origin, line))
        }
        LogDestination::Gelf { to, packing } => {
            // Graylog refuses messages without text.
            let lines = lines.iter().filter(|line| !text(line).is_empty());
            let messages = lines.map(|line| gelf::message(origin, hostname, line));
            if matches!(to, LogAddress::Tcp(_)) {
                plain(messages.map(gelf::ended).collect())
            } else {
                let packed = messages.map(|message| gelf::packed(&message, *packing));
                plain(packed.flat_map(|message| gelf::chunks(&message)).collect())
            }
        }
        LogDestination::Fluentd {
            precise,
            acknowledged,
            ..
        } => fluentd::load(origin, *precise, *acknowledged, lines),
    }
}

/// Returns the line without its newline.
fn text(line: &LogLine) -> &[u8] {
    line.bytes.strip_suffix(b"\n").unwrap_or(&line.bytes)
}

/// Whether the line continues in the next one.
fn is_partial(line: &LogLine) -> bool {
    !line.bytes.ends_with(b"\n")
}

/// Returns the syslog(3) severity: 3 (error) for stderr, 6 (informational) for stdout.
fn severity(line: &LogLine) -> u8 {
    match line.stream {
        Stream::Stdout => 6,
        Stream::Stderr => 3,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn line(text: &str, stream: Stream) -> LogLine {
        LogLine {
            stream,
            at: "2026-02-03T04:05:06.7891234Z".parse().unwrap(),
            bytes: text.as_bytes().to_vec(),
        }
    }
}
