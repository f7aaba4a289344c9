//! The results of one side at one size. Each is printed at once, so a later failure loses nothing.

use std::{
    fmt, slice,
    time::{Duration, Instant},
};

use anyhow::Result;
use tokio::time::timeout;

use crate::{
    report::{Report, digits},
    stats::{Series, Unit, median},
};

#[derive(Debug)]
pub(super) struct Figures {
    pub(super) side: &'static str,
    pub(super) size: u16,
    /// Each series with the name that its cell has in the peer's column.
    own: Vec<(String, Series)>,
    references: Vec<(String, Series)>,
    /// For a peer: the time after which each case is cut off.
    limits: Vec<(String, Duration)>,
}

impl Figures {
    pub(super) fn new(side: &'static str, size: u16) -> Self {
        Self {
            side,
            size,
            own: Vec::new(),
            references: Vec::new(),
            limits: Vec::new(),
        }
    }

    /// Returns empty figures for a peer, which may take `cut_off` times as long as this side.
    pub(super) fn for_peer(&self, side: &'static str, cut_off: Option<u32>) -> Self {
        let times = self.own.iter().filter(|(_, own)| own.unit == Unit::Seconds);
        let limits = times.filter_map(|(_, own)| {
            let limit = Duration::from_secs_f64(median(&own.samples)?) * cut_off?;
            Some((own.case.clone(), limit))
        });
        Self {
            limits: limits.collect(),
            ..Self::new(side, self.size)
        }
    }

    pub(super) fn add(&mut self, case: &str, unit: Unit, samples: &[f64]) {
        self.own.push(self.print(self.side, case, unit, samples));
    }

    pub(super) fn count(&mut self, case: &str, count: usize) {
        self.add(case, Unit::Count, &[float(count)]);
    }

    /// Adds a value with which `case` is compared.
    pub(super) fn add_reference(&mut self, name: &str, case: &str, unit: Unit, value: f64) {
        self.references.push(self.print(name, case, unit, &[value]));
    }

    pub(super) fn add_peer(&mut self, peer: Self) {
        self.references.extend(peer.own);
    }

    /// Adds the time from `began` until the instant that `work` returns. If it is cut off, adds a
    /// lower bound and returns false.
    pub(super) async fn time(
        &mut self,
        case: &str,
        began: Instant,
        work: impl Future<Output = Result<Instant>>,
    ) -> Result<bool> {
        let limit = self.limits.iter().find(|(known, _)| known == case);
        let limit = limit.map_or(Duration::MAX, |(_, limit)| *limit);

        let Ok(ended) = timeout(limit.saturating_sub(began.elapsed()), work).await else {
            let name = format!("{}, more than", self.side);
            self.own
                .push(self.print(&name, case, Unit::Seconds, &[limit.as_secs_f64()]));
            return Ok(false);
        };

        self.add(case, Unit::Seconds, &[(ended? - began).as_secs_f64()]);
        Ok(true)
    }

    fn print(&self, name: &str, case: &str, unit: Unit, samples: &[f64]) -> (String, Series) {
        let values: Vec<_> = samples.iter().copied().map(digits).collect();
        eprintln!(
            "bench: {} projects: {case}: {name} {} {}",
            self.size,
            values.join(", "),
            unit.name()
        );

        let mut series = Series::new(case, unit);
        series.samples.extend(samples);
        (name.to_owned(), series)
    }

    /// Adds a row for each figure and each of its references.
    pub(super) fn report(&self, report: &mut Report) {
        let sized = |series: &Series| Series {
            case: format!("{} projects: {}", self.size, series.case),
            ..series.clone()
        };

        for (_, own) in &self.own {
            let ours = sized(own);
            let references = self.references.iter();
            let mut references = references
                .filter(|(_, other)| other.case == own.case)
                .peekable();
            if references.peek().is_none() {
                report.compare("", slice::from_ref(&ours), &[]);
            }
            for (name, other) in references {
                report.compare(name, slice::from_ref(&ours), &[sized(other)]);
            }
        }
    }

    /// Returns a table of each figure as a multiple of that in `smaller`.
    pub(super) fn growth_from(&self, smaller: &Self) -> String {
        let rows = self.own.iter().filter_map(|(_, own)| {
            let (_, other) = smaller
                .own
                .iter()
                .find(|(_, other)| other.case == own.case)?;
            let growth = median(&own.samples)? / median(&other.samples)?;
            growth
                .is_finite()
                .then(|| format!("| {} | {}× |\n", own.case, digits(growth)))
        });

        let (from, to, rows) = (smaller.size, self.size, rows.collect::<String>());
        format!("| case | growth from {from} to {to} projects |\n|---|---|\n{rows}")
    }
}

impl fmt::Display for Figures {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, {} projects", self.side, self.size)
    }
}

#[expect(clippy::cast_precision_loss, reason = "counts here are far below 2^52")]
pub(super) fn float(count: usize) -> f64 {
    count as f64
}
