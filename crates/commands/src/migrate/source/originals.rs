//! Tells the files that the user has put on the Docker host from those that may exist only there.

use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use crate::stack::compose::input_files;

/// The time and size of each file that Git tracks. The index is read directly, because `git` would
/// run the repository's programs as root.
struct Index(BTreeMap<PathBuf, (i64, u64)>);

impl Index {
    fn around(path: &Path) -> Self {
        let found = path.ancestors().find_map(|root| {
            let index = input_files::read_bytes(&root.join(".git/index")).ok()?;
            // Entries follow a header of 12 bytes, and are padded to multiples of 8.
            let entries = (12..index.len())
                .step_by(8)
                .filter_map(|at| entry(&index[at..]));
            Some(
                entries
                    .map(|(name, facts)| (root.join(name), facts))
                    .collect::<BTreeMap<_, _>>(),
            )
        });
        Self(found.unwrap_or_default())
    }

    fn has(&self, path: &Path, file: &Metadata) -> bool {
        self.0.get(path) == Some(&(file.mtime(), file.len()))
    }
}

/// An entry has the file's time at byte 8, its size at 36, and the length of its name at 60.
fn entry(bytes: &[u8]) -> Option<(&str, (i64, u64))> {
    let (head, rest) = bytes.split_at_checked(62)?;
    let number =
        |at: usize| u32::from_be_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
    let name = std::ffi::CStr::from_bytes_until_nul(rest)
        .ok()?
        .to_str()
        .ok()?;
    let length = usize::from(u16::from_be_bytes([head[60], head[61]]));
    (name.len() == length).then(|| (name, (i64::from(number(8)), u64::from(number(36)))))
}

/// Returns whether Git tracks the file as it is, so that every checkout has it.
pub(super) fn is_committed(path: &Path) -> bool {
    fs::metadata(path).is_ok_and(|file| Index::around(path).has(path, &file))
}

/// Returns the hash of the checked-out commit, if Git tracks files in `directory`.
pub(super) fn head(directory: &Path) -> Option<String> {
    let index = Index::around(directory);
    index.0.keys().find(|path| path.starts_with(directory))?;
    let git = directory
        .ancestors()
        .map(|root| root.join(".git"))
        .find(|git| git.exists())?;
    let read = |name: &str| {
        let bytes = input_files::read_bytes(&git.join(name)).ok()?;
        Some(String::from_utf8_lossy(&bytes).trim().to_owned())
    };

    let mut hash = read("HEAD")?;
    if let Some(name) = hash.strip_prefix("ref: ") {
        // The helper runs as root, so the reference must not name a file elsewhere.
        if !name.starts_with("refs/") || name.contains("..") {
            return None;
        }
        hash = read(name).or_else(|| {
            let packed = read("packed-refs")?;
            let found = packed
                .lines()
                .find_map(|line| line.strip_suffix(name)?.strip_suffix(' '));
            found.map(str::to_owned)
        })?;
    }

    let is_hash =
        matches!(hash.len(), 40 | 64) && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then_some(hash)
}

/// Returns the Unix time up to which all files below `top` are the user's: Git tracks them as they
/// are, or they were copied to the host together with the directory that contains `top`.
pub(super) fn until(top: &Path) -> io::Result<i64> {
    let index = Index::around(top);
    let copied = top
        .parent()
        .and_then(|parent| parent.metadata().ok()?.created().ok());

    let mut time = i64::MAX;
    visit(top, |path, file| {
        let delay = copied.and_then(|copied| file.modified().ok()?.duration_since(copied).ok());
        if delay.is_none_or(|delay| delay.as_secs() > 0) && !index.has(path, file) {
            time = time.min(file.mtime().saturating_sub(1));
        }
    })?;
    Ok(time)
}

/// Returns the Unix time of the last edit below `top`, or the maximum if Git proves an edit that
/// no other checkout has. Only the size proves that, because copying a checkout changes its times.
pub(super) fn last_edit(top: &Path) -> io::Result<i64> {
    let (index, mut time) = (Index::around(top), 0_i64);
    visit(top, |path, file| {
        let is_modified = index
            .0
            .get(path)
            .is_some_and(|(_, size)| *size != file.len());
        time = time.max(if is_modified { i64::MAX } else { file.mtime() });
    })?;
    Ok(time)
}

