//! Compresses an archive on several threads.
//!
//! Concatenated gzip members (RFC 1952) and zstd frames (RFC 8878) each form one archive.

use std::{
    fs::File,
    io::{self, Read, Write as _},
    num::NonZero,
    thread,
};

use flate2::write::GzEncoder;

use crate::digest::{Digest, HashingWriter};

/// The size of the pieces that are compressed in parallel.
const PIECE: usize = 4 << 20;
/// Each thread holds two copies of a piece, so this limits memory use on large machines.
const THREADS: usize = 6;
/// The level that compresses text about as well as gzip -6 at four times its speed.
const ZSTD_LEVEL: i32 = 3;
/// Compresses about as well as [`ZSTD_LEVEL`].
const GZIP_LEVEL: u32 = 4;

/// Compresses `input` into `output`. Returns the digest and length of the output.
pub(crate) fn compress_zstd(input: &mut impl Read, output: &File) -> io::Result<(Digest, u64)> {
    compress(input, output, |piece| {
        let mut compressor = zstd::bulk::Compressor::new(ZSTD_LEVEL)?;
        compressor.include_checksum(true)?;
        compressor.compress(piece)
    })
}

/// Like [`compress_zstd`], but with gzip, which every engine reads.
pub(crate) fn compress_gzip(input: &mut impl Read, output: &File) -> io::Result<(Digest, u64)> {
    compress(input, output, |piece| {
        let level = flate2::Compression::new(GZIP_LEVEL);
        let mut encoder = GzEncoder::new(Vec::with_capacity(piece.len() / 2), level);
        encoder.write_all(piece)?;
        encoder.finish()
    })
}

fn compress(
    input: &mut impl Read,
    file: &File,
    pack: fn(&[u8]) -> io::Result<Vec<u8>>,
) -> io::Result<(Digest, u64)> {
    let threads = thread::available_parallelism().map_or(1, NonZero::get);
    let (mut output, mut is_last) = (HashingWriter::new(file), false);
    thread::scope(|scope| {
        // The next pieces are compressed while the oldest one is hashed and written.
        let mut packing = std::collections::VecDeque::new();
        loop {
            while !is_last && packing.len() < threads.min(THREADS) {
                let mut piece = Vec::with_capacity(PIECE);
                is_last = input.by_ref().take(PIECE as u64).read_to_end(&mut piece)? < PIECE;
                packing.push_back(scope.spawn(move || pack(&piece)));
            }
            let Some(oldest) = packing.pop_front() else {
                return file.sync_data();
            };
            output.write_all(&oldest.join().expect("packing does not panic")?)?;
            if !packing.is_empty() {
                shoal_fs::start_writeback(file);
            }
        }
    })?;
    let (_, digest, size) = output.finish();
    Ok((digest, size))
}

#[cfg(test)]
mod tests {
    use std::io::{BufReader, Seek as _};

    use super::*;
    use crate::unpack::Compression;

    #[test]
    fn pieces_form_one_archive_in_their_order() {
        for length in [0, PIECE, 3 * PIECE + 1] {
            let mut plain = vec![0; length];
            for (piece, number) in plain.chunks_mut(PIECE).zip(1..) {
                piece[0] = number;
            }
            let mut file = tempfile::tempfile().unwrap();
            let (_, size) = compress_zstd(&mut &plain[..], &file).unwrap();
            assert_eq!(size, file.stream_position().unwrap());

            file.rewind().unwrap();
            let mut unpacked = Vec::new();
            let mut reader = Compression::Zstd.reader(BufReader::new(file)).unwrap();
            reader.read_to_end(&mut unpacked).unwrap();
            assert!(unpacked == plain, "{length}");
        }
    }
}
