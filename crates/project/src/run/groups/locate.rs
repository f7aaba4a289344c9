//! Finds the nodes that have the files of a project's host paths.

use shoal_compose::Loaded;

use crate::{
    error::Result,
    model::{existing::Existing, spec::mounts},
    run::{dry_run, outside::Deployment},
    translate::host_paths,
};

/// Asks the nodes for the files in the host paths, and restricts the services accordingly.
pub(crate) async fn locate_host_paths(
    deployment: &mut Deployment<'_>,
    existing: &Existing,
    loaded: &mut Loaded,
    prunes: bool,
) -> Result {
    if deployment
        .desired
        .specs()
        .flat_map(mounts)
        .all(|mount| host_paths::path_of(mount).is_none())
    {
        return Ok(());
    }

    let request = dry_run::services(&deployment.desired, existing, &deployment.stack, prunes);
    let verdict = match deployment
        .cx
        .check_deployment(&request)
        .flag("hostPaths", true)
        .await
    {
        Err(error) if error.status() == Some(413) => None,
        verdict => Some(verdict?),
    };
    let Some(verdict) = verdict.filter(|verdict| verdict.problems.is_empty()) else {
        for service in &mut deployment.desired.services {
            if let Some(old) = existing.service(&service.spec.name) {
                host_paths::keep(&mut service.spec, &old.spec);
            }
        }
        deployment.cx.note(
            "WARNING: failed to look for the files of host paths. If only some nodes have them, add a placement constraint",
        );
        return Ok(());
    };

    let outcome = host_paths::apply(&mut deployment.desired, existing, &verdict);
    for (name, problem) in outcome.problems {
        loaded.report.problem(
            &["services", deployment.stack.short_name(&name), "volumes"],
            problem,
        );
    }
    loaded.report.check()?;

    deployment.desired.absent_files = outcome.hazards;
    deployment.cx.notes(&outcome.warnings);
    loaded.report.plan_notes.extend(outcome.notes);
    loaded.report.plan_notes.extend(outcome.warnings);
    Ok(())
}
