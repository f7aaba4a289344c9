//! Lets a deployment find the data that `shoal migrate` has copied from a host path into a volume.
//! Mounting the path itself would start the service with no data, or with Docker's outdated copy.

pub(crate) mod edits;
pub mod labels;

use std::path::Path;

use shoal_api_types::{
    convert::options::VOLUMES,
    wire::{Mount, ServiceSpec},
};
use shoal_compose::Loaded;
use shoal_types::project_files::PATH_LABEL;

use self::labels::{
    CONTENT_LABEL, EDITED_LABEL, FROM_LABEL, OWN_LABEL, PLACEMENT_LABEL, WORKERS_LABEL,
};
use super::migrated_ports;
use crate::model::{
    desired::Desired,
    existing::Existing,
    spec::{self, is_compose},
};

/// Describes the files at a path, without their owners and times, which differ between checkouts.
pub struct Fingerprint {
    /// The digests of the files' names, separated by dots, then a colon and a digest of everything.
    pub text: String,
    /// The time of the last change, in seconds and nanoseconds.
    pub changed: (i64, i64),
}

impl Fingerprint {
    fn predates(&self, time: &str) -> bool {
        time.parse::<i64>().is_ok_and(|time| self.changed.0 < time)
    }

    /// Returns whether the path is known to have every file name of the fingerprint `other`.
    fn covers(&self, other: &str) -> bool {
        other.split_once(':').is_some_and(|(names, _)| {
            names
                .split_terminator('.')
                .all(|name| self.text.split(['.', ':']).any(|own| own == name))
        })
    }
}

pub fn selects_workers(constraint: &str) -> bool {
    let plain = constraint.replace(' ', "").to_lowercase();
    plain == "node.role==worker" || plain == "node.role!=manager"
}

/// Finds the mount that replaces the bind mount of `source` at `target` in `service`.
fn find<'a>(
    deployed: &[&'a ServiceSpec],
    service: &str,
    (source, target): (&str, &str),
) -> Option<&'a Mount> {
    let all = deployed
        .iter()
        .copied()
        .flat_map(|spec| spec::mounts(spec).iter().map(move |mount| (spec, mount)));
    let ranked = all.filter_map(|(spec, mount)| {
        let labels = &mount.volume_options.as_ref()?.labels;
        let (old, new) = (Path::new(labels.get(FROM_LABEL)?), Path::new(source));
        // `../data` and `~/data` are other absolute paths on the user's machine.
        let is_same_use = spec.name == service
            && Path::new(&mount.target) == Path::new(target)
            && old.file_name() == new.file_name();
        (old == new || is_same_use).then_some((old == new, mount))
    });
    let (_, mount) = ranked.max_by_key(|(is_exact, _)| *is_exact)?;
    Some(mount)
}

fn notice(service: &str, source: &str, mount: &Mount) -> String {
    format!(
        "{service} mounts volume {} instead of {source}, because shoal migrate copied that path",
        mount.source
    )
}

/// Without a group, a task on another node would start with an empty volume.
fn keep_placement(spec: &mut ServiceSpec, old: &ServiceSpec) {
    if let (Some(instead), Some(placement)) = (
        old.labels.get(WORKERS_LABEL),
        &mut spec.task_template.placement,
    ) && placement
        .constraints
        .iter()
        .any(|text| selects_workers(text))
    {
        placement.constraints.retain(|text| !selects_workers(text));
        placement
            .constraints
            .extend(instead.split(',').map(str::to_owned));
        spec.labels
            .insert(WORKERS_LABEL.to_owned(), instead.clone());
    }

    let policy = old
        .labels
        .get(VOLUMES)
        .filter(|policy| *policy == "any")
        .map_or("follow", String::as_str);
    let has_group = is_compose(spec) && spec.mode.global.is_none() && policy != "any";
    let Some(constraint) = old.labels.get(PLACEMENT_LABEL).filter(|_| !has_group) else {
        return;
    };
    if spec.labels.get(VOLUMES).is_some_and(|given| given == "any") {
        return;
    }

    spec.labels
        .entry(VOLUMES.to_owned())
        .or_insert_with(|| policy.to_owned());
    spec.labels
        .insert(PLACEMENT_LABEL.to_owned(), constraint.clone());
    let placement = spec.task_template.placement.get_or_insert_default();
    if !constraint.is_empty() && !placement.constraints.contains(constraint) {
        placement.constraints.push(constraint.clone());
    }
}

/// Keeps the services with their data.
/// Drops driver options such as `o: bind` from the volumes that have become ordinary ones.
pub fn keep_volumes(desired: &mut Desired, existing: &Existing) {
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        if let Some(old) = existing.service(&spec.name) {
            keep_placement(spec, &old.spec);
            migrated_ports::keep(spec, &old.spec);
        }
    }

    let deployed = existing
        .services
        .iter()
        .flat_map(|service| spec::mounts(&service.spec));
    let services = desired.services.iter_mut();
    for mount in services.flat_map(|service| &mut service.spec.container_mut().mounts) {
        let mut same = deployed.clone().filter(|old| old.source == mount.source);
        let from = same.find_map(|old| old.volume_options.as_ref()?.labels.get(FROM_LABEL));
        if let (Some(from), Some(options)) = (from, &mut mount.volume_options)
            && options.driver_config.take().is_some()
        {
            options.labels.insert(FROM_LABEL.to_owned(), from.clone());
        }
    }
}

