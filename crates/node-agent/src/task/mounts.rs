//! Resolves a task's mounts: expands templates, adds the image's volumes, and sorts outer mounts before inner ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::Arc,
};

use sha2::{Digest, Sha256};
use shoal_engine::{
    Engine, REPLICA_FILES,
    blueprint::{MountPoint, MountSource, VolumeUse},
    volumes::{PROJECT_PART, VolumeError},
};
use shoal_types::{
    ContainerId, ServiceId, TaskId,
    object::{NodeDescription, Task},
    project_files::{PATH_LABEL, SINGLE_FILE, Update},
    spec::{STACK_LABEL, stack_of},
    template,
};

use super::{blueprint::volumes_of, files};

/// Returns the mounts of `task`. `of_image` lists the volumes that its image declares.
pub(crate) fn mounts(
    task: &Task,
    of_image: &[String],
    node: &NodeDescription,
) -> Result<Vec<MountPoint>, template::TemplateError> {
    let expand = |text: &str| template::expand(text, task, node);
    let expand_path = |path: &Path| expand(&path.to_string_lossy()).map(PathBuf::from);
    let mut mounts = Vec::new();
    for mount in &task.spec.container.mounts {
        let target = expand_path(&mount.target)?;
        let mut source = MountSource::of(&mount.kind);
        match &mut source {
            MountSource::Bind(bind) => bind.source = expand_path(&bind.source)?,
            MountSource::Tmpfs(_) => {}
            MountSource::Image(used) => {
                used.image = expand(&used.image)?;
                used.subpath = expand(&used.subpath)?;
            }
            MountSource::Volume(used) => {
                for value in used.labels.values_mut().chain(used.options.values_mut()) {
                    *value = expand(value)?;
                }
                if let Some(mark) = &task.extensions.confined
                    && mark.volumes.contains(&used.name)
                {
                    used.labels
                        .insert(STACK_LABEL.to_owned(), mark.stack.clone());
                }
                used.subpath = expand(&used.subpath)?;
                used.name = expand(&used.name)?;
                if used.name.is_empty() {
                    used.name = anonymous_name(&task.id, &target);
                    used.anonymous = true;
                }
            }
        }
        mounts.push(MountPoint {
            source,
            target,
            read_only: mount.read_only,
        });
    }
    let taken: BTreeSet<PathBuf> = mounts.iter().map(|mount| normal(&mount.target)).collect();
    let taken_by_files: BTreeSet<PathBuf> = files::targets(task).map(PathBuf::from).collect();
    for target in of_image {
        let target = normal(Path::new(target));
        if !taken.contains(&target) && !taken_by_files.contains(&target) && target.is_absolute() {
            let source = VolumeUse {
                name: anonymous_name(&task.id, &target),
                anonymous: true,
                ..VolumeUse::default()
            };
            mounts.push(MountPoint {
                source: MountSource::Volume(source),
                target,
                read_only: false,
            });
        }
    }
    if let Some(name) = task.anonymous_volume() {
        for mount in &mut mounts {
            keep_in(&name, task, mount);
        }
    }
    mounts.sort_by_key(|mount| mount.target.components().count());
    Ok(mounts)
}

/// Turns an anonymous volume or a writable shipped path into a directory of the slot's volume `name`.
fn keep_in(name: &str, task: &Task, mount: &mut MountPoint) {
    let target = normal(&mount.target);
    if let MountSource::Volume(used) = &mut mount.source
        && (can_be_kept(used) || (is_plain(used) && Update::of(&used.labels).is_some()))
    {
        // The next task must derive the same directory, also after an upgrade.
        let path = target.to_string_lossy();
        let digest = ContainerId::from_random(Sha256::digest(path.as_bytes()).into());
        let part = shoal_types::anonymous::part(&path, digest.as_str());
        used.subpath = match used.subpath.as_str() {
            _ if can_be_kept(used) => part,
            SINGLE_FILE => format!("{part}.file{PROJECT_PART}/{REPLICA_FILES}/{SINGLE_FILE}"),
            _ => format!("{part}{PROJECT_PART}/{REPLICA_FILES}"),
        };

        name.clone_into(&mut used.name);
        used.anonymous = false;
        let stack = stack_of(&task.service_labels);
        used.labels
            .extend(stack.map(|stack| (STACK_LABEL.to_owned(), stack.to_owned())));
    }
}

fn is_plain(used: &VolumeUse) -> bool {
    used.anonymous && used.driver.is_empty() && used.options.is_empty()
}

fn can_be_kept(used: &VolumeUse) -> bool {
    is_plain(used) && !used.labels.contains_key(PATH_LABEL)
}

/// Returns whether the task is known to use its slot's volume only for paths of the project.
pub(super) fn keeps_only_project_files(engine: &Engine, task: &Task) -> bool {
    let Ok(image) = engine.images().get(&task.spec.container.image) else {
        return false;
    };
    let slot = task.anonymous_volume();
    let is_anonymous = |mount: &MountPoint| {
        matches!(&mount.source, MountSource::Volume(used)
            if Some(&used.name) == slot.as_ref() && !used.labels.contains_key(PATH_LABEL))
    };
    mounts(task, &volumes_of(Some(&image)), &NodeDescription::default())
        .is_ok_and(|all| !all.iter().any(is_anonymous))
}

