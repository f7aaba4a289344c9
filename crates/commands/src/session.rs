//! The daemon connection and the user's configuration, which every client command needs.

use std::{
    path::{Path, PathBuf},
    sync::Once,
};

use shoal_api_types::client::{Call, Client, Endpoint, TlsFiles};
use tokio::runtime::{Builder, Runtime};

use crate::{
    config::Config,
    error::{CliError, Result},
    opts::ListArgs,
    output,
};

const SHOAL_SOCKET: &str = "/run/shoal/shoal.sock";
const DOCKER_SOCKET: &str = "/var/run/docker.sock";

/// TLS settings. The default files are `ca.pem`, `cert.pem` and `key.pem` in `$DOCKER_CERT_PATH`, or else in the client's
/// configuration directory.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct TlsFlags {
    /// Use TLS; implied by --tlsverify
    #[arg(long = "tls")]
    is_on: bool,
    /// Trust certs signed only by this CA (default "~/.docker/ca.pem")
    #[arg(long = "tlscacert", value_name = "string")]
    ca: Option<PathBuf>,
    /// Path to TLS certificate file (default "~/.docker/cert.pem")
    #[arg(long = "tlscert", value_name = "string")]
    cert: Option<PathBuf>,
    /// Path to TLS key file (default "~/.docker/key.pem")
    #[arg(long = "tlskey", value_name = "string")]
    key: Option<PathBuf>,
    /// Use TLS and verify the remote
    #[arg(long = "tlsverify")]
    verifies: bool,
}

pub(crate) struct Session {
    pub(crate) api: Client,
    pub(crate) config: Config,
}

impl Session {
    /// Selects the daemon by `--host`, then by the environment, then by the default sockets.
    pub(crate) fn of(host: Option<&str>, config: Config, tls: &TlsFlags) -> Result<Self> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let host = host
            .map(str::to_owned)
            .or_else(|| variable("SHOAL_HOST"))
            .or_else(|| variable("DOCKER_HOST"));
        let mut endpoint = match &host {
            Some(host) => parse_host(host)?,
            None => default_endpoint(Path::new(SHOAL_SOCKET), Path::new(DOCKER_SOCKET)),
        };
        let uses_tls = tls.is_on || tls.verifies || variable("DOCKER_TLS_VERIFY").is_some();
        if let Endpoint::Tcp(address) = &endpoint
            && uses_tls
        {
            let directory = variable("DOCKER_CERT_PATH").map(PathBuf::from);
            let directory = directory.or_else(|| config.directory().map(Path::to_owned));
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
            endpoint = Endpoint::Tls(secure_port(address, &host.unwrap_or_default()), files);
        }
        let api = Client::new(endpoint)
            .with_headers(config.headers())
            .on_warning(warn_of_stale_response);
        Ok(Self { api, config })
    }

    /// Returns the format of a list: `--format`, or else the value of `key` in the configuration file.
    pub(crate) fn list_format(&self, args: &ListArgs, key: &str) -> String {
        self.config.format(&args.format, args.quiet, key)
    }
}

/// Creates the async runtime. One thread is enough, because commands mostly wait for responses.
pub(crate) fn runtime() -> Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(CliError::file("failed to start the async runtime"))
}

/// Warns once that the cluster has no leader, so responses show the last state that the manager knew.
fn warn_of_stale_response(warning: &str) {
    static WARNED: Once = Once::new();
    // `info` and refused changes show the details, which are in parentheses.
    let summary = warning.split(" (").next().unwrap_or(warning);
    WARNED.call_once(|| output::note(format!("WARNING: this may be out of date. {summary}")));
}

/// Returns `Ok` if the daemon refused a request, so that a command can continue with its next argument. Any other error ends
/// the command.
pub(crate) fn refusal(error: impl Into<CliError>) -> Result<CliError> {
    match error.into() {
        error @ CliError::Refused { .. } => Ok(error),
        error => Err(error),
    }
}

/// Sends `call` for each name, and prints the names that succeeded. With `ignore_missing`, a missing object is not an error.
pub(crate) async fn for_each_name(
    names: &[String],
    ignore_missing: bool,
    call: impl Fn(&str) -> Call<()>,
) -> Result {
    let mut errors = Vec::new();
    for name in names {
        match call(name).await {
            Ok(()) => output::line(name)?,
            Err(error) if ignore_missing && error.is_not_found() => {}
            Err(error) => errors.push(refusal(error)?),
        }
    }
    CliError::all(errors)
}

/// Replaces the default port 2375 with the TLS port 2376, unless the user wrote the port.
fn secure_port(address: &str, given: &str) -> String {
    match address.strip_suffix(":2375") {
        Some(host) if !given.trim_end_matches('/').ends_with(":2375") => format!("{host}:2376"),
        _ => address.to_owned(),
    }
}

fn parse_host(host: &str) -> Result<Endpoint> {
    // As in Docker, the scheme is optional.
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
    fn shoal_s_socket_is_preferred_to_docker_s() {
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
