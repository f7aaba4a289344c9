//! Directories of the user, as a build is lent them.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    ffi::OsStr,
    fs::{self, File, Metadata},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, Read},
    os::unix::{
        ffi::{OsStrExt, OsStringExt},
        fs::{MetadataExt, OpenOptionsExt},
    },
    path::{Path, PathBuf},
};

use shoal_api_types::{
    buildkit::{directory::Directory, messages::Stat},
    client::Selection,
};
use shoal_build::pattern::{Ignored, Pattern};

use crate::{error::CliError, input_files, opts::list::lower_os};

/// Links that are followed for one path, as in path_resolution(7).
const LINKS_MAX: usize = 40;
/// Seconds of the coarsest clock that a filesystem has, that of FAT.
const SETTLED: i64 = 2;

/// Files in memory, by their names.
#[derive(Debug, Clone, Default)]
pub(super) struct Texts(pub(super) BTreeMap<String, Vec<u8>>);

impl Texts {
    /// Adds the file at `place`, if there is one.
    pub(super) fn read(&mut self, name: &str, place: &Path) -> Result<(), CliError> {
        match File::open(place).and_then(input_files::bounded) {
            Ok(text) => drop(self.0.insert(name.to_owned(), text)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(CliError::file(place.display().to_string())(error)),
        }
        Ok(())
    }
}

impl Directory for Texts {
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

/// The part of a directory that a build asks for. Its files belong to root there, whatever their owner here.
pub(super) struct Part {
    root: PathBuf,
    paths: Vec<String>,
    ignored: Ignored,
}

/// Paths without links in them, but for their last name.
#[derive(Default)]
struct Chosen {
    /// Each with all that is below it.
    whole: HashSet<Vec<u8>>,
    /// The directories around these.
    around: HashSet<Vec<u8>>,
}

struct Walk<'a> {
    part: &'a Part,
    chosen: Chosen,
    /// Ignored directories that are being read. They are listed after all if something in them is.
    held: Vec<Stat>,
    /// The first name of each file that has several.
    names: HashMap<(u64, u64), Vec<u8>>,
    each: &'a mut dyn FnMut(Stat) -> io::Result<()>,
}

impl Part {
    pub(super) fn new(root: PathBuf, selection: Selection) -> Result<Self, String> {
        let ignored = Ignored::of(selection.ignored.iter().map(String::as_str));
        Ok(Self {
            root,
            paths: selection.paths,
            ignored: ignored.map_err(|error| format!("error reading .dockerignore: {error}"))?,
        })
    }

    fn place(&self, path: &[u8]) -> PathBuf {
        self.root.join(OsStr::from_bytes(path))
    }

    fn failed(&self, path: &[u8]) -> impl FnOnce(io::Error) -> io::Error {
        move |error| {
            let place = self.place(path);
            io::Error::other(format!(
                "read {}: {}; if the build does not need it, name it in .dockerignore",
                place.display(),
                lower_os(&error)
            ))
        }
    }

    /// Where a path leads; the links on the way are added. As in a container, none leads out of the root.
    fn follow(&self, path: &[u8], chosen: &mut Chosen) -> Option<Vec<u8>> {
        let names = |path: &[u8]| -> Vec<Vec<u8>> {
            let names = path.rsplit(|byte| *byte == b'/');
            names.map(<[u8]>::to_vec).collect()
        };
        // The next name is the last.
        let (mut real, mut left, mut links) = (Vec::new(), names(path), 0);
        while let Some(name) = left.pop() {
            match &name[..] {
                b"" | b"." => {}
                b".." => real.truncate(above(&real).len()),
                name => {
                    chosen.around.insert(real.clone());
                    let next = join(&real, name);
                    let Ok(target) = fs::read_link(self.place(&next)) else {
                        real = next;
                        continue;
                    };
                    chosen.whole.insert(next);
                    links += 1;
                    if links > LINKS_MAX {
                        return None;
                    }
                    if target.is_absolute() {
                        real.clear();
                    }
                    left.extend(names(target.as_os_str().as_bytes()));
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
            let entries = fs::read_dir(self.place(&directory));
            for entry in entries.into_iter().flatten().flatten() {
                let name = entry.file_name();
                if pattern.matches(name.as_bytes()) {
                    self.choose(&join(&directory, name.as_bytes()), &mut chosen);
                }
            }
        }
        chosen
    }
}

impl Directory for Part {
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
        let mut options = File::options();
        options
            .read(true)
            .custom_flags(nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK);
        let file = options.open(self.place(path)).map_err(self.failed(path))?;
        Ok(Box::new(file))
    }
}

impl Walk<'_> {
    fn directory(&mut self, directory: &[u8], is_whole: bool) -> io::Result<()> {
        let part = self.part;
        let entries = fs::read_dir(part.place(directory)).and_then(|entries| {
            let named = entries.map(|entry| entry.map(|entry| (entry.file_name(), entry)));
            named.collect::<io::Result<Vec<_>>>()
        });
        let mut entries = entries.map_err(part.failed(directory))?;
        entries.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (name, entry) in entries {
            let path = join(directory, name.as_bytes());
            let is_whole = is_whole || self.chosen.whole.contains(&path);
            if !is_whole && !self.chosen.around.contains(&path) {
                continue;
            }
            let is_ignored = part.ignored.has(&path);
            if is_ignored && !part.ignored.may_keep_below(&path) {
                continue;
            }
            let metadata = match entry.metadata() {
                // An editor's or a compiler's file that has gone meanwhile.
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
            let target = fs::read_link(self.part.place(&stat.path));
            let target = target.map_err(self.part.failed(&stat.path))?;
            stat.link = target.into_os_string().into_vec();
        } else if !metadata.is_file() {
            // Devices, pipes and sockets mean nothing elsewhere.
            return Ok(());
        } else if metadata.nlink() > 1 {
            let first = self.names.entry((metadata.dev(), metadata.ino()));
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
    let seconds = metadata.mtime().saturating_mul(1_000_000_000);
    Stat {
        path,
        mode: Stat::mode_of(metadata.mode()),
        size: i64::try_from(metadata.len()).unwrap_or(i64::MAX),
        modified: seconds.saturating_add(metadata.mtime_nsec()),
        version: version(metadata, jiff::Timestamp::now().as_second()),
        ..Stat::default()
    }
}

/// Differs after every change, also one that keeps the size and the time of modification, as `cp -p` may. A file that has just
/// been changed may be changed again within the same tick of its filesystem's clock, and has a version that never comes again.
fn version(metadata: &Metadata, now: i64) -> u64 {
    if metadata.ctime() + SETTLED >= now {
        return rand::random::<u64>() | 1;
    }
    let mut hasher = DefaultHasher::new();
    (metadata.ino(), metadata.ctime(), metadata.ctime_nsec()).hash(&mut hasher);
    hasher.finish() | 1
}

fn join(directory: &[u8], name: &[u8]) -> Vec<u8> {
    match directory {
        b"" => name.to_vec(),
        directory => [directory, b"/", name].concat(),
    }
}

fn above(path: &[u8]) -> &[u8] {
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
        let part = Part::new(root.path().to_owned(), selection).unwrap();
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
