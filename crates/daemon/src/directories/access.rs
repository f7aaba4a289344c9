//! Keeps other local users out of the data root and the exec root.
//!
//! Volumes and layers may contain set-user-ID programs, so their parent directories must deny access. The daemon restricts each
//! of its own subdirectories, because the root itself may have to stay accessible: the default exec root holds the API socket.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use super::{
    error::DirectoryError,
    layout::{IN_DATA_ROOT, IN_EXEC_ROOT},
};

const PRIVATE: u32 = 0o700;
/// Lets everybody reach an entry by name, but not list the directory.
const SEARCHABLE: u32 = 0o711;

/// Corrects the permissions of the data root, the exec root and their entries. `public` lists the files that other users must
/// still be able to reach.
pub(crate) fn restrict(data: &Path, exec: &Path, public: &[PathBuf]) -> Result<(), DirectoryError> {
    let public: Vec<PathBuf> = public.iter().map(|path| resolved(path)).collect();
    let roots = [resolved(data), resolved(exec)];
    for (root, own) in roots.iter().zip([&IN_DATA_ROOT[..], &IN_EXEC_ROOT[..]]) {
        restrict_root(root, own, &public, &roots)
            .map_err(DirectoryError::io("restrict access to", root))?;
    }
    Ok(())
}

fn restrict_root(
    root: &Path,
    own: &[&str],
    public: &[PathBuf],
    roots: &[PathBuf],
) -> io::Result<()> {
    let mut is_shared = false;
    for entry in fs::read_dir(root)? {
        let entry = entry?;
        let (name, path) = (entry.file_name(), entry.path());
        if own.iter().any(|own| name == *own) {
            match change_mode(&path, |mode| mode & PRIVATE) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                result => result?,
            }
        } else {
            is_shared |= name != "lost+found" && !public.contains(&path) && !roots.contains(&path);
        }
    }
    let is_needed = public.iter().any(|path| path.starts_with(root));
    change_mode(root, |mode| root_mode(mode, is_shared, is_needed))
}

/// Returns the mode that a root directory should have. A root that also holds files of other programs keeps its mode.
fn root_mode(mode: u32, is_shared: bool, is_needed: bool) -> u32 {
    match (is_shared, is_needed) {
        (true, _) => mode,
        (false, true) if mode == PRIVATE => SEARCHABLE,
        (false, true) => mode & SEARCHABLE,
        (false, false) => PRIVATE,
    }
}

fn change_mode(path: &Path, change: impl FnOnce(u32) -> u32) -> io::Result<()> {
    let mode = fs::metadata(path)?.permissions().mode() & 0o7777;
    let wanted = change(mode);
    if wanted == mode {
        return Ok(());
    }
    fs::set_permissions(path, fs::Permissions::from_mode(wanted))
}

fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_roots_are_closed_but_the_socket_and_foreign_files_stay_reachable() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let mode = |name| fs::metadata(at(name)).unwrap().permissions().mode() & 0o7777;
        let set =
            |name, mode| fs::set_permissions(at(name), fs::Permissions::from_mode(mode)).unwrap();
        for name in ["data", "data/volumes", "run", "run/netns"] {
            fs::create_dir(at(name)).unwrap();
            set(name, 0o755);
        }
        for name in ["run/spool", "run/api.sock"] {
            fs::write(at(name), "").unwrap();
            set(name, 0o664);
        }
        let run = |public: &[PathBuf]| restrict(&at("data"), &at("run"), public).unwrap();
        run(&[at("run/api.sock")]);
        let names = [
            "data",
            "data/volumes",
            "run",
            "run/netns",
            "run/spool",
            "run/api.sock",
        ];
        assert_eq!(names.map(mode), [0o700, 0o700, 0o711, 0o700, 0o600, 0o664]);

        fs::remove_file(at("run/api.sock")).unwrap();
        run(&[]);
        assert_eq!(mode("run"), 0o700);

        fs::write(at("data/notes"), "").unwrap();
        set("data", 0o755);
        set("data/volumes", 0o711);
        run(&[]);
        assert_eq!(["data", "data/volumes"].map(mode), [0o755, 0o700]);
    }
}
