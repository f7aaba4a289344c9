//! Loses every server of the tutorial, and recovers its application from S3 without the CA.

use std::{fs, time::Instant};

use cluster_tests::{S3, Servers, line::contains_all};

use super::{DOMAIN, Laptop};

const READY: &str = "https://shop.example.com  3/3 ready, certificate valid\n";

#[test]
fn one_command_restores_the_tutorial_application_from_a_backup_onto_empty_servers() {
    let mut laptop = Laptop::new();
    let s3 = S3::start(laptop.servers.laptop(), Servers::laptop_address());
    // The tutorial's own test covers the containers with which `node add` tests the servers.
    laptop.blocks.pop();
    laptop
        .try_run("shoal node add --no-check root@node1 root@node2 root@node3")
        .success("shoal node add");
    laptop.provide_ca_and_images();
    laptop.follow("write the application", &[]);
    laptop.follow("write the Compose file", &[]);
    laptop.follow("build, deploy", &[READY, "Hello, visitor"]);

    let count = "shoal exec shop_db psql -U postgres -Atc 'select count(*) from visits'";
    let rows: u64 = laptop.try_run(count).success(count).trim().parse().unwrap();
    assert!(rows > 0);
    let credentials = S3::CREDENTIALS
        .map(|(key, value)| format!("{key}={value}"))
        .join(" ");
    let back_up = format!(
        "{credentials} shoal backup init {} --recovery-file ../shop.recovery; shoal backup run",
        s3.target()
    );
    laptop.try_run(&back_up).success("shoal backup");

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
    println!("shoal recover took {:.1?}", started.elapsed());
    contains_all(
        &printed,
        &[
            "Restore volume shop_data",
            READY,
            "DNS: point shop.example.com to",
        ],
    );
    assert_eq!(sh(count).trim(), rows.to_string());
    for server in servers.servers() {
        let address = server.address();
        let page = sh(&format!(
            "curl -fsS --cacert root.pem --connect-to ::{address}: https://{DOMAIN}/"
        ));
        contains_all(&page, &["Hello, visitor"]);
    }
}
