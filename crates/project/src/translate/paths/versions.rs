//! Identifies the version of the configuration and code that a single node mounts in place. Most
//! programs read such files only when they start, so a deployment restarts them after an edit.

use std::{
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use shoal_image_name::digest::HashingWriter;
use shoal_types::{behavior::is_disposable, host_path::data_paths, selection::PathVersion};

use super::{
    decide::Kind,
    earlier::Earlier,
    guess::{Guess, Local, is_source_file},
    source::Source,
};
use crate::{model::sources, platform};

/// The number of bytes that are read of each file.
const MAX_BYTES: u64 = 1 << 20;
/// Databases run these scripts only on empty data.
const INITIAL_SCRIPTS: &str = "/docker-entrypoint-initdb.d";

/// Returns `None` if an edit of the path needs no restart.
pub(super) fn of(source: &Source, kind: &Kind, earlier: &Earlier) -> Option<PathVersion> {
    let top = PathBuf::from(&source.absolute);
    let is_in_place = earlier.local_node.is_some()
        && matches!(kind, Kind::Bind(node) if node.path == source.absolute);
    let is_data = source.guess() != Some(Guess::Files)
        || earlier
            .services
            .iter()
            .any(|spec| data_paths(&spec.labels).contains(&top));
    let is_initial = source
        .uses
        .iter()
        .all(|used| used.target.starts_with(INITIAL_SCRIPTS));
    // The project's own directory also has the Compose file, which concerns other services.
    if !is_in_place
        || is_data
        || is_initial
        || source.setting.is_some()
        || source.suffix().is_empty()
    {
        return None;
    }

    let (mut out, mut changed_at) = (HashingWriter::new(io::sink()), (0, 0));
    if let Local::Directory(names) = &source.local {
        // A task keeps its directory when a build replaces it, even by one with the same files.
        write!(out, "{:?}", fs::metadata(&top).ok()?.created().ok()).ok()?;

        // Other files in a writable directory may be the service's own.
        let mut names: Vec<_> = names
            .iter()
            .filter(|name| {
                !name.starts_with(".git/")
                    && (!source.is_writable() || (is_source_file(name) && !is_disposable(name)))
            })
            .collect();
        names.sort();
        for name in names {
            write!(out, "{name}\0").ok()?;
            changed_at = changed_at.max(add_file(&top.join(name), &mut out).unwrap_or_default());
        }
    } else {
        changed_at = add_file(&top, &mut out).ok()?;
    }

    Some(PathVersion {
        digest: out.finish().1.hex()[..12].to_owned(),
        changed_at: sources::nanoseconds(changed_at),
        deployed_at: None,
    })
}

/// Writes the length and the start of a file, and returns the time of its last change.
fn add_file(path: &Path, out: &mut impl Write) -> io::Result<(i64, i64)> {
    let file = platform::open_regular_file(&path.canonicalize()?)?;
    let metadata = file.metadata()?;
    write!(out, "{}\0", metadata.len())?;
    io::copy(&mut file.take(MAX_BYTES), out)?;
    Ok(platform::file_info(&metadata).changed)
}
