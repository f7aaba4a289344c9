//! The state of a build's steps. Times are relative to the start of the build, by the client's clock.

use std::{
    collections::{HashMap, VecDeque},
    time::Duration,
};

use shoal_buildkit::messages::{StatusResponse, Vertex, VertexStatus};
use shoal_project::text::{human, printable};

/// Lines of output that are kept for the report of a failure.
const KEPT: usize = 20;
/// Output without a line break counts as a line at this length.
const LINE_MAX: usize = 64 << 10;
/// The error of steps that were cancelled because another one failed.
const CANCELED: &str = "context canceled";

#[derive(Default)]
pub(super) struct Steps {
    /// In start order.
    pub(super) all: Vec<Step>,
    indexes: HashMap<String, usize>,
    warnings: Vec<String>,
}

#[derive(Default)]
pub(super) struct Step {
    pub(super) name: String,
    pub(super) began: Duration,
    pub(super) end: Option<(Duration, End)>,
    /// Operations within the step, such as layer pulls.
    pub(super) parts: Vec<Part>,
    /// The last lines of output.
    pub(super) lines: VecDeque<String>,
    /// Output since the last line break.
    partial_line: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum End {
    Done,
    Cached,
    Canceled,
    Failed(String),
}

pub(super) struct Part {
    /// A layer, or all of `text`.
    subject: String,
    pub(super) text: String,
}

/// A change to a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    Began,
    Output(String),
    PartDone(String),
    Ended,
}

impl Steps {
    /// Applies a message. Returns the changes, each with the index of its step.
    pub(super) fn take(&mut self, message: StatusResponse, now: Duration) -> Vec<(usize, Change)> {
        let mut changes = Vec::new();
        for vertex in &message.vertexes {
            if vertex.started.is_some() && !self.indexes.contains_key(&vertex.digest) {
                changes.push((self.all.len(), Change::Began));
                self.indexes.insert(vertex.digest.clone(), self.all.len());
                self.all.push(Step {
                    name: printable::one_line(&vertex.name).into_owned(),
                    began: now,
                    ..Step::default()
                });
            }
        }
        for status in &message.statuses {
            if let Some(&at) = self.indexes.get(&status.vertex) {
                changes.extend(self.all[at].advance(status).map(|did| (at, did)));
            }
        }
        for log in &message.logs {
            if let Some(&at) = self.indexes.get(&log.vertex) {
                let lines = self.all[at].append_output(&log.text);
                changes.extend(lines.into_iter().map(|line| (at, Change::Output(line))));
            }
        }
        for vertex in message.vertexes.iter().filter(|v| v.completed.is_some()) {
            if let Some(&at) = self.indexes.get(&vertex.digest) {
                let step = &mut self.all[at];
                if !step.partial_line.is_empty() {
                    changes.push((at, Change::Output(step.end_line())));
                }
                if step.end.replace((now, End::of(vertex))).is_none() {
                    changes.push((at, Change::Ended));
                }
            }
        }
        let warnings = message.warnings.iter();
        let warnings = warnings.map(|warning| String::from_utf8_lossy(&warning.short));
        self.warnings
            .extend(warnings.map(|text| printable::one_line(&text).into_owned()));
        changes
    }

    /// The warnings, and the last output of steps that have failed.
    pub(super) fn summary(&self) -> String {
        let mut out = match self.warnings.len() {
            0 => String::new(),
            1 => "\n 1 warning found:\n".to_owned(),
            count => format!("\n {count} warnings found:\n"),
        };
        for warning in &self.warnings {
            out.push_str(&format!(" - {warning}\n"));
        }
        for step in &self.all {
            if matches!(step.end, Some((_, End::Failed(_)))) && !step.lines.is_empty() {
                out.push_str(&format!("------\n > {}:\n", step.name));
                out.extend(step.lines.iter().flat_map(|line| [line, "\n"]));
                out.push_str("------\n");
            }
        }
        out
    }
}

impl End {
    fn of(vertex: &Vertex) -> Self {
        match vertex.error.as_str() {
            "" if vertex.cached => Self::Cached,
            "" => Self::Done,
            error if error.ends_with(CANCELED) => Self::Canceled,
            error => Self::Failed(printable::one_line(error).into_owned()),
        }
    }
}

impl Step {
    /// The elapsed time of the step.
    pub(super) fn seconds(&self, now: Duration) -> f64 {
        let until = self.end.as_ref().map_or(now, |(ended, _)| *ended);
        until.saturating_sub(self.began).as_secs_f64()
    }

    fn advance(&mut self, status: &VertexStatus) -> Option<Change> {
        let size = |bytes: i64| human::size(bytes, 3);
        let mut text = printable::one_line(status.id.trim()).into_owned();
        if status.total > 0 {
            text.push_str(&format!(
                " {} / {}",
                size(status.current),
                size(status.total)
            ));
        }
        // A layer's new status replaces its previous one.
        let subject = status.id.strip_suffix(&status.name).map(str::trim);
        let subject = subject.filter(|subject| !subject.is_empty());
        let part = Part {
            subject: subject.unwrap_or(&status.id).to_owned(),
            text: text.clone(),
        };
        match self
            .parts
            .iter_mut()
            .find(|old| old.subject == part.subject)
        {
            Some(old) => *old = part,
            None => self.parts.push(part),
        }
        status.completed.map(|_| Change::PartDone(text))
    }

    fn append_output(&mut self, output: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for piece in output.split_inclusive(|byte| *byte == b'\n') {
            self.partial_line.extend_from_slice(piece);
            if piece.ends_with(b"\n") || self.partial_line.len() >= LINE_MAX {
                lines.push(self.end_line());
            }
        }
        lines
    }

    fn end_line(&mut self) -> String {
        let line = readable(&String::from_utf8_lossy(&self.partial_line));
        self.partial_line.clear();
        if self.lines.len() == KEPT {
            self.lines.pop_front();
        }
        self.lines.push_back(line.clone());
        line
    }
}

/// Returns a line as a terminal would finally show it, without colours and cursor movements.
fn readable(line: &str) -> String {
    let line = line.trim_end_matches(['\r', '\n']);
    let mut rest = line.rsplit('\r').next().unwrap_or_default();
    let mut plain = String::new();
    // Control sequences of ECMA-48: parameters, then one letter.
    while let Some((before, after)) = rest.split_once("\x1b[") {
        plain.push_str(before);
        let mut after = after.trim_start_matches(|c| matches!(c, ' '..='?')).chars();
        after.next();
        rest = after.as_str();
    }
    printable::lines(&(plain + rest)).into_owned()
}
