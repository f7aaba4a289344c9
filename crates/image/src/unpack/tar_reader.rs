//! Reads the members of a tar stream one by one, with bounds on everything it keeps in memory.
//!
//! The `tar` crate is used only for writing. Its reader loads extended headers of any size into
//! memory and returns the holes of a sparse file as zeros, so a few hundred bytes could cost
//! gigabytes or hours. Where parsers differ, this one follows Go's `archive/tar`, which image
//! builders test against. Where Go fails, it follows GNU tar.

use std::io::{self, Read};

use super::{
    error::{EXTENDED_MAX, REST_MAX, TarError},
    header::{BLOCK, Header, more_sparse, until_nul},
    member::{Extent, Kind, Member, PaxRecords},
    xattrs::xattrs,
};
use shoal_fs::attributes::PAX_HOLES;

/// The maximum size of the global PAX records. `git archive` writes 50 bytes.
const GLOBAL_MAX: usize = 64 << 10;
/// The maximum number of data regions in a sparse file. A map of this size is 4 MiB.
const EXTENTS_MAX: usize = 1 << 18;

/// Iterates over members. [`Read`] returns the data of the current member.
pub struct TarReader<R> {
    inner: R,
    /// Data of the current member not yet read.
    remaining: u64,
    /// Bytes between that data and the next header.
    padding: u64,
    global: PaxRecords,
    has_end_marker: bool,
}

impl<R: Read> TarReader<R> {
    pub fn new(inner: R) -> Self {
        Self {
            inner,
            remaining: 0,
            padding: 0,
            global: PaxRecords::new(),
            has_end_marker: false,
        }
    }

    pub fn get_ref(&self) -> &R {
        &self.inner
    }

    /// Returns the number of bytes between the current position and the next header.
    pub fn rest_of_member(&self) -> u64 {
        self.remaining.saturating_add(self.padding)
    }

    pub(crate) fn into_inner(self) -> R {
        self.inner
    }

