//! Reads the archive of a project's path, and leaves out the files that a node already has.

use std::{
    collections::{BTreeMap, VecDeque},
    io::{self, BufRead as _, BufReader, Read},
    ops::Range,
    path::PathBuf,
};

use shoal_image::archive::{Joined, Kind, Member, TarReader};

/// These limits bound the memory that an extraction needs.
const MAX_ENTRIES: usize = 200_000;
const MAX_PATH_BYTES: usize = 64 << 20;
pub(super) const BUFFER: usize = 128 << 10;

/// Gets the path, attributes and data of a plain file, and returns whether to leave it out.
pub(super) type Filter<'a> = &'a mut dyn FnMut(&[u8], &Member, &mut dyn Read) -> io::Result<bool>;

/// The members of an archive that must be extracted.
pub(super) struct Selection<'a> {
    /// The number of all members.
    pub(super) members: usize,
    archive: Counted<Joined<'a>>,
    /// The bytes of the members that are left out, in ascending order.
    gaps: VecDeque<Range<u64>>,
}

impl<'a> Selection<'a> {
    /// Also returns the index of each member that remains. Refuses an archive that is compressed or
    /// has too many entries.
    pub(super) fn of(
        parts: &'a [PathBuf],
        is_omitted: Filter<'_>,
    ) -> io::Result<(Self, Vec<usize>)> {
        let (count, gaps) = find_gaps(Joined::new(parts), is_omitted)?;
        let remaining = (0..count)
            .filter(|index| !gaps.contains_key(index))
            .collect();
        let archive = Counted {
            inner: Joined::new(parts),
            position: 0,
        };
        let gaps = gaps.into_values().collect();
        Ok((
            Self {
                members: count,
                archive,
                gaps,
            },
            remaining,
        ))
    }
}

impl Read for Selection<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let archive = &mut self.archive;
        while let Some(gap) = self.gaps.pop_front_if(|gap| gap.start == archive.position) {
            archive.inner.skip(gap.end - gap.start)?;
            archive.position = gap.end;
        }
        let limit = self
            .gaps
            .front()
            .map_or(u64::MAX, |gap| gap.start - archive.position);
        archive.take(limit).read(buffer)
    }
}

/// Returns the number of members, and the bytes of the omitted ones by their index.
fn find_gaps(
    archive: impl Read,
    is_omitted: Filter<'_>,
) -> io::Result<(usize, BTreeMap<usize, Range<u64>>)> {
    let mut inner = BufReader::with_capacity(BUFFER, archive);
    if inner.fill_buf()?.first() != Some(&b'.') {
        return Err(io::Error::other(
            "the archive must be a plain tar file whose first name starts with a dot",
        ));
    }

    let mut tar = TarReader::new(Counted { inner, position: 0 });
    let (mut count, mut bytes, mut end) = (0, 0, 0);
    let mut omitted = BTreeMap::new();
    while let Some(member) = tar.next().map_err(io::Error::other)? {
        bytes += member.path.len();
        if count == MAX_ENTRIES || bytes > MAX_PATH_BYTES {
            return Err(io::Error::other("the archive has too many entries"));
        }
        let span = end..tar.get_ref().position.saturating_add(tar.rest_of_member());
        end = span.end;

        let path = relative(&member.path);
        let is_plain =
            member.kind == Kind::File && member.xattrs.is_empty() && member.extents.is_none();
        if is_plain && is_omitted(path, &member, &mut tar)? {
            omitted.insert(path.to_vec(), (count, span));
        } else if member.kind == Kind::HardLink {
            omitted.remove(relative(&member.link));
        }
        count += 1;
    }
    Ok((count, omitted.into_values().collect()))
}

fn relative(path: &[u8]) -> &[u8] {
    path.strip_prefix(b"./").unwrap_or(path)
}

struct Counted<R> {
    inner: R,
    position: u64,
}

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.position += count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an archive of the root directory and `count` entries named `name`.
    fn archive(name: &str, count: usize) -> Vec<u8> {
        let entry = |name: &str| {
            let mut header = tar::Header::new_gnu();
            header.set_entry_type(tar::EntryType::Directory);
            header.set_size(0);
            let mut builder = tar::Builder::new(Vec::new());
            builder.append_data(&mut header, name, io::empty()).unwrap();
            builder.get_ref().clone()
        };
        [entry("."), entry(name).repeat(count), vec![0; 1024]].concat()
    }

    fn check(bytes: &[u8]) -> Result<usize, String> {
        let found = find_gaps(bytes, &mut |_, _, _| Ok(false));
        found
            .map(|(count, _)| count)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_compressed_archive_is_refused() {
        assert_eq!(check(&archive(&"a".repeat(4000), 10)), Ok(11));
        assert!(
            check(b"\x1f\x8b\x08")
                .unwrap_err()
                .contains("plain tar file")
        );
    }

    #[test]
    fn omitted_files_are_skipped_in_all_parts_unless_a_hard_link_needs_them() {
        let long = "n".repeat(300);
        let mut builder = tar::Builder::new(Vec::new());
        let mut header = tar::Header::new_gnu();
        for name in [".a", &long, "linked", "kept", "last"] {
            header.set_size(name.len() as u64 * 200);
            builder
                .append_data(&mut header, name, name.repeat(200).as_bytes())
                .unwrap();
        }
        header.set_entry_type(tar::EntryType::Link);
        header.set_size(0);
        builder.append_link(&mut header, "link", "linked").unwrap();

        let (directory, whole) = (tempfile::tempdir().unwrap(), builder.into_inner().unwrap());
        let mut parts = Vec::new();
        for (index, part) in whole.chunks(5000).enumerate() {
            parts.push(directory.path().join(index.to_string()));
            std::fs::write(&parts[index], part).unwrap();
        }
        let (selection, remaining) =
            Selection::of(&parts, &mut |path, _, _| Ok(path != b"kept")).unwrap();
        assert_eq!(remaining, [2, 3, 5]);

        let (mut tar, mut found) = (TarReader::new(selection), Vec::new());
        while tar.next().unwrap().is_some() {
            found.push(io::read_to_string(&mut tar).unwrap());
        }
        assert_eq!(found, ["linked", "kept", ""].map(|name| name.repeat(200)));
        assert!(tar.has_end_marker());
    }

    mod limits_slow {
        use super::*;

        #[test]
        #[ignore = "slow tier: tests/run.sh --full"]
        fn an_archive_with_too_many_entries_is_refused() {
            let long = "a".repeat(4000);
            for bytes in [
                archive("a", MAX_ENTRIES),
                archive(&long, MAX_PATH_BYTES / long.len() + 1),
            ] {
                assert!(check(&bytes).unwrap_err().contains("too many"));
            }
        }
    }
}
