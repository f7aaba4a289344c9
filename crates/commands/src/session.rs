//! What every client command works with.

use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_api_types::client::{Endpoint, TlsFiles};

use crate::{
    api::{Api, Request},
    cli::TlsFlags,
    config::Config,
    error::{CliError, Result},
    opts::Filters,
    output,
};

const SHOAL_SOCKET: &str = "/run/shoal/shoal.sock";
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// A daemon and the user's configuration.
pub(crate) struct Session {
    pub(crate) api: Api,
    pub(crate) config: Config,
}

impl Session {
    /// The daemon that `--host` names, or else the environment.
    pub(crate) fn of(host: Option<&str>, config: Config, tls: &TlsFlags) -> Result<Self> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let host = host
            .map(str::to_owned)
            .or_else(|| variable("SHOAL_HOST"))
            .or_else(|| variable("DOCKER_HOST"));
        let mut session = Self::new(host.as_deref(), config)?;
        let is_secure = tls.is_on || tls.verifies || variable("DOCKER_TLS_VERIFY").is_some();
        if let Endpoint::Tcp(address) = session.api.endpoint()
            && is_secure
        {
            let directory = variable("DOCKER_CERT_PATH").map(PathBuf::from);
            let directory = directory.or_else(|| session.config.directory().map(Path::to_owned));
            let mut files = TlsFiles::in_directory(&directory.unwrap_or_default());
            for (file, given) in [
                (&mut files.ca, &tls.ca),
                (&mut files.cert, &tls.cert),
                (&mut files.key, &tls.key),
            ] {
                if let Some(given) = given {
                    file.clone_from(given);
                }
            }
            let given = host.unwrap_or_default();
            let address = secure_port(address, &given);
            let endpoint = Endpoint::Tls(address, files);
            session.api = Api::new(endpoint).with_headers(session.config.headers());
        }
        Ok(session)
    }

    /// `host` in the form of `DOCKER_HOST`; `None` takes Shoal's socket, or Docker's when only that exists.
    pub(crate) fn new(host: Option<&str>, config: Config) -> Result<Self> {
        let endpoint = match host {
            Some(host) => parse_host(host)?,
            None => default_endpoint(Path::new(SHOAL_SOCKET), Path::new(DOCKER_SOCKET)),
        };
        Ok(Self {
            api: Api::new(endpoint).with_headers(config.headers()),
            config,
        })
    }

    /// Sends a request for each name and prints the name when it worked; goes on after an error.
    pub(crate) async fn each(&self, names: &[String], request: impl Fn(&str) -> Request) -> Result {
        self.remove(names, false, request).await
    }

    /// As [`Session::each`]; with `force`, what is not there is no error.
    pub(crate) async fn remove(
        &self,
        names: &[String],
        force: bool,
        request: impl Fn(&str) -> Request,
    ) -> Result {
        let mut errors = Vec::new();
        for name in names {
            match self.api.done(request(name)).await {
                Ok(()) => output::line(name)?,
                Err(error) if force && error.is_not_found() => {}
                Err(error @ CliError::Refused { .. }) => errors.push(error),
                Err(error) => return Err(error),
            }
        }
        CliError::all(errors)
    }

    /// Asks before unused objects of `kind` are removed, unless `force` says not to ask, and has them removed.
    pub(crate) async fn prune(
        &self,
        kind: &str,
        what: &str,
        force: bool,
        filters: &Filters,
    ) -> Result<Value> {
        let question =
            format!("WARNING! This will remove {what}.\nAre you sure you want to continue?");
        if !force {
            agree(&question)?;
        }
        let path = format!("{kind}s");
        self.api
            .json(Request::post(&[&path, "prune"]).filters(filters))
            .await
    }
}

/// Asks; anything but yes ends the command, which has then done what it was told.
pub(crate) fn agree(question: &str) -> Result {
    if output::confirm(question)? {
        return Ok(());
    }
    if !std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        output::note("\nNothing is done without a yes: --force does not ask.");
    }
    Err(CliError::Ended {
        code: 0,
        message: String::new(),
    })
}

/// The port is another one with TLS, if the user did not name it.
fn secure_port(address: &str, given: &str) -> String {
    match address.strip_suffix(":2375") {
        Some(host) if !given.trim_end_matches('/').ends_with(":2375") => format!("{host}:2376"),
        _ => address.to_owned(),
    }
}

fn parse_host(host: &str) -> Result<Endpoint> {
    // A bare path or `host:port` is meant as its usual scheme, as in Docker.
    let full = if host.contains("://") {
        host.to_owned()
    } else if host.starts_with('/') {
        format!("unix://{host}")
    } else {
        format!("tcp://{host}")
    };
    full.parse()
        .map_err(|error| CliError::message(format!("unable to parse docker host: {error}")))
}

fn default_endpoint(shoal: &Path, docker: &Path) -> Endpoint {
    let path = if !shoal.exists() && docker.exists() {
        docker
    } else {
        shoal
    };
    Endpoint::Unix(path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_socket_comes_before_docker_s() {
        let dir = tempfile::tempdir().unwrap();
        let (shoal, docker) = (dir.path().join("s"), dir.path().join("d"));
        let chosen = || default_endpoint(&shoal, &docker);
        assert_eq!(chosen(), Endpoint::Unix(shoal.clone()));
        std::fs::write(&docker, "").unwrap();
        assert_eq!(chosen(), Endpoint::Unix(docker.clone()));
        std::fs::write(&shoal, "").unwrap();
        assert_eq!(chosen(), Endpoint::Unix(shoal.clone()));
    }

    #[test]
    fn hosts_may_leave_out_their_scheme() {
        assert_eq!(parse_host("/a/b").unwrap().to_string(), "unix:///a/b");
        assert_eq!(parse_host("h:1").unwrap().to_string(), "tcp://h:1");
        assert!(parse_host("ssh://h").is_err());
        assert_eq!(secure_port("h:2375", "tcp://h"), "h:2376");
        assert_eq!(secure_port("h:2375", "h:2375"), "h:2375");
    }
}
