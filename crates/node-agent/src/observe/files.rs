//! Finds the data directories among the paths that a program has open.

use std::{
    collections::BTreeSet,
    fs,
    os::{fd::AsRawFd as _, unix::fs::MetadataExt as _},
    path::{Path, PathBuf},
};

use nix::errno::Errno;
use shoal_engine::{
    blueprint::{MountPoint, MountSource},
    volumes::{Volumes, is_replaced},
};
use shoal_types::{
    behavior::{Behavior, Content, FileId, MountUse, Probe, is_disposable},
    host_path,
    object::Task,
    project_files::PATH_LABEL,
    spec::MountKind,
};

use super::{processes::Program, stores::is_store};
use crate::task::first_start;

/// The most mounts of a task, and the most paths of each list, that are remembered.
const MAX_MOUNTS: usize = 32;
const MAX_PATHS: usize = 8;
const MAX_PATH_LENGTH: usize = 200;

/// The most entries of a directory, and the most subdirectories of a mount, that are read.
const MAX_ENTRIES: usize = 1000;
const MAX_SUBDIRECTORIES: usize = 32;

/// Sets the mounts and the other files of `behavior`. Blocks.
pub(super) fn describe(
    behavior: &mut Behavior,
    task: &Task,
    mounts: &[MountPoint],
    volumes: &Volumes,
    program: Option<&Program>,
    probe: &Probe,
) {
    // Outer mounts come first.
    let owner = |path: &Path| mounts.iter().rfind(|mount| path.starts_with(&mount.target));
    let lasting = mounts
        .iter()
        .filter_map(|mount| Some((mount, source(task, mount)?)));

    let stores: BTreeSet<PathBuf> = program
        .iter()
        .flat_map(|program| program.files.iter().filter(|path| is_store(program, path)))
        .cloned()
        .collect();

    for (mount, source) in lasting.take(MAX_MOUNTS) {
        let mut usage = MountUse {
            source,
            initializer: first_start::initializer(volumes, mount, task, behavior),
            ..MountUse::default()
        };
        if let Some(program) = program {
            let [directories, files] = [&program.directories, &stores].map(|paths| {
                let own = paths.iter().filter(|path| owner(path) == Some(mount));
                own.filter_map(|path| path.strip_prefix(&mount.target).ok()?.to_str())
                    .collect::<Vec<_>>()
            });
            (usage.directories, usage.files) = topmost(&directories, &files);
            inspect(&mut usage, mount, program, probe);
            usage.mounted = identify(task, mount, program);
        }

        let target: PathBuf = mount.target.components().collect();
        behavior
            .mounts
            .insert(target.to_string_lossy().into_owned(), usage);
    }

    let files = program.iter().flat_map(|program| &program.files);
    let others = files.filter(|path| owner(path).is_none_or(|mount| source(task, mount).is_none()));
    let may_be_data =
        |path: &Path| !is_disposable(path.to_string_lossy().trim_start_matches("/tmp/"));
    behavior.has_local_data = program.map(|_| others.clone().any(|path| may_be_data(path)));

    let others = others
        .filter(|path| stores.contains(*path))
        .filter_map(|path| path.to_str())
        .filter(|path| is_stable(path.trim_start_matches("/tmp/")));
    behavior.other_files = others.take(MAX_PATHS).map(str::to_owned).collect();
}

/// Names the data of a mount as the spec does, so that all replicas agree. Returns `None` unless it
/// may hold an application's data.
fn source(task: &Task, mount: &MountPoint) -> Option<String> {
    let declared = task
        .spec
        .container
        .mounts
        .iter()
        .find(|own| own.target == mount.target);
    let path = match (declared.map(|own| &own.kind), &mount.source) {
        (Some(MountKind::Bind(bind)), MountSource::Bind(used))
            if host_path::is_data(&used.source) =>
        {
            bind.source.clone()
        }
        (_, MountSource::Volume(used))
            if used.options.get("type").is_some_and(|kind| kind == "tmpfs") =>
        {
            return None;
        }
        (
            Some(
                MountKind::Volume { name, subpath, .. }
                | MountKind::PluginVolume { name, subpath, .. },
            ),
            _,
        ) if !name.is_empty() => Path::new(name).join(subpath),
        (_, MountSource::Volume(used)) if !used.labels.contains_key(PATH_LABEL) => PathBuf::new(),
        _ => return None,
    };
    Some(path.to_str()?.trim_end_matches('/').to_owned())
}

/// Names with a date, a counter or a random part belong to files that rotate.
fn is_stable(path: &str) -> bool {
    let rotates = |name: &str| name.bytes().filter(u8::is_ascii_digit).count() >= 4;
    path.len() <= MAX_PATH_LENGTH && !is_disposable(path) && !path.split('/').any(rotates)
}

