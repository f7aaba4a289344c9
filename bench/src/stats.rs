//! Samples of one case, and their summary statistics.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The unit of a sample.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Unit {
    #[serde(rename = "ms")]
    Millis,
    #[serde(rename = "s")]
    Seconds,
    #[serde(rename = "/s")]
    PerSecond,
    #[serde(rename = "MiB")]
    Mebibytes,
    #[serde(rename = "B")]
    Bytes,
    #[serde(rename = "MiB/s")]
    MebibytesPerSecond,
    #[serde(rename = "µs")]
    Micros,
    #[serde(rename = "tasks")]
    Tasks,
    #[serde(rename = "nodes")]
    Nodes,
    #[serde(rename = "requests")]
    Requests,
    #[serde(rename = "entries")]
    Entries,
    /// A number of things that the case names.
    #[serde(rename = "in all")]
    Count,
    /// A multiple of a reference that the case names.
    #[serde(rename = "times")]
    Times,
    /// Percent of one CPU.
    #[serde(rename = "%")]
    Percent,
}

impl Unit {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Millis => "ms",
            Self::Seconds => "s",
            Self::PerSecond => "/s",
            Self::Bytes => "B",
            Self::Mebibytes => "MiB",
            Self::MebibytesPerSecond => "MiB/s",
            Self::Micros => "µs",
            Self::Tasks => "tasks",
            Self::Nodes => "nodes",
            Self::Requests => "requests",
            Self::Entries => "entries",
            Self::Count => "in all",
            Self::Times => "times",
            Self::Percent => "%",
        }
    }

    pub(crate) fn more_is_better(self) -> bool {
        matches!(self, Self::PerSecond | Self::MebibytesPerSecond)
    }
}

/// All samples of one case on one side, in the order they were taken.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Series {
    pub(crate) case: String,
    pub(crate) unit: Unit,
    pub(crate) samples: Vec<f64>,
}

/// Median, minimum, maximum and 99th percentile.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Summary {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
    /// The nearest-rank 99th percentile. Below 100 samples, this is the maximum.
    pub(crate) p99: f64,
    pub(crate) n: usize,
}

impl Series {
    pub(crate) fn new(case: impl Into<String>, unit: Unit) -> Self {
        Self {
            case: case.into(),
            unit,
            samples: Vec::new(),
        }
    }

    /// Returns `None` if there are no samples.
    pub(crate) fn summary(&self) -> Option<Summary> {
        let mut sorted = self.samples.clone();
        sorted.sort_by(f64::total_cmp);
        let n = sorted.len();
        Some(Summary {
            median: median(&sorted)?,
            min: sorted[0],
            max: sorted[n - 1],
            p99: sorted[(n * 99).div_ceil(100) - 1],
            n,
        })
    }
}

/// Returns `None` if there are no samples.
pub(crate) fn median(samples: &[f64]) -> Option<f64> {
    let mut sorted = samples.to_vec();
    sorted.sort_by(f64::total_cmp);
    let n = sorted.len();
    let lower = *sorted.get(n.checked_sub(1)? / 2)?;
    Some(f64::midpoint(lower, sorted[n / 2]))
}

/// Returns the order of the sides in a round. It rotates and reverses, so that no side always follows the same other side.
pub(crate) fn order(round: usize, sides: usize) -> Vec<usize> {
    let mut order: Vec<_> = (0..sides).map(|side| (side + round / 2) % sides).collect();
    if round % 2 == 1 {
        order.reverse();
    }
    order
}

/// Returns the rate per second of `count` events in `took`.
#[expect(clippy::cast_precision_loss, reason = "counts here are far below 2^52")]
pub(crate) fn per_second(count: usize, took: Duration) -> f64 {
    count as f64 / took.as_secs_f64()
}

/// Returns how many times better `ours` is than `peer`. Above 1 means a lower cost or a higher rate.
pub(crate) fn ratio(unit: Unit, ours: f64, peer: f64) -> f64 {
    if unit.more_is_better() {
        ours / peer
    } else {
        peer / ours
    }
}

/// Returns the median of the ratios of samples that were taken in the same round.
pub(crate) fn paired_ratio(unit: Unit, ours: &[f64], peer: &[f64]) -> Option<f64> {
    let rounds = ours.iter().zip(peer);
    let ratios: Vec<_> = rounds.map(|(a, b)| ratio(unit, *a, *b)).collect();
    median(&ratios)
}

/// Adds the samples of `more` to the series of the same case in `all`.
pub(crate) fn merge(all: &mut Vec<Series>, more: Vec<Series>) {
    for series in more {
        match all.iter_mut().find(|known| known.case == series.case) {
            Some(known) => known.samples.extend(series.samples),
            None => all.push(series),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_merged_by_case() {
        let series = |case: &str, samples: &[f64]| Series {
            samples: samples.to_vec(),
            ..Series::new(case, Unit::Millis)
        };
        let mut all = vec![series("a", &[1.0])];
        merge(&mut all, vec![series("b", &[2.0]), series("a", &[3.0])]);
        assert_eq!(all, [series("a", &[1.0, 3.0]), series("b", &[2.0])]);
    }

    fn summary(samples: &[f64]) -> Summary {
        let mut series = Series::new("x", Unit::Millis);
        series.samples.extend_from_slice(samples);
        series.summary().expect("samples")
    }

    #[test]
    fn median_is_the_middle_or_the_mean_of_the_two_in_the_middle() {
        let expected = |median, min, max, n| Summary {
            median,
            min,
            max,
            p99: max,
            n,
        };
        assert_eq!(summary(&[9.0, 1.0, 2.0]), expected(2.0, 1.0, 9.0, 3));
        assert_eq!(summary(&[4.0, 1.0, 2.0, 9.0]), expected(3.0, 1.0, 9.0, 4));
        assert_eq!(summary(&[7.0]), expected(7.0, 7.0, 7.0, 1));
        assert_eq!(Series::new("x", Unit::Millis).summary(), None);
    }

    #[test]
    fn paired_ratio_ignores_a_slowdown_in_the_middle_of_a_round() {
        let ratio = paired_ratio(Unit::Millis, &[1.0, 1.0, 3.0], &[2.0, 6.0, 6.0]);
        assert_eq!(ratio, Some(2.0));
    }

    #[test]
    fn order_rotates_and_reverses() {
        let orders = [0, 1, 2, 3].map(|round| order(round, 3));
        assert_eq!(orders, [[0, 1, 2], [2, 1, 0], [1, 2, 0], [0, 2, 1]]);
    }

    #[test]
    fn p99_is_what_99_of_100_are_not_above() {
        let samples: Vec<f64> = (1..=200).map(f64::from).collect();
        assert_eq!(summary(&samples).p99.to_string(), "198");
        assert_eq!(summary(&samples[..20]).p99.to_string(), "20");
    }

    #[test]
    fn ratio_above_one_is_better_for_times_and_for_rates() {
        let (small, large) = (2.0, 8.0);
        let ratios = [
            ratio(Unit::Millis, small, large),
            ratio(Unit::Mebibytes, large, small),
            ratio(Unit::PerSecond, large, small),
        ];
        assert_eq!(ratios.map(|ratio| ratio.to_string()), ["4", "0.25", "4"]);
    }
}
