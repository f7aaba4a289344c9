//! Encodes syslog messages as in RFC 3164 or RFC 5424, or in the format that syslog(3) uses for the local socket.

use jiff::tz::TimeZone;
use shoal_runtime::LogLine;
use shoal_types::spec::SyslogFormat;

use super::{severity, text};
use crate::log_drivers::origin::Origin;

pub(super) struct Writer<'a> {
    pub(super) hostname: &'a str,
    pub(super) facility: u8,
    pub(super) format: SyslogFormat,
    /// Each message is prefixed with its length (RFC 5425).
    pub(super) is_counted: bool,
}

impl Writer<'_> {
    pub(super) fn line(&self, origin: &Origin, line: &LogLine) -> Vec<u8> {
        let priority = self.facility * 8 + severity(line);
        let at = line.at.to_zoned(TimeZone::system());
        let (host, tag, pid) = (self.hostname, &origin.tag, std::process::id());
        let short_time = at.strftime("%b %e %H:%M:%S");
        let header = match self.format {
            SyslogFormat::Local => {
                format!("<{priority}>{short_time} {tag}[{pid}]: ")
            }
            SyslogFormat::Rfc3164 => {
                format!("<{priority}>{short_time} {host} {tag}[{pid}]: ")
            }
            SyslogFormat::Rfc5424 { microseconds } => {
                let format = if microseconds {
                    "%Y-%m-%dT%H:%M:%S%.6f%:z"
                } else {
                    "%Y-%m-%dT%H:%M:%S%:z"
                };
                let at = at.strftime(format);
                format!("<{priority}>1 {at} {host} {tag} {pid} {tag} - ")
            }
        };
        let mut message = header.into_bytes();
        message.extend(text(line));
        message.push(b'\n');
        if self.is_counted && matches!(self.format, SyslogFormat::Rfc5424 { .. }) {
            let length = format!("{} ", message.len());
            message.splice(..0, length.into_bytes());
        }
        message
    }
}

#[cfg(test)]
mod tests {
    use shoal_runtime::Stream;

    use super::*;
    use crate::log_drivers::{format::tests::line, origin::tests::origin};

    #[test]
    fn lines_are_written_as_servers_read_them() {
        let write = |format, is_counted| {
            let writer = Writer {
                hostname: "node",
                facility: 3,
                format,
                is_counted,
            };
            let line = line("went wrong\n", Stream::Stderr);
            String::from_utf8(writer.line(&origin(), &line)).unwrap()
        };
        let pid = std::process::id();
        // The day and hour depend on the local time zone.
        let local = write(SyslogFormat::Local, false);
        assert!(local.starts_with("<27>Feb  "), "{local}");
        let end = format!(":06 0123456789ab[{pid}]: went wrong\n");
        assert!(local.ends_with(&end), "{local}");
        let old = write(SyslogFormat::Rfc3164, true);
        assert!(old.starts_with("<27>Feb  "), "{old}");
        let end = format!(":06 node 0123456789ab[{pid}]: went wrong\n");
        assert!(old.ends_with(&end), "{old}");
        let new = write(SyslogFormat::Rfc5424 { microseconds: true }, false);
        assert!(new.starts_with("<27>1 2026-02-0"), "{new}");
        assert!(new.contains(":06.789123"), "{new}");
        let end = format!(" node 0123456789ab {pid} 0123456789ab - went wrong\n");
        assert!(new.ends_with(&end), "{new}");
        let counted = write(SyslogFormat::Rfc5424 { microseconds: true }, true);
        assert_eq!(counted, format!("{} {new}", new.len()));
    }
}
