//! Reads a path of the project, and uploads it as an archive.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs::{self, Metadata},
    io::{self, BufReader, Write as _},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use shoal_compose::Loaded;
use shoal_image_name::digest::{Digest, HashingWriter};
use shoal_types::{
    project_files::{FileTime, SINGLE_FILE},
    selection::Attributes,
};
use tar::{EntryType, Header};

use super::guess::Local;
use crate::{
    model::sources::{self, Sources},
    platform,
    text::{human, printable::one_line},
    translate::{ignored, migrated::Fingerprint},
};

/// Files that exist only so that version control keeps their directory.
const PLACEHOLDERS: [&str; 7] = [
    ".DS_Store",
    ".empty",
    ".gitignore",
    ".gitkeep",
    ".keep",
    ".placeholder",
    "README.md",
];
/// The number of entries that a guess is based on.
const SURVEYED_ENTRIES: usize = 1000;
const SAMPLED_FILES: usize = 100;
/// A fingerprint is stored in a label, so more names than this share one digest.
const MAX_NAMES: usize = 200;
const MAX_ENTRIES: usize = 200_000;

/// Looks at the entries nearest to `path`. [`Content::read`] reports the errors.
pub(crate) fn survey(path: &Path) -> Local {
    match fs::metadata(path) {
        Err(_) => return Local::Missing,
        Ok(found) if !found.is_dir() => {
            return Local::File {
                is_empty: found.len() == 0,
            };
        }
        Ok(_) => {}
    }

    let (mut files, mut remaining) = (Vec::new(), SURVEYED_ENTRIES);
    let mut pending = VecDeque::from([String::new()]);
    while let Some(prefix) = pending.pop_front() {
        let entries = fs::read_dir(path.join(&prefix))
            .into_iter()
            .flatten()
            .flatten();
        for entry in entries.take(remaining) {
            remaining -= 1;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push_back(format!("{prefix}{name}/"));
            } else if !PLACEHOLDERS.contains(&name.as_str()) {
                files.push(format!("{prefix}{name}"));
            }
        }
    }
    Local::Directory(files)
}

/// Returns `None` if `path` is unreadable, or too large to ship without a setting.
pub fn fingerprint(path: &Path) -> Option<Fingerprint> {
    let options = Options {
        is_data: false,
        is_sent_once: false,
        keeps_attributes: false,
        max_bytes: DEFAULT_MAX_BYTES,
        excluded: &[],
        owner: (0, 0),
        attributes: &BTreeMap::new(),
    };
    fingerprint_of(&Content::read(path, &options).ok()?)
}

fn fingerprint_of(content: &Content) -> Option<Fingerprint> {
    let (mut out, mut changed) = (HashingWriter::new(io::sink()), (0, 0));
    for Entry { source, name, .. } in &content.entries {
        let found = fs::symlink_metadata(source).ok()?;
        let info = platform::file_info(&found);
        changed = changed.max(info.changed);
        if found.is_symlink() {
            write!(
                out,
                "{}\0{}\0",
                name.display(),
                fs::read_link(source).ok()?.display()
            )
            .ok()?;
        } else if found.is_file() {
            write!(
                out,
                "{}\0{} {}\0",
                name.display(),
                info.mode & 0o100,
                found.len()
            )
            .ok()?;
            io::copy(&mut open(source).ok()?, &mut out).ok()?;
        }
    }

    let short = |text: &str| Digest::of(text.as_bytes()).hex()[..8].to_owned();
    let files = content
        .entries
        .iter()
        .filter(|entry| !entry.header.entry_type().is_dir());
    let mut names: Vec<_> = files
        .map(|entry| short(&entry.name.to_string_lossy()))
        .collect();
    if names.len() > MAX_NAMES {
        names = vec![short(&names.concat())];
    }
    let text = format!("{}:{}", names.join("."), out.finish().1.hex());
    Some(Fingerprint { text, changed })
}

pub(super) fn open(path: &Path) -> io::Result<BufReader<fs::File>> {
    Ok(BufReader::with_capacity(
        128 << 10,
        platform::open_regular_file(path)?,
    ))
}

