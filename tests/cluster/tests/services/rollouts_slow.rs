//! Commands stop waiting for tasks that cannot be scheduled.

use crate::services::rollouts::{ends, run, with_busybox};

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn creating_a_service_times_out_if_no_node_can_run_its_task() {
    let host = with_busybox();
    let (output, seconds) = run(
        &host,
        "service create --name stuck --constraint node.labels.x==y --no-resolve-image busybox:1 true",
    );
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(
        output.stderr.contains("0 of 1 tasks are running"),
        "{output:?}"
    );
    assert!((25..60).contains(&seconds), "{seconds}");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn creating_a_global_service_fails_if_the_node_lacks_resources() {
    let host = with_busybox();
    let line =
        "service create --name big --mode global --reserve-memory 1000T busybox:1 sleep 1000";
    ends(&host, line, 1, "insufficient resources");
    assert_eq!(
        host.tasks("big")[0]["NodeID"],
        host.json(&["node", "inspect", "self"])[0]["ID"]
    );
    assert_eq!(host.shoal(&["node", "ps", "--quiet"]).lines().count(), 1);
}
