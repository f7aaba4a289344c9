//! Identifies the version of the configuration and code that a single node mounts in place. Most
//! programs read such files only when they start, so a deployment restarts them after an edit.

use std::{
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use shoal_image_name::digest::HashingWriter;
use shoal_types::host_path::data_paths;

use super::{
    decide::Kind,
    earlier::Earlier,
    guess::{Guess, Local, is_source_file},
    source::Source,
};
use crate::platform;

/// The number of bytes that are read of each file.
const MAX_BYTES: u64 = 1 << 20;
/// Databases run these scripts only on empty data.
const INITIAL_SCRIPTS: &str = "/docker-entrypoint-initdb.d";

/// Returns a digest, or `None` if an edit of the path needs no restart.
pub(super) fn of(source: &Source, kind: &Kind, earlier: &Earlier) -> Option<String> {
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

    let mut out = HashingWriter::new(io::sink());
    if let Local::Directory(names) = &source.local {
        // A task keeps its directory when a build replaces it, even by one with the same files.
        write!(out, "{:?}", fs::metadata(&top).ok()?.created().ok()).ok()?;

        // Other files in a writable directory may be the service's own.
        let mut names: Vec<_> = names
            .iter()
            .filter(|name| {
                !name.starts_with(".git/") && (!source.is_writable() || is_source_file(name))
            })
            .collect();
        names.sort();
        for name in names {
            let length = copy_start(&top.join(name), &mut out).unwrap_or_default();
            write!(out, "\0{name}\0{length}\0").ok()?;
        }
    } else {
        let length = copy_start(&top, &mut out).ok()?;
        write!(out, "\0{length}").ok()?;
    }
    Some(out.finish().1.hex()[..12].to_owned())
}

/// Returns the length of the whole file.
fn copy_start(path: &Path, out: &mut impl Write) -> io::Result<u64> {
    let file = platform::open_regular_file(&path.canonicalize()?)?;
    io::copy(&mut (&file).take(MAX_BYTES), out)?;
    Ok(file.metadata()?.len())
}