/// Returns whether Git ignores `path`, or a sample of the files in it. The error is Git's, if a
/// `.gitignore` could apply.
pub(crate) fn is_ignored(path: &Path, local: &Local) -> Result<bool, String> {
    let (Some(root), Some(parent), true) =
        (ignored::git_root(path), path.parent(), local.has_content())
    else {
        return Ok(false);
    };
    let name = Path::new(".").join(path.file_name().unwrap_or_default());
    let sample = |below: &Path| match local {
        Local::Directory(files) => {
            let sampled = files.iter().take(SAMPLED_FILES);
            sampled.map(|file| below.join(file)).collect()
        }
        _ => vec![below.to_owned()],
    };

    // Git refuses a path that leads through a link or into a submodule, and needs a repository.
    let answer = ignores_all(parent, &sample(&name))
        .or_else(|_| ignores_all(parent, std::slice::from_ref(&name)))
        .or_else(|error| {
            if path != root {
                return Err(error);
            }
            ignores_all(path, &sample(Path::new(".")))
        });

    let mut directories = path.ancestors().take_while(|own| own.starts_with(root));
    if directories.any(|own| own.join(".gitignore").exists()) {
        return answer;
    }
    Ok(answer.unwrap_or(false))
}

fn ignores_all(directory: &Path, paths: &[PathBuf]) -> Result<bool, String> {
    let mut git = Command::new("git");
    git.args(["-c", "core.fsmonitor=false", "check-ignore", "--"])
        .args(paths);
    let output = git.current_dir(directory).stdin(Stdio::null()).output();
    let output = output.map_err(|error| format!("failed to run git: {error}"))?;

    // The exit status 1 means that no path is ignored.
    if matches!(output.status.code(), Some(0 | 1)) {
        return Ok(String::from_utf8_lossy(&output.stdout).lines().count() == paths.len());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    Err(one_line(errors.lines().next().unwrap_or_default()).into_owned())
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    #[error("is larger than {}", human::size(*.0, 3))]
    TooLarge(u64),
    #[error("has more than {MAX_ENTRIES} files")]
    TooMany,
    #[error("is neither a file nor a directory")]
    Special,
    #[error("cannot be read ({}: {})", .0.display(), .1)]
    Io(PathBuf, io::Error),
}

/// How a path is read.
pub(crate) struct Options<'a> {
    pub is_data: bool,
    /// The content is sent only once, so it need not be the same in each checkout.
    pub is_sent_once: bool,
    /// Extended attributes and hard links are kept, because the content fills a data volume.
    pub keeps_attributes: bool,
    pub max_bytes: u64,
    /// The paths below it that are mounted separately.
    pub excluded: &'a [&'a Path],
    /// The user and group that own the project's directory.
    pub owner: (u32, u32),
    pub attributes: &'a BTreeMap<PathBuf, Attributes>,
}

#[derive(Debug)]
pub(super) struct Entry {
    pub(super) source: PathBuf,
    pub(super) name: PathBuf,
    pub(super) header: Header,
    /// What the header cannot hold. Only data has it, like `inode`.
    pub(super) pax_records: Vec<u8>,
    pub(super) inode: Option<(u64, u64)>,
    time: FileTime,
}

/// The entries of an archive. A missing path has none.
#[derive(Debug, Default)]
pub(crate) struct Content {
    pub(super) entries: Vec<Entry>,
    files: usize,
    bytes: u64,
    listed_at: (i64, i64),
    /// The names of the sockets, pipes and devices, which are left out.
    omitted: Vec<PathBuf>,
    /// The time of each entry, if they are [sent beside the archive](Self::add_times).
    pub(crate) times: Vec<Option<FileTime>>,
}

