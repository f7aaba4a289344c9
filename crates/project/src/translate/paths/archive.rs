//! Writes a path's content as a tar archive, and cuts a large one into [parts](Part).

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read as _, Write},
    ops::Range,
    path::Path,
};

use shoal_image_name::digest::{Digest, HashingWriter};
use shoal_types::project_files::{MAX_PARTS, Part};
use tar::{EntryType, Header};

use super::content::{Content, Entry, open};
use crate::text::printable::one_line;

/// A smaller archive has one part.
const MIN_CUT_BYTES: u64 = 16 << 20;
/// An archive has between half this many parts and this many, on average.
const PARTS: u64 = 64;
const MIN_PART_BYTES: u64 = 2 << 20;
const BLOCK: u64 = 512;

/// A content, with the digests of its parts.
#[derive(Debug)]
pub(crate) struct Archive {
    pub(crate) content: Content,
    /// The entries of each part.
    ranges: Vec<Range<usize>>,
    pub(crate) parts: Vec<Part>,
    pub(crate) digest: Digest,
}

impl Archive {
    /// Reads all files.
    pub(crate) fn read(content: Content) -> io::Result<Self> {
        let members = content.entries.iter().map(|entry| {
            let name = entry.name.as_os_str().as_encoded_bytes();
            (name, entry.header.size().unwrap_or_default())
        });
        let ranges = cut(&members.collect::<Vec<_>>());

        let (mut digests, mut parts, first_names) = (Vec::new(), Vec::new(), content.first_names());
        for range in &ranges {
            let mut writer = HashingWriter::new(io::sink());
            content.write(range.clone(), &first_names, &mut writer)?;
            let (_, digest, size) = writer.finish();
            parts.push(Part {
                digest: digest.to_string(),
                size,
            });
            digests.push(digest);
        }

        let whole = digests.pop().filter(|_| digests.is_empty());
        let digest = whole.unwrap_or_else(|| Digest::of(Part::list(&parts).as_bytes()));
        Ok(Self {
            content,
            ranges,
            parts,
            digest,
        })
    }

    /// Writes those of `parts`, this archive's list, that have a size. Several follow their list.
    pub(crate) fn write(&self, parts: &[Part], mut out: impl Write) -> io::Result<()> {
        if parts.len() > 1 {
            writeln!(out, "{}", serde_json::to_string(parts)?)?;
        }
        let first_names = self.content.first_names();
        for (range, _) in self
            .ranges
            .iter()
            .zip(parts)
            .filter(|(_, part)| part.size > 0)
        {
            self.content.write(range.clone(), &first_names, &mut out)?;
        }
        out.flush()
    }
}

/// Returns the members of each part, given the name and size of each member.
///
/// Whether a part ends after a member depends on that member alone, so a change leaves the other
/// parts as they were. A large file is a part of its own.
fn cut(members: &[(&[u8], u64)]) -> Vec<Range<usize>> {
    let total: u64 = members.iter().map(|(_, size)| size + BLOCK).sum();
    let average = MIN_PART_BYTES.max(total.next_power_of_two() / PARTS);
    let ends_part = |index: &usize| {
        let ((name, size), (_, next)) = (members[*index], members[index + 1]);
        let hash = u64::from_str_radix(&Digest::of(name).hex()[..16], 16).unwrap_or_default();
        hash % average < size + BLOCK || next >= average
    };

    let inner = (0..members.len().saturating_sub(1)).filter(|_| total >= MIN_CUT_BYTES);
    let ends = inner
        .filter(ends_part)
        .map(|index| index + 1)
        .take(MAX_PARTS - 1);
    let mut start = 0;
    let ranges = ends
        .chain([members.len()])
        .map(|end| std::mem::replace(&mut start, end)..end);
    ranges.collect()
}

/// Returns the message for a file that has changed between its listing and its upload.
pub(crate) fn has_changed(path: &Path) -> String {
    format!(
        "{} has changed meanwhile: stop the program that writes to it, and deploy again",
        one_line(&path.to_string_lossy())
    )
}

type FirstNames<'a> = BTreeMap<(u64, u64), &'a Path>;

