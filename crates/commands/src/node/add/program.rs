//! Finds the Linux program to install.

use std::{
    env, fs,
    path::{Path, PathBuf},
};

use shoal_image_name::digest::Digest;
use shoal_project::platform;

use super::release::Release;
use crate::error::{CliError, Result};

/// The address of this client's release, which `deploy/release.sh --url` sets.
const OWN_RELEASE: Option<&str> = option_env!("SHOAL_RELEASE_URL");

pub(crate) struct Program {
    pub(crate) machine: String,
    pub(crate) bytes: Vec<u8>,
    pub(crate) digest: Digest,
    /// The restic that was released with it; see [`Self::with_restic`].
    pub(super) restic: Option<Vec<u8>>,
    source: Source,
}

enum Source {
    File(PathBuf),
    Release(Release),
}

impl Program {
    /// Returns the program for servers with the CPU architecture `machine`. The first of these
    /// provides it: `file`, `release`, the client's directory, and the client's own release.
    pub(crate) async fn get(
        file: Option<&Path>,
        release: Option<&str>,
        machine: &str,
    ) -> Result<Self> {
        if let Some(file) = file {
            return Self::read(file, machine);
        }
        if release.is_none()
            && let Some(file) = local_program(machine)?
        {
            return Self::read(&file, machine);
        }

        let own = OWN_RELEASE.filter(|url| !url.is_empty());
        let Some(release) = release.or(own) else {
            return Err(CliError::message(format!(
                "there is no program for Linux on {machine}: pass the URL or directory of a release with --release, \
                 or a program with --binary. In a source checkout, deploy/release.sh builds a release"
            )));
        };
        let name = format!("shoal-{}-linux-{machine}", env!("CARGO_PKG_VERSION"));
        let release = Release::at(release)?;
        let bytes = release.verified(&name).await?;
        Self::new(&name, bytes, machine, Source::Release(release))
    }

    /// Adds restic from the program's release or directory. Without it, the installer downloads one.
    pub(super) async fn with_restic(mut self) -> Result<Self> {
        let name = format!("restic-linux-{}", self.machine);
        let mut found = Vec::new();
        match &self.source {
            Source::Release(release) => {
                if release.has(&name).await? {
                    found.push(release.verified(&name).await?);
                }
            }
            Source::File(program) => {
                let paths =
                    [name.as_str(), "shoal-restic"].map(|name| program.with_file_name(name));
                // In a directory such as /tmp, another user may have created the file.
                let owner =
                    |path: &Path| Some(platform::file_owner(&path.symlink_metadata().ok()?).0);
                for path in paths
                    .iter()
                    .filter(|path| path.is_file() && owner(path) == owner(program))
                {
                    found.push(fs::read(path).map_err(CliError::path(path))?);
                }
            }
        }

        self.restic = found
            .into_iter()
            .find(|bytes| architecture(bytes) == Some(self.machine.as_str()));
        Ok(self)
    }

    fn read(path: &Path, machine: &str) -> Result<Self> {
        let metadata = fs::metadata(path).map_err(CliError::path(path))?;
        let bytes = if metadata.is_file() {
            fs::read(path).map_err(CliError::path(path))?
        } else {
            Vec::new()
        };
        Self::new(
            &path.display().to_string(),
            bytes,
            machine,
            Source::File(path.to_owned()),
        )
    }

    fn new(name: &str, bytes: Vec<u8>, machine: &str, source: Source) -> Result<Self> {
        match architecture(&bytes) {
            None => Err(CliError::message(format!(
                "{name} is not a Linux program: pass the file \"shoal\" from a Linux archive with --binary"
            ))),
            Some(built_for) if built_for != machine => Err(CliError::message(format!(
                "{name} is a program for {built_for}, but a server needs {machine}. \
                 With --release, each server gets the program for its architecture"
            ))),
            Some(_) => Ok(Self {
                machine: machine.to_owned(),
                digest: Digest::of(&bytes),
                bytes,
                restic: None,
                source,
            }),
        }
    }
}

/// Returns the program that the client's archive holds, or the client itself if it fits.
fn local_program(machine: &str) -> Result<Option<PathBuf>> {
    // On macOS, the path may be that of a symbolic link.
    let client = env::current_exe().and_then(fs::canonicalize);
    let client = client.map_err(CliError::file("failed to find the shoal program"))?;

    let bundled = client.with_file_name(format!("shoal-linux-{machine}"));
    if bundled.exists() {
        return Ok(Some(bundled));
    }
    Ok(((env::consts::OS, env::consts::ARCH) == ("linux", machine)).then_some(client))
}

/// Reads `e_machine` from an ELF header.
fn architecture(program: &[u8]) -> Option<&'static str> {
    if !program.starts_with(b"\x7fELF") {
        return None;
    }
    Some(match program.get(18..20)? {
        [62, 0] => "x86_64",
        [183, 0] => "aarch64",
        _ => "another architecture",
    })
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    fn elf(machine: u8) -> Vec<u8> {
        let mut header = b"\x7fELF".to_vec();
        header.resize(64, 0);
        header[18] = machine;
        header
    }

    #[test]
    fn a_program_for_another_architecture_is_refused() {
        let error = Program::new("shoal", elf(62), "aarch64", Source::File(PathBuf::new()))
            .err()
            .unwrap();
        let expected = "for x86_64, but a server needs aarch64";
        assert!(error.to_string().contains(expected), "{error}");
    }

    #[tokio::test]
    async fn a_release_provides_the_program_for_each_architecture() {
        let directory = tempfile::tempdir().unwrap();
        let programs = [("x86_64", elf(62)), ("aarch64", elf(183))];
        let mut sums = String::new();
        for (machine, bytes) in &programs {
            let name = format!("shoal-{}-linux-{machine}", env!("CARGO_PKG_VERSION"));
            for name in [name, format!("restic-linux-{machine}")] {
                writeln!(sums, "{}  {name}", Digest::of(bytes).hex()).unwrap();
                fs::write(directory.path().join(name), bytes).unwrap();
            }
        }
        fs::write(directory.path().join("SHA256SUMS"), sums).unwrap();

        for (machine, bytes) in programs {
            let program = Program::get(None, directory.path().to_str(), machine).await;
            let program = program.unwrap().with_restic().await.unwrap();
            assert_eq!(program.bytes, bytes);
            assert_eq!(program.restic, Some(bytes));

            fs::write(
                directory.path().join(format!("restic-linux-{machine}")),
                "damaged",
            )
            .unwrap();
            assert!(program.with_restic().await.is_err());
        }
    }
}