impl Content {
    /// Lists the files. As in a bind mount, only `path` itself is followed if it is a link.
    pub(crate) fn read(path: &Path, options: &Options<'_>) -> std::result::Result<Self, ReadError> {
        let mut content = Self {
            listed_at: sources::now(),
            ..Self::default()
        };
        let top = match fs::canonicalize(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(content),
            top => top.map_err(|error| ReadError::Io(path.to_owned(), error))?,
        };
        let name = if top.is_dir() { "." } else { SINGLE_FILE };

        let mut pending = vec![(top, PathBuf::from(name))];
        while let Some((source, name)) = pending.pop() {
            let failed = |error| ReadError::Io(source.clone(), error);
            let metadata = fs::symlink_metadata(&source).map_err(failed)?;
            let Some(header) = header(&source, &metadata, options) else {
                content.omitted.push(name);
                continue;
            };
            if metadata.is_dir() {
                for child in fs::read_dir(&source).map_err(failed)?.take(MAX_ENTRIES) {
                    let child = child.map_err(failed)?.file_name();
                    let is_excluded = options.excluded.contains(&&*path.join(&name).join(&child));
                    if !is_excluded && (options.is_data || child != ".git") {
                        pending.push((source.join(&child), name.join(&child)));
                    }
                }
            } else if metadata.is_file() {
                platform::open_regular_file(&source).map_err(failed)?;
                content.files += 1;
                content.bytes += metadata.len();
            }
            let (pax_records, inode) = if options.keeps_attributes {
                let records = platform::pax_records(&source, &metadata, options.is_sent_once)
                    .map_err(failed)?;
                (records, platform::shared_inode(&metadata))
            } else {
                Default::default()
            };
            content.entries.push(Entry {
                source,
                name,
                header,
                pax_records,
                inode,
                time: file_time(&metadata),
            });

            if content.bytes > options.max_bytes {
                return Err(ReadError::TooLarge(options.max_bytes));
            }
            if content.entries.len() + pending.len() > MAX_ENTRIES {
                return Err(ReadError::TooMany);
            }
        }

        if content.is_missing() {
            return Err(ReadError::Special);
        }
        content.entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(content)
    }

    /// Sends the times and holes too, except those of the files that Git tracks. Theirs only
    /// tell when they were checked out.
    pub(crate) fn add_times(&mut self) {
        let Some(top) = self.entries.first().map(|top| &top.source) else {
            return;
        };
        let parent = top.parent().filter(|_| !top.is_dir()).unwrap_or(top);
        let mut listed = String::new();
        if ignored::git_root(parent).is_some() {
            let args = ["--literal-pathspecs", "ls-files", "-z", "--"];
            listed = ignored::git(parent, &[&args[..], &[&top.to_string_lossy()]].concat());
        }

        let files: Vec<PathBuf> = listed
            .split_terminator('\0')
            .map(|name| parent.join(name))
            .collect();
        let tracked: BTreeSet<&Path> = files.iter().flat_map(|file| file.ancestors()).collect();
        let time = |entry: &Entry| (!tracked.contains(&*entry.source)).then_some(entry.time);
        self.times = self.entries.iter().map(time).collect();
    }

    /// Describes what a volume that is filled or updated from `path` lacks.
    pub(crate) fn losses(&self, path: &str, is_update: bool) -> Vec<String> {
        let mut losses = Vec::new();
        if let Some(first) = self.omitted.iter().min() {
            let (count, first) = (self.omitted.len(), first.strip_prefix(".").unwrap_or(first));
            losses.push(format!(
                "Leave out the sockets, pipes and devices in {path} ({count}, such as {})",
                one_line(&first.to_string_lossy())
            ));
        }
        let has_more = |entry: &Entry| entry.inode.is_some() || !entry.pax_records.is_empty();
        if is_update && self.entries.iter().any(has_more) {
            losses.push(format!(
                "Send the changed files of {path} without their hard links, and keep the extended attributes of the others"
            ));
        }
        if !is_update && self.times.contains(&None) {
            losses.push(format!(
                "Give the files of {path} that Git tracks the time of this deployment, and no holes"
            ));
        }
        losses
    }

