//! Raft among managers of different releases.

use std::collections::BTreeSet;

use cluster_tests::{Cluster, Host, binary, wait_for};

use super::previous_release;
use crate::faults::failover::{services, write};

/// Both managers form the quorum, so every election and every write needs both releases.
#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn no_writes_are_lost_when_managers_of_different_versions_elect_a_leader() {
    let programs = tempfile::tempdir().unwrap();
    let released = previous_release(programs.path());

    for binaries in [[released.clone(), binary()], [binary(), released.clone()]] {
        let mut cluster = Cluster::with_hosts(2, |i, mut host| {
            host.set_binary(&binaries[i]);
            Ok(host)
        });
        cluster.form(2);
        let mut acknowledged = write(&cluster, &[0, 1], "first", 2);

        // An orderly stop transfers the leadership. After a kill, the managers hold an election.
        let stops: [fn(&mut Host); 2] = [Host::stop_daemon, Host::kill_daemon];
        for (round, stop) in stops.into_iter().enumerate() {
            let leader = cluster.leader(0);
            stop(cluster.host_mut(leader));
            cluster.host_mut(leader).start();

            acknowledged.extend(write(&cluster, &[0, 1], &format!("round{round}"), 2));
        }

        for via in 0..2 {
            let is_complete = |listed: &BTreeSet<String>| listed.is_superset(&acknowledged);
            wait_for("every write", || services(&cluster, via), is_complete);
        }
    }
}
