//! Adds snapshots of protected volumes to a plan that migrates data.

use super::one_shot;
use crate::{
    service::Operation,
    stack::step::{Plan, Step},
};

/// Inserts the snapshots before the first step that may be a migration. A migration reaches its
/// database over the network, so its own mounts do not show which `volumes` it changes.
pub(super) fn add(plan: &mut Plan, volumes: &[String]) {
    if let Some(first) = plan.steps.iter().position(may_migrate) {
        let snapshots = volumes.iter().cloned().map(Step::Snapshot);
        plan.steps.splice(first..first, snapshots);
    }
}

pub(super) fn may_migrate(step: &Step) -> bool {
    match step {
        Step::PreStart(_) => true,
        Step::Submit(submission) if submission.spec.mode.is_job() => {
            submission.spec.runs_when_updated()
        }
        Step::Submit(submission) => {
            matches!(submission.operation, Operation::Completion)
                || one_shot::may_be_migration(&submission.spec)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        deploy::tests::{desired, load},
        stack::plan::{Existing, Mode, plan},
    };

    #[test]
    fn the_snapshot_precedes_the_first_migration() {
        for (keys, next) in [
            ("pre_start: [{command: up}]", Some("Run pre_start of s_web")),
            (
                "deploy: {mode: replicated-job}",
                Some("Create service s_web"),
            ),
            ("command: up, restart: 'no'", Some("Create service s_web")),
            ("command: serve, restart: always", None),
        ] {
            let text = format!("services: {{db: {{image: db}}, web: {{image: web, {keys}}}}}");
            let (_root, mut loaded) = load(&[("compose.yaml", &text)]);
            let desired = desired(&mut loaded);
            let mut plan = plan(&desired, &Existing::default(), Mode::Project, false);

            add(&mut plan, &["s_data".to_owned()]);

            let lines = plan.lines();
            let snapshot = lines.iter().position(|line| line.contains("s_data"));
            assert_eq!(snapshot.map(|n| lines[n + 1].as_str()), next, "{keys}");
        }
    }
}
