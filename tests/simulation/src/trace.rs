//! An optional record of the most recent events.

use std::collections::VecDeque;

use shoal_types::Timestamp;

const KEPT: usize = 50;

/// Tracing is off by default. Seeds replay exactly, so a failing seed is run again with it on.
#[derive(Debug, Default)]
pub(crate) struct Trace {
    pub(crate) on: bool,
    pub(crate) print: bool,
    pub(crate) lines: VecDeque<String>,
    /// A hash of all events, which is equal for two runs of a seed.
    pub(crate) digest: u64,
}

impl Trace {
    pub(crate) fn mix(&mut self, value: u64) {
        // FNV-1a, a word at a time.
        self.digest = (self.digest ^ value).wrapping_mul(0x0000_0100_0000_01b3);
    }

    #[expect(clippy::print_stderr, reason = "verbose mode prints every event")]
    pub(crate) fn note(&mut self, now: Timestamp, text: impl FnOnce() -> String) {
        if !self.on {
            return;
        }
        let millis = (now.0 - super::world::START.0) / 1_000_000;
        let line = format!("{:>8}.{:03} {}", millis / 1000, millis % 1000, text());
        if self.print {
            eprintln!("{line}");
        }
        if self.lines.len() == KEPT {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }
}
