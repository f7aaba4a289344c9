//! Append-only progress, for files and pipes. Each line starts with the number of its step.

use super::steps::{Change, End, Steps};

#[derive(Default)]
pub(super) struct Plain {
    /// The step of the previous line.
    last: Option<usize>,
}

impl Plain {
    pub(super) fn text(&mut self, steps: &Steps, changes: &[(usize, Change)]) -> String {
        let mut out = String::new();
        for (at, change) in changes {
            let (step, number) = (&steps.all[*at], at + 1);
            // When parallel steps interleave, the step's name is repeated.
            if self.last != Some(*at) {
                let gap = if self.last.is_some() { "\n" } else { "" };
                out.push_str(&format!("{gap}#{number} {}\n", step.name));
                self.last = Some(*at);
            }
            let line = match (change, &step.end) {
                (Change::Output(line), _) => line.clone(),
                (Change::PartDone(what), _) => format!("{what} done"),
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
