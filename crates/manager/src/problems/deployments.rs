//! Deployments that stopped after they had changed a part of their stack.

use shoal_types::object::{LeaseState, kind};

use super::{
    findings::{Findings, quoted},
    problem::ProblemKind,
};

pub(super) fn check(findings: &mut Findings<'_>) {
    let leases = findings.state.list::<kind::Lease>();
    for lease in leases.filter(|lease| lease.body.is_partial()) {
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
