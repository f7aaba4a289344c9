//! Summarizes the progress of an image pull for a task's status.

use std::{collections::BTreeMap, time::Duration};

use shoal_engine::image::Progress;

/// A pull that ends sooner reports no progress.
pub(crate) const FIRST_REPORT: Duration = Duration::from_secs(1);
/// The interval between reports doubles up to this limit, because the managers store every status.
pub(crate) const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(16);

/// The transferred and total bytes of each layer whose transfer has started.
#[derive(Debug, Default)]
pub(crate) struct PullProgress(BTreeMap<String, (u64, u64)>);

impl PullProgress {
    pub(crate) fn record(&mut self, line: &Progress) {
        if let (Some(layer), Some(current)) = (&line.id, line.current) {
            let (done, total) = self.0.entry(layer.clone()).or_default();
            // Extraction counts the same bytes again from zero.
            *done = current.max(*done);
            *total = line.total.unwrap_or(0).max(*done).max(*total);
        }
    }

    pub(crate) fn message(&self) -> String {
        let sum = |part: fn(&(u64, u64)) -> u64| {
            let bytes = self.0.values().map(part).fold(0, u64::saturating_add);
            format!("{}.{} MB", bytes / 1_000_000, bytes / 100_000 % 10)
        };
        if self.0.is_empty() {
            return "pulling image".to_owned();
        }
        let (done, total) = (sum(|layer| layer.0), sum(|layer| layer.1));
        format!("pulling image: {done} of {total}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn layers_are_summed_and_extraction_is_not_counted_again() {
        let mut progress = PullProgress::default();
        assert_eq!(progress.message(), "pulling image");
        for (layer, current, total) in [
            ("a", 3_000_000, 3_000_000),
            ("b", 1_500_000, 20_000_000),
            ("a", 100, 3_000_000),
        ] {
            progress.record(&Progress {
                id: Some(layer.to_owned()),
                current: Some(current),
                total: Some(total),
                ..Progress::default()
            });
        }
        assert_eq!(progress.message(), "pulling image: 4.5 MB of 23.0 MB");
    }
}
