//! The problems of the swarm, its nodes and its alerts.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use shoal_types::{
    NodeCause, Timestamp,
    nat::{NEEDS_ENCRYPTION, Site, is_private},
    object::{Node, NodeState, kind},
    spec::{Availability, PublishMode},
    wire::RouterStatus,
};

use super::{
    findings::{Findings, node_name, quoted},
    problem::{Problem, ProblemKind},
    volumes,
};

const MAX_CLOCK_OFFSET: Duration = Duration::from_secs(5);
/// A report that was delayed looks like a slow clock, so several reports must agree.
const CLOCK_DELAY: Duration = Duration::from_secs(25);
/// Covers a router that is restarting, and a task that is about to be placed.
pub(super) const BRIEFLY: Duration = Duration::from_secs(5);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    check_quorum(findings);
    for node in state.nodes() {
        if node.status.state == NodeState::Down {
            check_down(findings, node);
        } else {
            check_ahead(findings, node);
            check_address(findings, node);
            check_router(findings, node);
            check_ports(findings, node);
            super::hosts::check(findings, node);
            super::faults::check(findings, node);
            check_clock(findings, node);
            super::limits::check(findings, node);
        }
    }
    check_overlay(findings);
    super::anonymous::check(findings);
    super::protection::check(findings);
    super::backups::check(findings);
    super::unsaved::check(findings);
    volumes::check(findings);
    super::restore::check(findings);
    for alert in state.list::<kind::Alert>() {
        if let Some(failure) = &alert.body.failure {
            let message = format!("failed to deliver the alert: {}", failure.message);
            let command = format!("shoal alert test {}", quoted(&alert.name));
            findings
                .add(ProblemKind::AlertFailing, &alert.name, &message, command)
                .since(failure.since);
        }
    }
}

fn check_quorum(findings: &mut Findings<'_>) {
    let managers = findings.state.nodes().filter(|node| node.manager.is_some());
    let (down, up): (Vec<_>, Vec<_>) =
        managers.partition(|node| node.status.state == NodeState::Down);
    let total = down.len() + up.len();
    if let Some(since) = down.iter().map(|node| node.status.since).max()
        && up.len() <= total / 2 + 1
    {
        let message = format!(
            "only {} of {total} managers are up: if another one fails, nothing can be changed",
            up.len()
        );
        let command = "shoal node ls --filter role=manager".to_owned();
        findings
            .add(ProblemKind::QuorumAtRisk, Problem::SWARM, &message, command)
            .since(since);
    }
}

fn check_down(findings: &mut Findings<'_>, node: &Node) {
    // A drained node is under maintenance.
    if node.spec.availability == Availability::Drain {
        return;
    }
    let name = node_name(findings.state, node);
    let has_left = node.status.cause() == Some(NodeCause::Left);
    let action = if has_left { "rm" } else { "ps" };
    let cause = &node.status.message;
    let message = match findings.usage.sickness(node) {
        Some(fault) => format!("is down: {cause}. Its last report: {fault}"),
        None => format!("is down: {cause}"),
    };
    let command = format!("shoal node {action} {name}");
    findings
        .add(ProblemKind::NodeDown, &name, &message, command)
        .since(node.status.since);
}

fn check_address(findings: &mut Findings<'_>, node: &Node) {
    if let Some(addr) = node.description.extensions.lost_addr {
        let message = format!(
            "no longer has its advertised address {addr}. Restore the address, or run \"shoal swarm join \
             --token TOKEN --advertise-addr NEW-ADDRESS MANAGER:2377\" on that node, without leaving first"
        );
        let name = node_name(findings.state, node);
        let command = format!("shoal swarm join-token --quiet {}", node.spec.role.as_str());
        findings
            .add(ProblemKind::AddressLost, &name, &message, command)
            .delay(BRIEFLY);
    }
}

fn check_router(findings: &mut Findings<'_>, node: &Node) {
    if let Some(RouterStatus::Failed { reason }) = &node.description.extensions.router {
        let name = node_name(findings.state, node);
        let message = format!("serves no routes: {reason}");
        let command = "shoal route ls".to_owned();
        findings
            .add(ProblemKind::RouterFailed, &name, &message, command)
            .delay(BRIEFLY);
    }
}

/// Finds the services whose ports `node` cannot publish.
fn check_ports(findings: &mut Findings<'_>, node: &Node) {
    let (state, reported) = (findings.state, &node.description.extensions);
    let mut reasons = reported.denied_ports.clone();
    reasons.extend(reported.taken_ports.iter().map(|(port, user)| {
        let reason = format!("it is in use by {user}. Free that port, or publish another one");
        (port.clone(), reason)
    }));
    if reasons.is_empty() {
        return;
    }

    for service in state.services() {
        let ports = service.endpoint.iter().flat_map(|endpoint| &endpoint.ports);
        let found = ports
            .filter(|port| port.mode == PublishMode::Ingress)
            .find_map(|port| {
                reasons.get_key_value(&format!("{}/{}", port.published, port.protocol))
            });
        let Some((port, reason)) = found else {
            continue;
        };

        let message = format!(
            "port {port} is not published on {}: {reason}",
            node_name(state, node)
        );
        let command = format!(
            "shoal service inspect --pretty {}",
            quoted(&service.spec.name)
        );
        findings.add_service(ProblemKind::PortTaken, service, &message, command);
    }
}

