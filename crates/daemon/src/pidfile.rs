//! The file with the daemon's pid.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use tracing::warn;

/// A file with the daemon's pid, there for as long as the daemon runs.
pub(crate) struct Pidfile(PathBuf);

impl Pidfile {
    /// Writes the file, unless another daemon that runs has written it: whoever ends a daemon by its pidfile shall not end
    /// another one. Then there is none. A file that holds anything but a pid is no pidfile, and stays.
    pub(crate) fn write(path: &Path) -> Result<Option<Self>> {
        match fs::read(path) {
            Ok(bytes) => match holder(&bytes) {
                None => bail!(
                    "--pidfile {} holds something else than a pid, and stays as it is: name another file",
                    path.display()
                ),
                Some(pid) if is_other_daemon(pid) => {
                    warn!(
                        path = %path.display(),
                        pid,
                        "the pidfile is that of another daemon, which runs: this one has none; give it another --pidfile"
                    );
                    return Ok(None);
                }
                Some(_) => {}
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(error).with_context(|| format!("read the pidfile {}", path.display()));
            }
        }
        fs::write(path, format!("{}\n", std::process::id()))
            .with_context(|| format!("write the pidfile {}", path.display()))?;
        Ok(Some(Self(path.to_owned())))
    }
}

impl Drop for Pidfile {
    fn drop(&mut self) {
        let is_ours = |bytes: Vec<u8>| holder(&bytes) == Some(std::process::id());
        if fs::read(&self.0).is_ok_and(is_ours) {
            // Somebody may have taken it away; there is nothing more to do about it.
            let _ = fs::remove_file(&self.0);
        }
    }
}

/// The pid in a pidfile, 0 when it is empty; `None` when it is none.
fn holder(bytes: &[u8]) -> Option<u32> {
    let text = std::str::from_utf8(bytes).ok()?.trim();
    if text.is_empty() {
        Some(0)
    } else {
        text.parse().ok()
    }
}

/// Whether a process runs that is a daemon, and not this one. The pid may have been given to another program since.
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
        // The kernel tells of its words a moment after its start.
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