impl Content {
    /// Returns the name under which the data of each file with hard links is stored.
    fn first_names(&self) -> FirstNames<'_> {
        let linked = self.entries.iter().rev();
        let mut names = FirstNames::new();
        names.extend(linked.filter_map(|entry| Some((entry.inode?, entry.name.as_path()))));
        names
    }

    /// Writes some entries, and the end of the archive after the last one.
    fn write(
        &self,
        range: Range<usize>,
        first_names: &FirstNames<'_>,
        out: impl Write,
    ) -> io::Result<()> {
        let is_last = range.end == self.entries.len();
        let mut archive = tar::Builder::new(Valve { out, is_open: true });
        for entry in &self.entries[range] {
            let first = entry
                .inode
                .and_then(|inode| first_names.get(&inode).copied());
            entry.append(&mut archive, first.filter(|first| *first != entry.name))?;
        }
        archive.get_mut().is_open = is_last;
        archive.finish()
    }
}

/// Can discard the end-of-archive marker, which a [`tar::Builder`] always writes.
struct Valve<W> {
    out: W,
    is_open: bool,
}

impl<W: Write> Write for Valve<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.is_open {
            self.out.write(bytes)
        } else {
            Ok(bytes.len())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Entry {
    /// `original` is an earlier name of the same file.
    fn append(
        &self,
        archive: &mut tar::Builder<impl Write>,
        original: Option<&Path>,
    ) -> io::Result<()> {
        let (source, name, mut header) = (&self.source, &self.name, self.header.clone());
        if let Some(original) = original {
            header.set_entry_type(EntryType::Link);
            header.set_size(0);
            return archive.append_link(&mut header, name, original);
        }
        if !self.pax_records.is_empty() {
            let mut extended = Header::new_ustar();
            extended.set_entry_type(EntryType::XHeader);
            extended.set_size(self.pax_records.len() as u64);
            // A node accepts only an archive whose first name starts with a dot.
            archive.append_data(&mut extended, ".pax", &self.pax_records[..])?;
        }

        match header.entry_type() {
            EntryType::Directory => archive.append_data(&mut header, name, io::empty()),
            EntryType::Symlink => archive.append_link(&mut header, name, fs::read_link(source)?),
            _ => {
                let mut file = open(source)?.take(header.size()?);
                archive.append_data(&mut header, name, &mut file)?;
                if file.limit() > 0 || file.into_inner().read(&mut [0])? > 0 {
                    return Err(io::Error::other(has_changed(source)));
                }
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};

    use super::*;

    type Members = Vec<(String, u64)>;

    fn parts(members: &Members) -> Vec<Members> {
        let named: Vec<_> = members
            .iter()
            .map(|(name, size)| (name.as_bytes(), *size))
            .collect();
        cut(&named)
            .into_iter()
            .map(|range| members[range].to_vec())
            .collect()
    }

    #[test]
    fn a_changed_added_or_removed_file_leaves_the_other_parts_as_they_were() {
        for seed in 0..60 {
            let mut random = StdRng::seed_from_u64(seed);
            // The total stays between two powers of two.
            let count: u64 = [3, 40, 1000][usize::try_from(seed % 3).unwrap()];
            let size = (200 << 20) / count;
            let member = |index| (format!("{seed}/{index}"), size - size / 9 * (index % 3));
            let mut members: Members = (0..count).map(member).collect();
            members.push(("small".to_owned(), 1));
            let before = parts(&members);
            assert_eq!(before.concat(), members);
            assert!((3..=MAX_PARTS).contains(&before.len()), "{seed}");

            let at = random.random_range(0..members.len());
            match random.random_range(0..3) {
                0 => members[at].1 += 1000,
                1 => members.insert(at, ("new".to_owned(), 1000)),
                _ => drop(members.pop()),
            }
            let new = parts(&members)
                .into_iter()
                .filter(|part| !before.contains(part));
            assert!(new.count() <= 2, "{seed}");
        }
    }

    #[test]
    fn a_small_or_empty_archive_has_one_part() {
        assert_eq!(parts(&Members::new()).len(), 1);
        assert_eq!(parts(&vec![("a".to_owned(), 5 << 20); 3]).len(), 1);
    }
}
