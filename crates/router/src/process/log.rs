//! The router's log: access log lines, and errors of the holder and the workers.
//!
//! Workers write to a FIFO, and the holder copies it to a file. So a worker cannot fill the disk, and keeps its log when the
//! holder is replaced.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::stat::Mode;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;

/// The size at which the file replaces the previous one.
const MAX_SIZE: u64 = 10 << 20;

/// Returns the path of the file that holds the lines before those in `log`.
pub fn rotated_log(log: &Path) -> PathBuf {
    log.with_extension("log.1")
}

/// Opens the FIFO for reading and writing, so that opening does not block and writing never fails.
pub(super) fn open_fifo(directory: &Path) -> io::Result<File> {
    let path = directory.join("log");
    match nix::unistd::mkfifo(&path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(Errno::EEXIST) => File::options().read(true).write(true).open(path),
        Err(errno) => Err(errno.into()),
    }
}

pub(super) async fn copy(mut fifo: pipe::Receiver, path: PathBuf) {
    let mut buffer = Vec::with_capacity(64 << 10);
    while fifo.read_buf(&mut buffer).await.is_ok_and(|read| read > 0) {
        // Lines are dropped while the disk is full. The holder must accept tables while it hangs.
        let (path, lines) = (path.clone(), buffer.clone());
        let _ = tokio::task::spawn_blocking(move || append(&path, &lines, MAX_SIZE)).await;
        buffer.clear();
    }
}

/// Writes an error of the holder.
pub(super) fn note(path: &Path, error: &str) {
    let line = format!("{}\n", serde_json::json!({ "error": error }));
    // There is nowhere else to report the error.
    let _ = append(path, line.as_bytes(), MAX_SIZE);
}

/// Appends `bytes`. A full file is rotated at the end of a line, or at twice its limit if no line ends.
fn append(path: &Path, bytes: &[u8], limit: u64) -> io::Result<()> {
    let mut options = File::options();
    options.append(true).create(true).mode(0o600);
    let mut file = options.open(path)?;
    let size = file.metadata()?.len();
    let line_end = bytes.iter().position(|byte| *byte == b'\n');
    let split = match line_end {
        Some(end) if size >= limit => end + 1,
        None if size >= 2 * limit => 0,
        _ => return file.write_all(bytes),
    };
    file.write_all(&bytes[..split])?;
    fs::rename(path, rotated_log(path))?;
    options.open(path)?.write_all(&bytes[split..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_log_is_rotated_between_lines() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("router.log");
        let write = |text: &str| {
            append(&path, text.as_bytes(), 4).expect("written");
            [rotated_log(&path), path.clone()].map(|path| fs::read_to_string(path).ok())
        };
        let both = |old: &str, new: &str| [Some(old.to_owned()), Some(new.to_owned())];
        assert_eq!(write("one\ntw"), [None, Some("one\ntw".to_owned())]);
        assert_eq!(write("o\nthree"), both("one\ntwo\n", "three"));
        assert_eq!(write("four"), both("one\ntwo\n", "threefour"));
        assert_eq!(write("five"), both("threefour", "five"));
    }
}
