//! Adds a restore point and snapshots to a plan that may migrate data.

use shoal_api_types::wire::ServiceSpec;
use shoal_compose::restore_points::PointScope;

use crate::{
    model::{
        desired::Edited,
        existing::Existing,
        step::{Operation, Plan, Step},
    },
    translate::one_shot,
};

/// Starts the plan with a restore point if it runs new code. Any image counts, because most
/// applications migrate when they start, and reach their database over the network.
pub(crate) fn add_point(
    plan: &mut Plan,
    existing: &Existing,
    edited: &Edited,
    scope: PointScope,
    has_protected_data: bool,
) {
    let has_data = match scope {
        PointScope::None => false,
        PointScope::Unset | PointScope::Protected => has_protected_data,
        PointScope::All => !existing.services.is_empty(),
    };

    if has_data
        && plan
            .steps
            .iter()
            .any(|step| may_migrate(step) || changes_code(step, edited))
    {
        plan.steps.insert(
            0,
            Step::Point {
                copies_all: scope == PointScope::All,
            },
        );
    }
}

/// Shipped files are mounts, and may be the application's source.
fn changes_code(step: &Step, edited: &Edited) -> bool {
    let Step::Submit(submission) = step else {
        return false;
    };
    let code = |spec: &ServiceSpec| {
        let container = spec
            .task_template
            .container_spec
            .clone()
            .unwrap_or_default();
        (
            container.image,
            container.command,
            container.args,
            container.mounts,
        )
    };
    edited.contains_key(&submission.spec.name)
        || submission
            .old
            .as_ref()
            .is_none_or(|old| code(&old.spec) != code(&submission.spec))
}

/// Inserts the snapshots before the first step that may be a migration. A migration reaches its
/// database over the network, so its own mounts do not show which `volumes` it changes.
pub(crate) fn add(plan: &mut Plan, volumes: &[String]) {
    if let Some(first) = plan.steps.iter().position(may_migrate) {
        let snapshots = volumes.iter().cloned().map(Step::Snapshot);
        plan.steps.splice(first..first, snapshots);
    }
}

pub(crate) fn may_migrate(step: &Step) -> bool {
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
        plan::steps::{Mode, plan},
        tests::{desired, load},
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
