//! Lists and reads the user's directories for a build.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    fs::{self, File, Metadata},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, Read},
    path::{Path, PathBuf},
};

use shoal_buildkit::{client::Selection, directory::Directory, messages::Stat};
use shoal_image_name::pattern::{Ignored, Pattern};
use shoal_project::platform::info::FileInfo;

use crate::{
    error::{CliError, lower_os},
    input_files, platform,
};

/// The most links that are followed for one path, as in path_resolution(7).
const LINKS_MAX: usize = 40;
/// The coarsest timestamp resolution of a filesystem (FAT), in seconds.
const TIMESTAMP_RESOLUTION: i64 = 2;

/// Files in memory, by name.
#[derive(Debug, Clone, Default)]
pub(super) struct MemoryFiles(pub(super) BTreeMap<String, Vec<u8>>);

impl MemoryFiles {
    /// Adds the file at `file_path`, if there is one.
    pub(super) fn read(&mut self, name: &str, file_path: &Path) -> Result<(), CliError> {
        match File::open(file_path).and_then(input_files::bounded) {
            Ok(text) => drop(self.0.insert(name.to_owned(), text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(CliError::path(file_path)(error)),
        }
        Ok(())
    }
}

impl Directory for MemoryFiles {
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()> {
        self.0.iter().try_for_each(|(name, text)| {
            each(Stat {
                path: name.clone().into(),
                mode: 0o644,
                size: i64::try_from(text.len()).unwrap_or(i64::MAX),
                ..Stat::default()
            })
        })
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        let text = self.0.get(&*String::from_utf8_lossy(path));
        Ok(Box::new(&text.ok_or(io::ErrorKind::NotFound)?[..]))
    }
}

/// The part of a directory that a build requests. All files are reported as owned by root.
pub(super) struct PartialDirectory {
    root: PathBuf,
    paths: Vec<String>,
    ignored: Ignored,
}

/// The selected paths, with links resolved except in the last component.
#[derive(Default)]
struct Chosen {
    /// Paths that are included with all their descendants.
    whole: HashSet<Vec<u8>>,
    /// Their parent directories.
    parents: HashSet<Vec<u8>>,
}

struct Walk<'a> {
    part: &'a PartialDirectory,
    chosen: Chosen,
    /// Ignored directories that are being read. They are listed only if one of their entries is.
    held: Vec<Stat>,
    /// The first path of each file with hard links, by device and inode.
    names: HashMap<(u64, u64), Vec<u8>>,
    each: &'a mut dyn FnMut(Stat) -> io::Result<()>,
}

impl PartialDirectory {
    pub(super) fn new(root: PathBuf, selection: Selection) -> io::Result<Self> {
        let ignored = Ignored::of(selection.ignored.iter().map(String::as_str));
        Ok(Self {
            root,
            paths: selection.paths,
            ignored: ignored.map_err(|error| {
                io::Error::other(format!("error reading .dockerignore: {error}"))
            })?,
        })
    }

    fn local_path(&self, path: &[u8]) -> PathBuf {
        self.root.join(platform::path_from_bytes(path))
    }

    fn failed(&self, path: &[u8]) -> impl FnOnce(io::Error) -> io::Error {
        move |error| {
            let file_path = self.local_path(path);
            io::Error::other(format!(
                "failed to read {}: {}; if the build does not need it, add it to .dockerignore",
                file_path.display(),
                lower_os(&error)
            ))
        }
    }

    /// Resolves a path and selects the links that it passes. As in a container, links cannot leave the root.
    fn follow(&self, path: &[u8], chosen: &mut Chosen) -> Option<Vec<u8>> {
        let names = |path: &[u8]| -> Vec<Vec<u8>> {
            let names = path.rsplit(|byte| *byte == b'/');
            names.map(<[u8]>::to_vec).collect()
        };
        // `left` is a stack: its last element is the next component.
        let (mut real, mut left, mut links) = (Vec::new(), names(path), 0);
        while let Some(name) = left.pop() {
            match &name[..] {
                b"" | b"." => {}
                b".." => real.truncate(parent(&real).len()),
                name => {
                    chosen.parents.insert(real.clone());
                    let next = join(&real, name);
                    let Ok(target) = fs::read_link(self.local_path(&next)) else {
                        real = next;
                        continue;
                    };
                    chosen.whole.insert(next);
                    links += 1;
                    if links > LINKS_MAX {
                        return None;
                    }
                    if target.has_root() {
                        real.clear();
                    }
                    left.extend(names(&platform::path_to_bytes(target)));
                }
            }
        }
        Some(real)
    }

