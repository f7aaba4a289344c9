//! `shoal create`, and the part of `run` that is the same.

use std::{
    fs::File,
    io::Write,
    path::{Path, PathBuf},
};

use serde_json::Value;

use super::{args::ContainerFlags, request, terminal};
use crate::{
    api::Request,
    error::{CliError, Result, USAGE},
    image,
    json::text,
    opts::reference::Reference,
    output,
    session::Session,
};

pub(super) async fn create(session: &Session, flags: &ContainerFlags) -> Result {
    let body = body(session, flags, "create")?;
    output::line(make(session, flags, &body).await?)
}

/// The request that the flags of `command` make.
pub(super) fn body(session: &Session, flags: &ContainerFlags, command: &str) -> Result<Value> {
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

/// An error of `run` or `create`, with the way to their flags.
pub(super) fn refusal(error: CliError, command: &str, exit_status: u8) -> CliError {
    CliError::Wrapped {
        before: "shoal: ".to_owned(),
        error: Box::new(error),
        after: format!("\n\nRun 'shoal {command} --help' for more information"),
        exit_status: Some(exit_status),
    }
}

/// Makes a container, and pulls its image if need be; gives the container's id.
pub(super) async fn make(
    session: &Session,
    flags: &ContainerFlags,
    body: &Value,
) -> Result<String> {
    let id_file = flags.cidfile.as_deref().map(IdFile::create).transpose()?;
    let name = text(body, "/Image");
    let is_id = name.len() == 64 && name.bytes().all(|b| b.is_ascii_hexdigit());
    let reference = if is_id {
        None
    } else {
        Some(image::parse(name)?.with_default_tag())
    };
    let platform = flags.platform.as_deref().unwrap_or_default();
    let pull = async |reference: &Reference| {
        image::pull_for(session, reference, platform, flags.quiet).await
    };
    if flags.pull == "always"
        && let Some(reference) = &reference
    {
        pull(reference).await?;
    }
    let request = || {
        Request::post(&["containers", "create"])
            .query("name", flags.name.as_deref().unwrap_or_default())
            .query("platform", platform)
            .json(body)
    };
    let made = match session.api.json(request()).await {
        Err(error) if flags.pull == "missing" && error.is_missing_image() => {
            let Some(reference) = &reference else {
                return Err(error);
            };
            if !flags.quiet {
                output::note(format!("Unable to find image '{reference}' locally"));
            }
            if let Err(error) = pull(reference).await {
                return Err(crate::suggest::with_images(&session.api, name, error).await);
            }
            session.api.json(request()).await?
        }
        made => made?,
    };
    for warning in made["Warnings"].as_array().into_iter().flatten() {
        let warning = warning.as_str().unwrap_or_default();
        output::note(format!("WARNING: {warning}"));
    }
    warn_of_local_dns(&body["HostConfig"]);
    let id = text(&made, "/Id");
    if let Some(file) = id_file {
        file.write(id)?;
    }
    Ok(id.to_owned())
}

/// Says that a container has a host of its own, where the name server will hardly be.
fn warn_of_local_dns(host: &Value) {
    let servers = host["Dns"].as_array().into_iter().flatten();
    let is_local = |ip: &std::net::IpAddr| ip.is_loopback();
    let mut servers = servers.filter_map(|server| server.as_str()?.parse().ok());
    if let Some(server) = servers.find(is_local) {
        output::note(format!(
            "WARNING: Localhost DNS ({server}) may fail in containers."
        ));
    }
}

/// The file of `--cidfile`. It is made before the container, so that two commands cannot both believe it theirs, and goes
/// away if no container was made.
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
