//! Chooses the number of replicas of one service from its load.

use std::collections::VecDeque;

use shoal_types::{Timestamp, spec::Autoscale};

/// A load within this share of the target changes nothing.
const TOLERANCE: f64 = 0.1;

/// The measurements of a service.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Load {
    /// The number of tasks that would carry the measured load exactly at the target.
    pub(super) demand: f64,
    /// The number of tasks that have a recent sample.
    pub(super) sampled: u64,
    /// No measurement is missing and no update is in progress. Otherwise `demand` may be too low.
    pub(super) is_reliable: bool,
}

/// The recommendations for one service within its `down_delay`.
#[derive(Debug)]
pub(super) struct Window {
    /// Oldest and highest first. A recommendation is dropped once a later one is as high.
    peaks: VecDeque<(Timestamp, u64)>,
}

impl Window {
    /// Starts as if `replicas` had just been recommended, because the earlier load is unknown.
    pub(super) fn new(replicas: u64, now: Timestamp) -> Self {
        Self {
            peaks: VecDeque::from([(now, replicas)]),
        }
    }

    /// Returns the number of replicas that should follow `current`. `now` is a monotonic time.
    pub(super) fn decide(
        &mut self,
        settings: &Autoscale,
        current: u64,
        load: Load,
        now: Timestamp,
    ) -> u64 {
        let recommended = settings.bound(recommend(current, load));
        let peaks = &mut self.peaks;
        while peaks.back().is_some_and(|(_, peak)| *peak <= recommended) {
            peaks.pop_back();
        }
        peaks.push_back((now, recommended));
        while peaks
            .front()
            .is_some_and(|(at, _)| now.since(*at) > settings.down_delay)
        {
            peaks.pop_front();
        }
        let highest = peaks.front().map_or(recommended, |(_, peak)| *peak);
        recommended.max(highest.min(current))
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "numbers of replicas are small, and the cast saturates"
)]
fn recommend(current: u64, load: Load) -> u64 {
    let needed = load.demand.ceil() as u64;
    if (load.demand - current as f64).abs() <= TOLERANCE * current as f64 {
        current
    } else if needed > current {
        // Counting only sampled tasks makes each step wait for the effect of the previous one.
        needed.min(2 * load.sampled).max(current)
    } else if load.is_reliable {
        needed
    } else {
        current
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    const SETTINGS: Autoscale = Autoscale {
        min: 2,
        max: 20,
        cpu: Some(70),
        requests: None,
        down_delay: Duration::from_mins(5),
    };

    fn at(round: usize) -> Timestamp {
        Timestamp::from_unix(10 * i64::try_from(round).unwrap(), 0)
    }

    /// Returns the replicas after each round of ten seconds, if all tasks start at once.
    fn steps(start: u64, demands: &[f64]) -> Vec<u64> {
        let (mut window, mut current) = (Window::new(start, at(0)), start);
        let step = |(round, demand): (usize, &f64)| {
            let load = Load {
                demand: *demand,
                sampled: current,
                is_reliable: true,
            };
            current = window.decide(&SETTINGS, current, load, at(round + 1));
            current
        };
        demands.iter().enumerate().map(step).collect()
    }

    #[test]
    fn growth_doubles_at_most_and_stops_at_the_demand_or_the_maximum() {
        assert_eq!(steps(2, &[7.5; 3]), [4, 8, 8]);
        assert_eq!(steps(2, &[500.0; 5]), [4, 8, 16, 20, 20]);
    }

    #[test]
    fn a_load_near_the_target_changes_nothing() {
        assert_eq!(steps(10, &[10.9, 9.1].repeat(50)), [10; 100]);
    }

    #[test]
    fn tasks_are_removed_after_the_delay_down_to_the_highest_recent_demand() {
        let mut demands = [0.0; 50];
        demands[9] = 4.5;
        let steps = steps(10, &demands);
        assert_eq!([steps[29], steps[30], steps[39], steps[40]], [10, 5, 5, 2]);
    }

    fn load() -> impl Strategy<Value = Load> {
        let demand = prop_oneof![20 => 0.0..30.0, 1 => Just(f64::NAN), 1 => Just(f64::INFINITY)];
        (demand, 0..25u64, prop::bool::weighted(0.9)).prop_map(|(demand, sampled, is_reliable)| {
            Load {
                demand,
                sampled,
                is_reliable,
            }
        })
    }

    proptest! {
        #[test]
        fn every_step_is_bounded_and_justified(
            start in 2..=20u64,
            delay in 1..8usize,
            loads in prop::collection::vec(load(), 1..60),
        ) {
            let settings = Autoscale { down_delay: at(delay).since(at(0)), ..SETTINGS };
            let (mut window, mut current) = (Window::new(start, at(0)), start);
            for (round, load) in loads.iter().enumerate() {
                let next = window.decide(&settings, current, *load, at(round));
                prop_assert!((2..=20).contains(&next));
                let count = |replicas: u64| f64::from(u32::try_from(replicas).unwrap());
                if next > current {
                    prop_assert!(next <= 2 * load.sampled && count(next) < load.demand + 1.0);
                } else if next < current {
                    prop_assert!(round > delay, "a new leader waits for a whole window");
                    for recent in &loads[round - delay..=round] {
                        prop_assert!(recent.demand.is_nan() || recent.demand <= count(next) * 1.101);
                    }
                    prop_assert!(load.is_reliable);
                }
                current = next;
            }
        }

        #[test]
        fn a_constant_demand_is_met_without_oscillation(start in 2..=20u64, demand in 2.0..20.0f64) {
            let steps = steps(start, &[demand; 80]);
            prop_assert!(steps.is_sorted() || steps.iter().rev().is_sorted());
            let last = f64::from(u32::try_from(steps[79]).unwrap());
            prop_assert!(demand <= last * 1.101 && last < (demand + 1.0).max(demand / 0.899));
        }
    }
}
