//! Parses the header blocks of tar archives, in the variants that different writers produce.
//!
//! The layout is that of POSIX.1-1988 (`ustar`), with the variations of GNU tar, star and Version 7
//! Unix. Readers share conventions beyond the standard: a blank number is zero, a checksum may be a
//! sum of signed bytes, and the name prefix is used whichever version follows `ustar`.

use std::ops::Range;

use super::{decode::Compression, error::TarError, member::Extent};

pub(super) const BLOCK: usize = 512;

const NAME: Range<usize> = 0..100;
const MODE: Range<usize> = 100..108;
const UID: Range<usize> = 108..116;
const GID: Range<usize> = 116..124;
const SIZE: Range<usize> = 124..136;
const MTIME: Range<usize> = 136..148;
const CHECKSUM: Range<usize> = 148..156;
const FLAG: usize = 156;
const LINK: Range<usize> = 157..257;
const MAGIC: Range<usize> = 257..265;
const MAJOR: Range<usize> = 329..337;
const MINOR: Range<usize> = 337..345;
const PREFIX: Range<usize> = 345..500;
/// star stores times after a shorter prefix, and marks this with a trailer.
const STAR_PREFIX: Range<usize> = 345..476;
const STAR_TRAILER: Range<usize> = 508..512;
/// GNU tar stores times and a sparse map in place of the prefix.
const GNU_MAGIC: &[u8] = b"ustar  \0";
const GNU_SPARSE: Range<usize> = 386..482;
const GNU_IS_EXTENDED: usize = 482;
const GNU_REAL_SIZE: Range<usize> = 483..495;
/// A block that continues a sparse map has more room.
const MORE_SPARSE: Range<usize> = 0..504;
const MORE_IS_EXTENDED: usize = 504;
/// An offset and a length of twelve bytes each.
const SPARSE_ENTRY: usize = 24;

/// Whether the first bytes are the start of compressed data or a tar header.
pub(crate) fn begins_an_archive(start: &[u8]) -> bool {
    let is_header = |block| Header::new(block).is_ok();
    Compression::of(start) != Compression::None || start.first_chunk().is_some_and(is_header)
}

/// A header block with a valid checksum.
pub(super) struct Header([u8; BLOCK]);

impl Header {
    pub(super) fn new(block: &[u8; BLOCK]) -> Result<Self, TarError> {
        let header = Self(*block);
        let stated = header.number(CHECKSUM);
        // Simple loops over the whole block, so that the compiler can vectorise them.
        let mut summed = *block;
        summed[CHECKSUM].fill(b' ');
        let unsigned: u32 = summed.iter().map(|byte| u32::from(*byte)).sum();
        let negative: u32 = summed.iter().map(|byte| u32::from(*byte >> 7)).sum();
        let unsigned = i64::from(unsigned);
        let signed = unsigned - 256 * i64::from(negative);
        if stated == Some(unsigned) || stated == Some(signed) {
            return Ok(header);
        }
        Err(TarError::Header(
            "checksum does not match; this is not a tar archive",
        ))
    }

    pub(super) fn flag(&self) -> u8 {
        self.0[FLAG]
    }

    pub(super) fn path(&self) -> Vec<u8> {
        let name = until_nul(&self.0[NAME]);
        let magic = &self.0[MAGIC];
        let range = match () {
            () if !magic.starts_with(b"ustar") || magic == GNU_MAGIC => return name.to_vec(),
            () if self.0[STAR_TRAILER] == *b"tar\0" => STAR_PREFIX,
            () => PREFIX,
        };
        match until_nul(&self.0[range]) {
            b"" => name.to_vec(),
            prefix => [prefix, name].join(&b'/'),
        }
    }

    pub(super) fn link(&self) -> Vec<u8> {
        until_nul(&self.0[LINK]).to_vec()
    }

    pub(super) fn mode(&self) -> Result<u32, TarError> {
        let mode = self.number(MODE).ok_or(TarError::Header("mode"))?;
        Ok(u32::try_from(mode & 0o7777).expect("twelve bits"))
    }

    pub(super) fn owner(&self) -> (Option<i64>, Option<i64>) {
        (self.number(UID), self.number(GID))
    }

    pub(super) fn size(&self) -> Result<u64, TarError> {
        let size = self.number(SIZE).and_then(|size| u64::try_from(size).ok());
        size.ok_or(TarError::Header("size"))
    }

    pub(super) fn mtime(&self) -> Option<i64> {
        self.number(MTIME)
    }

    /// Returns the device numbers, which are zero for other kinds of member.
    pub(super) fn device(&self) -> (u32, u32) {
        let part = |range| {
            let number = self.number(range);
            number.and_then(|n| n.try_into().ok()).unwrap_or(0)
        };
        (part(MAJOR), part(MINOR))
    }

