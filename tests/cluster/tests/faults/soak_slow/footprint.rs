//! The memory and file descriptors of a node's daemon and supervisor over time.

use std::fs;

use cluster_tests::Host;

/// [`assert_flat`] needs a sample in each third.
pub(super) const MIN_SAMPLES: usize = 3;

#[derive(Debug, Clone, Copy)]
pub(super) struct Footprint {
    /// Anonymous memory. The pages of the binary are not counted, because an idle process releases them.
    kib: usize,
    descriptors: usize,
}

impl Footprint {
    pub(super) fn of(host: &Host) -> Self {
        let pids = [host.daemon_pid(), host.supervisor_pid()];
        let kib = |pid| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
            let line = status
                .lines()
                .find_map(|line| line.strip_prefix("RssAnon:"));
            let number = line.unwrap().trim_end_matches("kB").trim();
            number.parse::<usize>().unwrap()
        };
        let descriptors = |pid| fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count();
        Self {
            kib: pids.map(kib).iter().sum(),
            descriptors: pids.map(descriptors).iter().sum(),
        }
    }

    fn median(samples: &[Self]) -> Self {
        let median = |field: fn(&Self) -> usize| {
            let mut values: Vec<usize> = samples.iter().map(field).collect();
            values.sort_unstable();
            values[values.len() / 2]
        };
        Self {
            kib: median(|sample| sample.kib),
            descriptors: median(|sample| sample.descriptors),
        }
    }
}

/// Checks for growth by comparing the last third of the samples with the middle third. The first
/// third is ignored, because caches are still filling.
pub(super) fn assert_flat(node: &str, samples: &[Footprint]) {
    let third = samples.len() / 3;
    let thirds = [0, third, samples.len() - third];
    let [first, second, last] = thirds.map(|at| Footprint::median(&samples[at..at + third]));
    eprintln!("{node}, median of each third: {first:?}, {second:?}, {last:?}");
    // The margins allow for the varying number of tasks.
    assert!(last.kib <= second.kib + second.kib / 10 + 4096, "{node}");
    assert!(last.descriptors <= second.descriptors + 100, "{node}");
}
