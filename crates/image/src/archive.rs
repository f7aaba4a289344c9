//! The archive reading and tree removal used for layers, for callers that unpack other content.

use std::{
    fs::File,
    io::{self, BufReader, Cursor, Read, Seek as _},
    path::PathBuf,
};

use crate::unpack::Compression;
pub use crate::unpack::{Extent, Kind, Member, TarError, TarReader};

/// Returns a reader that decompresses an archive in any supported format.
pub fn plain<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    const MAGIC: u64 = 6;
    let mut magic = Vec::new();
    input.by_ref().take(MAGIC).read_to_end(&mut magic)?;
    Compression::of(&magic).reader(BufReader::new(Cursor::new(magic).chain(input)))
}

/// Reads several files as one.
pub struct Joined<'a> {
    next: &'a [PathBuf],
    /// The open file, limited to its remaining bytes.
    current: Option<io::Take<File>>,
}

impl<'a> Joined<'a> {
    pub fn new(paths: &'a [PathBuf]) -> Self {
        Self {
            next: paths,
            current: None,
        }
    }

    /// Skips `count` bytes without reading them, or else the rest.
    pub fn skip(&mut self, mut count: u64) -> io::Result<()> {
        while count > 0
            && let Some(file) = self.unfinished()?
        {
            let (left, step) = (file.limit(), file.limit().min(count));
            file.get_mut().seek_relative(step.cast_signed())?;
            file.set_limit(left - step);
            count -= step;
        }
        Ok(())
    }

    fn unfinished(&mut self) -> io::Result<Option<&mut io::Take<File>>> {
        while self.current.as_ref().is_none_or(|file| file.limit() == 0) {
            let Some(path) = self.next.split_off_first() else {
                return Ok(None);
            };
            let file = File::open(path)?;
            let size = file.metadata()?.len();
            self.current = Some(file.take(size));
        }
        Ok(self.current.as_mut())
    }
}

impl Read for Joined<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.unfinished()?.map_or(Ok(0), |file| file.read(buffer))
    }
}