    fn choose(&self, path: &[u8], chosen: &mut Chosen) {
        let real = self.follow(path, chosen);
        chosen.whole.extend(real);
    }

    fn chosen(&self) -> Chosen {
        let mut chosen = Chosen::default();
        if self.paths.is_empty() {
            chosen.whole.insert(Vec::new());
        }
        for path in &self.paths {
            let (directory, name) = path.rsplit_once('/').unwrap_or(("", path));
            let Some(pattern) = Pattern::of_path(name).ok().filter(Pattern::is_wild) else {
                self.choose(path.as_bytes(), &mut chosen);
                continue;
            };
            let Some(directory) = self.follow(directory.as_bytes(), &mut chosen) else {
                continue;
            };
            let entries = fs::read_dir(self.local_path(&directory));
            for entry in entries.into_iter().flatten().flatten() {
                let name = entry.file_name();
                if pattern.matches(name.as_encoded_bytes()) {
                    self.choose(&join(&directory, name.as_encoded_bytes()), &mut chosen);
                }
            }
        }
        chosen
    }
}

impl Directory for PartialDirectory {
    fn list(&self, each: &mut dyn FnMut(Stat) -> io::Result<()>) -> io::Result<()> {
        let chosen = self.chosen();
        let is_whole = chosen.whole.contains(&b""[..]);
        let mut walk = Walk {
            part: self,
            chosen,
            held: Vec::new(),
            names: HashMap::new(),
            each,
        };
        walk.directory(b"", is_whole)
    }

    fn open(&self, path: &[u8]) -> io::Result<Box<dyn Read + '_>> {
        // It may have become a link or a pipe since it was listed.
        let file = shoal_project::platform::open_regular_file(&self.local_path(path))
            .map_err(self.failed(path))?;
        Ok(Box::new(file))
    }
}

impl Walk<'_> {
    fn directory(&mut self, directory: &[u8], is_whole: bool) -> io::Result<()> {
        let part = self.part;
        let entries = fs::read_dir(part.local_path(directory)).and_then(|entries| {
            let named = entries.map(|entry| entry.map(|entry| (entry.file_name(), entry)));
            named.collect::<io::Result<Vec<_>>>()
        });
        let mut entries = entries.map_err(part.failed(directory))?;
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (name, entry) in entries {
            let path = join(directory, name.as_encoded_bytes());
            let is_whole = is_whole || self.chosen.whole.contains(&path);
            if !is_whole && !self.chosen.parents.contains(&path) {
                continue;
            }
            let is_ignored = part.ignored.has(&path);
            if is_ignored && !part.ignored.may_keep_below(&path) {
                continue;
            }
            let metadata = match entry.metadata() {
                // A temporary file that was removed after the directory was read.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                other => other.map_err(part.failed(&path))?,
            };
            if metadata.is_dir() {
                self.held.push(stat(path.clone(), &metadata));
                if !is_ignored {
                    self.release()?;
                }
                self.directory(&path, is_whole)?;
                self.held.pop();
            } else if !is_ignored {
                self.file(path, &metadata)?;
            }
        }
        Ok(())
    }

    fn file(&mut self, path: Vec<u8>, metadata: &Metadata) -> io::Result<()> {
        let mut stat = stat(path, metadata);
        if metadata.is_symlink() {
            let target = fs::read_link(self.part.local_path(&stat.path));
            let target = target.map_err(self.part.failed(&stat.path))?;
            stat.link = platform::path_to_bytes(target);
        } else if !metadata.is_file() {
            // Devices, pipes and sockets are skipped.
            return Ok(());
        } else if let Some(id) = platform::hard_link_id(metadata) {
            let first = self.names.entry(id);
            let first = first.or_insert_with(|| stat.path.clone());
            if *first != stat.path {
                stat.link.clone_from(first);
            }
        }
        self.release()?;
        (self.each)(stat)
    }

    fn release(&mut self) -> io::Result<()> {
        self.held.drain(..).try_for_each(&mut *self.each)
    }
}

