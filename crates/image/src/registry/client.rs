//! HTTP clients for registries, with their trusted certificates and client certificates.

use std::ffi::OsStr;
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use reqwest::{Client, Proxy, redirect::Policy};

use super::{error::RegistryConfigError, proxy::Proxies};
use crate::tls;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// A response body that is idle for this long is aborted and resumed.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) enum Trust {
    System,
    /// The system's certificate authorities and those in a directory.
    Folder(PathBuf),
    Nobody,
}

/// The purpose of an HTTP client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum ClientKind {
    Requests,
    Uploads,
    /// Downloads of files other than images.
    Pages,
}

/// Builds a client. The caller follows a registry's redirects itself, to control which hosts
/// receive credentials.
pub(super) fn build(
    trust: &Trust,
    purpose: ClientKind,
    proxies: &Proxies,
) -> Result<Client, RegistryConfigError> {
    let mut roots = (*trust != Trust::Nobody).then(tls::system_roots);
    let mut own = None;
    if let (Some(roots), Trust::Folder(folder)) = (&mut roots, trust) {
        for path in files(folder, "crt") {
            tls::add_file(roots, &path);
        }
        own = client_certificate(folder)?;
    }
    let tls = tls::config(roots, own).map_err(RegistryConfigError::Tls)?;
    let proxies = proxies.clone();
    let mut client = Client::builder()
        .proxy(Proxy::custom(move |url| proxies.for_url(url)))
        .tls_backend_preconfigured(tls)
        .redirect(match purpose {
            ClientKind::Pages => Policy::default(),
            ClientKind::Requests | ClientKind::Uploads => Policy::none(),
        })
        .connect_timeout(CONNECT_TIMEOUT)
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")));
    // A registry responds to an upload only after storing it, which can take a long time.
    if purpose != ClientKind::Uploads {
        client = client.read_timeout(READ_TIMEOUT);
    }
    client.build().map_err(RegistryConfigError::Client)
}

/// Returns the files in `folder` with the extension `ending`, sorted by name.
fn files(folder: &Path, ending: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| path.extension() == Some(OsStr::new(ending)));
    paths.sort();
    paths
}

/// Returns the TLS client certificate for a registry: the first `*.cert` in its directory.
fn client_certificate(folder: &Path) -> Result<Option<tls::Own>, RegistryConfigError> {
    let Some(certificate) = files(folder, "cert").into_iter().next() else {
        return Ok(None);
    };
    let key = certificate.with_extension("key");
    if !key.exists() {
        return Err(RegistryConfigError::MissingKey { certificate });
    }
    let own = tls::own(&certificate, &key);
    own.map(Some)
        .map_err(|(path, source)| RegistryConfigError::Pem { path, source })
}
