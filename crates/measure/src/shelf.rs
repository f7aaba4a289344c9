//! A directory with one file for each period, whose age and size are bounded.
//!
//! A file is named `START-SPAN-REVISION`, and compressed with zstd. Its first line is a header,
//! and each further line has a project's name, a tab and the project's row in JSON. A reader
//! therefore parses only the projects that it wants.
//!
//! Old blocks are merged into coarse ones. A block *supersedes* those within its period that have
//! the same or an earlier revision. Each change first adds a file, and then deletes the ones that
//! it supersedes, so no crash or repeated copy counts anything twice.

use std::{
    collections::BTreeMap,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_fs::Durability;

/// The space that a small file takes on most file systems.
const PAGE: u64 = 4096;
/// Merging waits this much longer than [`Retention::fine_age`], because clocks differ.
const CLOCK_MARGIN: u64 = 600;

/// A sum over time, nodes or threads.
pub trait Sum: Default {
    fn absorb(&mut self, other: Self);
}

impl<K: Ord, V: Sum> Sum for BTreeMap<K, V> {
    fn absorb(&mut self, other: Self) {
        for (key, value) in other {
            self.entry(key).or_default().absorb(value);
        }
    }
}

/// How long measurements are kept, and in how much detail.
#[derive(Debug, Clone, Copy)]
pub struct Retention {
    /// The length of a new block.
    pub fine: u64,
    /// The age at which blocks are merged into ones of the length `coarse`.
    pub fine_age: u64,
    pub coarse: u64,
    pub age: u64,
    /// Above this size, the oldest blocks are deleted early.
    pub max_bytes: u64,
}

impl Retention {
    /// Returns the length of the blocks that have `time`.
    pub fn span(&self, time: u64, now: u64) -> u64 {
        if time + self.fine_age >= now {
            self.fine
        } else {
            self.coarse
        }
    }

    /// Returns the start of the block that has `time`, or of the oldest one that is kept.
    pub fn floor(&self, time: u64, now: u64) -> u64 {
        let time = time.max(now.saturating_sub(self.age));
        time - time % self.span(time, now)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Name {
    pub(crate) start: u64,
    pub(crate) span: u64,
    /// Grows with each block that a node writes.
    pub(crate) revision: u64,
}

impl Name {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('-').map(|number| number.parse().ok());
        let name = Self {
            start: numbers.next()??,
            span: numbers.next()??,
            revision: numbers.next()??,
        };
        numbers.next().is_none().then_some(name)
    }

    fn end(self) -> u64 {
        self.start.saturating_add(self.span)
    }

    fn supersedes(self, other: Self) -> bool {
        self != other
            && self.start <= other.start
            && other.end() <= self.end()
            && other.revision <= self.revision
    }

    fn first_at(start: u64) -> Self {
        Self {
            start,
            span: 0,
            revision: 0,
        }
    }
}

/// The content of a file.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Text(pub(crate) String);

impl Text {
    pub(crate) fn new<T: Serialize>(
        header: &impl Serialize,
        rows: &BTreeMap<String, T>,
    ) -> io::Result<Self> {
        let mut text = serde_json::to_string(header)?;
        // The name of a stack is a label, which may be any text.
        for (name, row) in rows.iter().filter(|(name, _)| !name.contains(['\t', '\n'])) {
            text.extend(["\n", name, "\t", &serde_json::to_string(row)?]);
        }
        Ok(Self(text))
    }

    pub(crate) fn header<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.0.split('\n').next()?).ok()
    }

    /// Returns the rows of all projects, or only that of `project`.
    pub(crate) fn rows<T: DeserializeOwned>(
        &self,
        project: Option<&str>,
    ) -> io::Result<BTreeMap<String, T>> {
        let lines = self.0.split('\n').skip(1);
        lines
            .filter_map(|line| line.split_once('\t'))
            .filter(|(name, _)| project.is_none_or(|wanted| wanted == *name))
            .map(|(name, row)| Ok((name.to_owned(), serde_json::from_str(row)?)))
            .collect()
    }
}

pub(crate) struct Shelf {
    directory: PathBuf,
    retention: Retention,
    /// The space that each file takes.
    files: BTreeMap<Name, u64>,
}

impl Shelf {
    /// Lists the directory, which need not exist.
    pub(crate) fn open(directory: &Path, retention: Retention) -> io::Result<Self> {
        let mut shelf = Self {
            directory: directory.to_owned(),
            retention,
            files: BTreeMap::new(),
        };
        for entry in entries(directory)? {
            match entry.file_name().to_str().and_then(Name::parse) {
                Some(name) => drop(shelf.files.insert(name, space(entry.metadata()?.len()))),
                // A write was interrupted.
                None => drop(fs::remove_file(entry.path())),
            }
        }
        for name in shelf.files.keys().copied().collect::<Vec<_>>() {
            shelf.remove_superseded(name);
        }
        Ok(shelf)
    }

    fn path(&self, name: Name) -> PathBuf {
        let name = format!("{}-{}-{}", name.start, name.span, name.revision);
        self.directory.join(name)
    }

    pub(crate) fn newest(&self) -> Option<Name> {
        self.files.keys().copied().max_by_key(|name| name.revision)
    }

