//! Loses every server of the tutorial, and recovers its application from S3 without the CA.

use std::{fs, time::Instant};

use cluster_tests::line::contains_all;

use super::{DOMAIN, Laptop};

const READY: &str = "https://shop.example.com  3/3 ready, certificate valid\n";

/// The checks of the recovered project are visits too, so the earlier rows get negative IDs.
const MARK: &str = "shoal exec shop_db psql -U postgres -c 'update visits set id = -id'";
const COUNT: &str =
    "shoal exec shop_db psql -U postgres -Atc 'select count(*) from visits where id < 0'";

/// Returns the number of rows in the backup. Later changes are not backed up.
pub(super) fn back_up(laptop: &Laptop) -> u64 {
    laptop.try_run(MARK).success(MARK);
    let rows: u64 = laptop.try_run(COUNT).success(COUNT).trim().parse().unwrap();
    assert!(rows > 0);

    laptop
        .try_run("shoal backup run; shoal backup off")
        .success("shoal backup");
    rows
}

pub(super) fn lose_servers_and_recover(laptop: Laptop, rows: u64) {
    let Laptop {
        pebble, servers, ..
    } = laptop;
    fs::copy(pebble.root(), servers.home().join("root.pem")).unwrap();
    drop(pebble);
    for server in servers.servers() {
        server.wipe();
    }

    let sh = |script: &str| servers.try_sh(script).success(script);
    let started = Instant::now();
    let printed = sh("shoal recover --yes shop.recovery root@node1 root@node2 root@node3");
    eprintln!("shoal recover took {:.1?}", started.elapsed());
    contains_all(
        &printed,
        &[
            "Restore volume shop_data",
            READY,
            "DNS: point shop.example.com to",
        ],
    );
    assert_eq!(sh(COUNT).trim(), rows.to_string());
    for server in servers.servers() {
        let address = server.address();
        let page = sh(&format!(
            "curl -fsS --cacert root.pem --connect-to ::{address}: https://{DOMAIN}/"
        ));
        contains_all(&page, &["Welcome, visitor"]);
    }
}
