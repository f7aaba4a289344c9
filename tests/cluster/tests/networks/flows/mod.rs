//! What happens to open connections and UDP flows when their task ends or is replaced.

pub(super) mod client;
pub(super) mod site;
pub(super) mod table;

use std::{collections::BTreeSet, io::ErrorKind};

use cluster_tests::wait_for;

use self::{
    client::{Flow, Manner, wait_all},
    site::{HOME, SPARE, Site, Way},
    table::{Event, check},
};

#[test]
fn flows_leave_a_task_that_crashes_or_is_stopped() {
    use Event::{Crash, Drain, ScaleToZero, Update};
    check(&[Crash, Update, ScaleToZero, Drain], false);
}

#[test]
fn flows_leave_a_task_whose_node_loses_power() {
    check(&[Event::PowerCut], false);
}

#[test]
fn flows_leave_a_task_that_is_replaced_while_their_daemon_restarts() {
    check(&[Event::PowerCutDuringRestart], false);
}

#[test]
fn flows_leave_a_replaced_task_on_both_sides_of_a_healed_partition() {
    check(&[Event::Partition, Event::PartitionOfClient], false);
}

#[test]
fn a_task_that_is_kept_during_an_outage_keeps_its_connections() {
    check(&[Event::Outage], false);
}

/// Opens flows by name and through the mesh, until each of the three tasks has some of both.
fn spread(site: &Site, manner: Manner) -> Vec<Flow> {
    site.cluster.wait_running(SPARE, "server", 3);
    let mut all = Vec::new();
    for way in [Way::Name, Way::Mesh] {
        let [(label, from, to), _] = site.ends(way);
        let mut names = BTreeSet::new();
        let open = || {
            let flow = match manner {
                Manner::Datagrams => Flow::datagrams(&label, &from, to),
                _ => Flow::connect(&label, &from, to, manner),
            };
            wait_all("an answer", [&flow], |_, seen| !seen.answer.is_empty());
            names.insert(flow.seen().answer);
            all.push(flow);
            names.len()
        };
        wait_for("flows to all tasks", open, |count| *count == 3);
    }
    all
}

/// Cuts the power of [`HOME`], and returns the host name of the server that ran there.
fn cut_power(site: &mut Site) -> String {
    let id = site.cluster.host(HOME).shoal(&["ps", "--quiet"]);
    site.cluster.host_mut(HOME).cut_power();
    id.trim().to_owned()
}

#[test]
fn a_pool_loses_only_its_connections_to_the_replica_without_power() {
    let mut site = Site::new(false);
    site.create_server("--replicas 3");
    let pool = spread(&site, Manner::Sending);

    let name = cut_power(&mut site);
    let (lost, kept): (Vec<_>, Vec<_>) = pool.iter().partition(|flow| flow.seen().answer == name);
    wait_all("resets", lost, |_, seen| {
        seen.end == Some(ErrorKind::ConnectionReset)
    });
    for flow in kept {
        let before = flow.seen().answers;
        wait_all("a further answer", [flow], |_, seen| seen.answers > before);
    }
}

#[test]
fn datagrams_leave_a_global_task_whose_node_loses_power() {
    let mut site = Site::new(false);
    site.create_server("--mode global");
    let flows = spread(&site, Manner::Datagrams);

    let name = cut_power(&mut site);
    assert!(flows.iter().any(|flow| flow.seen().answer == name));
    wait_all("answers of living tasks", &flows, |_, seen| {
        seen.answer != name
    });
}