/// Returns the data directories, and the files directly in them. Deeper files come and go with the
/// program's work, as PostgreSQL's tables do.
fn topmost(working: &[&str], files: &[&str]) -> (BTreeSet<String>, BTreeSet<String>) {
    fn parent(file: &str) -> &str {
        file.rsplit_once('/').map_or("", |(parent, _)| parent)
    }

    let files = files.iter().copied().filter(|file| is_stable(file));
    let working = working
        .iter()
        .copied()
        .filter(|directory| is_stable(directory));
    let all: BTreeSet<&str> = working.chain(files.clone().map(parent)).collect();
    let is_nested = |own: &str| {
        all.iter()
            .any(|other| *other != own && Path::new(own).starts_with(other))
    };

    let top: BTreeSet<String> = all
        .iter()
        .filter(|own| !is_nested(own))
        .take(MAX_PATHS)
        .map(|own| (*own).to_owned())
        .collect();
    let direct = files
        .filter(|file| top.contains(parent(file)))
        .take(MAX_PATHS)
        .map(str::to_owned)
        .collect();
    (top, direct)
}

fn inspect(usage: &mut MountUse, mount: &MountPoint, program: &Program, probe: &Probe) {
    let directory = mount
        .target
        .join(usage.directories.first().map_or("", String::as_str));
    let metadata = program
        .open(&directory)
        .ok()
        .and_then(|file| file.metadata().ok());
    usage.is_writable = !mount.read_only
        && (!usage.files.is_empty()
            || metadata.is_some_and(|own| own.is_dir() && program.may_write(&own)));

    let replaced = find_original(mount, program);
    let Some(mut entries) = list(program, &mount.target) else {
        // A mounted file keeps its content even if it was deleted.
        usage.content = replaced.map(|own| Content {
            is_replaced: true,
            is_unlinked: own.nlink() == 0,
            ..Content::default()
        });
        return;
    };
    let subdirectories: BTreeSet<String> = entries
        .iter()
        .filter(|(_, is_directory)| *is_directory)
        .map(|(name, _)| name.clone())
        .collect();
    let is_listed = entries.len() < MAX_ENTRIES
        && subdirectories.len() <= MAX_SUBDIRECTORIES
        && !usage.source.starts_with('/');
    for name in subdirectories.iter().take(MAX_SUBDIRECTORIES) {
        entries.extend(list(program, &mount.target.join(name)).unwrap_or_default());
    }

    let remembered = probe.files.get(&usage.source).into_iter().flatten();
    let is_removed =
        |file: &&String| matches!(program.open(&mount.target.join(file)), Err(Errno::ENOENT));
    usage.content = Some(Content {
        is_replaced: replaced.is_some(),
        is_deleted: replaced.is_some_and(|own| own.nlink() == 0),
        is_unlinked: false,
        removed: remembered.filter(is_removed).cloned().collect(),
        has_database: entries
            .iter()
            .any(|(name, _)| matches!(name.rsplit('.').next(), Some("db" | "sqlite" | "sqlite3"))),
        subdirectories: is_listed.then_some(subdirectories),
    });
}

/// Returns the metadata of the mounted directory or file, if it is no longer at its host path.
fn find_original(mount: &MountPoint, program: &Program) -> Option<fs::Metadata> {
    let path = mount.mounted_host_path().filter(|_| !mount.read_only)?;
    let mounted = program.open(&mount.target).ok()?.metadata().ok()?;
    is_replaced(&path, &mounted).then_some(mounted)
}

/// Identifies the directory or file that the task has mounted from a host path.
fn identify(task: &Task, mount: &MountPoint, program: &Program) -> Option<FileId> {
    mount.mounted_host_path()?;
    let mounted = program.open(&mount.target).ok()?.metadata().ok()?;
    Some(FileId {
        node: task.node?,
        inode: mounted.ino(),
        created_at: mounted.created().ok(),
    })
}

/// Returns the names in a directory of the container, each with whether it is a directory.
fn list(program: &Program, path: &Path) -> Option<Vec<(String, bool)>> {
    let directory = program.open(path).ok()?;
    let entries = fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd())).ok()?;
    let entries = entries.flatten().take(MAX_ENTRIES);
    Some(
        entries
            .map(|entry| {
                (
                    entry.file_name().to_string_lossy().into_owned(),
                    entry.file_type().is_ok_and(|kind| kind.is_dir()),
                )
            })
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_come_and_go_do_not_change_the_data_directory() {
        assert_eq!(
            topmost(&["pg"], &["pg/base/5/1259", "pg/global/pg_control"]),
            topmost(&["pg"], &[])
        );

        let (directories, files) = topmost(
            &[],
            &["app.log", "2027-01-01/a.jpg", "db/app.db", "db/000012.wal"],
        );
        assert!(directories.iter().eq(["db"]) && files.iter().eq(["db/app.db"]));
    }
}
