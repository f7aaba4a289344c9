//! Area charts of one value over time.

use std::fmt::Write;

use maud::{Markup, Render, html};

use super::format;

/// The size of the SVG's coordinate system.
const WIDTH: i64 = 1440;
const HEIGHT: f64 = 100.0;

/// The lengths of the time axis, in seconds. A chart uses the shortest one that covers its points.
const SPANS: [i64; 7] = [300, 900, 1800, 3600, 21_600, 43_200, 86_400];

/// The number of columns that show their highest value as a tooltip.
const TOOLTIPS: i64 = 30;

#[derive(Clone, Copy)]
pub(super) enum Unit {
    Cpus,
    Bytes,
    BytesPerSecond,
    PerMinute,
    Milliseconds,
}

impl Unit {
    fn format(self, value: f64) -> String {
        match self {
            Self::Cpus => format::percent(value),
            Self::Bytes => format::bytes(value),
            Self::BytesPerSecond => format!("{}/s", format::bytes(value)),
            Self::PerMinute => format!("{}/min", format::number(value)),
            #[expect(clippy::cast_possible_truncation, reason = "three digits are shown")]
            Self::Milliseconds => format::latency(value as f32),
        }
    }

    /// Returns a round value for the top of the axis that is at least `value`.
    fn ceiling(self, value: f64) -> f64 {
        match self {
            Self::Cpus | Self::PerMinute | Self::Milliseconds => {
                let least = if matches!(self, Self::Cpus) {
                    0.01
                } else {
                    1.0
                };
                let decade = 10_f64.powf(value.max(least).log10().floor());
                let mut tops = [1.0, 2.0, 5.0].into_iter().map(|factor| factor * decade);
                tops.find(|top| *top >= value).unwrap_or(10.0 * decade)
            }
            Self::Bytes | Self::BytesPerSecond => value.max(1024.0).log2().ceil().exp2(),
        }
    }
}

pub(super) struct Chart {
    pub(super) title: &'static str,
    pub(super) unit: Unit,
    /// The limit, or 0. It is drawn as a dashed line unless that would flatten the curve.
    pub(super) limit: f64,
    /// Shown after the current value.
    pub(super) note: String,
    /// Times and `step` are in seconds.
    pub(super) now: i64,
    pub(super) step: i64,
    /// The length of a time axis that ends now. Without it, the axis fits the points.
    pub(super) span: Option<i64>,
    /// Oldest first. The curve has a gap where points are missing.
    pub(super) points: Vec<(i64, f64)>,
    /// Events such as deployments, each drawn as a vertical line with its text as the tooltip.
    pub(super) marks: Vec<(i64, String)>,
}

impl Chart {
    /// The newest point, unless the measurements have stopped.
    fn current(&self) -> Option<(i64, f64)> {
        let last = self.points.last().copied();
        last.filter(|(time, _)| self.now - time <= 3 * self.step)
    }

    /// The end and the length of the time axis.
    fn window(&self) -> (i64, i64) {
        if let Some(span) = self.span {
            return (self.now, span);
        }
        let end = self.current().map_or(self.now, |(time, _)| time);
        let age = self.points.first().map_or(0, |(time, _)| end - time);
        let needed = (age - self.step).max(10 * self.step);
        let span = SPANS.into_iter().find(|span| *span >= needed);
        (end, span.unwrap_or(86_400))
    }

    /// The path data of the curve and of the area below it.
    fn paths(&self, top: f64) -> (String, String) {
        let (end, span) = self.window();
        let x = |time: i64| (WIDTH - (end - time) * WIDTH / span).max(0);
        let (mut curve, mut area) = (String::new(), String::new());
        for run in self.points.chunk_by(|a, b| b.0 - a.0 <= 2 * self.step) {
            let mut line = String::new();
            for (time, value) in run {
                let command = if line.is_empty() { 'M' } else { 'L' };
                let _ = write!(line, "{command}{} {:.1}", x(*time), y(*value, top));
            }
            // A segment of zero length makes a single point visible.
            let _ = write!(curve, "{line}h0");
            let _ = write!(area, "{line}V{HEIGHT}H{}z", x(run[0].0));
        }
        (curve, area)
    }

