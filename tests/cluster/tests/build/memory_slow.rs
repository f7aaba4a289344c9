//! The daemon's memory with a large build context.

use std::fs;

use cluster_tests::line::shoal;

use crate::build::{directory, host};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_build_context_with_100_000_files_needs_little_daemon_memory() {
    let host = host();
    let app = directory(&host, "app", &[("Dockerfile", "FROM scratch\nCOPY . /\n")]);
    for package in 0..1000 {
        let path = format!("{app}/node_modules/package-{package}");
        fs::create_dir_all(&path).unwrap();
        for module in 0..100 {
            fs::write(format!("{path}/module-{module}.js"), "").unwrap();
        }
    }
    let peak_kib = || -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", host.daemon_pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        line.unwrap().trim_end_matches("kB").trim().parse().unwrap()
    };
    // Measure the growth instead of the total, because most of a debug build's memory is code.
    let before = peak_kib();
    for version in ["1", "2"] {
        fs::write(format!("{app}/version"), version).unwrap();
        shoal(&host, &format!("build -q {app}"));
    }
    let grown = peak_kib().saturating_sub(before) >> 10;
    assert!(grown < 50, "the daemon has grown by {grown} MiB");
}
