//! The problems of the nodes' hosts: their firewalls and their own networks.

use shoal_types::{object::Node, spec::Ipv4Net};

use super::{
    cluster::BRIEFLY,
    findings::{Findings, node_name, quoted},
    problem::ProblemKind,
};

/// A route with a shorter prefix usually covers a provider's whole range, most of which is unused.
const MIN_LAN_PREFIX: u8 = 20;

pub(super) fn check(findings: &mut Findings<'_>, node: &Node) {
    if let Some(fault) = node.description.extensions.host_faults.first() {
        let (name, command) = (node_name(findings.state, node), "shoal doctor".to_owned());
        findings
            .add(ProblemKind::HostBlocked, &name, fault, command)
            .delay(BRIEFLY);
    }
    check_overlap(findings, node);
}

fn check_overlap(findings: &mut Findings<'_>, node: &Node) {
    let state = findings.state;
    for network in state
        .networks()
        .filter(|network| network.spec.driver == "overlay")
    {
        let (name, subnet) = (&network.spec.name, network.subnet);
        let overlaps = |own: &&Ipv4Net| own.prefix() >= MIN_LAN_PREFIX && own.overlaps(subnet);
        let Some(own) = node
            .description
            .extensions
            .host_subnets
            .iter()
            .find(overlaps)
        else {
            continue;
        };

        let (effect, flag) = if network.spec.ingress {
            (
                "clients there get no answer from published ports",
                " --ingress",
            )
        } else {
            ("its containers cannot reach the hosts there", "")
        };
        let message = format!(
            "its subnet {subnet} overlaps {own}, a network of {}: {effect}. Remove the network, \
             and create it again with \"shoal network create --driver overlay{flag} {}\"",
            node_name(state, node),
            quoted(name)
        );
        let command = format!("shoal network inspect {}", quoted(name));
        findings.add(ProblemKind::SubnetOverlap, name, &message, command);
    }
}
