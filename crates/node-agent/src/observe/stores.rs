//! Tells the files of a database from other files that a program has open.

use std::{
    fs::{self, File},
    io::Read as _,
    os::fd::AsRawFd as _,
    path::Path,
};

use super::processes::Program;

/// The extensions of databases that consist of one file, which the application chooses.
pub(super) const EMBEDDED: [&str; 7] = ["bolt", "db", "db3", "duckdb", "s3db", "sqlite", "sqlite3"];

/// The extensions that servers and libraries give to the other files of their storage.
const STORAGE: [&str; 14] = [
    "active", "aof", "bin", "dat", "data", "dets", "fdb", "ibd", "idx", "kv", "mdb", "rdb",
    "store", "wt",
];

/// With this many closed siblings, a database is one of a collection, such as one for each tenant.
const COLLECTION: usize = 4;
const MAX_ENTRIES: usize = 1000;

/// Returns whether the program is expected to open `path` again after a restart.
///
/// The access mode does not show that: Go and torrent clients also open each download for reading
/// and writing.
pub(super) fn is_store(program: &Program, path: &Path) -> bool {
    match extension(path) {
        Some(own) if EMBEDDED.contains(&own) => !is_in_collection(program, path),
        Some(own) => STORAGE.contains(&own) || has_sqlite_header(program, path),
        None => true,
    }
}

/// Returns the extension, without the suffix of SQLite's journals.
pub(super) fn extension(path: &Path) -> Option<&str> {
    path.extension()?.to_str()?.split('-').next()
}

fn is_in_collection(program: &Program, path: &Path) -> bool {
    let Some((parent, directory)) = path
        .parent()
        .and_then(|parent| Some((parent, program.open(parent).ok()?)))
    else {
        return false;
    };

    let entries = fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()));
    let entries = entries.into_iter().flatten().flatten().take(MAX_ENTRIES);
    let closed = entries
        .map(|entry| parent.join(entry.file_name()))
        .filter(|other| {
            other.extension().and_then(|own| own.to_str()) == extension(path)
                && !program.files.contains(other)
        });
    closed.count() >= COLLECTION
}

pub(super) fn has_sqlite_header(program: &Program, path: &Path) -> bool {
    let header = || {
        // Opening a pipe would block, so the type comes first.
        let handle = program.open(path).ok()?;
        handle.metadata().ok().filter(fs::Metadata::is_file)?;

        let mut bytes = [0; 16];
        let mut file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd())).ok()?;
        file.read_exact(&mut bytes).ok().map(|()| bytes)
    };
    header() == Some(*b"SQLite format 3\0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downloads_and_the_databases_of_tenants_are_not_expected_to_stay_open() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("tenants")).unwrap();
        for name in ["a", "b", "c", "d", "e"] {
            fs::write(root.path().join(format!("tenants/{name}.sqlite")), "").unwrap();
        }
        fs::write(root.path().join("notes.custom"), "SQLite format 3\0").unwrap();

        for (path, is_expected) in [
            ("/alpha.iso", false),
            ("/film.mkv.part", false),
            ("/tenants/a.sqlite", false),
            ("/tenants/a.sqlite-wal", false),
            ("/app.sqlite", true),
            ("/app.sqlite-wal", true),
            ("/ibdata1", true),
            ("/WiredTiger.wt", true),
            ("/notes.custom", true),
        ] {
            let program = Program::with_files(root.path(), &[path]);
            assert_eq!(is_store(&program, Path::new(path)), is_expected, "{path}");
        }
    }
}
