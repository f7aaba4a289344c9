//! The daemon's pid file.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use tracing::warn;

/// Removes the pid file when dropped.
pub(crate) struct Pidfile(PathBuf);

impl Pidfile {
    /// Writes the pid file. Returns `None` if it belongs to another running daemon, so that scripts do not kill the wrong
    /// one. Fails if the file holds anything other than a pid.
    pub(crate) fn write(path: &Path) -> Result<Option<Self>> {
        match fs::read(path) {
            Ok(bytes) => match parse_pid(&bytes) {
                None => bail!(
                    "--pidfile {} exists and does not hold a pid: use another file",
                    path.display()
                ),
                Some(pid) if is_other_daemon(pid) => {
                    warn!(
                        path = %path.display(),
                        pid,
                        "the pid file belongs to another running daemon, so it was not overwritten; set another --pidfile"
                    );
                    return Ok(None);
                }
                Some(_) => {}
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(error)
                    .with_context(|| format!("failed to read the pid file {}", path.display()));
            }
        }
        fs::write(path, format!("{}\n", std::process::id()))
            .with_context(|| format!("failed to write the pid file {}", path.display()))?;
        Ok(Some(Self(path.to_owned())))
    }
}

impl Drop for Pidfile {
    fn drop(&mut self) {
        let is_ours = |bytes: Vec<u8>| parse_pid(&bytes) == Some(std::process::id());
        if fs::read(&self.0).is_ok_and(is_ours) {
            // The file may already be gone.
            let _ = fs::remove_file(&self.0);
        }
    }
}

/// Parses a pid file. An empty file yields 0.
fn parse_pid(bytes: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(bytes).ok()?.trim();
    if text.is_empty() {
        Some(0)
    } else {
        text.parse().ok()
    }
}

/// Whether `pid` is another daemon. The pid may have been reused by another program.
fn is_other_daemon(pid: u32) -> bool {
    let words = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    pid != std::process::id() && words.split(|byte| *byte == 0).nth(1) == Some(b"daemon")
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn only_the_pidfile_of_a_daemon_that_ended_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pid");
        let own = format!("{}\n", std::process::id());
        // Not there, empty as after a crash, and of a process that is no daemon.
        for before in [None, Some(""), Some("1\n")] {
            if let Some(before) = before {
                fs::write(&path, before).unwrap();
            }
            let pidfile = Pidfile::write(&path).unwrap();
            assert!(pidfile.is_some());
            assert_eq!(fs::read_to_string(&path).unwrap(), own);
            drop(pidfile);
            assert!(!path.exists());
        }

        // A process whose first argument is that of a daemon.
        fs::write(dir.path().join("daemon"), "read line").unwrap();
        let mut other = Command::new("sh")
            .arg("daemon")
            .current_dir(&dir)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let of_other = format!("{}\n", other.id());
        fs::write(&path, &of_other).unwrap();
        // The command line appears in /proc shortly after the process starts.
        while !is_other_daemon(other.id()) && other.try_wait().unwrap().is_none() {
            std::thread::yield_now();
        }
        assert!(Pidfile::write(&path).unwrap().is_none());
        assert_eq!(fs::read_to_string(&path).unwrap(), of_other);
        other.kill().unwrap();
        other.wait().unwrap();
        assert!(Pidfile::write(&path).unwrap().is_some());

        fs::write(&path, "precious").unwrap();
        assert!(Pidfile::write(&path).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }
}