    /// The next member, or `None` at the end of the archive.
    #[expect(
        clippy::should_implement_trait,
        reason = "its data is read between two members"
    )]
    pub fn next(&mut self) -> Result<Option<Member>, TarError> {
        let mut local = PaxRecords::new();
        // PAX sparse format 0.0 stores its map by repeating a key, so the values are kept in order.
        let mut sparse_00 = Vec::new();
        let mut long_path = None;
        let mut long_link = None;
        let mut pending = false;
        loop {
            let header = if self.skip_rest()? {
                self.read_header()?
            } else {
                None
            };
            let Some(header) = header else {
                return if pending {
                    Err(TarError::Truncated)
                } else {
                    Ok(None)
                };
            };
            let flag = header.flag();
            match flag {
                // `X` is the flag that Solaris used before the standard.
                b'x' | b'X' | b'g' => {
                    let data = self.read_extended(&header)?;
                    sparse_00.clear();
                    let records = parse_pax(&data, &mut sparse_00)?;
                    if flag == b'g' {
                        self.global.extend(records);
                        let sizes = self
                            .global
                            .iter()
                            .map(|(key, value)| key.len() + value.len());
                        if sizes.sum::<usize>() > GLOBAL_MAX {
                            return Err(TarError::Header("global PAX records exceed 64 KiB"));
                        }
                    } else {
                        local = records;
                        pending = true;
                    }
                }
                b'L' => {
                    long_path = Some(until_nul(&self.read_extended(&header)?).to_vec());
                    pending = true;
                }
                b'K' => {
                    long_link = Some(until_nul(&self.read_extended(&header)?).to_vec());
                    pending = true;
                }
                // A volume label, and the continuation of a file that began in another archive.
                b'V' | b'M' => self.start_data(header.size()?),
                _ => {
                    let mut records = self.global.clone();
                    records.extend(local);
                    return self
                        .member(&header, &records, sparse_00, long_path, long_link)
                        .map(Some);
                }
            }
        }
    }

    /// Whether [`Self::next`] has read an end-of-archive marker. A stream that was cut between two members has none.
    pub fn has_end_marker(&self) -> bool {
        self.has_end_marker
    }

    /// Reads to the end of the stream, so that the producer sees all of it consumed.
    pub fn drain(&mut self) -> Result<(), TarError> {
        let read = io::copy(&mut (&mut self.inner).take(REST_MAX + 1), &mut io::sink())?;
        if read > REST_MAX {
            return Err(TarError::Endless);
        }
        Ok(())
    }

    fn member(
        &mut self,
        header: &Header,
        pax: &PaxRecords,
        sparse_00: Vec<u64>,
        long_path: Option<Vec<u8>>,
        long_link: Option<Vec<u8>>,
    ) -> Result<Member, TarError> {
        let text = |key: &str| {
            pax.get(key.as_bytes())
                .filter(|value| !value.is_empty())
                .cloned()
        };
        let mut path = text("path").or(long_path).unwrap_or_else(|| header.path());
        let link = text("linkpath")
            .or(long_link)
            .unwrap_or_else(|| header.link());
        let flag = header.flag();
        let kind = match flag {
            // Archives from before POSIX mark a directory by its slash alone.
            0 if path.ends_with(b"/") => Kind::Directory,
            b'1' => Kind::HardLink,
            b'2' => Kind::Symlink,
            b'3' => Kind::Char,
            b'4' => Kind::Block,
            // `D` occurs in incremental archives, with a list of names as its data.
            b'5' | b'D' => Kind::Directory,
            b'6' => Kind::Fifo,
            // An unknown type is treated as a regular file (POSIX pax, "ustar Interchange Format").
            _ => Kind::File,
        };
        let number = |key: &str| pax_number(pax, key);
        let stored = match number("size")? {
            // As in Go: only files carry data, whatever the size field of other kinds says.
            _ if kind != Kind::File && flag != b'D' => 0,
            Some(size) => size,
            None => header.size()?,
        };
        self.start_data(stored);

        let mut size = stored;
        let mut extents = None;
        if flag == b'S' {
            let (map, real) = self.gnu_sparse(header)?;
            size = real;
            extents = Some(map);
        } else if kind == Kind::File
            && let Some((map, real)) = self.pax_sparse(pax, sparse_00)?
        {
            path = text("GNU.sparse.name").unwrap_or(path);
            size = real;
            extents = Some(map);
        }
        if let Some(map) = &extents {
            check_extents(map, size, self.remaining)?;
        }

        let (uid, gid) = header.owner();
        Ok(Member {
            uid: owner(pax, "uid", uid)?,
            gid: owner(pax, "gid", gid)?,
            mode: header.mode()?,
            mtime: mtime(header, pax)?,
            device: header.device(),
            xattrs: xattrs(pax),
            has_holes: text(PAX_HOLES.0).is_some_and(|value| value == PAX_HOLES.1),
            path,
            link,
            kind,
            size,
            extents,
        })
    }

    fn read_header(&mut self) -> Result<Option<Header>, TarError> {
        let mut block = [0; BLOCK];
        let mut filled = 0;
        while filled < BLOCK {
            match self.inner.read(&mut block[filled..])? {
                0 if filled == 0 => return Ok(None),
                0 => return Err(TarError::Truncated),
                n => filled += n,
            }
        }
        if block.iter().all(|&b| b == 0) {
            self.has_end_marker = true;
            return Ok(None);
        }
        Header::new(&block).map(Some)
    }

    fn read_extended(&mut self, header: &Header) -> Result<Vec<u8>, TarError> {
        let size = header.size()?;
        if size > EXTENDED_MAX {
            return Err(TarError::ExtendedTooLarge(size));
        }
        self.start_data(size);
        let mut data = vec![0; usize::try_from(size).unwrap_or(0)];
        self.read_exact_data(&mut data)?;
        Ok(data)
    }

    fn start_data(&mut self, size: u64) {
        self.remaining = size;
        self.padding = size.wrapping_neg() % BLOCK as u64;
    }

    /// Advances to the next header. Returns `false` if the archive ends within the padding. Go's
    /// reader accepts that as the end, because Go's writers are often not closed.
    fn skip_rest(&mut self) -> Result<bool, TarError> {
        let is_whole = self.skip(self.remaining)?;
        self.remaining = 0;
        if !is_whole {
            return Err(TarError::Truncated);
        }
        let padding = std::mem::take(&mut self.padding);
        Ok(self.skip(padding)?)
    }

    /// Skips `left` bytes. Returns `false` if the stream ends first.
    fn skip(&mut self, mut left: u64) -> io::Result<bool> {
        let mut sink = [0; 4 * BLOCK];
        while left > 0 {
            let want = usize::try_from(left).unwrap_or(sink.len()).min(sink.len());
            match self.inner.read(&mut sink[..want])? {
                0 => return Ok(false),
                n => left -= n as u64,
            }
        }
        Ok(true)
    }

    fn read_exact_data(&mut self, buf: &mut [u8]) -> Result<(), TarError> {
        self.read_exact(buf).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => TarError::Truncated,
            _ => TarError::Read(error),
        })
    }

    /// The map of an old GNU sparse member, which continues in blocks after the header.
    fn gnu_sparse(&mut self, header: &Header) -> Result<(Vec<Extent>, u64), TarError> {
        let (real, mut map, mut more) = header.sparse()?;
        while more {
            let mut block = [0; BLOCK];
            self.inner
                .read_exact(&mut block)
                .map_err(|_| TarError::Truncated)?;
            let (further, goes_on) = more_sparse(&block)?;
            map.extend(further);
            more = goes_on;
            if map.len() > EXTENTS_MAX {
                return Err(TarError::Sparse("too many regions"));
            }
        }
        Ok((map, real))
    }

    /// The map of a sparse member in one of the three PAX formats (GNU tar manual, appendix D.2).
    fn pax_sparse(
        &mut self,
        pax: &PaxRecords,
        sparse_00: Vec<u64>,
    ) -> Result<Option<(Vec<Extent>, u64)>, TarError> {
        let number = |key: &str| pax_number(pax, key);
        if number("GNU.sparse.major")? == Some(1) {
            let real = number("GNU.sparse.realsize")?.ok_or(TarError::Sparse("no real size"))?;
            let map = self.read_sparse_map_10()?;
            return Ok(Some((pairs(&map)?, real)));
        }
        let Some(real) = number("GNU.sparse.size")? else {
            return Ok(None);
        };
        let map = match pax.get(b"GNU.sparse.map".as_slice()) {
            Some(list) => list
                .split(|&b| b == b',')
                .map(|text| decimal(text).ok_or(TarError::Sparse("map")))
                .collect::<Result<_, _>>()?,
            None => sparse_00,
        };
        Ok(Some((pairs(&map)?, real)))
    }

    /// Format 1.0 stores the map as decimal lines before the data, padded to whole blocks.
    fn read_sparse_map_10(&mut self) -> Result<Vec<u64>, TarError> {
        let mut block = [0; BLOCK];
        let mut at = BLOCK;
        let mut line = Vec::new();
        let mut count = None;
        let mut numbers = Vec::new();
        while count.is_none_or(|count| numbers.len() < count) {
            if at == BLOCK {
                self.read_exact_data(&mut block)?;
                at = 0;
            }
            let byte = block[at];
            at += 1;
            if byte != b'\n' {
                line.push(byte);
                if line.len() > 20 {
                    return Err(TarError::Sparse("number"));
                }
                continue;
            }
            let value = decimal(&line).ok_or(TarError::Sparse("number"))?;
            line.clear();
            if count.is_none() {
                let regions = usize::try_from(value).unwrap_or(usize::MAX);
                if regions > EXTENTS_MAX {
                    return Err(TarError::Sparse("too many regions"));
                }
                count = Some(regions * 2);
            } else {
                numbers.push(value);
            }
        }
        Ok(numbers)
    }
}

