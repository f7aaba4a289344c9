//! Connections that stay silent for longer than the kernel tracks them by default.

use cluster_tests::{DEADLINE, wait_up_to};

use super::flows::{
    client::{Flow, Manner},
    site::{MESH_PORT, Site, Way},
};

#[test]
fn a_half_closed_connection_gets_an_answer_that_takes_over_two_minutes() {
    let site = Site::new(false);
    site.start_server();
    let ways = [
        Way::Name,
        Way::Task,
        Way::Mesh,
        Way::HomeMesh,
        Way::HostPort,
    ];
    let ends = ways.into_iter().flat_map(|way| site.ends(way));
    // The way to the IPv6 proxy is tracked by the host, whose timeouts are the administrator's.
    let flows: Vec<Flow> = ends
        .filter(|(.., to)| !(to.is_ipv6() && to.port() == MESH_PORT))
        .map(|(label, from, to)| Flow::connect(&label, &from, to, Manner::AnsweredLate))
        .collect();

    let unanswered = || {
        let flows = flows.iter().filter(|flow| flow.seen().answers == 0);
        flows.collect::<Vec<_>>()
    };
    wait_up_to(3 * DEADLINE, "the late answers", unanswered, Vec::is_empty);
}
