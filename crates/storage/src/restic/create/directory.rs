//! Lists the keys of a repository in a directory, and stores its first files.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::Path,
};

use super::{DIRECTORIES, NewFile};

pub(super) fn keys(repository: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(repository.join("keys")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}

/// `marker` is in the target's directory, and shows that its file system is still mounted.
pub(super) fn store(marker: &Path, repository: &Path, files: &[NewFile]) -> io::Result<()> {
    marker.metadata()?;
    for name in DIRECTORIES {
        let path = repository.join(name);
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    }

    // restic fails on a partial key, so each file appears in one step.
    let unfinished = repository.join(format!(".new-{}", std::process::id()));
    for (name, content) in files {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&unfinished)?;
        file.write_all(content)?;
        file.sync_all()?;

        let path = repository.join(name);
        fs::rename(&unfinished, &path)?;
        let parents = path.ancestors().skip(1);
        for parent in parents.take_while(|parent| Some(*parent) != marker.ancestors().nth(2)) {
            // As in restic, a file system that cannot flush directories is no error.
            let _ = File::open(parent)?.sync_all();
        }
    }
    Ok(())
}