    fn marks(&self) -> Markup {
        let (end, span) = self.window();
        html! {
            @for (time, text) in self.marks.iter().filter(|(time, _)| end - time <= span) {
                @let x = (WIDTH - (end - time) * WIDTH / span).min(WIDTH);
                path.mark d={ "M" (x) " 0V" (HEIGHT) } { title { (text) } }
            }
        }
    }

    fn tooltips(&self) -> Markup {
        let (end, span) = self.window();
        let column = |time: i64| ((end - time) * TOOLTIPS / span).min(TOOLTIPS - 1);
        let width = WIDTH / TOOLTIPS;
        html! {
            @for points in self.points.chunk_by(|a, b| column(a.0) == column(b.0)) {
                @let time = points[0].0;
                rect x=(WIDTH - (column(time) + 1) * width) width=(width) height=(HEIGHT) {
                    title { (self.unit.format(peak(points))) ", " (format::relative(time - end)) }
                }
            }
        }
    }
}

fn y(value: f64, top: f64) -> f64 {
    HEIGHT - value / top * HEIGHT
}

fn peak(points: &[(i64, f64)]) -> f64 {
    points.iter().map(|(_, value)| *value).fold(0.0, f64::max)
}

impl Render for Chart {
    fn render(&self) -> Markup {
        let peak = peak(&self.points);
        let shows_limit = self.limit > 0.0 && self.limit <= 4.0 * peak;
        let is_below_limit = shows_limit && peak <= self.limit;
        let top = if is_below_limit {
            self.limit
        } else {
            self.unit.ceiling(peak)
        };
        let (curve, area) = self.paths(top);
        let span = format::duration(self.window().1.unsigned_abs());
        let description = format!(
            "{}: at most {} in the last {span}",
            self.title,
            self.unit.format(peak)
        );
        html! {
            figure.card.chart.busy {
                figcaption {
                    (self.title)
                    @if self.step > 60 && !matches!(self.unit, Unit::Milliseconds) { ", " (format::duration(self.step.unsigned_abs())) " average" }
                    span.figure {
                        @if let Some((_, value)) = self.current() {
                            (self.unit.format(value)) " "
                            small {
                                @if self.limit > 0.0 {
                                    "of " (self.unit.format(self.limit))
                                    @if !self.note.is_empty() { ", " }
                                }
                                (self.note)
                            }
                        } @else {
                            "–"
                        }
                    }
                }
                div.plot {
                    svg viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } preserveAspectRatio="none" role="img" aria-label=(description) {
                        path.grid d={ @if !is_below_limit { "M0 0H" (WIDTH) } "M0 " (HEIGHT) "H" (WIDTH) } {}
                        @if shows_limit { path.limit d=(format!("M0 {:.1}H{WIDTH}", y(self.limit, top))) {} }
                        path.area d=(area) {}
                        path.curve d=(curve) {}
                        (self.tooltips())
                        (self.marks())
                    }
                    @if self.points.len() < 2 {
                        p { "Collecting measurements" }
                    } @else {
                        span.top aria-hidden="true" { (self.unit.format(top)) @if is_below_limit { " limit" } }
                    }
                }
                div.axis aria-hidden="true" { span { (span) " ago" } span { "now" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chart(points: &[(i64, f64)]) -> Chart {
        Chart {
            title: "CPU",
            unit: Unit::Cpus,
            limit: 0.0,
            note: String::new(),
            now: 1005,
            step: 10,
            points: points.to_vec(),
            marks: Vec::new(),
            span: None,
        }
    }

    #[test]
    fn the_curve_has_a_gap_where_no_task_ran() {
        let chart = chart(&[(700, 0.0), (710, 0.5), (1000, 1.0)]);
        assert_eq!(chart.paths(1.0).0, "M0 100.0L48 50.0h0M1440 0.0h0");
    }

    #[test]
    fn an_old_measurement_is_not_shown_as_current() {
        assert_eq!(chart(&[(900, 0.5)]).current(), None);
        assert_eq!(chart(&[(900, 0.5)]).window(), (1005, 300));
    }

    #[test]
    fn the_axis_ends_at_a_round_value_above_the_curve() {
        let top = |unit: Unit, value| unit.format(unit.ceiling(value));
        let tops = [0.0, 0.013, 0.5, 7.0].map(|value| top(Unit::Cpus, value));
        assert_eq!(tops, ["1%", "2%", "50%", "1000%"]);
        assert_eq!(top(Unit::Bytes, 3e6), "4 MiB");
    }
}