impl<R: Read> Read for TarReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let want = usize::try_from(self.remaining)
            .unwrap_or(buf.len())
            .min(buf.len());
        if want == 0 {
            return Ok(0);
        }
        match self.inner.read(&mut buf[..want])? {
            0 => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "archive ends in the middle of a member",
            )),
            n => {
                self.remaining -= n as u64;
                Ok(n)
            }
        }
    }
}

/// Records are `length key=value\n`; values may hold any byte, newlines too (binary xattrs do).
fn parse_pax(mut data: &[u8], sparse_00: &mut Vec<u64>) -> Result<PaxRecords, TarError> {
    const BAD: TarError = TarError::Header("PAX record");
    let mut records = PaxRecords::new();
    while !data.is_empty() && data[0] != 0 {
        let space = data.iter().position(|&b| b == b' ').ok_or(BAD)?;
        let length = decimal(&data[..space])
            .and_then(|n| usize::try_from(n).ok())
            .ok_or(BAD)?;
        if length <= space + 1 || length > data.len() || data[length - 1] != b'\n' {
            return Err(BAD);
        }
        let record = &data[space + 1..length - 1];
        let equals = record.iter().position(|&b| b == b'=').ok_or(BAD)?;
        let (key, value) = (&record[..equals], &record[equals + 1..]);
        if matches!(key, b"GNU.sparse.offset" | b"GNU.sparse.numbytes") {
            sparse_00.push(decimal(value).ok_or(TarError::Sparse("map"))?);
        }
        records.insert(key.to_vec(), value.to_vec());
        data = &data[length..];
    }
    Ok(records)
}

