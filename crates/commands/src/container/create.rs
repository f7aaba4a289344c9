//! `shoal create`, which is also the first half of `shoal run`.

use std::{
    fs::File,
    io::Write,
    net::IpAddr,
    path::{Path, PathBuf},
};

use shoal_project::model::reference::{self, Reference};

use super::{
    args::ContainerFlags,
    request::{self, CreateRequest},
    terminal,
};
use crate::{
    error::{CliError, Result, USAGE, with_status},
    image,
    output::{self, progress::Board},
    session::Session,
};

pub(super) async fn create(session: &Session, flags: &ContainerFlags) -> Result {
    let body = body(session, flags, "create")?;
    output::line(create_container(session, flags, &body).await?)
}

/// Builds the request from the flags. `command` is named in errors.
pub(super) fn body(
    session: &Session,
    flags: &ContainerFlags,
    command: &str,
) -> Result<CreateRequest> {
    let checked = match flags.pull.as_str() {
        "" | "always" | "missing" | "never" => {
            let proxies = session.config.proxies(&session.api.endpoint().to_string());
            let window = terminal::window().unwrap_or_default();
            request::create(flags, proxies, window).map_err(CliError::from)
        }
        other => Err(CliError::message(format!(
            "invalid pull option: '{other}': must be one of \"always\", \"missing\" or \"never\""
        ))),
    };
    checked.map_err(|error| refusal(error, command, USAGE))
}

/// Formats an error of `run` or `create` as Docker does, with a pointer to the help.
pub(super) fn refusal(error: CliError, command: &str, exit_status: u8) -> CliError {
    let help = format!("\n\nRun 'shoal {command} --help' for more information");
    with_status(exit_status, error.wrap("shoal: ", help))
}

/// Creates a container, and pulls its image if necessary. Returns the container's ID.
pub(super) async fn create_container(
    session: &Session,
    flags: &ContainerFlags,
    body: &CreateRequest,
) -> Result<String> {
    let id_file = flags.cidfile.as_deref().map(IdFile::create).transpose()?;
    let name = &body.config.image;
    let is_id = name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit());
    let reference = if is_id {
        None
    } else {
        Some(reference::parse(name)?.with_default_tag())
    };
    let platform = flags.platform.as_deref().unwrap_or_default();
    let pull = async |reference: &Reference| {
        // Standard output belongs to the container.
        image::pull_to(session, reference, platform, Board::on_stderr(flags.quiet)).await
    };
    if flags.pull == "always"
        && let Some(reference) = &reference
    {
        pull(reference).await?;
    }
    let request = || {
        session
            .api
            .create_container(&body.config, &body.rest)
            .query("name", flags.name.as_deref().unwrap_or_default())
            .query("platform", platform)
    };
    let made = match request().await.map_err(CliError::from) {
        Err(error) if flags.pull == "missing" && error.is_missing_image() => {
            let Some(reference) = &reference else {
                return Err(error);
            };
            if !flags.quiet {
                let image = reference.familiar();
                output::note(format!("Unable to find image '{image}' locally"));
            }
            if let Err(error) = pull(reference).await {
                return Err(crate::suggest::with_images(&session.api, name, error).await);
            }
            request().await?
        }
        made => made?,
    };
    for warning in made.warnings {
        output::note(format!("WARNING: {warning}"));
    }
    warn_of_local_dns(&body.rest.host_config.dns);
    if let Some(file) = id_file {
        file.write(&made.id)?;
    }
    Ok(made.id)
}

/// A container has its own loopback interface, so a name server on the host's is unreachable.
fn warn_of_local_dns(servers: &[String]) {
    let mut servers = servers.iter().filter_map(|server| server.parse().ok());
    if let Some(server) = servers.find(IpAddr::is_loopback) {
        output::note(format!(
            "WARNING: Localhost DNS ({server}) may fail in containers."
        ));
    }
}

/// The `--cidfile`. It is created before the container, so that two commands cannot share it, and removed if no container is
/// created.
struct IdFile {
    path: PathBuf,
    file: File,
    is_written: bool,
}

impl IdFile {
    fn create(path: &Path) -> Result<Self> {
        let shown = path.display();
        if path.exists() {
            return Err(CliError::message(format!(
                "container ID file found, make sure the other container isn't running or delete {shown}"
            )));
        }
        let file = File::create_new(path)
            .map_err(CliError::file("failed to create the container ID file"))?;
        Ok(Self {
            path: path.to_owned(),
            file,
            is_written: false,
        })
    }

    fn write(mut self, id: &str) -> Result {
        let written = self.file.write_all(id.as_bytes());
        self.is_written = written.is_ok();
        written.map_err(CliError::file(
            "failed to write the container ID to the file",
        ))
    }
}

impl Drop for IdFile {
    fn drop(&mut self) {
        if !self.is_written {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_a_container_goes_away() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("id");
        drop(IdFile::create(&path).unwrap());
        assert!(!path.exists());
        IdFile::create(&path).unwrap().write("abc").unwrap();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "abc");
        assert!(IdFile::create(&path).is_err());
    }
}
