//! Deployments and restores that stopped halfway, and deployments that have detached data.

use shoal_types::object::{LeaseState, kind};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
};
use crate::projects::deployments::data;

pub(super) fn check(findings: &mut Findings<'_>) {
    check_leases(findings);
    check_data(findings);
    check_restores(findings);
}

fn check_restores(findings: &mut Findings<'_>) {
    for record in findings.state.list::<kind::ProjectRestore>() {
        let restore = &record.body.progress;
        let (kind, message, flag) = match &restore.error {
            _ if !restore.stops_project() => continue,
            None => (
                ProblemKind::RestoreRunning,
                "its services are stopped while it is restored".to_owned(),
                "--list".to_owned(),
            ),
            Some(error) => (
                ProblemKind::RestoreUnfinished,
                format!(
                    "it stays stopped, because it is only partly restored: {error}. Restore it \
                     again, or go back with --undo"
                ),
                format!("--point {}", restore.point),
            ),
        };

        let command = format!("shoal project -p {} restore {flag}", quoted(&record.name));
        let finding = findings.add(kind, &record.name, &message, command);
        finding.problem.stack.clone_from(&record.name);
    }
}

fn check_data(findings: &mut Findings<'_>) {
    let state = findings.state;
    let stacks = state
        .list::<kind::Config>()
        .filter_map(|config| data::owner(config));
    // `stack rm` leaves all volumes behind on purpose.
    for stack in stacks.filter(|stack| state.services_in_stack(stack).next().is_some()) {
        let entries = data::entries(state, stack);
        for entry in entries
            .iter()
            .filter(|entry| entry.alias.is_empty() && !entry.is_accepted)
        {
            let message = format!(
                "a deployment has detached data in it from {}. To use that data again, revert the \
                 change or run shoal deploy --rollback. If you no longer need it, accept the change",
                entry.service
            );
            let command = format!(
                "shoal deploy --project-name {} --accept detach:{}",
                quoted(stack),
                quoted(&entry.source)
            );
            let finding = findings.add(ProblemKind::DataDetached, &entry.source, &message, command);
            stack.clone_into(&mut finding.problem.stack);
        }
    }
}

fn check_leases(findings: &mut Findings<'_>) {
    let leases = findings.state.list::<kind::Lease>();
    for lease in leases.filter(|lease| lease.is_partial()) {
        let expires_at = lease.meta.updated_at.after(LeaseState::EXPIRY);
        if lease.body.renewed_at.is_some() && findings.is_before(expires_at) {
            continue;
        }

        let message = format!(
            "the deployment by {} did not finish, so services may be missing or run different \
             versions. Deploy again from the project's directory, or add --rollback to go back",
            lease.body.holder
        );
        let command = format!("shoal deploy --project-name {}", quoted(&lease.name));
        let finding = findings.add(
            ProblemKind::DeploymentUnfinished,
            &lease.name,
            &message,
            command,
        );
        finding.problem.stack.clone_from(&lease.name);
        finding.since(lease.meta.updated_at);
    }
}
