//! Progress on a terminal: one line per step, redrawn in place, with the latest output below running steps.

use std::time::Duration;

use shoal_project::text::{human::ellipsis, tabs};

use super::steps::{End, Step, Steps};

/// Lines of output below a running step.
const OUTPUT: usize = 6;

#[derive(Default)]
pub(super) struct Screen {
    /// The height of the previous frame. The cursor is below it.
    drawn: usize,
}

impl Screen {
    /// Returns the output that replaces the previous frame. The final frame (`end`) may be taller than the terminal.
    pub(super) fn draw(
        &mut self,
        steps: &Steps,
        now: Duration,
        (columns, rows): (usize, usize),
        end: Option<&str>,
    ) -> String {
        let rows = if end.is_some() { usize::MAX } else { rows };
        let lines = frame(steps, now, (columns, rows), end);
        let mut out = match self.drawn {
            0 => String::new(),
            up => format!("\r\x1b[{up}A"),
        };
        out.extend(lines.iter().flat_map(|line| [line, "\x1b[K\n"]));
        self.drawn = lines.len();
        out + "\x1b[J"
    }
}

/// Returns a frame that fits the terminal, because the cursor cannot return to lines that have scrolled or wrapped.
pub(super) fn frame(
    steps: &Steps,
    now: Duration,
    (columns, rows): (usize, usize),
    end: Option<&str>,
) -> Vec<String> {
    let width = columns.saturating_sub(1);
    let done = steps.all.iter().filter(|step| step.end.is_some()).count();
    let (seconds, count) = (now.as_secs_f64(), steps.all.len());
    let title = format!(
        "[+] Building {seconds:.1}s ({done}/{count}) {}",
        end.unwrap_or("")
    );
    let mut blocks: Vec<(bool, Vec<String>)> = steps
        .all
        .iter()
        .map(|step| (step.end.is_some(), block(step, now, width)))
        .collect();
    // Finished steps are dropped first, then the details of running ones.
    let room = rows.saturating_sub(2);
    let mut height: usize = blocks.iter().map(|(_, lines)| lines.len()).sum();
    for (_, lines) in blocks.iter_mut().filter(|(has_ended, _)| *has_ended) {
        if height > room {
            height -= std::mem::take(lines).len();
        }
    }
    for (_, lines) in &mut blocks {
        let less = height
            .saturating_sub(room)
            .min(lines.len().saturating_sub(1));
        if less > 0 {
            height -= lines.drain(1..=less).len();
        }
    }
    let lines = blocks.into_iter().flat_map(|(_, lines)| lines).take(room);
    let title = ellipsis(title.trim_end(), width);
    std::iter::once(title).chain(lines).collect()
}

fn block(step: &Step, now: Duration, width: usize) -> Vec<String> {
    let mark = match step.end.as_ref().map(|(_, end)| end) {
        None | Some(End::Done) => "",
        Some(End::Cached) => "CACHED ",
        Some(End::Canceled) => "CANCELED ",
        Some(End::Failed(_)) => "ERROR ",
    };
    let time = format!(" {:.1}s", step.seconds(now));
    let room = width.saturating_sub(time.len());
    let name = ellipsis(&format!(" => {mark}{}", step.name), room);
    let gap = " ".repeat(room.saturating_sub(tabs::width(&name)));
    let mut lines = vec![format!("{name}{gap}{time}")];
    lines.extend(
        step.parts
            .iter()
            .map(|part| format!(" => => {}", part.text)),
    );
    if step.end.is_none() {
        let latest = step
            .lines
            .iter()
            .skip(step.lines.len().saturating_sub(OUTPUT));
        lines.extend(latest.map(|line| format!(" => => # {}", line.replace('\t', " "))));
    }
    lines.iter().map(|line| ellipsis(line, width)).collect()
}