    /// The length of an old GNU sparse file, the beginning of its map, and whether more blocks follow.
    pub(super) fn sparse(&self) -> Result<(u64, Vec<Extent>, bool), TarError> {
        if self.0[MAGIC] != *GNU_MAGIC {
            return Err(TarError::Sparse("not a GNU header"));
        }
        let real = number(&self.0[GNU_REAL_SIZE]).and_then(|size| u64::try_from(size).ok());
        let real = real.ok_or(TarError::Sparse("real size"))?;
        let map = extents(&self.0[GNU_SPARSE])?;
        Ok((real, map, self.0[GNU_IS_EXTENDED] != 0))
    }

    fn number(&self, range: Range<usize>) -> Option<i64> {
        number(&self.0[range])
    }
}

/// A block that continues a sparse map, and whether another one follows.
pub(super) fn more_sparse(block: &[u8; BLOCK]) -> Result<(Vec<Extent>, bool), TarError> {
    Ok((extents(&block[MORE_SPARSE])?, block[MORE_IS_EXTENDED] != 0))
}

fn extents(entries: &[u8]) -> Result<Vec<Extent>, TarError> {
    let value = |field: &[u8]| {
        let value = number(field).and_then(|value| u64::try_from(value).ok());
        value.ok_or(TarError::Sparse("map"))
    };
    let entries = entries.chunks_exact(SPARSE_ENTRY);
    entries
        .take_while(|entry| entry[0] != 0)
        .map(|entry| {
            let (offset, length) = entry.split_at(SPARSE_ENTRY / 2);
            Ok(Extent {
                offset: value(offset)?,
                length: value(length)?,
            })
        })
        .collect()
}

pub(super) fn until_nul(field: &[u8]) -> &[u8] {
    field.split(|&b| b == 0).next().unwrap_or_default()
}

/// Parses a numeric field: octal digits padded with blanks (zero if all blank), or a binary number
/// with the high bit set, which GNU tar writes for values that do not fit.
fn number(field: &[u8]) -> Option<i64> {
    let (&first, rest) = field.split_first()?;
    if first & 0x80 != 0 {
        // The next bit is the sign, and the number fills the field.
        let start = if first & 0x40 == 0 {
            i64::from(first & 0x3f)
        } else {
            i64::from(first.cast_signed())
        };
        return rest.iter().try_fold(start, |value, &byte| {
            value.checked_mul(256)?.checked_add(byte.into())
        });
    }
    let is_blank = |b: &u8| matches!(b, b' ' | 0);
    let Some(start) = field.iter().position(|b| !is_blank(b)) else {
        return Some(0);
    };
    let digits = field[start..].split(|b| is_blank(b)).next()?;
    let digits = std::str::from_utf8(digits).ok()?;
    i64::from_str_radix(digits, 8).ok().filter(|n| *n >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(fill: impl FnOnce(&mut [u8; BLOCK])) -> Header {
        let mut block = [0; BLOCK];
        fill(&mut block);
        block[CHECKSUM].fill(b' ');
        let sum: u32 = block.iter().map(|&b| u32::from(b)).sum();
        block[CHECKSUM].copy_from_slice(format!("{sum:06o}\0 ").as_bytes());
        Header::new(&block).unwrap()
    }

    #[test]
    fn numbers_in_tar_headers_are_parsed_in_octal_and_base_256() {
        for (field, want) in [
            (&b"0000644\0"[..], Some(0o644)),
            (b"   644 \0", Some(0o644)),
            (b"644\0junk", Some(0o644)),
            (b"        ", Some(0)),
            (b"\0\0\0\0\0\0\0\0", Some(0)),
            (b"0000648\0", None),
            (b"\x80\0\0\0\0\0\x01\0", Some(256)),
            (b"\xff\xff\xff\xff\xff\xff\xff\xfe", Some(-2)),
            (b"\x80\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff", None),
        ] {
            assert_eq!(number(field), want, "{field:?}");
        }
    }

    #[test]
    fn only_ustar_headers_have_a_path_prefix() {
        let path = |magic: &[u8], trailer: &[u8]| {
            let header = header(|block| {
                block[..4].copy_from_slice(b"leaf");
                block[257..257 + magic.len()].copy_from_slice(magic);
                block[345..353].copy_from_slice(b"some/dir");
                block[508..508 + trailer.len()].copy_from_slice(trailer);
            });
            String::from_utf8(header.path()).unwrap()
        };
        assert_eq!(path(b"ustar\x0000", b""), "some/dir/leaf");
        assert_eq!(path(b"ustar\0  ", b""), "some/dir/leaf");
        assert_eq!(path(b"ustar\0\0\0", b""), "some/dir/leaf");
        assert_eq!(path(b"ustar\x0000", b"tar\0"), "some/dir/leaf");
        // GNU tar stores times in this field, and V7 tar does not use it.
        assert_eq!(path(GNU_MAGIC, b""), "leaf");
        assert_eq!(path(b"", b""), "leaf");
    }
}