    /// Returns the blocks that were written after `revision`, in that order.
    pub(crate) fn after(&self, revision: u64) -> Vec<Name> {
        let names = self.files.keys().copied();
        let mut names: Vec<_> = names.filter(|name| name.revision > revision).collect();
        names.sort_unstable_by_key(|name| name.revision);
        names
    }

    /// Returns the blocks that lie wholly within `period`.
    pub(crate) fn within(&self, period: Range<u64>) -> Vec<Name> {
        let names = self.files.range(Name::first_at(period.start)..);
        let names = names.map(|(name, _)| *name);
        names
            .take_while(|name| name.start < period.end)
            .filter(|name| name.end() <= period.end)
            .collect()
    }

    /// Returns the start of the oldest block, if earlier ones may have been deleted for their size.
    pub(crate) fn cut_at(&self) -> Option<u64> {
        let is_full = self.bytes() > self.retention.max_bytes / 10 * 9;
        Some(self.files.first_key_value()?.0.start).filter(|_| is_full)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.files.values().sum()
    }

    pub(crate) fn read(&self, name: Name) -> io::Result<Text> {
        let bytes = zstd::decode_all(&fs::read(self.path(name))?[..])?;
        Ok(Text(String::from_utf8(bytes).map_err(io::Error::other)?))
    }

    pub(crate) fn write(&mut self, name: Name, text: &Text) -> io::Result<()> {
        let bytes = zstd::bulk::compress(text.0.as_bytes(), 1)?;
        fs::create_dir_all(&self.directory)?;
        shoal_fs::replace(&self.path(name), &bytes, Durability::Intact)?;
        self.files.insert(name, space(bytes.len() as u64));
        self.remove_superseded(name);
        Ok(())
    }

    /// Adds `rows` to the block that has `time`.
    pub(crate) fn add<T>(
        &mut self,
        time: u64,
        header: &impl Serialize,
        rows: &BTreeMap<String, T>,
    ) -> io::Result<()>
    where
        T: Sum + Clone + Serialize + DeserializeOwned,
    {
        let span = self.retention.fine;
        let start = time - time % span;
        let mut sum = self.sum(&self.within(start..start + span));
        sum.absorb(rows.clone());

        // The time keeps revisions growing even if the directory is lost.
        let last = self.newest().map_or(0, |name| name.revision);
        let name = Name {
            start,
            span,
            revision: (last + 1).max(time * 1000),
        };
        self.write(name, &Text::new(header, &sum)?)
    }

    /// A damaged file is left out, because it would otherwise stop all further writes.
    fn sum<T: Sum + DeserializeOwned>(&self, names: &[Name]) -> BTreeMap<String, T> {
        let mut sum = BTreeMap::new();
        for name in names {
            let rows = self.read(*name).and_then(|text| text.rows(None));
            sum.absorb(rows.unwrap_or_default());
        }
        sum
    }

    /// Deletes the blocks that are too old or too many, and merges those that are due.
    pub(crate) fn tidy<T>(&mut self, now: u64) -> io::Result<()>
    where
        T: Sum + Serialize + DeserializeOwned,
    {
        let Retention { coarse, .. } = self.retention;
        // A clock that is far ahead must not erase the history, so the number of blocks decides too.
        let full_age = self.retention.age + 2 * coarse;
        let (mut bytes, mut covered) = (self.bytes(), self.covered());
        while let Some((&oldest, &size)) = self.files.first_key_value()
            && (bytes > self.retention.max_bytes
                || (oldest.start + full_age < now && covered > self.retention.age))
        {
            self.remove(oldest);
            (bytes, covered) = (bytes - size, covered.saturating_sub(coarse));
        }

        let due = now.saturating_sub(self.retention.fine_age + CLOCK_MARGIN);
        let mut names = self.within(0..due - due % coarse);
        names.retain(|name| name.span < coarse);
        names.dedup_by_key(|name| name.start / coarse);
        for first in names {
            let start = first.start - first.start % coarse;
            let parts = self.within(start..start + coarse);
            let name = Name {
                start,
                span: coarse,
                revision: parts.iter().map(|own| own.revision).max().unwrap_or(0),
            };
            self.write(name, &Text::new(&(), &self.sum::<T>(&parts))?)?;
        }
        Ok(())
    }

    /// Returns the length of the coarse periods that have a block.
    fn covered(&self) -> u64 {
        let coarse = self.retention.coarse;
        let mut periods: Vec<_> = self.files.keys().map(|name| name.start / coarse).collect();
        periods.dedup();
        periods.len() as u64 * coarse
    }

    fn remove_superseded(&mut self, name: Name) {
        for other in self.within(name.start..name.end()) {
            if name.supersedes(other) {
                self.remove(other);
            }
        }
    }

    /// A file that cannot be deleted is found again by the next [`Self::open`].
    fn remove(&mut self, name: Name) {
        self.files.remove(&name);
        let _ = fs::remove_file(self.path(name));
    }
}

fn space(bytes: u64) -> u64 {
    bytes.next_multiple_of(PAGE)
}

/// Lists a directory, which need not exist.
pub(crate) fn entries(directory: &Path) -> io::Result<Vec<fs::DirEntry>> {
    match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => listed?.collect(),
    }
}