fn visit(top: &Path, mut each_file: impl FnMut(&Path, &Metadata)) -> io::Result<()> {
    let mut pending = vec![(top.to_owned(), fs::metadata(top)?)];
    while let Some((path, file)) = pending.pop() {
        if file.is_dir() {
            for child in fs::read_dir(&path)? {
                let child = child?;
                if child.file_name() != ".git" {
                    pending.push((child.path(), child.metadata()?));
                }
            }
        } else {
            each_file(&path, &file);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    fn write(path: &Path, time: SystemTime) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = fs::File::create(path).unwrap();
        file.set_len(1).unwrap();
        file.set_modified(time).unwrap();
    }

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    fn checkout(names: &[&str]) -> tempfile::TempDir {
        let (root, mut index) = (tempfile::tempdir().unwrap(), vec![0_u8; 12]);
        for name in names {
            write(&root.path().join(name), at(100));
            let mut bytes = vec![0_u8; 62];
            (bytes[11], bytes[39], bytes[61]) = (100, 1, u8::try_from(name.len()).unwrap());
            bytes.extend(name.bytes());
            bytes.resize((bytes.len() + 1).next_multiple_of(8), 0);
            index.extend(bytes);
        }
        fs::create_dir(root.path().join(".git")).unwrap();
        fs::write(root.path().join(".git/index"), index).unwrap();
        root
    }

    #[test]
    fn the_head_is_a_packed_branch_a_loose_one_or_detached() {
        let root = checkout(&["app/compose.yaml"]);
        let git = root.path().join(".git");
        fs::create_dir_all(git.join("refs/heads")).unwrap();
        fs::write(git.join("HEAD"), "ref: refs/heads/main\n").unwrap();
        assert_eq!(head(root.path()), None);

        for (file, digit, rest) in [
            ("packed-refs", "a", " refs/heads/main"),
            ("refs/heads/main", "b", ""),
            ("HEAD", "c", ""),
        ] {
            let hash = digit.repeat(40);
            fs::write(git.join(file), format!("{hash}{rest}\n")).unwrap();
            assert_eq!(head(&root.path().join("app")), Some(hash));
        }
        assert_eq!(head(&root.path().join("untracked")), None);
    }

    #[test]
    fn an_env_file_is_committed_only_if_tracked_and_unmodified() {
        let root = checkout(&[".env.example", "ops/web.env", "prod.env"]);
        write(&root.path().join(".env"), at(100));
        write(&root.path().join("prod.env"), at(101));

        let found =
            ["ops/web.env", ".env", "prod.env"].map(|name| is_committed(&root.path().join(name)));
        assert_eq!(found, [true, false, false]);
    }

    #[test]
    fn a_modified_or_untracked_file_is_protected_at_any_age() {
        let root = checkout(&["src/config.php", "src/index.php"]);
        let top = root.path().join("src");
        assert_eq!(until(&top).unwrap(), i64::MAX);

        write(&top.join("config.php"), at(200));
        assert_eq!(until(&top).unwrap(), 199);
        write(&top.join("plugins/unpacked.php"), at(50));
        assert_eq!(until(&top).unwrap(), 49);
    }

    #[test]
    fn without_git_only_the_first_copy_is_replaceable() {
        let root = tempfile::tempdir().unwrap();
        let top = root.path().join("src");
        // Some filesystems record no creation times.
        if let Ok(copied) = root.path().metadata().unwrap().created() {
            write(&top.join("a"), copied);
            write(&top.join("b"), copied + Duration::from_secs(2));
            let first = top.join("a").metadata().unwrap().mtime();
            assert_eq!(until(&top).unwrap(), first + 1);
        }
    }

    #[test]
    fn an_uncommitted_edit_is_newer_than_any_checkout() {
        let root = checkout(&["app.conf"]);
        let file = root.path().join("app.conf");
        write(&file, at(200));
        assert_eq!(last_edit(&file).unwrap(), 200);

        fs::write(&file, "fixed").unwrap();
        assert_eq!(last_edit(&file).unwrap(), i64::MAX);
    }
}