fn pax_number(pax: &PaxRecords, key: &str) -> Result<Option<u64>, TarError> {
    match pax.get(key.as_bytes()) {
        None => Ok(None),
        Some(value) if value.is_empty() => Ok(None),
        Some(value) => decimal(value)
            .map(Some)
            .ok_or(TarError::Header("number in PAX record")),
    }
}

fn decimal(text: &[u8]) -> Option<u64> {
    let digits = !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    digits
        .then(|| std::str::from_utf8(text).ok()?.parse().ok())
        .flatten()
}

/// PAX times are decimal fractions of seconds, and may lie before the epoch.
fn mtime(header: &Header, pax: &PaxRecords) -> Result<(i64, u32), TarError> {
    const BAD: TarError = TarError::Header("modification time");
    let stated = pax.get(b"mtime".as_slice());
    let Some(value) = stated.filter(|value| !value.is_empty()) else {
        return Ok((header.mtime().ok_or(BAD)?, 0));
    };
    let text = std::str::from_utf8(value).map_err(|_| BAD)?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = match seconds {
        "" | "-" => 0,
        seconds => seconds.parse().map_err(|_| BAD)?,
    };
    if !fraction.bytes().all(|b| b.is_ascii_digit()) {
        return Err(BAD);
    }
    let digits: String = fraction
        .chars()
        .chain("000000000".chars())
        .take(9)
        .collect();
    let nanos: u32 = digits.parse().map_err(|_| BAD)?;
    Ok(match (text.starts_with('-'), nanos) {
        (true, 1..) => (seconds.checked_sub(1).ok_or(BAD)?, 1_000_000_000 - nanos),
        _ => (seconds, nanos),
    })
}

/// Returns a user or group id as the kernel represents it. Some writers use -2 for `nobody`.
fn owner(pax: &PaxRecords, key: &str, header: Option<i64>) -> Result<u32, TarError> {
    let text = pax.get(key.as_bytes()).filter(|value| !value.is_empty());
    let id = match text {
        Some(text) => std::str::from_utf8(text)
            .ok()
            .and_then(|text| text.parse().ok()),
        None => header,
    };
    let id: i64 = id.ok_or(TarError::Header("owner"))?;
    let negative = || i32::try_from(id).ok().map(i32::cast_unsigned);
    u32::try_from(id)
        .ok()
        .or_else(negative)
        .ok_or(TarError::Header("owner ID does not fit in 32 bits"))
}

fn pairs(numbers: &[u64]) -> Result<Vec<Extent>, TarError> {
    if !numbers.len().is_multiple_of(2) {
        return Err(TarError::Sparse("odd number of values"));
    }
    if numbers.len() / 2 > EXTENTS_MAX {
        return Err(TarError::Sparse("too many regions"));
    }
    Ok(numbers
        .chunks_exact(2)
        .map(|pair| Extent {
            offset: pair[0],
            length: pair[1],
        })
        .collect())
}

