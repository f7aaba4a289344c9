//! The archive reading and tree removal used for layers, for callers that unpack other content.

use std::io::{self, BufReader, Cursor, Read};

use crate::unpack::Compression;
pub use crate::unpack::{Extent, Kind, Member, TarError, TarReader};

/// Returns a reader that decompresses an archive in any supported format.
pub fn plain<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    const MAGIC: u64 = 6;
    let mut magic = Vec::new();
    input.by_ref().take(MAGIC).read_to_end(&mut magic)?;
    Compression::of(&magic).reader(BufReader::new(Cursor::new(magic).chain(input)))
}
