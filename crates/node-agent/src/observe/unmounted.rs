//! Finds the databases that a program keeps in its container instead of a volume.

use std::{
    collections::{BTreeSet, VecDeque},
    fs,
    path::{Path, PathBuf},
};

use shoal_types::behavior::is_disposable;

use super::{
    processes::Program,
    stores::{EMBEDDED, extension, has_sqlite_header},
};

/// The most entries of the writable layer that are read, and the most databases that are reported.
const MAX_ENTRIES: usize = 5000;
const MAX_DATABASES: usize = 8;
const MAX_PATH_LENGTH: usize = 200;

/// The files by which the data directories of PostgreSQL, MySQL and MongoDB are recognised.
const MARKERS: [&str; 3] = ["global/pg_control", "ibdata1", "WiredTiger.wt"];

/// The system and its libraries create the databases in these directories again.
const SYSTEM: [&str; 5] = [
    "/etc",
    "/run",
    "/usr/share/man",
    "/var/lib/dnf",
    "/var/lib/rpm",
];
const SYSTEM_NAMES: [&str; 3] = [".pki", "__pycache__", "node_modules"];

/// Returns the databases that `program` has written outside its mounts. `layer` is the container's
/// writable layer, if it has one. It also has the databases that are open only during a request.
pub(super) fn databases(
    program: &Program,
    layer: Option<&Path>,
    is_mounted: impl Fn(&Path) -> bool,
) -> BTreeSet<String> {
    let is_candidate = |path: &Path| !is_mounted(path) && !is_scratch(path);
    let listed = layer.map(|layer| files_in(layer, is_candidate));
    let open = program.files.iter().filter(|path| is_candidate(path));

    let found = open
        .chain(listed.iter().flatten())
        .filter_map(|path| database_of(program, path));
    let mut paths: BTreeSet<String> = found.filter(|path| path.len() <= MAX_PATH_LENGTH).collect();
    while paths.len() > MAX_DATABASES {
        paths.pop_last();
    }
    paths
}

fn is_scratch(path: &Path) -> bool {
    is_disposable(&path.to_string_lossy())
        || SYSTEM.iter().any(|top| path.starts_with(top))
        || path
            .iter()
            .any(|name| SYSTEM_NAMES.iter().any(|own| name == *own))
}

/// Returns the container's paths of the files in `layer`, the shallowest first. The container can
/// change the layer meanwhile, so the result is only a list of names to look up in the container.
fn files_in(layer: &Path, is_candidate: impl Fn(&Path) -> bool) -> Vec<PathBuf> {
    let (mut files, mut budget) = (Vec::new(), MAX_ENTRIES);
    let mut pending = VecDeque::from([PathBuf::new()]);
    while let Some(directory) = pending.pop_front().filter(|_| budget > 0) {
        let entries = fs::read_dir(layer.join(&directory)).into_iter().flatten();
        for entry in entries.flatten().take(budget) {
            budget -= 1;
            let inner = directory.join(entry.file_name());
            let path = Path::new("/").join(&inner);
            match entry.file_type() {
                _ if !is_candidate(&path) => {}
                Ok(kind) if kind.is_dir() => pending.push_back(inner),
                Ok(kind) if kind.is_file() => files.push(path),
                _ => {}
            }
        }
    }
    files
}

/// Returns the database that `path` is a written part of.
fn database_of(program: &Program, path: &Path) -> Option<String> {
    let text = path.to_str()?;
    if let Some(marker) = MARKERS.iter().find(|marker| path.ends_with(marker)) {
        let directory = text.strip_suffix(marker)?.trim_end_matches('/');
        return is_written(program, path).then(|| directory.to_owned());
    }

    // Until a checkpoint, SQLite writes only to its journal.
    let main = Path::new(text.strip_suffix("-wal").unwrap_or(text));
    let is_open = program.files.contains(main);
    let is_database = match extension(main) {
        // Many programs use this extension for the indexes that they generate at their start.
        Some("db") => is_open || has_sqlite_header(program, main),
        Some(own) if EMBEDDED.contains(&own) => main.extension()? == own,
        _ => is_open && has_sqlite_header(program, main),
    };
    (is_database && !text.ends_with("-shm") && is_written(program, path))
        .then(|| main.to_string_lossy().into_owned())
}

/// Opening an image's file for writing copies it into the layer, with its old modification time.
fn is_written(program: &Program, path: &Path) -> bool {
    let metadata = program
        .open(path)
        .ok()
        .and_then(|file| file.metadata().ok());
    metadata.is_some_and(|own| {
        own.is_file() && own.len() > 0 && own.modified().ok() >= own.created().ok()
    })
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn only_written_databases_outside_mounts_are_reported() {
        const SQLITE: &str = "SQLite format 3\0";
        let root = tempfile::tempdir().unwrap();
        for (path, content) in [
            ("app/db.sqlite3", SQLITE),
            ("app/shop.db", SQLITE),
            ("app/journaled.sqlite", ""),
            ("app/journaled.sqlite-wal", "rows"),
            ("app/journaled.sqlite-shm", "index"),
            ("app/store", SQLITE),
            ("pg/global/pg_control", "1"),
            // None of these counts.
            ("app/empty.sqlite", ""),
            ("app/aliases.db", "generated"),
            ("app/cache/pages.sqlite", SQLITE),
            ("app/image.sqlite", SQLITE),
            ("data/mounted.sqlite", SQLITE),
            ("root/.pki/nssdb/cert9.db", SQLITE),
        ] {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
        let copied_up = fs::File::open(root.path().join("app/image.sqlite")).unwrap();
        copied_up.set_modified(SystemTime::UNIX_EPOCH).unwrap();

        let program = Program::with_files(root.path(), &["/app/store", "/app/image.sqlite"]);
        let found = databases(&program, Some(root.path()), |path| {
            path.starts_with("/data")
        });

        let expected = [
            "/app/db.sqlite3",
            "/app/journaled.sqlite",
            "/app/shop.db",
            "/app/store",
            "/pg",
        ];
        assert_eq!(Vec::from_iter(found), expected);
    }
}
