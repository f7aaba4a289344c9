//! Turns one container's cumulative counters into samples, and keeps them at two resolutions. It does no IO.

use std::{collections::VecDeque, time::Duration};

use shoal_types::{
    Timestamp,
    wire::{History, HistoryPoint, Period, Sample, TaskUsage},
};

/// One hour at the default interval.
const FINE_POINTS: u32 = 360;
/// One day at the default interval.
const COARSE_POINTS: u32 = 288;
/// The number of intervals in a coarse point.
const COARSE_INTERVALS: u16 = 30;
/// The number of samples in [`TaskUsage::sustained_throttling`].
const SUSTAINED_SAMPLES: u8 = 6;
/// A series grows by this many points, because doubling would waste a third of its memory.
const GROWTH: usize = 36;

/// The time of one round of samples.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tick {
    /// Seconds since the epoch. It is a multiple of `interval`, so that the points of different nodes can be added.
    pub(crate) time: u32,
    /// In seconds, and at least 1.
    pub(crate) interval: u32,
    /// A monotonic clock.
    pub(crate) steady: Duration,
}

impl Tick {
    fn coarse_step(self) -> u32 {
        self.interval * u32::from(COARSE_INTERVALS)
    }
}

/// A container's counters since it started.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    pub started_at: Timestamp,
    pub cpu_nanos: u64,
    pub periods: u64,
    pub throttled_periods: u64,
    pub memory_bytes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub oom_kills: u64,
    pub node_ran_out: bool,
}

impl Counters {
    #[expect(clippy::cast_precision_loss, reason = "seven digits are enough")]
    fn since(&self, before: &Self, elapsed: Duration) -> Sample {
        let grown = |now: u64, before: u64| now.saturating_sub(before) as f32;
        let seconds = elapsed.as_secs_f32().max(0.001);
        let throttled = grown(self.throttled_periods, before.throttled_periods);
        Sample {
            cpus: grown(self.cpu_nanos, before.cpu_nanos) / 1e9 / seconds,
            throttled: (throttled / grown(self.periods, before.periods).max(1.0)).min(1.0),
            memory: self.memory_bytes as f32,
            received: grown(self.received_bytes, before.received_bytes) / seconds,
            sent: grown(self.sent_bytes, before.sent_bytes) / seconds,
        }
    }
}

/// Samples by the end of their interval, oldest first.
#[derive(Debug, Default)]
struct Series(VecDeque<(u32, Sample)>);

impl Series {
    /// Returns the point at `time`, which becomes the newest. Drops the points that are `span` seconds older, and the later
    /// ones, which exist if the clock was set back.
    fn newest_at(&mut self, time: u32, span: u32) -> Option<&mut Sample> {
        let points = &mut self.0;
        while points.back().is_some_and(|(at, _)| *at > time) {
            points.pop_back();
        }
        while points.front().is_some_and(|(at, _)| time - *at >= span) {
            points.pop_front();
        }
        if points.back().is_none_or(|(at, _)| *at < time) {
            if points.len() == points.capacity() {
                points.reserve_exact(GROWTH);
            }
            points.push_back((time, Sample::default()));
        }
        points.back_mut().map(|(_, sample)| sample)
    }
}

/// The usage history of one container, across its restarts.
#[derive(Debug, Default)]
pub(crate) struct ContainerHistory {
    /// The newest counters, and the monotonic time at which they were read.
    last: Option<(Counters, Duration)>,
    fine: Series,
    /// Means over whole steps, in which the time that the container did not run counts as zero. The sum over a service's
    /// tasks is therefore right although tasks are replaced within a step.
    coarse: Series,
}

impl ContainerHistory {
    pub(crate) fn record(&mut self, tick: Tick, counters: Counters) {
        let interval = Duration::from_secs(tick.interval.into());
        let age = Timestamp::from_unix(tick.time.into(), 0).since(counters.started_at);
        let sample = match self.last.replace((counters, tick.steady)) {
            Some((before, at)) if before.started_at == counters.started_at => {
                counters.since(&before, tick.steady.saturating_sub(at))
            }
            _ if age < 2 * interval => counters.since(&Counters::default(), age.max(interval)),
            // The container was running before this daemon started, so its recent usage is unknown.
            _ => return,
        };
        if let Some(point) = self.fine.newest_at(tick.time, FINE_POINTS * tick.interval) {
            *point = sample;
        }
        let step = tick.coarse_step();
        let end = tick.time.div_ceil(step).saturating_mul(step);
        if let Some(mean) = self.coarse.newest_at(end, COARSE_POINTS * step) {
            let share = 1.0 / f32::from(COARSE_INTERVALS);
            mean.cpus += sample.cpus * share;
            mean.throttled += sample.throttled * share;
            mean.memory += sample.memory * share;
            mean.received += sample.received * share;
            mean.sent += sample.sent * share;
        }
    }

    /// Returns `None` unless the container was read at `tick`.
    pub(crate) fn counters(&self, tick: Tick) -> Option<Counters> {
        let (counters, at) = self.last?;
        (at == tick.steady).then_some(counters)
    }

    pub(crate) fn node_ran_out(&self) -> bool {
        self.last.is_some_and(|(counters, _)| counters.node_ran_out)
    }

