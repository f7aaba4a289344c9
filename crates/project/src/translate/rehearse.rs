//! Keeps `x-rehearse` in the services' labels.

use std::{collections::BTreeMap, mem::take, path::PathBuf};

use shoal_compose::Loaded;
use shoal_types::{project_files::SINGLE_FILE, spec::check_stack_name, variable::PLACEHOLDER};

use super::labels::has_routes;
use crate::{
    error::Result,
    model::{internals::REHEARSE_LABEL, stack::Stack},
};

pub(crate) const KEY: &str = "x-rehearse";

const MAX_LABEL: usize = 4 << 10;

/// For each local path, the key of a service that mounts it, and the target.
pub(crate) type MountedPaths = BTreeMap<PathBuf, (String, String)>;

/// Must be called before the project's paths become volumes or paths of a node.
pub(crate) fn mounted_paths(loaded: &Loaded) -> MountedPaths {
    let (report, mut paths) = (&loaded.report, MountedPaths::new());
    for (key, service) in &loaded.project.services.0 {
        for mount in service.volumes.0.iter().filter(|own| own.kind == "bind") {
            let own = report.relative_sources.get(&mount.source);
            let own = own.or_else(|| report.pwd_sources.get(&mount.source));
            paths.insert(
                own.unwrap_or(&mount.source).into(),
                (key.clone(), mount.target.clone()),
            );
        }
    }
    paths
}

/// Returns the volume or host path that an entry of `empty` stands for, if it has any data.
pub(super) fn empty_source(
    entry: &str,
    loaded: &Loaded,
    stack: &Stack<'_>,
    mounted: &MountedPaths,
) -> Result<Option<String>, &'static str> {
    let project = &loaded.project;
    let named = |key: &str| Some(stack.name(&project.volumes.get(key)?.name, key));
    if entry.starts_with('/') {
        return Ok(Some(entry.to_owned()));
    }
    if !entry.starts_with("./") {
        return named(entry)
            .map(Some)
            .ok_or("use a key of volumes, or a path that starts with ./ or /");
    }

    let place = mounted.get(&path_clean::clean(loaded.directory.join(entry)));
    let found = place.and_then(|(key, target)| {
        let mut mounts = project.services.0.get(key)?.volumes.0.iter();
        mounts.find(|mount| mount.target == *target && !mount.source.is_empty())
    });
    let Some(mount) = found else { return Ok(None) };

    if mount
        .volume
        .iter()
        .any(|own| !matches!(own.subpath.as_str(), "" | SINGLE_FILE))
    {
        return Err("it shares a volume with a directory above it, so name that directory");
    }
    Ok(named(&mount.source).or_else(|| Some(mount.source.clone())))
}

/// Stores `x-rehearse` in a label, which replaces no task. An update without files finds it there.
pub(crate) fn store(loaded: &mut Loaded, stack: &Stack<'_>, mounted: &MountedPaths) {
    let Some(mut settings) = loaded.project.rehearse.settings.clone() else {
        return;
    };

    let services = &loaded.project.services.0;
    if settings.service.is_empty() {
        let candidates = services
            .iter()
            .filter(|(_, service)| services.len() == 1 || has_routes(service));
        if let [(key, _)] = candidates.collect::<Vec<_>>()[..]
            && !settings.check.is_empty()
        {
            settings.service.clone_from(key);
        }
    } else if settings.check.is_empty() {
        loaded
            .report
            .problem(&[KEY, "service"], "has no effect without check");
    }
    if !settings.check.is_empty() && !services.contains_key(&settings.service) {
        loaded.report.problem(
            &[KEY, "service"],
            "must name the service of this project in whose image the check runs",
        );
    }

    for name in &mut settings.exclude {
        *name = name.replace('.', "-");
        let is_own = services.contains_key(name) || loaded.report.inactive.contains(name);
        if *name == settings.service {
            loaded.report.problem(
                &[KEY, "exclude"],
                format!("has {name:?}, in which the check runs"),
            );
        } else if !is_own && !is_included(&settings.include, name) {
            loaded.report.problem(&[KEY, "exclude"], format!("has {name:?}: use a service of this project, or the full name of an included one, such as infra_backup"));
        }
    }
    if services.keys().all(|key| settings.exclude.contains(key)) {
        loaded
            .report
            .problem(&[KEY, "exclude"], "leaves no service to rehearse");
    }
    for name in settings
        .include
        .iter()
        .filter(|name| *name == stack.0 || check_stack_name(name).is_err())
    {
        loaded.report.problem(
            &[KEY, "include"],
            format!("has {name:?}: use the name of another project"),
        );
    }

    for entry in take(&mut settings.empty) {
        match empty_source(&entry, loaded, stack, mounted) {
            Ok(Some(source)) => settings.empty.push(source),
            Err(_) if is_included(&settings.include, &entry) => settings.empty.push(entry),
            Ok(None) => loaded.report.warning_at(
                &[KEY, "empty"],
                &format!("has {entry:?}, which no service mounts as data"),
            ),
            Err(fix) => loaded
                .report
                .problem(&[KEY, "empty"], format!("has {entry:?}: {fix}")),
        }
    }

    store_label(
        loaded,
        KEY,
        REHEARSE_LABEL,
        &serde_json::json!(settings).to_string(),
    );
}

/// Gives each service the `label` with the JSON of the project's `key`.
pub(super) fn store_label(loaded: &mut Loaded, key: &str, label: &str, json: &str) {
    if json.contains(PLACEHOLDER) {
        loaded.report.problem(
            &[key],
            "cannot use a stored secret: write $$NAME to read the service's environment",
        );
    }
    if json.len() > MAX_LABEL {
        loaded.report.problem(
            &[key],
            "is larger than 4 KiB: move its commands into a script",
        );
    }
    for service in loaded.project.services.0.values_mut() {
        service
            .deploy
            .labels
            .insert(label.to_owned(), json.to_owned());
    }
}

/// Returns whether `name` has the prefix of one of the `included` projects.
pub(crate) fn is_included(included: &[String], name: &str) -> bool {
    included
        .iter()
        .any(|stack| name.starts_with(&Stack(stack).scope("")))
}
