//! Random operations through every client on five nodes, with kills, power cuts and partitions.
//!
//! `SHOAL_SOAK_SECONDS` sets the minimum duration, and `SHOAL_SOAK_SEED` the choice of operations. Each round ends with a comparison of the
//! desired, observed and kernel state. Dropping the cluster checks for leaks.
#![expect(clippy::print_stderr, reason = "the test reports its figures")]

mod agreement;
mod clients;
mod faults;
mod footprint;
mod operations;

use std::{
    collections::BTreeMap,
    env, thread,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, busybox_tar};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use self::{faults::Fault, footprint::Footprint};

const MANAGERS: usize = 3;
const NODES: usize = 5;
/// The manager and the worker whose processes are never killed, so that a memory leak would accumulate.
const LONG_LIVED: [usize; 2] = [0, 4];
/// The number of operations before each fault, and during it.
const OPERATIONS: usize = 12;
/// The pause after each operation, which bounds the load.
const PAUSE: Duration = Duration::from_millis(300);

fn setting(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |value| value.parse().expect("a number"))
}

#[test]
fn the_cluster_converges_after_random_operations_and_faults() {
    let duration = Duration::from_secs(setting("SHOAL_SOAK_SECONDS", 120));
    let seed = setting("SHOAL_SOAK_SEED", 1);
    let mut rng = StdRng::seed_from_u64(seed);
    let mut cluster = Cluster::with_hosts(NODES, |_, host| {
        Ok(host
            .with_short_log()
            .with_args(&["--api-addr", clients::API_ADDR]))
    });
    cluster.import("busybox", busybox_tar);
    cluster.keep_default_bridges();
    cluster.form(MANAGERS);
    operations::prepare(&cluster);

    let began = Instant::now();
    let mut counts: BTreeMap<&str, u32> = BTreeMap::new();
    let mut footprints: [Vec<Footprint>; 2] = Default::default();
    while began.elapsed() < duration || footprints[0].len() < footprint::MIN_SAMPLES {
        let mut operate = |cluster: &Cluster, rng: &mut StdRng, fault: Option<Fault>| {
            for _ in 0..OPERATIONS {
                let node = rng.random_range(0..NODES);
                if fault.is_none_or(|fault| fault.node != node) {
                    let client = operations::perform(cluster, node, rng, fault.is_none());
                    *counts.entry(client).or_default() += 1;
                    thread::sleep(PAUSE);
                }
            }
        };
        operate(&cluster, &mut rng, None);
        let fault = Fault::choose(&mut rng);
        eprintln!("{:.0?}: {fault:?}", began.elapsed());
        fault.begin(&mut cluster);
        operate(&cluster, &mut rng, Some(fault));
        fault.end(&mut cluster);
        *counts.entry("faults").or_default() += 1;
        agreement::wait(&cluster);
        for (samples, node) in footprints.iter_mut().zip(LONG_LIVED) {
            samples.push(Footprint::of(cluster.host(node)));
        }
    }

    eprintln!("seed {seed}, {:.0?}: {counts:?}", began.elapsed());
    for (samples, node) in footprints.iter().zip(LONG_LIVED) {
        footprint::assert_flat(&Cluster::hostname(node), samples);
    }
    for host in cluster.hosts() {
        let log = host.log();
        let panic = log.lines().find(|line| line.contains("panicked at"));
        assert_eq!(panic, None);
    }
    operations::clean_up(&cluster);
    cluster.create_default_bridges();
}