/// Replaces the bind mounts of `stack deploy`, and returns a note for each.
pub fn keep_in_stack(desired: &mut Desired, existing: &Existing) -> Vec<String> {
    let mut notes = Vec::new();
    keep_volumes(desired, existing);

    let deployed: Vec<_> = existing
        .services
        .iter()
        .map(|service| &service.spec)
        .collect();
    for spec in desired.services.iter_mut().map(|service| &mut service.spec) {
        let name = spec.name.clone();
        for mount in spec
            .container_mut()
            .mounts
            .iter_mut()
            .filter(|mount| mount.kind == "bind")
        {
            if let Some(old) = find(&deployed, &name, (&mount.source, &mount.target)) {
                notes.push(notice(&name, &mount.source, old));
                *mount = Mount {
                    target: mount.target.clone(),
                    read_only: mount.read_only,
                    ..old.clone()
                };
            }
        }
    }
    notes
}

/// Replaces the bind mounts of `shoal deploy`.
pub(crate) fn keep_in_project(
    loaded: &mut Loaded,
    stack: &str,
    deployed: &[ServiceSpec],
    has_content: fn(&Path) -> bool,
    fingerprint: fn(&Path) -> Option<Fingerprint>,
) {
    let (project, report) = (&mut loaded.project, &mut loaded.report);
    let deployed: Vec<_> = deployed.iter().collect();
    for (key, service) in &mut project.services.0 {
        for mount in service
            .volumes
            .0
            .iter_mut()
            .filter(|mount| mount.kind == "bind")
        {
            let is_relative = report.relative_sources.contains(&mount.source)
                || report.pwd_sources.contains_key(&mount.source);
            let path = Path::new(&mount.source);
            let Some(old) = find(
                &deployed,
                &format!("{stack}_{key}"),
                (&mount.source, &mount.target),
            ) else {
                continue;
            };

            let kept = old.volume_options.clone().unwrap_or_default();
            let copied = kept.labels.get(CONTENT_LABEL);
            let is_own = is_relative && (kept.labels.contains_key(OWN_LABEL) || copied.is_some());
            let is_named = |other: &String| path_clean::clean(loaded.directory.join(other)) == path;
            if is_own
                && (kept.labels.contains_key(PATH_LABEL) || project.mounts.keys().any(is_named))
            {
                continue;
            }

            // Files that only the server had, such as certificates, stay in their volume.
            let local = (is_own && has_content(path))
                .then(|| fingerprint(path))
                .flatten();
            match local {
                None => report
                    .notices
                    .push(notice(&format!("{stack}_{key}"), &mount.source, old)),
                Some(local) if copied == Some(&local.text) => {}
                Some(local) => {
                    if copied.is_some_and(|text| !local.covers(text)) {
                        report.mount_problem(key, &mount.target, "may lose migrated files that this machine lacks. Copy them from the Docker host, or confirm with the top-level key x-shoal-mounts: {PATH: files}");
                    } else if kept
                        .labels
                        .get(EDITED_LABEL)
                        .is_some_and(|time| local.predates(time))
                    {
                        report.mount_problem(key, &mount.target, "conflicts with the migrated version, which is newer or was edited on the Docker host. Copy it from there, or replace it with the top-level key x-shoal-mounts: {PATH: files}");
                    } else {
                        report.notices.push(format!("{} replaces the server's version in {stack}_{key}. Volume {} keeps that version", mount.source, old.source));
                    }
                    continue;
                }
            }

            *mount = shoal_compose::Mount {
                kind: old.kind.clone(),
                source: old.source.clone(),
                target: mount.target.clone(),
                read_only: mount.read_only,
                ..shoal_compose::Mount::default()
            };
            let options = mount.volume.get_or_insert_default();
            (options.no_copy, options.subpath, options.labels) = (true, kept.subpath, kept.labels);
            project
                .volumes
                .entry(old.source.clone())
                .or_default()
                .name
                .clone_from(&old.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::translate::{migrated, paths::content::fingerprint};

    #[test]
    fn a_checkout_needs_every_migrated_name() {
        let of = |names: std::ops::Range<u32>, text: &str| {
            let root = tempfile::tempdir().unwrap();
            for name in names {
                std::fs::write(root.path().join(name.to_string()), text).unwrap();
            }
            fingerprint(root.path()).unwrap()
        };

        for (server, local, expected) in [
            (0..0, 0..2, true),
            (0..2, 0..3, true),
            (0..2, 1..3, false),
            (0..2, 1..9, false),
            (0..201, 0..201, true),
            (0..201, 1..202, false),
        ] {
            assert_eq!(of(local, "new").covers(&of(server, "old").text), expected);
        }
        assert!(!of(0..2, "new").covers("unknown"));
    }

    #[test]
    fn only_an_older_copy_conflicts() {
        let local = migrated::Fingerprint {
            text: String::new(),
            changed: (100, 0),
        };
        assert_eq!(
            ["99", "100", "101"].map(|time| local.predates(time)),
            [false, false, true]
        );
    }
}
