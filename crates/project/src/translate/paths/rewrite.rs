//! Rewrites the services' mounts according to the kinds of their sources.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use shoal_compose::{Loaded, Mount, Project};
use shoal_types::project_files::{
    IMAGE_LABEL, MIGRATED_LABEL, PATH_LABEL, SINGLE_FILE, TIMELESS_LABEL, UPDATE_LABEL,
};

use super::{
    decide::Kind,
    earlier::{Earlier, WRITABLE_LABEL},
    guess::Local,
    source::{Setting, Source, Use, below},
    updates,
};
use crate::{model::stack::Stack, translate::migrated::labels::CONTENT_LABEL};

/// A source inside another one whose data is stored separately.
pub(crate) struct Inner<'a> {
    pub source: &'a Source,
    kind: &'a Kind,
    /// The path relative to the outer source.
    path: String,
}

/// Returns the sources that each mount of `outer` must also mount, to show what their writers see.
pub(crate) fn inner<'a>(
    outer: &Source,
    sources: &'a [Source],
    kinds: &'a [Kind],
) -> Vec<Inner<'a>> {
    let all = sources.iter().zip(kinds);
    all.filter_map(|(source, kind)| {
        let path = below(&source.absolute, &outer.absolute)?;
        let is_volume = matches!(kind, Kind::Data { root, .. } if *root == source.id);
        is_volume.then_some(Inner { source, kind, path })
    })
    .collect()
}

/// Replaces the mount `used` of `source`.
pub(crate) fn replace(
    project: &mut Project,
    used: &Use,
    (source, kind): (&Source, &Kind),
    inner: &[Inner<'_>],
    earlier: &Earlier,
) {
    let Some(service) = project.services.0.get_mut(&used.key) else {
        return;
    };
    let mounts = &mut service.volumes.0;
    if let Kind::Bind(node) = kind {
        let mount = &mut mounts[used.index];
        mount.source.clone_from(&node.path);
        if let Some(constraint) = &node.constraint {
            if !is_deployed_without_creation(earlier, &used.service, mount) {
                mount.bind.get_or_insert_default().create_host_path = true;
            }
            let constraints = &mut service.deploy.placement.constraints;
            if !constraints.contains(constraint) {
                constraints.push(constraint.clone());
            }
        }
    } else {
        mounts[used.index] = volume_mount(source, kind, &used.target, used.read_only, earlier);
    }

    for Inner { source, kind, path } in inner {
        let target = format!("{}/{path}", used.target.trim_end_matches('/'));
        if !mounts
            .iter()
            .any(|mount| mount.target.trim_end_matches('/') == target)
        {
            mounts.push(volume_mount(source, kind, &target, used.read_only, earlier));
        }
    }
}

fn volume_mount(
    source: &Source,
    kind: &Kind,
    target: &str,
    read_only: bool,
    earlier: &Earlier,
) -> Mount {
    let mut mount = Mount {
        kind: "volume".to_owned(),
        target: target.to_owned(),
        read_only,
        ..Mount::default()
    };
    let options = mount.volume.get_or_insert_default();
    // A bind mount hides the image's files.
    options.no_copy = true;
    let mut label =
        |key: &str, value: &str| options.labels.insert(key.to_owned(), value.to_owned());

    if let Kind::Data {
        volume,
        root,
        subpath,
    } = kind
    {
        label(PATH_LABEL, root);
        // Dropping a label would replace the tasks.
        for key in [IMAGE_LABEL, TIMELESS_LABEL, CONTENT_LABEL, MIGRATED_LABEL] {
            if let Some(value) = earlier.label_of(volume, key) {
                label(key, value);
            }
        }
        mount.source.clone_from(volume);
        options.subpath.clone_from(subpath);
    } else {
        label(PATH_LABEL, &source.id);
        if source.is_writable() {
            label(WRITABLE_LABEL, "true");
        }
        let rule = updates::rule(source, kind, earlier).filter(|_| !read_only);
        if let Some(rule) = rule {
            label(UPDATE_LABEL, rule.as_str());
        }
        mount.read_only |= rule.is_none() && source.setting != Some(Setting::Scratch);

        // A checkout that lacks the path must not take it from the service.
        if let Some(kept) = earlier
            .written_copy(&source.id)
            .filter(|_| source.local == Local::Missing)
        {
            if let Some(id) = kept.labels.get(IMAGE_LABEL) {
                label(IMAGE_LABEL, id);
            }
            options.subpath.clone_from(&kept.subpath);
        } else if source.is_file() {
            SINGLE_FILE.clone_into(&mut options.subpath);
        }
    }
    mount
}

/// Gives all mounts of each volume the same update rule: the one in `rules`, or the deployed one.
pub(crate) fn set_rules(project: &mut Project, rules: &BTreeMap<&String, &str>, earlier: &Earlier) {
    let services = project.services.0.values_mut();
    for mount in services.flat_map(|service| &mut service.volumes.0) {
        let deployed = || {
            earlier
                .label_of(&mount.source, UPDATE_LABEL)
                .map(String::as_str)
        };
        if !mount.source.is_empty()
            && let Some(options) = &mut mount.volume
            && options.labels.contains_key(PATH_LABEL)
            && let Some(rule) = rules.get(&mount.source).copied().or_else(deployed)
        {
            options
                .labels
                .insert(UPDATE_LABEL.to_owned(), rule.to_owned());
        }
    }
}

/// Lets the node create each missing absolute path, as Compose does. System paths are excepted,
/// because a directory in place of a socket or of `/etc/timezone` would harm the node.
pub(crate) fn create_host_paths(
    loaded: &mut Loaded,
    stack: &Stack<'_>,
    host_paths: &BTreeSet<String>,
    earlier: &Earlier,
) {
    const SYSTEM: [&str; 6] = ["/dev/", "/etc/", "/proc/", "/run/", "/sys/", "/var/run/"];
    let is_system = |path: &str| {
        let directory = format!("{path}/");
        path == "/" || SYSTEM.iter().any(|prefix| directory.starts_with(prefix))
    };

    let mut created = BTreeSet::new();
    for (key, service) in &mut loaded.project.services.0 {
        for mount in &mut service.volumes.0 {
            if host_paths.contains(&mount.source)
                && !is_system(&mount.source)
                && !reads_file(mount)
                && mount.bind.is_none()
                && !is_deployed_without_creation(earlier, &stack.scope(key), mount)
            {
                mount.bind.get_or_insert_default().create_host_path = true;
                created.insert(mount.source.clone());
            }
        }
    }
    created.retain(|path| !earlier.mounts().any(|(_, old)| old.source == *path));
    let line = |path| format!("Host path {path} is not copied from this machine");
    loaded.report.plan_notes.extend(created.iter().map(line));
}

/// Returns whether the mount seems to read a file, for which an empty directory is no substitute.
fn reads_file(mount: &Mount) -> bool {
    let has_extension = |path: &str| Path::new(path).extension().is_some_and(|e| e != "d");
    mount.read_only && has_extension(&mount.source) && has_extension(&mount.target)
}

/// Setting `create_host_path` on such a mount would replace the service's tasks for no benefit.
fn is_deployed_without_creation(earlier: &Earlier, service: &str, mount: &Mount) -> bool {
    earlier.mounts().any(|(spec, old)| {
        let creates = old.bind_options.iter().any(|bind| bind.create_mountpoint);
        spec.name == service && old.source == mount.source && !creates
    })
}
