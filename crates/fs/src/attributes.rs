//! The extended attributes that every copy of a volume's data keeps, and their form in an archive.

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine as _};
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

/// The prefix of extended attributes in pax records.
pub const PAX_PREFIX: &str = "SCHILY.xattr.";
/// The pax record of a file whose runs of zeros are holes. Every `tar` ignores a comment, whereas
/// some would extract one of the sparse formats with the wrong content.
pub const PAX_HOLES: (&str, &[u8]) = ("comment", b"sparse");

/// The start of a global pax comment that names a socket, which no archive can hold.
pub const PAX_SOCKET: &str = "omitted socket ";

/// Returns whether a copy keeps the attribute `name`. The labels and signatures of security modules
/// belong to their host, and so do the properties of a file system.
pub fn is_copied(name: &[u8]) -> bool {
    const OF_HOST: [&str; 5] = ["SMACK64", "apparmor", "evm", "ima", "selinux"];
    const COPIED: [&str; 3] = ["system.posix_acl_", "trusted.", "user."];

    match name.strip_prefix(b"security.") {
        Some(rest) => !OF_HOST.iter().any(|own| rest.starts_with(own.as_bytes())),
        None => COPIED.iter().any(|own| name.starts_with(own.as_bytes())),
    }
}

/// Appends a pax record `length key=value`, whose length includes its own digits.
pub fn add_pax_record(records: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    // The 3 counts the space, the `=` and the newline.
    let rest = key.len() + value.len() + 3;
    let mut length = rest + 1;
    while rest + length.to_string().len() != length {
        length = rest + length.to_string().len();
    }
    records.extend([format!("{length} ").as_bytes(), key, b"=", value, b"\n"].concat());
}

/// Returns the pax record of an extended attribute. The usual record cannot hold every name, because
/// its key is text that ends at `=`. Those names get libarchive's record.
pub fn pax_attribute(name: &[u8], value: &[u8]) -> (String, Vec<u8>) {
    match std::str::from_utf8(name) {
        Ok(name) if !name.contains('=') => (format!("{PAX_PREFIX}{name}"), value.to_vec()),
        _ => (
            format!(
                "LIBARCHIVE.xattr.{}",
                percent_encode(name, NON_ALPHANUMERIC)
            ),
            BASE64_STANDARD_NO_PAD.encode(value).into_bytes(),
        ),
    }
}

/// Returns the value of the pax record `mtime`, unless the header can hold the time exactly.
pub fn pax_time(seconds: i64, nanos: i64) -> Option<Vec<u8>> {
    let text = match (seconds, nanos) {
        (0.., 0) => return None,
        (0.., _) | (_, 0) => format!("{seconds}.{nanos:09}"),
        _ => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanos),
    };
    Some(text.into_bytes())
}

#[cfg(target_os = "linux")]
pub use linux::{copy_with_holes, has_holes, names, punch_holes, read, write, write_sparse};

#[cfg(target_os = "linux")]
mod linux {
    use std::{
        fs::{File, Metadata},
        io::{self, Read as _},
        os::unix::fs::{FileExt as _, MetadataExt as _},
        path::Path,
    };

    use rustix::{buffer::spare_capacity, fs, io::Errno};

    /// The maximum size of an attribute list and of an attribute value (xattr(7)).
    const MAX_BYTES: usize = 64 << 10;
    const PAGE_SIZE: usize = 4096;
    const ZEROS: [u8; PAGE_SIZE] = [0; PAGE_SIZE];
    const CHUNK_BYTES: u64 = 1 << 20;

    /// Returns the sorted names of the attributes that are copied. A symbolic link is not followed.
    pub fn names(path: &Path) -> io::Result<Vec<Vec<u8>>> {
        let mut list = Vec::with_capacity(MAX_BYTES);
        match fs::llistxattr(path, spare_capacity(&mut list)) {
            Ok(_) | Err(Errno::NOTSUP) => {}
            Err(errno) => return Err(errno.into()),
        }
        let names = list
            .split(|byte| *byte == 0)
            .filter(|name| super::is_copied(name));
        let mut names: Vec<_> = names.map(<[u8]>::to_vec).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Returns the [`names`] with their values.
    pub fn read(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        let mut all = Vec::new();
        for name in names(path)? {
            let mut value = Vec::with_capacity(MAX_BYTES);
            match fs::lgetxattr(path, &name[..], spare_capacity(&mut value)) {
                Ok(_) => all.push((name, value[..].to_vec())),
                // The attribute was removed after it was listed.
                Err(Errno::NODATA) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(all)
    }

    /// Sets those of `attributes` that are copied. A symbolic link is not followed.
    pub fn write(path: &Path, attributes: &[(Vec<u8>, Vec<u8>)]) -> io::Result<()> {
        for (name, value) in attributes.iter().filter(|(name, _)| super::is_copied(name)) {
            fs::lsetxattr(path, &name[..], value, fs::XattrFlags::empty()).map_err(|errno| {
                let message = format!("set the attribute {}: {errno}", name.escape_ascii());
                io::Error::new(errno.kind(), message)
            })?;
        }
        Ok(())
    }

    pub fn has_holes(file: &Metadata) -> bool {
        file.is_file() && file.blocks().saturating_mul(512) < file.len()
    }

    /// Copies into an empty file. If `from` has holes, its pages of zeros become holes.
    pub fn copy_with_holes(mut from: &File, mut to: &File) -> io::Result<()> {
        let metadata = from.metadata()?;
        if !has_holes(&metadata) {
            return io::copy(&mut from, &mut to).map(drop);
        }
        to.set_len(metadata.len())?;
        for_each_chunk(from, |offset, chunk| write_sparse(to, offset, chunk))
    }

    /// Turns the pages of zeros in a file into holes. This changes its modification time.
    pub fn punch_holes(file: &File) -> io::Result<()> {
        let flags = fs::FallocateFlags::PUNCH_HOLE | fs::FallocateFlags::KEEP_SIZE;
        for_each_chunk(file, |mut offset, chunk| {
            let pages: Vec<bool> = chunk.chunks(PAGE_SIZE).map(|page| page == ZEROS).collect();
            for run in pages.chunk_by(|a, b| a == b) {
                let length = (run.len() * PAGE_SIZE) as u64;
                if run[0] {
                    fs::fallocate(file, flags, offset, length)?;
                }
                offset += length;
            }
            Ok(())
        })
    }

    fn for_each_chunk(
        file: &File,
        mut visit: impl FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let (mut offset, mut chunk) = (0, Vec::new());
        while file.take(CHUNK_BYTES).read_to_end(&mut chunk)? > 0 {
            visit(offset, &chunk)?;
            offset += chunk.len() as u64;
            chunk.clear();
        }
        Ok(())
    }

    /// Writes `data` over a hole at `offset`, but leaves out the pages that have only zeros.
    pub fn write_sparse(file: &File, offset: u64, data: &[u8]) -> io::Result<()> {
        for (page, offset) in data.chunks(PAGE_SIZE).zip((offset..).step_by(PAGE_SIZE)) {
            if *page != ZEROS[..page.len()] {
                file.write_all_at(page, offset)?;
            }
        }
        Ok(())
    }
}
