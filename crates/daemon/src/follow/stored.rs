//! Adds a project's stored files to its checkout.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt as _, chown},
    path::Path,
};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use shoal_process::TOOL_USER;
use shoal_types::{
    git::GitErrorKind,
    selection::StoredFile,
    unattended::{CHECKOUT, Job, USER},
};

use super::{Result, failed, scratch::create_directory};

/// Describes the added files in `job`. `ids` has the object ID of each path in the commit.
pub(super) fn add(
    checkout: &Path,
    stored: &BTreeMap<String, StoredFile>,
    ids: &BTreeMap<String, String>,
    job: &mut Job,
) -> Result<()> {
    let mut changed = Vec::new();
    for (name, file) in stored {
        let (path, id) = (
            checkout.join(name),
            ids.get(name).map_or("", String::as_str),
        );

        // This process is root, so it must not follow a link from the repository.
        if path
            .ancestors()
            .take_while(|part| *part != checkout)
            .any(Path::is_symlink)
        {
            continue;
        }

        if id == file.replaces {
            create(&path, file).map_err(failed("add a stored file"))?;
            job.stored.extend(
                file.content
                    .is_some()
                    .then(|| Path::new(CHECKOUT).join(name)),
            );
        } else if !file.replaces.is_empty() && !id.is_empty() {
            changed.push(name.as_str());
        }

        // A commit that makes a file executable takes precedence.
        if path
            .metadata()
            .is_ok_and(|found| found.permissions().mode() & !file.attributes.mode & 0o100 == 0)
        {
            job.attributes
                .insert(Path::new(CHECKOUT).join(name), file.attributes);
            // A build reads the mode from the disk, and the deployment must still be able to read the file.
            let mode = Permissions::from_mode(
                (file.attributes.mode & 0o1777) | if path.is_dir() { 0o500 } else { 0o400 },
            );
            chown(&path, Some(USER), None)
                .and_then(|()| fs::set_permissions(&path, mode))
                .map_err(failed("add a stored file"))?;
        }
    }

    if changed.is_empty() {
        return Ok(());
    }
    Err(GitErrorKind::Unsupported.error(format!("the commit changes encrypted files, which the cluster cannot decrypt. In an unlocked checkout of that commit, run: shoal project follow --store {} --yes\nFor a file that is plain now, use --unstore instead", changed.join(" --store "))))
}

fn create(path: &Path, file: &StoredFile) -> io::Result<()> {
    if !file.is_directory && file.content.is_none() {
        return Ok(());
    }

    let directories = path.ancestors().skip(usize::from(!file.is_directory));
    let missing: Vec<_> = directories.take_while(|part| !part.exists()).collect();
    for directory in missing.into_iter().rev() {
        create_directory(directory, TOOL_USER)?;
    }

    if let Some(content) = file.content.as_ref().filter(|_| !file.is_directory) {
        fs::write(
            path,
            BASE64_STANDARD
                .decode(&content.0)
                .map_err(io::Error::other)?,
        )?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
    }
    Ok(())
}