    /// Returns a file or link that was written or removed after it was listed.
    pub(crate) fn changed_file(&self) -> Option<&Path> {
        let is_changed = |entry: &&Entry| {
            let found = fs::symlink_metadata(&entry.source);
            !entry.header.entry_type().is_dir()
                && !found.is_ok_and(|found| file_time(&found) == entry.time)
        };
        Some(&self.entries.iter().find(is_changed)?.source)
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns a text such as `2 files, 1.5kB`.
    pub(crate) fn size(&self) -> String {
        let noun = if self.files == 1 { "file" } else { "files" };
        format!("{} {noun}, {}", self.files, human::size(self.bytes, 3))
    }

    pub(crate) fn sources(&self) -> Sources {
        let path = self
            .entries
            .first()
            .map(|top| top.source.clone())
            .unwrap_or_default();
        let found = fingerprint_of(self).filter(|found| found.changed <= self.listed_at);
        Sources {
            digest: found.map(|found| Digest::of(found.text.as_bytes()).hex().to_owned()),
            ignored: ignored::list(&path, &[], |name| {
                let name = Path::new(".").join(name);
                self.entries
                    .binary_search_by(|entry| entry.name.cmp(&name))
                    .is_ok()
            }),
            path,
        }
    }
}

fn file_time(metadata: &Metadata) -> FileTime {
    let (seconds, nanos) = platform::file_info(metadata).modified;
    let modified = (seconds, u32::try_from(nanos).unwrap_or_default());
    FileTime(modified, platform::has_holes(metadata))
}

/// Returns `None` for a socket, pipe or device.
///
/// Another checkout of the same shipped files should replace no task. So they have no times, and
/// the project's owner becomes root unless access to the file depends on its owner.
fn header(path: &Path, metadata: &Metadata, options: &Options<'_>) -> Option<Header> {
    let (kind, size) = match metadata.file_type() {
        kind if kind.is_dir() => (EntryType::Directory, 0),
        kind if kind.is_symlink() => (EntryType::Symlink, 0),
        kind if kind.is_file() => (EntryType::Regular, metadata.len()),
        _ => return None,
    };
    let info = platform::file_info(metadata);
    let stored = options.attributes.get(path).copied();
    let Attributes {
        mode,
        owner: (user, group),
    } = stored.unwrap_or_else(|| attributes(metadata, options.owner, options.is_data));

    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(size);
    header.set_mode(mode);
    header.set_uid(user.into());
    header.set_gid(group.into());
    if options.is_sent_once {
        header.set_mtime(info.modified.0.try_into().unwrap_or_default());
    }
    Some(header)
}

/// The size limits of a path without and with a setting.
pub(crate) const DEFAULT_MAX_BYTES: u64 = 100_000_000;

/// Returns the mode and owner with which a file is deployed, if `project` owns the project's directory.
pub(crate) fn attributes(metadata: &Metadata, project: (u32, u32), is_data: bool) -> Attributes {
    let (mode, owner) = (
        platform::file_info(metadata).mode & 0o7777,
        platform::file_owner(metadata),
    );
    let is_private = !is_data && mode & 0o004 == 0;
    Attributes {
        mode,
        owner: if is_private || owner != project {
            owner
        } else {
            (0, 0)
        },
    }
}

/// Returns the owner of the project's directory. In a checkout, stored paths have another one.
pub(crate) fn project_owner(loaded: &Loaded) -> (u32, u32) {
    let mut directories = loaded.directory.ancestors();
    let found = directories
        .find(|path| !loaded.attributes.contains_key(*path))
        .and_then(|path| path.metadata().ok());
    found.map_or((0, 0), |found| platform::file_owner(&found))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn git_decides_about_links_nested_repositories_and_the_root() {
        let root = tempfile::tempdir().unwrap();
        let script = "git init -q; git init -q nested; mkdir kept; ln -s kept linked
            touch kept/a nested/a; printf 'linked\\nnested/*\\n' >.gitignore";
        let mut shell = Command::new("sh");
        shell.args(["-ec", script]).current_dir(&root);
        assert!(shell.status().unwrap().success());

        for (name, expected) in [
            ("kept", false),
            ("linked", true),
            ("nested", true),
            ("", false),
        ] {
            let path = path_clean::clean(root.path().join(name));
            assert_eq!(is_ignored(&path, &survey(&path)), Ok(expected), "{name}");
        }
    }
}
