//! Tar archives. Nothing is written to disk.

#[path = "../../../crates/image/src/unpack"]
mod unpack {
    mod error;
    mod header;
    pub mod member;
    pub mod tar_reader;
    mod xattrs;

    /// A stand-in. The reader gets decompressed data.
    mod decode {
        #[derive(PartialEq, Eq)]
        pub enum Compression {
            None,
        }

        impl Compression {
            pub fn of(_: &[u8]) -> Self {
                Self::None
            }
        }
    }
}

use std::io::{self, Read};

use self::unpack::{
    member::{Kind, Member},
    tar_reader::TarReader,
};

pub fn run(input: &[u8]) {
    let archive = with_checksums(input);
    let [whole, split] = super::piece_sizes(input).map(|size| read(&archive, size));
    assert_eq!(whole, split);

    for (member, data) in whole {
        assert!(member.mode <= 0o7777 && member.mtime.1 < 1_000_000_000);
        let Some(extents) = &member.extents else {
            assert_eq!(data.len() as u64, member.size);
            round_trip(&member, &data);
            continue;
        };

        let mut end = 0;
        for extent in extents {
            assert!(extent.offset >= end);
            end = extent.offset + extent.length;
        }
        assert!(end <= member.size);
        assert!(extents.iter().map(|extent| extent.length).sum::<u64>() <= data.len() as u64);
    }
}

/// Corrects the checksums, because almost every mutated header would be refused otherwise.
fn with_checksums(input: &[u8]) -> Vec<u8> {
    let mut archive = input.to_vec();
    for block in archive.chunks_exact_mut(512) {
        if block[257..].starts_with(b"ustar") {
            let mut header = tar::Header::from_byte_slice(block).clone();
            header.set_cksum();
            block.copy_from_slice(header.as_bytes());
        }
    }
    archive
}

/// Returns the members and their data, up to the first error.
fn read(input: &[u8], size: usize) -> Vec<(Member, Vec<u8>)> {
    let mut reader = TarReader::new(Pieces { input, size });
    let next = || {
        let (member, mut data) = (reader.next().ok()??, Vec::new());
        reader.read_to_end(&mut data).ok()?;
        Some((member, data))
    };
    std::iter::from_fn(next).collect()
}

/// Writes a member as a regular file, and reads it again.
fn round_trip(member: &Member, data: &[u8]) {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(member.mode);
    header.set_uid(member.uid.into());
    header.set_gid(member.gid.into());
    header.set_size(member.size);
    header.set_cksum();

    let mut builder = tar::Builder::new(Vec::new());
    let names = [("path", &member.path[..]), ("linkpath", &member.link[..])];
    builder.append_pax_extensions(names).unwrap();
    builder.append(&header, data).unwrap();

    let expected = Member {
        kind: Kind::File,
        mtime: (0, 0),
        device: (0, 0),
        xattrs: Vec::new(),
        has_holes: false,
        ..member.clone()
    };
    let archive = builder.into_inner().unwrap();
    assert_eq!(read(&archive, usize::MAX), [(expected, data.to_vec())]);
}

/// Returns at most `size` bytes for each read.
struct Pieces<'a> {
    input: &'a [u8],
    size: usize,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(self.size);
        self.input.read(&mut buffer[..length])
    }
}
