//! The activities that leave a project down or half changed.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::{
    object::{
        LeaseState, kind,
        project::{Activity, Hold, Remedy, Rename},
    },
    spec::stack_of,
};

use super::{
    findings::{Findings, quoted},
    problem::{Problem, ProblemKind},
};
use crate::projects::{activity, deployments};

/// Returns the projects that are down on purpose.
pub(super) fn check<'a>(findings: &mut Findings<'a>) -> BTreeSet<&'a str> {
    let (state, mut resting) = (findings.state, BTreeSet::new());
    let mut stacks: BTreeSet<&str> = state
        .services()
        .filter_map(|own| stack_of(&own.spec.labels))
        .collect();
    stacks.extend(state.list::<kind::Lease>().map(|own| own.name.as_str()));
    stacks.extend(state.restores().map(|(name, _)| name));

    for stack in stacks {
        for activity in activity::all(state, stack, is_leased(findings, stack)) {
            if matches!(activity, Activity::Stopped | Activity::Renamed { .. }) {
                resting.insert(stack);
            }
            report(findings, stack, &activity);
        }
    }
    resting
}

/// Returns whether the problem only says that something which was stopped does not run or update.
pub(super) fn is_intended(state: &State, resting: &BTreeSet<&str>, problem: &Problem) -> bool {
    if problem.kind.is_about_updates() {
        return resting.contains(problem.stack.as_str());
    }
    matches!(problem.kind.object_type(), "service" | "route")
        && state
            .service_named(&problem.service)
            .is_some_and(|service| {
                let has_ended =
                    problem.kind == ProblemKind::TaskEnded || service.replicas() == Some(0);
                service.is_held() || (has_ended && resting.contains(problem.stack.as_str()))
            })
}

/// Uses the time of the lease's last change, because `findings.now` follows the state's clock.
fn is_leased(findings: &mut Findings<'_>, stack: &str) -> bool {
    let lease = findings.state.get_by_name::<kind::Lease>(stack);
    lease.is_some_and(|lease| {
        lease.body.renewed_at.is_some()
            && findings.is_before(lease.meta.updated_at.after(LeaseState::EXPIRY))
    })
}

fn report(findings: &mut Findings<'_>, stack: &str, activity: &Activity) -> Option<()> {
    let (state, name) = (findings.state, quoted(stack));
    let (mut object, mut since) = (stack, findings.now);

    let (kind, message, command) = match activity {
        // The project runs, or is not meant to. `stacks` reports a removal that has stalled.
        Activity::Idle
        | Activity::Deploying
        | Activity::Forking
        | Activity::Renamed { .. }
        | Activity::Removing { .. }
        | Activity::Stopped => return None,
        Activity::Migrating | Activity::PartlyStopped if is_leased(findings, stack) => return None,

        Activity::Unfinished => {
            let lease = state.get_by_name::<kind::Lease>(stack)?;
            since = lease.meta.updated_at;
            let message = format!(
                "the deployment by {} did not finish, so services may be missing or run different \
                 versions. Deploy again from the project's directory, or add --rollback to go back",
                deployments::deployer(lease)
            );
            let command = format!("shoal deploy --project-name {name}");
            (ProblemKind::DeploymentUnfinished, message, command)
        }
        Activity::Restoring | Activity::PartlyRestored => restore(state, stack)?,
        Activity::Renaming(own) => {
            if is_leased(findings, &own.from) || is_leased(findings, &own.to) {
                return None;
            }
            object = &own.from;
            rename(own)
        }
        Activity::Migrating => {
            let source = match state.hold_of(stack) {
                Some(Hold::Migrating(own)) if !own.source.is_empty() => {
                    quoted(&own.source).into_owned()
                }
                _ => "ssh://HOST".to_owned(),
            };
            let message = "its migration from Docker has not finished, so it may run nowhere. \
                           Repeat the migration with the same options, or add --undo to go back";
            let command = format!("shoal migrate {source} {name}");
            (
                ProblemKind::MigrationUnfinished,
                message.to_owned(),
                command,
            )
        }
        Activity::PartlyStopped => {
            let message = "only some of its services are stopped. Start it, or stop it again";
            let command = format!("shoal project start -p {name}");
            (ProblemKind::PartlyStopped, message.to_owned(), command)
        }
    };

    let finding = findings.add(kind, object, &message, command).since(since);
    object.clone_into(&mut finding.problem.stack);
    Some(())
}

fn restore(state: &State, stack: &str) -> Option<(ProblemKind, String, String)> {
    let restore = state.restore_of(stack).map(|own| &own.progress);
    let restore = restore.filter(|own| own.stops_project())?;
    let command = format!("shoal project -p {} restore", quoted(stack));
    let partial = if restore.skipped.is_empty() {
        ""
    } else {
        " --partial"
    };
    Some(match &restore.error {
        None => (
            ProblemKind::RestoreRunning,
            "its services are stopped while it is restored".to_owned(),
            format!("{command} --list"),
        ),
        Some(error) => (
            ProblemKind::RestoreUnfinished,
            format!(
                "it stays stopped, because it is only partly restored: {error}. Restore it again, \
                 or go back with --undo"
            ),
            format!("{command} --point {}{partial}", restore.point),
        ),
    })
}

fn rename(rename: &Rename) -> (ProblemKind, String, String) {
    let (from, to) = (
        quoted(&rename.from).into_owned(),
        quoted(&rename.to).into_owned(),
    );
    let remedy = rename.remedy;
    let advice = match remedy {
        Remedy::Continue => {
            "Continue from the project's directory, or add --undo to go back".to_owned()
        }
        Remedy::Undo => format!(
            "Go back to {from}, which lacks any writes of {to}. If you no longer need {from}, run shoal project -p {from} rm instead"
        ),
        Remedy::Remove => {
            format!("Its own services are gone: remove those of {to}, and deploy it again")
        }
    };

    let message = format!("its rename to {to} has not finished, so it may be down. {advice}");
    (
        ProblemKind::RenameUnfinished,
        message,
        Rename { from, to, remedy }.command(),
    )
}