/// Returns the services of stacks whose tasks have anonymous volumes that a Compose task could
/// take over.
pub(crate) fn services_with_task_volumes(
    engine: &Engine,
    tasks: &[Arc<Task>],
) -> BTreeSet<ServiceId> {
    let candidates = tasks.iter().filter(|task| {
        !task.extensions.compose
            && !task.extensions.keeps_anonymous
            && stack_of(&task.service_labels).is_some()
    });
    let by_spec: BTreeMap<_, _> = candidates
        .map(|task| ((task.service, task.spec_version), task))
        .collect();

    let owners = by_spec.into_values().filter(|task| {
        let image = engine.images().get(&task.spec.container.image).ok();
        let all = mounts(
            task,
            &volumes_of(image.as_deref()),
            &NodeDescription::default(),
        );
        all.iter()
            .flatten()
            .any(|mount| matches!(&mount.source, MountSource::Volume(used) if can_be_kept(used)))
    });
    owners.map(|task| task.service).collect()
}

/// Keeps the anonymous volumes of the containers that `is_removed` selects, if a standalone container mounts them too
/// (`--volumes-from`).
pub(crate) fn keep_shared_volumes(
    engine: &Engine,
    is_removed: impl Fn(&ContainerId) -> bool,
) -> Result<(), VolumeError> {
    let volumes = engine.volumes();
    for record in engine.records() {
        let used = record.blueprint.volumes();
        // Only anonymous volumes have an owner, and their names have the form of an id.
        for used in used.filter(|used| !used.anonymous && used.name.parse::<ContainerId>().is_ok())
        {
            let owner = volumes.get(&used.name).ok().and_then(|found| found.owner);
            if owner.as_ref().is_some_and(&is_removed) {
                volumes.disown(&used.name)?;
            }
        }
    }
    Ok(())
}

/// Removes a trailing slash, so that paths can be compared.
fn normal(path: &Path) -> PathBuf {
    path.components().collect()
}

/// Returns 64 hexadecimal digits, as Docker does. The name is derived from the task and target, so that it never changes.
pub(super) fn anonymous_name(task: &TaskId, target: &Path) -> String {
    let mut digest = Sha256::new();
    digest.update(b"shoal volume ");
    digest.update(task.as_str());
    digest.update(normal(target).as_os_str().as_encoded_bytes());
    ContainerId::from_random(digest.finalize().into()).to_string()
}

#[cfg(test)]
mod tests {
    use shoal_types::spec::{Mount, MountKind};

    use super::*;
    use crate::task::tests::{node, task};

    fn volume_mount(name: &str, target: &str) -> Mount {
        Mount {
            kind: MountKind::Volume {
                name: name.to_owned(),
                no_copy: false,
                labels: [("slot".to_owned(), "{{.Task.Slot}}".to_owned())].into(),
                driver_options: [("device".to_owned(), "/{{.Task.Slot}}".to_owned())].into(),
                subpath: String::new(),
            },
            target: target.into(),
            read_only: false,
        }
    }

    fn names(mounts: &[MountPoint]) -> Vec<(&str, &str, bool)> {
        let name = |mount: &MountPoint| match &mount.source {
            MountSource::Volume(volume) => (volume.name.clone(), volume.anonymous),
            _ => (String::new(), false),
        };
        mounts
            .iter()
            .map(|m| (m, name(m)))
            .map(|(m, (name, anonymous))| (&*name.leak(), m.target.to_str().unwrap(), anonymous))
            .collect()
    }

    #[test]
    fn names_and_labels_are_templates_and_outer_mounts_come_first() {
        let mut task = task();
        task.spec.container.mounts = vec![
            volume_mount("in", "/data/in"),
            volume_mount("data-{{.Task.Slot}}", "/data"),
        ];
        let mounts = mounts(&task, &[], &node()).unwrap();
        assert_eq!(
            names(&mounts),
            [("data-3", "/data", false), ("in", "/data/in", false)]
        );
        let MountSource::Volume(first) = &mounts[0].source else {
            panic!("a volume")
        };
        assert_eq!(
            (&*first.labels["slot"], &*first.options["device"]),
            ("3", "/3")
        );
    }

    #[test]
    fn volumes_of_the_image_are_anonymous_unless_something_is_mounted_there() {
        let mut task = task();
        task.spec.container.mounts = vec![volume_mount("own", "/data/"), volume_mount("", "/x")];
        let image = ["/data".to_owned(), "/log/".to_owned()];
        let first = mounts(&task, &image, &node()).unwrap();
        let seen = names(&first);
        assert_eq!(seen.len(), 3);
        assert!(seen.iter().any(|(name, target, anonymous)| {
            name.len() == 64 && *target == "/log" && *anonymous
        }));
        assert_eq!(
            first,
            mounts(&task, &image, &node()).unwrap(),
            "always the same"
        );
        let other = Task {
            id: TaskId::from_random([1; 17]),
            ..task.clone()
        };
        assert_ne!(
            first,
            mounts(&other, &image, &node()).unwrap(),
            "of one task only"
        );
    }
}
