//! The problems of the nodes' hosts: their firewalls, their own networks and their log plugins.

use shoal_types::{
    object::{Node, NodeState},
    spec::{Ipv4Net, NetworkSpec},
};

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

    let faults = &node.description.extensions.log_plugin_faults;
    if let Some((plugin, cause)) = faults
        .first_key_value()
        .filter(|_| node.status.state != NodeState::Down)
    {
        let message = format!(
            "its log plugin {plugin} does not take the output of {cause}. The output waits in the node's log files until those rotate"
        );
        let name = node_name(findings.state, node);
        findings
            .add(
                ProblemKind::LogPluginFailing,
                &name,
                &message,
                "shoal plugin ls".to_owned(),
            )
            .delay(BRIEFLY);
    }
}

fn check_overlap(findings: &mut Findings<'_>, node: &Node) {
    let state = findings.state;
    for network in state
        .networks()
        .filter(|network| network.spec.extensions.lan.is_none() && network.spec.name != "bridge")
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

        let effect = if network.spec.ingress {
            "clients there get no answer from published ports"
        } else {
            "its containers cannot reach the hosts there"
        };
        let message = format!(
            "its subnet {subnet} overlaps {own}, a network of {}: {effect}. Remove the network, \
             and create it again with \"{}\"",
            node_name(state, node),
            create_command(&network.spec)
        );
        let command = format!("shoal network inspect {}", quoted(name));
        findings.add(ProblemKind::SubnetOverlap, name, &message, command);
    }
}

/// Returns the command that creates the same network with another subnet. Without the options, the
/// new network could lose its encryption or isolation.
fn create_command(spec: &NetworkSpec) -> String {
    let mut words = vec!["shoal network create --driver overlay".to_owned()];
    for (is_set, flag) in [
        (spec.ingress, "--ingress"),
        (spec.internal, "--internal"),
        (spec.attachable, "--attachable"),
    ] {
        words.extend(is_set.then(|| flag.to_owned()));
    }
    for (flag, pairs) in [("--opt", &spec.driver_options), ("--label", &spec.labels)] {
        for (key, value) in pairs {
            words.push(format!("{flag} {}", quoted(&format!("{key}={value}"))));
        }
    }

    format!("{} {}", words.join(" "), quoted(&spec.name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_command_keeps_encryption_and_isolation() {
        let spec = NetworkSpec {
            name: "vault".to_owned(),
            internal: true,
            driver_options: [("encrypted".to_owned(), "true".to_owned())].into(),
            labels: [("team".to_owned(), "a b".to_owned())].into(),
            ..NetworkSpec::default()
        };

        assert_eq!(
            create_command(&spec),
            "shoal network create --driver overlay --internal --opt 'encrypted=true' --label 'team=a b' vault"
        );
    }
}
