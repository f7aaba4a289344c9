//! The benchmark's command line.

use std::process::Command;

#[test]
fn a_baseline_is_refused_for_cluster_cases_that_would_ignore_it() {
    let line = "--tools none --work none --stamp none --cluster --case bodies --baseline none";
    let output = Command::new(env!("CARGO_BIN_EXE_shoal-bench"))
        .args(line.split(' '))
        .output()
        .unwrap();

    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("needs --case router"), "{error}");
}
