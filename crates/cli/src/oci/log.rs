//! Writes errors and warnings to the `--log` file in runc's formats.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    path::Path,
};

use jiff::{Timestamp, Unit};

use super::args::LogFormat;

/// Appends a message to a log file.
pub(super) fn write(file: &Path, format: LogFormat, level: &str, message: &str) -> io::Result<()> {
    let now = Timestamp::now();
    let line = line(
        format,
        level,
        message,
        now.round(Unit::Second).unwrap_or(now),
    );
    let mut file = OpenOptions::new().create(true).append(true).open(file)?;
    // Write the line in a single call, because other processes append to the same file.
    file.write_all(line.as_bytes())
}

fn line(format: LogFormat, level: &str, message: &str, now: Timestamp) -> String {
    match format {
        LogFormat::Json => {
            let line = serde_json::json!({"level": level, "msg": message, "time": now});
            format!("{line}\n")
        }
        LogFormat::Text => format!("time=\"{now}\" level={level} msg={message:?}\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_written_as_containerd_and_people_read_them() {
        let now = Timestamp::from_second(1_700_000_000).unwrap();
        assert_eq!(
            line(LogFormat::Json, "error", "exec: \"x\": not found", now),
            "{\"level\":\"error\",\"msg\":\"exec: \\\"x\\\": not found\",\"time\":\"2023-11-14T22:13:20Z\"}\n"
        );
        assert_eq!(
            line(LogFormat::Text, "error", "no \"x\"", now),
            "time=\"2023-11-14T22:13:20Z\" level=error msg=\"no \\\"x\\\"\"\n"
        );
    }
}
