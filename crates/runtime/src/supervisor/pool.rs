//! The pool of sandboxes. Its size follows recent demand, and it is refilled while the supervisor is idle.
//!
//! All sandboxes have the shape that was most recently requested repeatedly. A container is created without a sandbox if its
//! shape differs or none is ready. A sandbox exits with the supervisor that created it, and the next supervisor cleans it
//! up. Renaming its bundle transfers it to a container.
//!
//! The pool holds one sandbox for each recent container of its shape, up to `CAPACITY`. A sandbox
//! has the image layers of the last container mounted, unless that container keeps its writable
//! layer or uses `vfs`. Its cgroups cannot be renamed, so the bundle records their name.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use super::sandbox::Sandbox;
use crate::plan::{Layer, Plan, Shape, StorageDriver};

/// The maximum number of sandboxes. Each uses about 0.7 MB, mostly kernel memory.
const CAPACITY: usize = 16;
/// Below this count, a sandbox is created as soon as a container starts. It is more than one because creating a sandbox
/// takes about as long as a short-lived container runs.
pub(super) const RESERVE: usize = 4;
/// How long a request counts as recent.
const WINDOW: Duration = Duration::from_mins(5);
/// How long the supervisor must be idle before it creates a sandbox while others are left. Creating one blocks
/// requests for about a millisecond.
pub(super) const SETTLE: Duration = Duration::from_millis(10);
/// The delay after a sandbox could not be created.
pub(super) const RETRY: Duration = Duration::from_mins(1);
/// The number of consecutive requests for another shape that changes the pool's shape.
const OTHERS: u32 = 3;

/// The recent requests for containers.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The request times, oldest first; at most [`CAPACITY`].
    requests: VecDeque<Instant>,
}

impl Demand {
    fn add(&mut self, now: Instant) {
        if self.requests.len() == CAPACITY {
            self.requests.pop_front();
        }
        self.requests.push_back(now);
    }

    /// How many sandboxes there should be.
    pub(super) fn wanted(&self, now: Instant) -> usize {
        let recent = |at: &&Instant| now.saturating_duration_since(**at) < WINDOW;
        self.requests.iter().filter(recent).count()
    }

    /// Returns when the demand will next drop by one.
    fn next_change(&self, now: Instant) -> Option<Instant> {
        let ends = self.requests.iter().map(|at| *at + WINDOW);
        ends.filter(|end| *end > now).min()
    }
}

#[derive(Default)]
pub(super) struct Pool {
    pub(super) shape: Option<Shape>,
    /// The most recently requested layers.
    pub(super) lower: Vec<String>,
    /// Requests in a row for a shape that is not the pool's.
    others: u32,
    pub(super) demand: Demand,
    /// By number: the oldest first.
    pub(super) sandboxes: BTreeMap<u64, Sandbox>,
    /// When the supervisor will count as idle.
    pub(super) settled: Option<Instant>,
    /// Below this count, a sandbox is created at once. Each request resets it to zero.
    pub(super) urgent_below: usize,
    /// No sandbox is created before this time, because the last attempt failed.
    pub(super) not_before: Option<Instant>,
}

/// Returns the layers that a sandbox mounts in advance for such a plan. There are none if the layer is kept: the container
/// could not use a volatile mount, and removing a non-volatile one would block on the disk.
pub(super) fn to_mount(plan: &Plan) -> &[String] {
    match (plan.storage, plan.layer) {
        (StorageDriver::Overlay, Layer::Volatile) => &plan.rootfs.lower,
        (StorageDriver::Vfs, _) | (_, Layer::Kept) => &[],
    }
}

impl Pool {
    /// Records a request, and returns whether a sandbox may match it.
    pub(super) fn ask(&mut self, plan: &Plan, now: Instant) -> bool {
        let Some(shape) = Shape::of(plan) else {
            return false;
        };
        if self.shape.as_ref() == Some(&shape) {
            self.others = 0;
            self.demand.add(now);
            self.lower = to_mount(plan).to_vec();
            return true;
        }
        self.others += 1;
        if self.shape.is_none() || self.others >= OTHERS || self.demand.wanted(now) == 0 {
            self.shape = Some(shape);
            self.others = 0;
            self.demand = Demand::default();
            self.demand.add(now);
            self.lower = to_mount(plan).to_vec();
            // The existing sandboxes have the old shape.
            for (_, sandbox) in std::mem::take(&mut self.sandboxes) {
                sandbox.destroy();
            }
        }
        false
    }

    /// Returns when the pool next needs work that no event will trigger.
    pub(super) fn due(&self, now: Instant) -> Option<Instant> {
        let wanted = self.demand.wanted(now);
        match self.sandboxes.len() {
            count if count > wanted => Some(now),
            // Create one sandbox at a time.
            _ if self.sandboxes.values().any(|sandbox| !sandbox.ready) => None,
            // Requests may never pause, and a request that finds no sandbox has to wait for the
            // full setup.
            count if count < wanted.min(self.urgent_below) => Some(self.not_before.unwrap_or(now)),
            count if count < wanted => Some(self.not_before.max(self.settled).unwrap_or(now)),
            _ => self.demand.next_change(now),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sandbox_pool_adapts_its_size_to_recent_demand() {
        let start = Instant::now();
        let mut demand = Demand::default();
        assert_eq!(demand.wanted(start), 0);
        assert_eq!(demand.next_change(start), None);
        let later = start + WINDOW / 2;
        demand.add(start);
        demand.add(later);
        assert_eq!(demand.wanted(later), 2);
        assert_eq!(demand.next_change(later), Some(start + WINDOW));
        assert_eq!(demand.wanted(start + WINDOW), 1);
        assert_eq!(demand.wanted(later + WINDOW), 0);
        assert_eq!(demand.next_change(later + WINDOW), None);
    }

    #[test]
    fn starting_a_container_immediately_prewarms_another_container() {
        let now = Instant::now();
        let settled = now + SETTLE;
        let mut pool = Pool {
            settled: Some(settled),
            ..Pool::default()
        };
        assert_eq!(pool.due(now), None);
        pool.demand.add(now);
        assert_eq!(pool.due(now), Some(settled));
        pool.urgent_below = RESERVE;
        assert_eq!(pool.due(now), Some(now));
        pool.not_before = Some(now + RETRY);
        assert_eq!(pool.due(now), Some(now + RETRY));
    }

    #[test]
    fn the_sandbox_pool_never_grows_beyond_its_capacity() {
        let start = Instant::now();
        let mut demand = Demand::default();
        for _ in 0..CAPACITY * 3 {
            demand.add(start);
        }
        assert_eq!(demand.wanted(start), CAPACITY);
    }
}
