//! Finds the sockets that a volume's archive has left out, while the archive passes by.

use shoal_fs::attributes::PAX_SOCKET;
use shoal_project::text::printable::one_line;
use tar::{EntryType, Header};

const BLOCK: usize = 512;

#[derive(Debug, Default)]
pub(super) struct OmittedSockets {
    /// The received part of the next header, or of a comment's first block.
    block: Vec<u8>,
    /// The number of bytes before that block.
    skipped: u64,
    /// The padded length of the global header whose first block comes next.
    comment: Option<u64>,
    count: usize,
    first: String,
}

impl OmittedSockets {
    pub(super) fn scan(&mut self, mut chunk: &[u8]) {
        while !chunk.is_empty() {
            let skipped = chunk
                .len()
                .min(usize::try_from(self.skipped).unwrap_or(usize::MAX));
            self.skipped -= skipped as u64;
            chunk = &chunk[skipped..];

            let (start, rest) = chunk.split_at(chunk.len().min(BLOCK - self.block.len()));
            self.block.extend_from_slice(start);
            chunk = rest;
            if self.block.len() == BLOCK {
                self.read_block();
                self.block.clear();
            }
        }
    }

    fn read_block(&mut self) {
        if let Some(length) = self.comment.take() {
            self.skipped = length - BLOCK as u64;
            let text = String::from_utf8_lossy(&self.block);
            if let Some((_, name)) = text.split_once(PAX_SOCKET) {
                if self.count == 0 {
                    self.first = one_line(name.trim_end_matches(['\0', '\n'])).to_string();
                }
                self.count += 1;
            }
            return;
        }

        let header = Header::from_byte_slice(&self.block);
        let length = header
            .entry_size()
            .unwrap_or(0)
            .next_multiple_of(BLOCK as u64);
        if header.entry_type() == EntryType::XGlobalHeader && length > 0 {
            self.comment = Some(length);
        } else {
            self.skipped = length;
        }
    }

    pub(super) fn note(&self) -> Option<String> {
        let Self { count, first, .. } = self;
        (*count > 0).then(|| {
            format!("The archive leaves out the volume's sockets ({count}, such as {first}). They hold no data.")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_comments_count_however_the_archive_is_divided() {
        let mut archive = tar::Builder::new(Vec::new());
        for (kind, name) in [
            (EntryType::Regular, "in a file"),
            (EntryType::XGlobalHeader, "./db.sock"),
            (EntryType::XGlobalHeader, &"long/".repeat(200)),
            (EntryType::XGlobalHeader, "./other.sock"),
        ] {
            let (mut header, text) = (
                Header::new_ustar(),
                format!("0 comment={PAX_SOCKET}{name}\n"),
            );
            header.set_entry_type(kind);
            header.set_size(text.len() as u64);
            archive
                .append_data(&mut header, "a", text.as_bytes())
                .unwrap();
        }
        let archive = archive.into_inner().unwrap();

        for size in [1, 511, 512, 700, archive.len()] {
            let mut sockets = OmittedSockets::default();
            archive.chunks(size).for_each(|chunk| sockets.scan(chunk));
            assert_eq!((sockets.count, &*sockets.first), (3, "./db.sock"), "{size}");
        }
    }
}
