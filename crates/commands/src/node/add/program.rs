//! Finds the Linux program to install.

use std::{env, fs, path::Path};

use shoal_image_name::digest::Digest;

use crate::error::{CliError, Result};

pub(super) struct Program {
    pub(super) machine: String,
    pub(super) bytes: Vec<u8>,
    pub(super) digest: Digest,
}

impl Program {
    /// Reads the program for servers with the CPU architecture `machine`: the `given` file, the one that the client's
    /// archive holds, or the running program.
    pub(super) fn read(given: Option<&Path>, machine: &str) -> Result<Self> {
        let path = if let Some(given) = given {
            given.to_owned()
        } else {
            // On macOS, the path may be that of a symbolic link.
            let client = env::current_exe().and_then(fs::canonicalize);
            let client = client.map_err(CliError::file("failed to find the shoal program"))?;
            let bundled = client.with_file_name(format!("shoal-linux-{machine}"));
            if bundled.exists() {
                bundled
            } else if (env::consts::OS, env::consts::ARCH) == ("linux", machine) {
                client
            } else {
                return Err(CliError::message(format!(
                    "there is no program for Linux on {machine}: put it at {}, or pass --binary FILE",
                    bundled.display()
                )));
            }
        };
        let metadata = fs::metadata(&path).map_err(CliError::path(&path))?;
        let bytes = if metadata.is_file() {
            fs::read(&path).map_err(CliError::path(&path))?
        } else {
            Vec::new()
        };
        if !bytes.starts_with(b"\x7fELF") {
            return Err(CliError::message(format!(
                "{} is not a Linux program: pass the file \"shoal\" from a Linux archive with --binary",
                path.display()
            )));
        }
        Ok(Self {
            machine: machine.to_owned(),
            digest: Digest::of(&bytes),
            bytes,
        })
    }
}
