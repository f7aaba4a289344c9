//! Replication under constant load neither falls behind nor fills a disk.

use std::{
    path::Path,
    thread,
    time::{Duration, Instant},
};

use cluster_tests::line::shoal;
use nix::sys::statvfs::statvfs;

use super::crash_site::{Party, Site, VOLUME};

/// `SHOAL_SOAK_SECONDS` sets the duration.
#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn volume_replication_does_not_degrade_over_time() {
    let seconds = std::env::var("SHOAL_SOAK_SECONDS").map_or(180, |text| text.parse().unwrap());
    let site = Site::start(&["shoal.protect=true"]);
    site.wait_replicated();
    let images =
        [(Party::Home, "db-data"), (Party::Peer, ".replicas/db-data")].map(|(party, name)| {
            let root = site.cluster.host(site.node(party)).data_root();
            Path::new(&root).join("volumes").join(name).join("fs")
        });

    let mut periods = Vec::new();
    for _ in 0..6 {
        // The ballast changes in every period, so leaked snapshots would keep its old versions.
        site.write_ballast();
        let (began, mut lags) = (Instant::now(), Vec::new());
        while began.elapsed().as_secs() < seconds / 6 {
            lags.extend(site.get(VOLUME)["Replicas"][0]["LagSeconds"].as_u64());
            thread::sleep(Duration::from_millis(900));
        }

        lags.sort_unstable();
        let (median, longest) = (lags[lags.len() / 2], lags[lags.len() - 1]);
        let files = shoal(site.manager(), "exec db.1 busybox du -sm /data");
        let files: u64 = files.split('\t').next().unwrap().parse().unwrap();
        let used = images.each_ref().map(|image| used_mebibytes(image));
        eprintln!("lag {median} s, at most {longest} s; {files} MiB of files use {used:?} MiB");

        assert!(used.iter().all(|used| *used < 2 * files + 64));
        periods.push(median);
    }
    assert!(periods[5] <= 2 * periods[0], "median lags: {periods:?}");

    let peer = site.cluster.node_id(site.node(Party::Peer));
    shoal(site.manager(), &format!("volume move db-data {peer}"));
    assert_eq!(site.check("a move to the replica").rows, 0);
}

fn used_mebibytes(mount: &Path) -> u64 {
    let usage = statvfs(mount).unwrap();
    ((usage.blocks() - usage.blocks_free()) * usage.fragment_size()) >> 20
}