/// Regions ascend, do not overlap, end within the file, and hold exactly the stored bytes.
fn check_extents(map: &[Extent], size: u64, stored: u64) -> Result<(), TarError> {
    let (mut end, mut total) = (0_u64, 0_u64);
    for extent in map {
        if extent.offset < end {
            return Err(TarError::Sparse("regions overlap"));
        }
        end = extent
            .offset
            .checked_add(extent.length)
            .ok_or(TarError::Sparse("overflow"))?;
        total += extent.length;
    }
    if end > size {
        return Err(TarError::Sparse("a region ends beyond the file"));
    }
    if total > stored {
        return Err(TarError::Sparse("more data listed than stored"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn first(archive: &[u8]) -> Result<Option<Member>, TarError> {
        TarReader::new(archive).next()
    }

    fn extended(flag: u8, size: u64, data: &[u8]) -> Vec<u8> {
        let mut header = tar::Header::new_gnu();
        header.as_mut_bytes()[156] = flag;
        header.set_size(size);
        header.set_cksum();
        let mut out = header.as_bytes().to_vec();
        out.extend_from_slice(data);
        out.resize(out.len().next_multiple_of(BLOCK), 0);
        out
    }

    #[test]
    fn a_huge_extended_header_is_refused_before_it_is_read() {
        for flag in [b'L', b'K', b'x', b'g'] {
            let error = first(&extended(flag, 1 << 40, b"")).unwrap_err();
            assert!(matches!(error, TarError::ExtendedTooLarge(size) if size == 1 << 40));
        }
    }

    #[test]
    fn a_tar_archive_without_final_padding_is_accepted() {
        let mut whole = Vec::new();
        for (name, size) in [("a", 600_usize), ("b", 47)] {
            let mut header = tar::Header::new_gnu();
            header.set_path(name).unwrap();
            header.set_size(size as u64);
            header.set_mode(0o644);
            header.set_cksum();
            whole.extend_from_slice(header.as_bytes());
            whole.resize(whole.len() + size, b'x');
            whole.resize(whole.len().next_multiple_of(BLOCK), 0);
        }
        whole.resize(whole.len() + 2 * BLOCK, 0);
        let data_end = 4 * BLOCK + 47;
        let read = |archive: &[u8]| {
            let mut reader = TarReader::new(archive);
            let mut names = Vec::new();
            while let Some(member) = reader.next()? {
                let mut data = Vec::new();
                reader.read_to_end(&mut data)?;
                names.push((member.path, data.len()));
            }
            Ok::<_, TarError>(names)
        };
        let all = read(&whole).unwrap();
        assert_eq!(all, [(b"a".to_vec(), 600), (b"b".to_vec(), 47)]);
        for end in data_end..whole.len() {
            let is_half_a_header = end > 5 * BLOCK && !end.is_multiple_of(BLOCK);
            let found = read(&whole[..end]);
            assert!(is_half_a_header || found.is_ok_and(|found| found == all));
        }
        for end in [1, BLOCK + 5, 4 * BLOCK + 46] {
            assert!(read(&whole[..end]).is_err(), "{end}");
        }
    }

    #[test]
    fn the_tar_reader_accepts_newlines_in_pax_header_values() {
        let mut archive = extended(b'x', 29, b"29 SCHILY.xattr.user.a=x\ny\nz\n");
        let mut header = tar::Header::new_gnu();
        header.set_path("f").unwrap();
        header.set_size(0);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        header.set_cksum();
        archive.extend_from_slice(header.as_bytes());
        let member = first(&archive).unwrap().unwrap();
        assert_eq!(
            member.xattrs,
            vec![(b"user.a".to_vec(), b"x\ny\nz".to_vec())]
        );
        assert_eq!(member.kind, Kind::File);
    }

    #[test]
    fn a_sparse_file_with_inconsistent_extents_is_refused_by_the_tar_reader() {
        let extent = |offset, length| Extent { offset, length };
        assert!(check_extents(&[extent(0, 5), extent(8, 2)], 10, 7).is_ok());
        assert!(check_extents(&[extent(0, 5), extent(4, 2)], 10, 7).is_err());
        assert!(check_extents(&[extent(0, 5), extent(8, 4)], 10, 9).is_err());
        assert!(check_extents(&[extent(0, 5)], 10, 4).is_err());
        assert!(check_extents(&[extent(u64::MAX, 5)], u64::MAX, 5).is_err());
    }

    proptest! {
        #[test]
        fn the_tar_reader_does_not_panic_on_arbitrary_bytes(data in proptest::collection::vec(any::<u8>(), 0..3000)) {
            let mut reader = TarReader::new(data.as_slice());
            while let Ok(Some(_)) = reader.next() {}
        }

        #[test]
        fn parsing_arbitrary_pax_headers_never_panics(data in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = parse_pax(&data, &mut Vec::new());
        }
    }
}