fn check_clock(findings: &mut Findings<'_>, node: &Node) {
    let (state, usage) = (findings.state, findings.usage);
    let Some(report) = usage.node(node.id) else {
        return;
    };
    let (sent, received): (Timestamp, Timestamp) = (report.usage.at, report.received_at);
    let offset = sent.since(received).max(received.since(sent));
    if offset > MAX_CLOCK_OFFSET {
        let direction = if sent > received {
            "ahead of"
        } else {
            "behind"
        };
        let message = format!(
            "its clock is {} seconds {direction} the leader's; run the command on both nodes",
            offset.as_secs()
        );
        let (name, command) = (node_name(state, node), "timedatectl status".to_owned());
        findings
            .add(ProblemKind::ClockSkew, &name, &message, command)
            .delay(CLOCK_DELAY);
    }
}

/// Finds a node that ignores the leader, because the managers were restored from a backup.
fn check_ahead(findings: &mut Findings<'_>, node: &Node) {
    if node.description.extensions.is_ahead {
        let name = node_name(findings.state, node);
        let message = "ignores the managers, because it knows a newer state than theirs. If they were restored from a backup, \
            run \"shoal swarm init --force-new-cluster\" on that manager until this problem ends";
        findings.add(
            ProblemKind::NodeAhead,
            &name,
            message,
            "shoal node ls".to_owned(),
        );
    }
}

/// Continues the sentence that `observer` cannot reach `node` at `addr`.
fn explain_silence(node: &Node, observer: &Node, addr: IpAddr, port: u16) -> String {
    if node.is_behind_nat() != observer.is_behind_nat() {
        let public = if node.is_behind_nat() { observer } else { node };
        let name = &public.description.hostname;
        return format!(" through NAT. Open UDP port {port} of {name} to all addresses");
    }
    if let Some((own, other)) = Site::of(node).zip(Site::of(observer))
        && let Err(error) = own.check(&[other])
    {
        return format!(": {error}");
    }
    if node.has_private_data_path()
        && observer
            .description
            .data_addr
            .is_some_and(|own| !is_private(own))
    {
        return format!(
            " at its private address {addr}, UDP port {port}. If it is behind NAT, let it leave the swarm, and \
             run \"shoal node add\" for it. Otherwise open that port between the nodes"
        );
    }

    format!(
        " at {addr}, UDP port {port}. Open that port between the nodes. If a node's address has \
         changed, restore the address, or run the join command there with the new --advertise-addr"
    )
}

/// Finds the nodes that reach the leader, but do not answer other nodes through the overlay.
fn check_overlay(findings: &mut Findings<'_>) {
    let state = findings.state;
    let ready = || {
        state
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready)
    };
    let mut observers: BTreeMap<IpAddr, Vec<&Node>> = BTreeMap::new();
    for node in ready() {
        for addr in &node.description.extensions.silent_peers {
            observers.entry(*addr).or_default().push(node);
        }
    }

    let observers_of = |node: &Node| {
        let found = node
            .description
            .data_addr
            .and_then(|addr| observers.get(&addr));
        found.map_or(&[][..], Vec::as_slice)
    };
    for node in ready() {
        let attached = node.containers.iter().filter_map(|c| c.given.as_ref().ok());
        let mut networks = attached.filter_map(|(network, _)| state.network(network));
        let needs_tunnel =
            state.encrypts_traffic() || networks.any(|network| network.spec.is_encrypted());
        // Such a node is not probed, because it has no tunnel.
        if needs_tunnel
            && node.description.extensions.tunnel_key.is_none()
            && state.nodes().nth(1).is_some()
        {
            let message = "its containers cannot reach other nodes, because traffic is encrypted and its \
                kernel has no WireGuard. Run the command on that node, and restart its daemon";
            let (name, command) = (node_name(state, node), "modprobe wireguard".to_owned());
            findings.add(ProblemKind::OverlayBroken, &name, message, command);
            continue;
        }

        if node.is_behind_nat() && !state.encrypts_traffic() {
            let (name, command) = (node_name(state, node), "shoal swarm update --encrypt");
            findings.add(
                ProblemKind::OverlayBroken,
                &name,
                NEEDS_ENCRYPTION,
                command.to_owned(),
            );
            continue;
        }

        // An isolated node reports all others, so each broken path counts for its worse end.
        let own = observers_of(node);
        let observer = own
            .iter()
            .filter(|other| state.encrypts_traffic() || !other.is_behind_nat())
            .find(|other| observers_of(other).len() <= own.len());
        let (Some(observer), Some(addr)) = (observer, node.description.data_addr) else {
            continue;
        };

        let port = state.cluster().map_or(0, |cluster| cluster.data_path_port);
        let port = port.saturating_add(state.encrypts_traffic().into());
        let message = format!(
            "containers on {} cannot reach it{}",
            node_name(state, observer),
            explain_silence(node, observer, addr, port)
        );
        findings
            .add(
                ProblemKind::OverlayBroken,
                &node_name(state, node),
                &message,
                "shoal doctor".to_owned(),
            )
            .delay(BRIEFLY);
    }
}