fn stat(path: Vec<u8>, metadata: &Metadata) -> Stat {
    let info = shoal_project::platform::file_info(metadata);
    let (seconds, nanoseconds) = info.modified;
    Stat {
        path,
        mode: Stat::mode_of(info.mode),
        size: i64::try_from(metadata.len()).unwrap_or(i64::MAX),
        modified: seconds
            .saturating_mul(1_000_000_000)
            .saturating_add(nanoseconds),
        version: version(&info, jiff::Timestamp::now().as_second()),
        ..Stat::default()
    }
}

/// Returns a value that changes with every change, even one that preserves size and modification time, like `cp -p`. A recently
/// changed file could change again within the same timestamp, so it gets a random version.
fn version(info: &FileInfo, now: i64) -> u64 {
    if info.changed.0 + TIMESTAMP_RESOLUTION >= now {
        return rand::random::<u64>() | 1;
    }
    let mut hasher = DefaultHasher::new();
    (info.id, info.changed).hash(&mut hasher);
    hasher.finish() | 1
}

fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    match directory {
        b"" => name.to_vec(),
        directory => [directory, b"/", name].concat(),
    }
}

fn parent(path: &[u8]) -> &[u8] {
    let slash = path.iter().rposition(|byte| *byte == b'/');
    &path[..slash.unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// What is listed of a small project: paths, with `>` before what they link to.
    fn listed(paths: &[&str], ignored: &[&str]) -> String {
        let root = tempfile::tempdir().unwrap();
        let at = |path: &str| root.path().join(path);
        for path in [
            "a.json",
            "b.c",
            "b/c",
            "far/away",
            "far/other",
            "mod/x/keep",
            "mod/y/z",
        ] {
            fs::create_dir_all(at(path).parent().unwrap()).unwrap();
            fs::write(at(path), path).unwrap();
        }
        for (link, target) in [
            ("l.json", "/second"),
            ("second", "../../far/away"),
            ("round", "round"),
            ("way", "/far"),
        ] {
            symlink(target, at(link)).unwrap();
        }
        fs::hard_link(at("b.c"), at("same")).unwrap();
        let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        let selection = Selection {
            paths: owned(paths),
            ignored: owned(ignored),
        };
        let mut all = Vec::new();
        let part = PartialDirectory::new(root.path().to_owned(), selection).unwrap();
        part.list(&mut |stat| {
            let line = String::from_utf8([stat.path, stat.link].join(&b'>')).unwrap();
            all.push(line.trim_end_matches('>').to_owned());
            Ok(())
        })
        .unwrap();
        all.join(" ")
    }

    #[test]
    fn named_paths_come_with_what_their_links_lead_to() {
        assert_eq!(
            listed(&["*.json"], &[]),
            "a.json far far/away l.json>/second second>../../far/away"
        );
        assert_eq!(listed(&["way/other"], &[]), "far far/other way>/far");
        assert_eq!(listed(&["way/o*"], &[]), "far far/other way>/far");
        assert_eq!(listed(&["round", "none"], &[]), "round>round");
        assert_eq!(listed(&["b", "b.c", "same"], &[]), "b b/c b.c same>b.c");
    }

    #[test]
    fn an_ignored_directory_is_listed_only_around_what_is_taken_back() {
        assert_eq!(listed(&[], &["*", "!**/keep"]), "mod mod/x mod/x/keep");
        assert_eq!(listed(&["mod"], &["mod/x"]), "mod mod/y mod/y/z");
    }
}
