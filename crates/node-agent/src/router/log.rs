//! Reads the router's log, which is a current file and a rotated one.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    os::unix::fs::{FileExt, MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use shoal_router::process::rotated_log;
use tokio::{task::spawn_blocking, time};

const CHUNK: usize = 64 << 10;
/// How often a followed log is checked for new lines.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Streams the log in chunks. `tail` selects that many of the newest lines.
pub(crate) fn read_log(
    path: PathBuf,
    tail: Option<u64>,
    follow: bool,
) -> BoxStream<'static, io::Result<Vec<u8>>> {
    let next = move |mut reader: Reader| async move {
        loop {
            let chunk;
            (chunk, reader) = spawn_blocking(move || (reader.read(), reader)).await?;
            match chunk? {
                chunk if !chunk.is_empty() => return io::Result::Ok(Some((chunk, reader))),
                _ if follow => time::sleep(POLL_INTERVAL).await,
                _ => return Ok(None),
            }
        }
    };
    let files = [rotated_log(&path), path.clone()].map(File::open);
    let reader = Reader {
        path,
        files: files.into_iter().flatten().collect(),
        offset: 0,
        tail,
    };
    stream::try_unfold(reader, next).boxed()
}

struct Reader {
    path: PathBuf,
    /// The files that remain to be read, oldest first. `offset` is the position in the first one.
    files: VecDeque<File>,
    offset: u64,
    /// `None` once the start of the tail has been found.
    tail: Option<u64>,
}

impl Reader {
    /// Returns the next chunk, which is empty at the end of the log. Blocks.
    fn read(&mut self) -> io::Result<Vec<u8>> {
        if let Some(lines) = self.tail.take() {
            self.seek_tail(lines)?;
        }
        let mut chunk = vec![0; CHUNK];
        loop {
            // This check precedes the read, so that the last lines of a rotated file are not missed.
            if !self
                .files
                .back()
                .is_some_and(|file| is_at(file, &self.path))
            {
                self.files.extend(File::open(&self.path));
            }
            let Some(file) = self.files.front() else {
                return Ok(Vec::new());
            };
            let count = file.read_at(&mut chunk, self.offset)?;
            if count > 0 || self.files.len() == 1 {
                self.offset += count as u64;
                chunk.truncate(count);
                return Ok(chunk);
            }
            self.files.pop_front();
            self.offset = 0;
        }
    }

    /// Moves to the start of the last `lines` lines, by counting line ends backwards.
    fn seek_tail(&mut self, mut lines: u64) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK];
        for index in (0..self.files.len()).rev() {
            let mut end = self.files[index].metadata()?.len();
            while end > 0 {
                let chunk = &mut buffer[..usize::try_from(end).unwrap_or(CHUNK).min(CHUNK)];
                end -= chunk.len() as u64;
                self.files[index].read_exact_at(chunk, end)?;
                for at in (0..chunk.len()).rev().filter(|at| chunk[*at] == b'\n') {
                    if lines == 0 {
                        self.files.drain(..index);
                        self.offset = end + at as u64 + 1;
                        return Ok(());
                    }
                    lines -= 1;
                }
            }
        }
        Ok(())
    }
}

fn is_at(file: &File, path: &Path) -> bool {
    let inode = |metadata: io::Result<fs::Metadata>| metadata.ok().map(|data| data.ino());
    inode(file.metadata()) == inode(fs::metadata(path))
}

#[cfg(test)]
mod tests {
    use futures_util::TryStreamExt;

    use super::*;

    #[tokio::test]
    async fn tail_and_follow_continue_across_a_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("router.log");
        let read = async |tail| {
            let bytes = read_log(path.clone(), tail, false).try_concat().await;
            String::from_utf8(bytes.unwrap()).unwrap()
        };
        assert_eq!(read(Some(1)).await, "");
        fs::write(rotated_log(&path), "1\n2\n").unwrap();
        fs::write(&path, "3\n").unwrap();
        for (tail, lines) in [(0, ""), (1, "3\n"), (2, "2\n3\n"), (9, "1\n2\n3\n")] {
            assert_eq!(read(Some(tail)).await, lines);
        }
        let mut followed = read_log(path.clone(), Some(1), true);
        assert_eq!(followed.try_next().await.unwrap().unwrap(), b"3\n");
        fs::rename(&path, rotated_log(&path)).unwrap();
        fs::write(&path, "4\n").unwrap();
        assert_eq!(followed.try_next().await.unwrap().unwrap(), b"4\n");
    }
}
