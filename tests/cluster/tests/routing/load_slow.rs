//! No request fails in twenty updates, daemon kills and upgrades.

use crate::routing::load::Site;

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn all_http_requests_succeed_despite_repeated_daemon_crashes_and_upgrades() {
    let mut site = Site::start(3, 0);
    for round in 0..20 {
        site.update(round);
        site.kill_daemon(round);
        site.upgrade(round);
    }
    site.finish();
}
