//! Reports the log lines that the supervisor could not store.

use std::collections::HashMap;
use std::fs;
use std::time::Duration;

use super::runtime::Runtime;
use crate::supervisor::dropped;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
/// While a count keeps growing, it is reported once in this many polls.
const POLLS_PER_REPORT: u32 = 20;

/// The reporting state of one container's counter.
#[derive(Default)]
struct Counter {
    seen: u64,
    reported: u64,
    polls: u32,
}

impl Counter {
    /// Whether to report `lines`: when lines are first dropped, when that ends, and periodically in between.
    fn is_due(&mut self, lines: u64, is_final: bool) -> bool {
        let is_steady = std::mem::replace(&mut self.seen, lines) == lines;
        self.polls = self.polls.saturating_add(1);
        let is_time = is_final || is_steady || self.reported == 0 || self.polls >= POLLS_PER_REPORT;
        let is_due = is_time && lines != self.reported;
        if is_due {
            (self.reported, self.polls) = (lines, 0);
        }
        is_due
    }
}

impl Runtime {
    /// Logs a warning with a count for every container whose output could not be stored. Never returns.
    pub async fn report_dropped_lines(self) {
        let paths = &self.inner.paths;
        let mut counters: HashMap<String, Counter> = HashMap::new();
        loop {
            for entry in fs::read_dir(paths.dropped())
                .into_iter()
                .flatten()
                .flatten()
            {
                let id = entry.file_name().to_string_lossy().into_owned();
                if crate::plan::check_id(&id).is_err() {
                    continue;
                }
                let is_final = !paths.container(&id).bundle.exists();
                let found = dropped::read(&entry.path()).unwrap_or_default();
                let counter = counters.entry(id.clone()).or_default();
                if counter.is_due(found.lines, is_final) {
                    tracing::warn!(
                        container.id = id,
                        dropped_lines = found.lines,
                        error = found.error,
                        "failed to write the container's log; lines of its output were dropped"
                    );
                }
                if is_final && fs::remove_file(entry.path()).is_ok() {
                    counters.remove(&id);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_of_dropped_log_lines_are_rate_limited() {
        let mut counter = Counter::default();
        let due = [3, 5, 9, 9, 9].map(|lines| counter.is_due(lines, false));
        assert_eq!(due, [true, false, false, true, false]);
        assert!(counter.is_due(10, true));
        let reports = (11..=130).filter(|lines| counter.is_due(*lines, false));
        assert_eq!(reports.count(), 6);
    }
}
