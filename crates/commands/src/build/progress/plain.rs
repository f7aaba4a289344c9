//! Progress as lines that stay, for files and pipelines. Each begins with the number of its step.

use super::steps::{Change, End, Steps};

#[derive(Default)]
pub(super) struct Plain {
    /// The step that the last line was of.
    last: Option<usize>,
}

impl Plain {
    pub(super) fn text(&mut self, steps: &Steps, changes: &[(usize, Change)]) -> String {
        let mut out = String::new();
        for (at, change) in changes {
            let (step, number) = (&steps.all[*at], at + 1);
            // Steps that run side by side are named again at each turn.
            if self.last != Some(*at) {
                let gap = if self.last.is_some() { "\n" } else { "" };
                out.push_str(&format!("{gap}#{number} {}\n", step.name));
                self.last = Some(*at);
            }
            let line = match (change, &step.end) {
                (Change::Said(line), _) => line.clone(),
                (Change::Did(what), _) => format!("{what} done"),
                (Change::Began, _) | (Change::Ended, None) => continue,
                (Change::Ended, Some((ended, end))) => match end {
                    End::Done => format!("DONE {:.1}s", step.seconds(*ended)),
                    End::Cached => "CACHED".to_owned(),
                    End::Canceled => "CANCELED".to_owned(),
                    End::Failed(error) => format!("ERROR: {error}"),
                },
            };
            out.push_str(&format!("#{number} {line}\n"));
        }
        out
    }
}
