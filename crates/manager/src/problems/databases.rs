//! Finds database servers that run on the same files. The leader starts no such pair, but it stops
//! none that already runs.

use std::collections::BTreeMap;

use shoal_types::{TaskState, object::Service, spec::ServiceMode};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
};
use crate::volumes::{
    nodes::is_lost,
    servers::{Place, Server},
};

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    let mut places = BTreeMap::<Place, Vec<(&Service, Server<'_>)>>::new();
    for service in state.services() {
        for task in state.tasks_of(service.id) {
            // A task that waits for its first health check already has the files open.
            if matches!(task.status.state, TaskState::Starting | TaskState::Running)
                && let Some(server) = Server::of(state, task)
                && task.node.is_some_and(|node| !is_lost(state, node))
            {
                let servers = places.entry(server.place.clone()).or_default();
                servers.push((service, server));
            }
        }
    }

    for mut servers in places.into_values() {
        servers.sort_by_key(|(service, _)| (service.meta.created_at, service.id));
        while let Some((service, newest)) = servers.pop() {
            if let Some((_, first)) = servers
                .iter()
                .find(|(_, other)| newest.competes_with(other))
            {
                report(findings, service, first, &newest);
            }
        }
    }
}

/// `service` is that of `second`.
fn report<'a>(
    findings: &mut Findings<'_>,
    service: &Service,
    first: &Server<'a>,
    second: &Server<'a>,
) {
    let message = format!(
        "runs a second database server on {}, beside {}. That corrupts the data: stop one \
         server now, and then check the database or restore it",
        second.place.path.display(),
        second.describe(first)
    );
    let (name, is_replica) = (&service.spec.name, first.task.service == service.id);
    let command = match service.spec.mode {
        ServiceMode::Replicated { .. } => {
            format!("shoal service scale {name}={}", u8::from(is_replica))
        }
        _ => format!("shoal service rm {}", quoted(name)),
    };
    findings.add_service(ProblemKind::DatabaseShared, service, &message, command);
}
