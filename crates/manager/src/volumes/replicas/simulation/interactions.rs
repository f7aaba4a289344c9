//! Failovers that meet damage, shutdowns and restored managers.

use std::time::Duration;

use super::scenarios::cluster;
use crate::volumes::replicas::FailoverRequest;

#[test]
fn a_forced_failover_repairs_the_damaged_former_home() {
    let (mut world, home, replica) = cluster("manual");
    world.skipped = Duration::from_hours(8 * 24);
    world.run(20);
    world.host(home).disk.image("log").is_damaged = true;

    let request = FailoverRequest {
        name: "data".to_owned(),
        is_forced: true,
        ..FailoverRequest::default()
    };
    world.leader.replicator.request_failover(request).unwrap();
    world.run(40);

    assert_eq!(world.home(), replica);
    assert!(!world.host(home).disk.image("log").is_damaged);
}
