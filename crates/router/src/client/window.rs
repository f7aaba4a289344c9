//! The size of an HTTP/2 connection's receive windows.
//!
//! A client can send one window per round trip, and the router must buffer it if the backend stops
//! reading. So windows start small, and grow from a shared budget while uploads are fast.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tokio::time::Instant;

/// The initial window of a stream. The connection's window is always larger by this much, so that
/// one stalled stream does not block the others.
pub(crate) const INITIAL: u32 = 256 << 10;
const LARGEST: u32 = 8 << 20;
const BUDGET: u32 = 128 << 20;
/// A window grows if half of it is forwarded within this time.
const PERIOD: Duration = Duration::from_millis(250);
/// After this time without an upload, a window counts as unused.
const UNUSED: Duration = Duration::from_secs(10);

/// The bytes by which all windows of a router may grow together.
pub(crate) struct Budget {
    total: u32,
    free: AtomicU32,
}

impl Budget {
    /// On a small node, the budget is an eighth of the memory that its `connections` may use.
    pub(crate) fn new(connections: usize) -> Self {
        let share = u32::try_from(connections.saturating_mul(16 << 10));
        let total = share.unwrap_or(BUDGET).min(BUDGET);
        Self {
            total,
            free: AtomicU32::new(total),
        }
    }
}

pub(crate) struct Window<'a> {
    budget: &'a Budget,
    /// The share of the budget. HTTP/2 cannot revoke a window, so it lasts until the close.
    extra: u32,
    period_start: Instant,
    forwarded: usize,
}

impl<'a> Window<'a> {
    pub(crate) fn new(budget: &'a Budget, now: Instant) -> Self {
        Self {
            budget,
            extra: 0,
            period_start: now,
            forwarded: 0,
        }
    }

    /// Returns the window of each stream.
    pub(crate) fn size(&self) -> u32 {
        INITIAL + self.extra
    }

    /// Counts request bytes that were forwarded, and grows the window if it limits the upload.
    pub(crate) fn record(&mut self, bytes: usize, now: Instant) {
        if now > self.period_start + PERIOD {
            (self.period_start, self.forwarded) = (now, 0);
        }
        self.forwarded += bytes;
        if self.forwarded < self.size() as usize / 2 {
            return;
        }
        self.forwarded = 0;

        // A connection holds at most an eighth of what the others leave, so later ones get a share.
        let (wanted, held) = ((self.size() * 8).min(LARGEST) - INITIAL, self.extra);
        let growth = |free: u32| wanted.min((free + held) / 8).saturating_sub(held);
        let take = |free| (growth(free) >= INITIAL).then(|| free - growth(free));
        if let Ok(free) = self.budget.free.fetch_update(Relaxed, Relaxed, take) {
            self.extra += growth(free);
        }
    }

    /// Returns whether the connection should close, because others need its unused share.
    pub(crate) fn is_wasted(&self, now: impl FnOnce() -> Instant) -> bool {
        self.extra > 0
            && self.budget.free.load(Relaxed) < self.budget.total / 2
            && now() > self.period_start + UNUSED
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        self.budget.free.fetch_add(self.extra, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_fast_upload(budget: &Budget, now: Instant) -> Window<'_> {
        let mut window = Window::new(budget, now);
        for _ in 0..3 {
            window.record(window.size() as usize, now);
        }
        window
    }

    #[test]
    fn only_a_fast_upload_grows_its_window() {
        let (budget, now) = (Budget::new(10_000), Instant::now());
        let mut slow = Window::new(&budget, now);
        for second in 0..100 {
            slow.record(100_000, now + Duration::from_secs(second));
        }

        assert_eq!(slow.size(), INITIAL);
        assert_eq!(after_fast_upload(&budget, now).size(), LARGEST);
    }

    #[test]
    fn a_thousand_windows_stay_within_the_budget_and_return_it() {
        let (budget, now) = (Budget::new(10_000), Instant::now());
        let mut windows: Vec<_> = (0..1000).map(|_| after_fast_upload(&budget, now)).collect();
        assert!(windows.iter().map(Window::size).sum::<u32>() <= 1000 * INITIAL + BUDGET);
        assert!(!windows[0].is_wasted(|| now));
        assert!(windows[0].is_wasted(|| now + UNUSED * 2));

        windows.truncate(1);
        assert!(!windows[0].is_wasted(|| now + UNUSED * 2));
        assert_eq!(after_fast_upload(&budget, now).size(), LARGEST);
    }
}
