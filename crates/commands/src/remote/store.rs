//! Contexts, stored in Docker's format so that both clients can use them.
//!
//! ```text
//! contexts/meta/<SHA-256 of the name>/meta.json
//! contexts/tls/<SHA-256 of the name>/docker/{ca,cert,key}.pem
//! shoal-managers/<SHA-256 of a context's name, or of an environment's host>
//! shoal-context        the name of Shoal's current context
//! ```

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use shoal_api_types::{client::TlsFiles, wire::AccessToken};
use shoal_image_name::digest::Digest;

use super::{
    address::{SshAddress, parse_host},
    managers::Known,
};
use crate::{
    config::{Config, write_private},
    error::{CliError, Result},
};

/// The context that stands for the environment or the local socket. It is not stored.
pub(crate) const DEFAULT: &str = "default";

const MAX_NAME: usize = 255;
const MAX_FALLBACKS: usize = 16;
/// The file of a login, in the directory of its context's certificates.
const LOGIN: &str = "shoal-login";

/// A named daemon address. Fields that other programs have added are preserved.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(crate) struct Context {
    pub(crate) name: String,
    metadata: Option<Metadata>,
    endpoints: Endpoints,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Metadata {
    description: String,
    /// Present, even if empty, in every context that Shoal has created or updated.
    #[serde(skip_serializing_if = "Option::is_none")]
    shoal_fallbacks: Option<Vec<String>>,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Endpoints {
    docker: DockerEndpoint,
    #[serde(flatten)]
    other: Map<String, Value>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct DockerEndpoint {
    #[serde(rename = "Host")]
    host: String,
    #[serde(rename = "SkipTLSVerify")]
    skips_tls_verify: bool,
}

impl Context {
    pub(crate) fn new(name: &str, host: String, fallbacks: Vec<String>) -> Result<Self> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
        let is_valid = (2..=MAX_NAME).contains(&name.len())
            && name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(is_allowed);
        if !is_valid {
            return Err(CliError::message(format!(
                "invalid context name {name:?}: use 2 to {MAX_NAME} letters, digits and _.+- and start with a letter or digit"
            )));
        }
        let mut context = Self {
            name: name.to_owned(),
            ..Self::default()
        };
        context.set_hosts(host, fallbacks)?;
        Ok(context)
    }

    pub(crate) fn set_hosts(&mut self, host: String, fallbacks: Vec<String>) -> Result {
        if fallbacks.len() > MAX_FALLBACKS {
            return Err(CliError::message(format!(
                "a context can have at most {MAX_FALLBACKS} fallbacks"
            )));
        }
        let mut addresses = Vec::new();
        for fallback in fallbacks {
            addresses.push(fallback.parse::<SshAddress>()?.to_string());
        }
        self.endpoints.docker.host = if host.starts_with("ssh://") {
            host.parse::<SshAddress>()?.to_string()
        } else if !addresses.is_empty() {
            return Err(CliError::message(
                "only a context with an ssh:// host can have fallbacks",
            ));
        } else if host.contains("://") {
            host.split(',')
                .try_for_each(|own| parse_host(own.trim()).map(drop))?;
            host
        } else {
            parse_host(&host)?.to_string()
        };
        self.metadata.get_or_insert_default().shoal_fallbacks = Some(addresses);
        Ok(())
    }

    pub(crate) fn host(&self) -> &str {
        &self.endpoints.docker.host
    }

    /// The other managers, which are tried in order if the host is unreachable.
    pub(crate) fn fallbacks(&self) -> &[String] {
        self.shoal_fallbacks().unwrap_or_default()
    }

    /// The host and the fallbacks, unless the host is not an SSH address.
    pub(crate) fn ssh_addresses(&self) -> Vec<SshAddress> {
        let fallbacks = self.fallbacks().iter().map(String::as_str);
        let all = std::iter::once(self.host()).chain(fallbacks);
        let ssh = all.filter(|host| host.starts_with("ssh://"));
        ssh.filter_map(|host| host.parse().ok()).collect()
    }

    pub(crate) fn description(&self) -> &str {
        let metadata = self.metadata.as_ref();
        metadata.map_or("", |metadata| metadata.description.as_str())
    }

    pub(crate) fn set_description(&mut self, description: String) {
        self.metadata.get_or_insert_default().description = description;
    }

    /// Whether Shoal has created or updated this context.
    pub(super) fn is_shoal(&self) -> bool {
        self.shoal_fallbacks().is_some()
    }

    pub(super) fn skips_tls_verify(&self) -> bool {
        self.endpoints.docker.skips_tls_verify
    }

    fn shoal_fallbacks(&self) -> Option<&[String]> {
        self.metadata.as_ref()?.shoal_fallbacks.as_deref()
    }
}

/// The contexts in the client's configuration directory.
pub(crate) struct Store {
    directory: PathBuf,
}

impl Store {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        let directory = config.directory().map(Path::to_owned).ok_or_else(|| {
            CliError::message("cannot use contexts because $HOME is not set; use --config")
        })?;
        Ok(Self { directory })
    }

    pub(crate) fn load(&self, name: &str) -> Result<Option<Context>> {
        read_context(&self.path("meta", name))
    }

    /// Like [`Self::load`], but a missing context is an error.
    pub(crate) fn get(&self, name: &str) -> Result<Context> {
        self.load(name)?.ok_or_else(|| {
            CliError::message(format!(
                "context {name:?} not found. List the contexts with: shoal context ls"
            ))
        })
    }

    /// Returns all contexts, sorted by name.
    pub(crate) fn list(&self) -> Result<Vec<Context>> {
        let path = self.directory.join("contexts").join("meta");
        let entries = if_exists(fs::read_dir(&path), &path)?;
        let mut contexts = Vec::new();
        for entry in entries.into_iter().flatten() {
            contexts.extend(read_context(&entry.map_err(CliError::path(&path))?.path())?);
        }
        contexts.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(contexts)
    }

    /// Creates or replaces a context.
    pub(crate) fn save(&self, context: &Context) -> Result {
        if context.name == DEFAULT {
            return Err(CliError::message("\"default\" is a reserved context name"));
        }
        let path = self.path("meta", &context.name).join("meta.json");
        let json = serde_json::to_vec(context).map_err(io::Error::from);
        write_private(&path, &json.map_err(CliError::path(&path))?)
    }

    pub(crate) fn remove(&self, name: &str) -> Result {
        let path = self.path("meta", name);
        if_exists(fs::remove_dir_all(&path), &path)?;
        self.forget_managers(name)?;
        self.remove_tls_files(name)
    }

    /// The file with the known managers of a context, or of an environment's host.
    pub(crate) fn managers_file(&self, name: &str) -> PathBuf {
        self.directory
            .join("shoal-managers")
            .join(Digest::of(name.as_bytes()).hex())
    }

    pub(crate) fn forget_managers(&self, name: &str) -> Result {
        let path = self.managers_file(name);
        if_exists(fs::remove_file(&path), &path).map(drop)
    }

    /// Forgets that `servers` have led to any cluster, because they have founded another one.
    pub(crate) fn forget_servers(&self, servers: &[SshAddress]) -> Result {
        let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
        for context in self.list().unwrap_or_default() {
            let file = self.managers_file(&context.name);
            let mut known = Known::load(&file);
            if servers.iter().any(|own| known.nodes.contains_key(own)) {
                known.nodes.retain(|address, _| !servers.contains(address));
                known.save(&file)?;
            }
        }
        servers.iter().try_for_each(|own| self.forget_managers(own))
    }

    /// The paths of a context's certificates. The files may not exist.
    pub(crate) fn tls_files(&self, name: &str) -> TlsFiles {
        TlsFiles::in_directory(&self.path("tls", name).join("docker"))
    }

    /// Returns the token that `shoal team login` has stored. It is removed with the certificates.
    pub(crate) fn login(&self, name: &str) -> Result<Option<AccessToken>> {
        let path = self.path("tls", name).join(LOGIN);
        Ok(if_exists(fs::read_to_string(&path), &path)?.and_then(|text| text.parse().ok()))
    }

    pub(crate) fn save_login(&self, name: &str, token: &AccessToken) -> Result {
        write_private(
            &self.path("tls", name).join(LOGIN),
            token.reveal().as_bytes(),
        )
    }

    pub(crate) fn remove_tls_files(&self, name: &str) -> Result {
        let path = self.path("tls", name);
        if_exists(fs::remove_dir_all(&path), &path).map(drop)
    }

    /// The name of Shoal's current context. Docker's own setting is not used, because it usually names a dockerd.
    pub(crate) fn current(&self) -> Result<Option<String>> {
        let path = self.current_path();
        // This is also false in a directory that the user may not read, which must not fail commands for the local daemon.
        if !path.exists() {
            return Ok(None);
        }
        let text = fs::read_to_string(&path).map_err(CliError::path(&path))?;
        Ok(Some(text.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    pub(crate) fn set_current(&self, name: &str) -> Result {
        write_private(&self.current_path(), format!("{name}\n").as_bytes())
    }

    fn current_path(&self) -> PathBuf {
        self.directory.join("shoal-context")
    }

    fn path(&self, kind: &str, name: &str) -> PathBuf {
        let digest = Digest::of(name.as_bytes());
        let contexts = self.directory.join("contexts");
        contexts.join(kind).join(digest.hex())
    }
}

fn read_context(directory: &Path) -> Result<Option<Context>> {
    let path = directory.join("meta.json");
    let json = if_exists(fs::read(&path), &path)?;
    let context = json.map(|json| serde_json::from_slice(&json)).transpose();
    context.map_err(|error| CliError::path(&path)(error.into()))
}

/// Converts the error for a missing file to `None`.
fn if_exists<T>(result: io::Result<T>, path: &Path) -> Result<Option<T>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match result {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        result => result.map(Some).map_err(CliError::path(path)),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_update_preserves_the_fields_of_other_programs() {
        let mut expected = json!({
            "Name": "prod",
            "Metadata": {"Description": "d", "otel": {"a": 1}},
            "Endpoints": {"docker": {"Host": "ssh://a", "SkipTLSVerify": false}, "other": {"Host": "k"}},
        });
        let mut context: Context = serde_json::from_value(expected.clone()).unwrap();
        assert!(!context.is_shoal());
        let fallbacks = vec!["root@b".to_owned()];
        context.set_hosts("ssh://a".to_owned(), fallbacks).unwrap();
        expected["Metadata"]["ShoalFallbacks"] = json!(["ssh://root@b"]);
        assert_eq!(serde_json::to_value(&context).unwrap(), expected);
    }

    #[test]
    fn invalid_contexts_are_rejected() {
        let new = |name, host: &str, fallbacks| {
            Context::new(name, host.to_owned(), vec!["ssh://b".to_owned(); fallbacks])
        };
        assert!(new("prod", "ssh://a", MAX_FALLBACKS).is_ok());
        assert!(new("prod", "ssh://a", MAX_FALLBACKS + 1).is_err());
        assert!(new("prod", "tcp://a", 1).is_err());
        assert!(new("prod", "ftp://a", 0).is_err());
        for name in ["", "a", "-a", "a/b", "a b"] {
            assert!(new(name, "ssh://a", 0).is_err(), "{name}");
        }
    }
}
