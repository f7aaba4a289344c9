//! Refuses what an ordinary deployment only warns about, because nobody reads the warning, and
//! explains what a checkout lacks.

use std::path::Path;

use shoal_compose::{
    Loaded,
    variables::{Uses, find},
};
use shoal_types::unattended::CHECKOUT;

use crate::model::existing::Existing;

/// Checks the project after its relative paths have been replaced.
pub(crate) fn project(loaded: &mut Loaded, existing: &Existing) {
    let lacks_values = loaded.report.lacks_env_file || !loaded.report.unset_variables().is_empty();
    if lacks_values
        && loaded.report.check().is_err()
        && loaded.stored().is_empty()
        && !loaded.has_env_file()
    {
        let hint = "The cluster reads only the repository. If an env file is not there, store it with: shoal project env set --from-file FILE";
        loaded.report.error(None, hint);
    }
    variables(loaded, existing);
    data_files(loaded);

    let (project, report) = (&loaded.project, &mut loaded.report);
    let message =
        "is in the temporary checkout: write a relative path, or an absolute path of the node";
    for (key, service) in &project.services.0 {
        for mount in service
            .volumes
            .0
            .iter()
            .filter(|mount| is_temporary(&mount.source))
        {
            report.mount_problem(key, &mount.target, message);
        }
    }
    for (key, volume) in &project.volumes {
        if volume
            .driver_opts
            .get("device")
            .is_some_and(|path| is_temporary(path))
        {
            report.problem(
                &["volumes", key, "driver_opts"],
                "has a device in the temporary checkout: write an absolute path of the node",
            );
        }
    }
}

fn is_temporary(path: &str) -> bool {
    Path::new(path).starts_with(CHECKOUT)
}

/// Refuses a new variable without a value. Every deployment checks those that services have.
fn variables(loaded: &mut Loaded, existing: &Existing) {
    let deployed = existing
        .services
        .iter()
        .flat_map(|old| Uses::of(&old.spec).references());
    let known: Vec<String> = deployed.chain(["HOME".to_owned()]).collect();

    let all = loaded.report.variables.uses.iter();
    let all: Vec<_> = all
        .map(|(service, uses)| (service.clone(), uses.references()))
        .collect();
    for (service, names) in all {
        for name in names.iter().filter(|name| !known.contains(name)) {
            if loaded.report.is_unset(name) && find(loaded.stored(), &service, name).is_none() {
                let message = format!(
                    "uses {name}, which has no value in the cluster. Store it with shoal project env set {name}, or write ${{{name}:-}} if it may be empty"
                );
                loaded.report.problem(&["services", &service], message);
            }
        }
    }
}

fn data_files(loaded: &mut Loaded) {
    let project = &loaded.project;
    for (section, objects) in [("secrets", &project.secrets), ("configs", &project.configs)] {
        for (key, object) in objects {
            if object.file.is_empty()
                || object.external.external
                || Path::new(&object.file).exists()
            {
                continue;
            }

            let message = "is not in the repository. In a checkout that has the file, store it with: shoal project follow --store PATH. A preview gets no stored files, so commit a placeholder for it";
            loaded.report.problem(&[section, key, "file"], message);
        }
    }
}
