//! Exports that wait for a timeout.

use cluster_tests::{line::shoal, wait_for};

use crate::volumes::archives::{
    assert_fails, host_with_writers, stalled_export, wait_for_writes, wait_state,
};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn containers_are_unpaused_when_exporting_their_volume_fails() {
    let mut host = host_with_writers();
    let export = stalled_export(&host);
    let has_failed = || host.log().contains("the client stopped reading");
    wait_for("the stall timeout", has_failed, |has_failed| *has_failed);
    wait_for_writes(&host);
    assert_fails(export);

    let export = stalled_export(&host);
    host.stop_daemon();
    wait_for_writes(&host);
    assert_fails(export);
    host.start();
    wait_state(&host, "running");
    shoal(&host, "rm --force writer");
}