    /// Returns `None` unless the container was sampled at `tick`.
    pub(crate) fn usage(&self, tick: Tick) -> Option<TaskUsage> {
        let (_, newest) = self.fine.0.back().filter(|(at, _)| *at == tick.time)?;
        let span = u32::from(SUSTAINED_SAMPLES) * tick.interval;
        let recent = self.fine.0.iter().rev();
        let recent = recent.take_while(|(at, _)| tick.time - *at < span);
        let (count, sum) = recent.fold((0, 0.0), |(count, sum): (u8, f32), (_, sample)| {
            (count + 1, sum + sample.throttled)
        });
        Some(TaskUsage {
            newest: *newest,
            sustained_throttling: match count {
                SUSTAINED_SAMPLES => sum / f32::from(count),
                _ => 0.0,
            },
            oom_kills: self.last.map_or(0, |(counters, _)| counters.oom_kills),
        })
    }
}

/// Adds up the points of `containers` in the `period` that ends at `tick`. An unfinished coarse point is left out.
pub(crate) fn sum(containers: &[&ContainerHistory], tick: Tick, period: Period) -> History {
    let (step, points) = match period {
        Period::Hour => (tick.interval, FINE_POINTS),
        Period::Day => (tick.coarse_step(), COARSE_POINTS),
    };
    let mut history = History {
        step,
        ..History::default()
    };
    for container in containers {
        let series = match period {
            Period::Hour => &container.fine,
            Period::Day => &container.coarse,
        };
        for &(time, total) in &series.0 {
            if time <= tick.time && tick.time - time < points * step {
                let containers = 1;
                history.add(time, HistoryPoint { total, containers });
            }
        }
    }
    history
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: u32 = 1_800_000_000;

    fn tick(number: u32) -> Tick {
        Tick {
            time: START + 10 * number,
            interval: 10,
            steady: Duration::from_secs(u64::from(number) * 10),
        }
    }

    /// The counters at tick `now` of a container that has used half a CPU since tick `start`, throttled in 8 of 10 periods.
    fn counters(start: u32, now: u32) -> Counters {
        let seconds = u64::from(now - start) * 10;
        Counters {
            started_at: Timestamp::from_unix(tick(start).time.into(), 0),
            cpu_nanos: seconds * 500_000_000,
            periods: seconds * 10,
            throttled_periods: seconds * 8,
            memory_bytes: 1 << 20,
            received_bytes: seconds * 100,
            sent_bytes: seconds * 200,
            oom_kills: 0,
            node_ran_out: false,
        }
    }

    fn run(history: &mut ContainerHistory, start: u32, end: u32) {
        for now in start + 1..=end {
            history.record(tick(now), counters(start, now));
        }
    }

    fn is_near(value: f32, expected: f32) -> bool {
        (value - expected).abs() <= expected * 0.001
    }

    #[test]
    fn a_new_container_has_a_sample_after_one_reading_and_an_adopted_one_after_two() {
        let expected = Sample {
            cpus: 0.5,
            throttled: 0.8,
            memory: 1_048_576.0,
            received: 100.0,
            sent: 200.0,
        };
        let newest = |history: &ContainerHistory, now| history.usage(tick(now)).map(|u| u.newest);
        let (mut new, mut adopted) = (ContainerHistory::default(), ContainerHistory::default());
        run(&mut new, 0, 1);
        assert_eq!((newest(&new, 1), newest(&new, 2)), (Some(expected), None));
        adopted.record(tick(100), counters(0, 100));
        assert_eq!(newest(&adopted, 100), None);
        adopted.record(tick(101), counters(0, 101));
        assert_eq!(newest(&adopted, 101), Some(expected));
    }

    #[test]
    fn throttling_is_sustained_after_six_consecutive_samples() {
        let mut history = ContainerHistory::default();
        run(&mut history, 0, 10);
        assert!(is_near(
            history.usage(tick(10)).unwrap().sustained_throttling,
            0.8
        ));
        run(&mut history, 12, 17);
        let restarted = history.usage(tick(17)).unwrap();
        assert!(is_near(restarted.newest.cpus, 0.5));
        assert!(restarted.sustained_throttling < f32::EPSILON);
    }

    #[test]
    fn two_days_leave_an_hour_and_a_day_in_16_kib() {
        let mut history = ContainerHistory::default();
        let end = 2 * 8640;
        run(&mut history, 0, end);
        let [hour, day] = [Period::Hour, Period::Day].map(|p| sum(&[&history], tick(end), p));
        assert_eq!((hour.step, hour.points.len()), (10, 360));
        assert_eq!((day.step, day.points.len()), (300, 288));
        let points = history.fine.0.capacity() + history.coarse.0.capacity();
        assert!(points * size_of::<(u32, Sample)>() <= 16 << 10);
        assert!(
            sum(&[&history], tick(end + 360), Period::Hour)
                .points
                .is_empty()
        );
    }

    #[test]
    fn a_replaced_task_is_not_counted_twice() {
        let (mut old, mut new) = (ContainerHistory::default(), ContainerHistory::default());
        run(&mut old, 0, 40);
        run(&mut new, 40, 100);
        for (period, count) in [(Period::Hour, 100), (Period::Day, 3)] {
            let points = sum(&[&old, &new], tick(100), period).points;
            assert_eq!(points.len(), count);
            assert!(points.values().all(|point| is_near(point.total.cpus, 0.5)));
        }
    }

    proptest! {
        #[test]
        fn points_stay_ordered_and_bounded_whatever_the_clock_does(
            times in prop::collection::vec(0..20_000u32, 1..200),
        ) {
            let mut history = ContainerHistory::default();
            for (now, time) in (1..).zip(times) {
                let tick = Tick { time: tick(time).time, ..tick(now) };
                history.record(tick, counters(0, now));
                history.usage(tick);
                for (series, limit) in [(&history.fine, 360), (&history.coarse, 288)] {
                    prop_assert!(series.0.len() <= limit);
                    prop_assert!(series.0.iter().is_sorted_by(|a, b| a.0 < b.0));
                }
            }
        }
    }
}
