//! Schedules, evaluated around changes of daylight saving.

use shoal_types::{
    Timestamp,
    spec::{Schedule, Zone},
};

/// Time zones, each with a Unix time at which its offset changes.
const CHANGES: [(&str, i64); 4] = [
    ("CET-1CEST,M3.5.0,M10.5.0/3", 1_774_746_000),
    ("CET-1CEST,M3.5.0,M10.5.0/3", 1_792_890_000),
    // By half an hour, and at midnight.
    ("<+1030>-10:30<+11>-11,M10.1.0,M4.1.0", 1_775_314_800),
    ("<-04>4<-03>,M9.1.6/24,M4.1.6/24", 1_775_358_000),
];

pub fn run(input: &[u8]) {
    let Ok(times) = String::from_utf8_lossy(input).parse() else {
        return;
    };
    let (rule, change) = CHANGES[input.len() % CHANGES.len()];
    let schedule = Schedule {
        zone: Zone::from_rule(rule).unwrap(),
        ..Schedule::new(times)
    };

    for minutes in [-90, -20, 0, 20] {
        let now = Timestamp::from_unix(change + minutes * 60, 0);
        let next = schedule.next_after(now).unwrap();
        assert!(next > now);

        // A leader that takes over before the run must compute the same time.
        for later in [now.0.midpoint(next.0), next.0 - 1] {
            assert_eq!(schedule.next_after(Timestamp(later)), Some(next));
        }
        assert_eq!(schedule.last_between(now, next), Some(next));
    }
}
