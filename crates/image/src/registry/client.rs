//! HTTP clients for registries, with their trusted certificates and client certificates.

use std::{
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use reqwest::{Client, redirect::Policy};
use shoal_http::Proxies;

use super::error::RegistryConfigError;
use crate::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A response body that is idle for this long is aborted and resumed.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Trust {
    System,
    /// The system's certificate authorities and those in a directory.
    Directory(PathBuf),
    Unverified,
}

/// The purpose of an HTTP client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ClientKind {
    Requests,
    Uploads,
    /// Downloads of files other than images.
    Downloads,
}

/// Builds a client. The caller follows a registry's redirects itself, to control which hosts
/// receive credentials.
pub(super) fn build(
    trust: &Trust,
    kind: ClientKind,
    proxies: &Proxies,
) -> Result<Client, RegistryConfigError> {
    let mut roots = (*trust != Trust::Unverified).then(tls::system_roots);
    let mut identity = None;
    if let (Some(roots), Trust::Directory(directory)) = (&mut roots, trust) {
        for path in files(directory, "crt") {
            tls::add_file(roots, &path);
        }
        identity = client_certificate(directory)?;
    }
    let tls = tls::config(roots, identity).map_err(RegistryConfigError::Tls)?;
    let mut client = proxies
        .clone()
        .client()
        .tls_backend_preconfigured(tls)
        .redirect(match kind {
            ClientKind::Downloads => Policy::default(),
            ClientKind::Requests | ClientKind::Uploads => Policy::none(),
        })
        .connect_timeout(CONNECT_TIMEOUT);
    // A registry responds to an upload only after storing it, which can take a long time.
    if kind != ClientKind::Uploads {
        client = client.read_timeout(READ_TIMEOUT);
    }
    client.build().map_err(RegistryConfigError::Client)
}

/// Returns the files in `directory` with the extension `ending`, sorted by name.
fn files(directory: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension() == Some(OsStr::new(ending)));
    paths.sort();
    paths
}

/// Returns the TLS client certificate for a registry: the first `*.cert` in its directory.
fn client_certificate(directory: &Path) -> Result<Option<tls::Identity>, RegistryConfigError> {
    let Some(certificate) = files(directory, "cert").into_iter().next() else {
        return Ok(None);
    };
    let key = certificate.with_extension("key");
    if !key.exists() {
        return Err(RegistryConfigError::MissingKey { certificate });
    }
    let identity = tls::identity(&certificate, &key);
    identity
        .map(Some)
        .map_err(|(path, source)| RegistryConfigError::Pem { path, source })
}
