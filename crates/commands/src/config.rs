//! Docker's client configuration, `~/.docker/config.json`: default formats and registry credentials.

use std::{
    collections::BTreeMap,
    fmt::Display,
    path::{Path, PathBuf},
};

use base64::Engine;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Map, Value, json};
use shoal_fs::Durability;
use shoal_go_json::{Document, ReadError, Schema};
use shoal_project::model::reference::Reference;
use shoal_types::object::Sensitive;

use crate::{
    credentials,
    error::{CliError, Result},
    json::text,
    output, platform,
};

#[rustfmt::skip]
const KEYS: &[&str] = &[
    "auths", "credHelpers", "credsStore", "detachKeys", "HttpHeaders", "proxies", "configFormat", "imagesFormat",
    "networksFormat", "nodesFormat", "psFormat", "secretFormat", "servicesFormat", "statsFormat", "tasksFormat",
    "volumesFormat",
];
const LOGIN_KEYS: &[&str] = &[
    "auth",
    "identitytoken",
    "password",
    "registrytoken",
    "username",
];
const PROXY_KEYS: &[&str] = &["allProxy", "ftpProxy", "httpProxy", "httpsProxy", "noProxy"];

/// The client configuration. It is empty if there is no file.
#[derive(Debug, Clone, Default)]
pub(crate) struct Config {
    file: Value,
    /// The credentials from `DOCKER_AUTH_CONFIG`, in the format of the file.
    environment: Value,
    /// `None` without a home directory.
    path: Option<PathBuf>,
}

impl Config {
    /// Reads `config.json` from `dir`, `$DOCKER_CONFIG` or `~/.docker`.
    pub(crate) fn load(dir: Option<PathBuf>) -> Self {
        let dir = dir
            .or_else(|| std::env::var_os("DOCKER_CONFIG").map(PathBuf::from))
            .or_else(|| Some(platform::home_directory()?.join(".docker")));
        let Some(path) = dir.map(|dir| dir.join("config.json")) else {
            return Self::default();
        };
        let file = match read(&path) {
            Ok(file) => file,
            Err(error) => {
                output::note(format!("WARNING: Error loading config file: {error}"));
                Value::Null
            }
        };
        let given = std::env::var("DOCKER_AUTH_CONFIG").unwrap_or_default();
        let environment = match parse(given.as_bytes()) {
            Err(error) if !given.is_empty() => {
                output::note(format!("WARNING: DOCKER_AUTH_CONFIG: {error}"));
                Value::Null
            }
            read => read.unwrap_or_default(),
        };
        Self {
            file,
            environment,
            path: Some(path),
        }
    }

    /// Returns a configuration with only these values of `X-Registry-Auth`, by their registries.
    pub(crate) fn with_logins(logins: &BTreeMap<String, Sensitive>) -> Self {
        let auths = logins.iter().filter_map(|(registry, header)| {
            let text = header.0.replace('+', "-").replace('/', "_");
            let json = base64::engine::general_purpose::URL_SAFE_NO_PAD
                .decode(text.trim_end_matches('='))
                .ok()?;
            Some((registry.clone(), serde_json::from_slice(&json).ok()?))
        });
        let file = json!({"auths": auths.collect::<Map<String, Value>>()}).to_string();
        Self {
            environment: parse(file.as_bytes()).unwrap_or_default(),
            ..Self::default()
        }
    }

    /// The directory of the file, even if the file does not exist.
    pub(crate) fn directory(&self) -> Option<&Path> {
        self.path.as_deref()?.parent()
    }

    /// Returns the `--format` value if it was given, or else the configured format for `key`.
    pub(crate) fn format(&self, given: &str, quiet: bool, key: &str) -> String {
        if !given.is_empty() || quiet {
            return given.to_owned();
        }
        self.file[key].as_str().unwrap_or("").to_owned()
    }

    /// Returns the `--detach-keys` value, or else the configured one. An empty string selects the default keys.
    pub(crate) fn detach_keys(&self, given: &Option<String>) -> String {
        let own = || text(&self.file, "/detachKeys").to_owned();
        given.clone().unwrap_or_else(own)
    }

    /// Headers for every request to a daemon.
    pub(crate) fn headers(&self) -> HeaderMap {
        let set = self.file["HttpHeaders"].as_object().into_iter().flatten();
        let parsed = set.filter_map(|(name, value)| {
            let name = HeaderName::try_from(name).ok()?;
            Some((name, HeaderValue::try_from(value.as_str()?).ok()?))
        });
        parsed.collect()
    }

    /// Returns the proxy environment variables for containers of `daemon`, in upper and lower case.
    pub(crate) fn proxies(&self, daemon: &str) -> Vec<String> {
        const NAMES: [(&str, &str); 5] = [
            ("httpProxy", "HTTP_PROXY"),
            ("httpsProxy", "HTTPS_PROXY"),
            ("noProxy", "NO_PROXY"),
            ("ftpProxy", "FTP_PROXY"),
            ("allProxy", "ALL_PROXY"),
        ];
        let proxies = &self.file["proxies"];
        let proxies = proxies.get(daemon).unwrap_or_else(|| &proxies["default"]);
        let set = NAMES.iter().filter_map(|(key, name)| {
            let value = proxies[*key].as_str().filter(|value| !value.is_empty())?;
            Some([*name, &name.to_lowercase()].map(|name| format!("{name}={value}")))
        });
        set.flatten().collect()
    }

    /// Returns the `X-Registry-Auth` header for an image's registry. Without stored credentials, it only names the registry.
    pub(crate) fn registry_auth(&self, image: &Reference) -> Result<String> {
        self.auth_header(image, false)
    }

    /// Like [`Self::registry_auth`], for a user who has asked to send credentials.
    pub(crate) fn required_registry_auth(&self, image: &Reference) -> Result<String> {
        self.auth_header(image, true)
    }

    fn auth_header(&self, image: &Reference, is_required: bool) -> Result<String> {
        let registry = credentials::key(Some(image.domain()));
        let mut login = self
            .find_login(registry, is_required)?
            .unwrap_or_else(|| json!({}));
        login["serveraddress"] = registry.into();
        Ok(base64::engine::general_purpose::URL_SAFE.encode(login.to_string()))
    }

    /// Looks up credentials in the environment, then in the credential helper, then in the file.
    pub(crate) fn login(&self, registry: &str) -> Result<Option<Value>> {
        self.find_login(registry, false)
    }

    /// Without `is_required`, a helper's failure is only a warning, because the image may be public.
    fn find_login(&self, registry: &str, is_required: bool) -> Result<Option<Value>> {
        let of = |file: &Value| credentials::login(credentials::find(&file["auths"], registry)?);
        if let Some(given) = of(&self.environment) {
            return Ok(Some(given));
        }

        let in_file = of(&self.file);
        let kept = match credentials::helper(&self.file, registry) {
            "" => None,
            helper => credentials::ask(helper, registry, is_required && in_file.is_none())?,
        };
        Ok(kept.or(in_file))
    }

    /// Stores credentials. Returns the file's path if they were stored there unencrypted.
    pub(crate) fn keep_login(
        &self,
        registry: &str,
        user: &str,
        password: &str,
        token: &str,
    ) -> Result<Option<&Path>> {
        let helper = credentials::helper(&self.file, registry);
        if !helper.is_empty() {
            credentials::store(helper, registry, user, password, token)?;
            return Ok(None);
        }
        let entry = credentials::entry(user, password, token);
        self.change_logins(|logins| {
            credentials::remove(logins, registry);
            logins.insert(registry.to_owned(), entry);
        })
        .map(Some)
    }

    /// Removes credentials, and returns whether there were any.
    pub(crate) fn forget_login(&self, registry: &str) -> Result<bool> {
        let helper = credentials::helper(&self.file, registry);
        let was_kept = !helper.is_empty() && credentials::erase(helper, registry);
        if credentials::find(&self.file["auths"], registry).is_none() {
            return Ok(was_kept);
        }
        self.change_logins(|logins| credentials::remove(logins, registry))?;
        Ok(true)
    }

    /// Rewrites the credentials in the file, and preserves everything else.
    fn change_logins(&self, change: impl FnOnce(&mut Map<String, Value>)) -> Result<&Path> {
        let path = self.path.as_deref().ok_or_else(|| {
            CliError::message("cannot store credentials because $HOME is not set; use --config")
        })?;
        // A file that cannot be read is not replaced.
        let mut file = read(path)?;
        if !file.is_object() {
            file = json!({});
        }
        if !file["auths"].is_object() {
            file["auths"] = json!({});
        }
        if let Some(logins) = file["auths"].as_object_mut() {
            change(logins);
        }
        let text = format!("{file:#}\n");
        write_private(path, text.as_bytes())?;
        Ok(path)
    }
}

/// Replaces a file atomically, and creates its directory. Only the user can read them.
pub(crate) fn write_private(path: &Path, content: &[u8]) -> Result {
    let write = || {
        // If the file is a symbolic link, its target is replaced.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let dir = path.parent().unwrap_or_else(|| Path::new("."));
        platform::create_private_directory(dir)?;
        let new = dir.join(format!(".shoal.{}.tmp", std::process::id()));
        shoal_fs::replace_via(&path, &new, 0o600, content, Durability::Intact)
    };
    write().map_err(CliError::path(path))
}

/// Reads a configuration file. A missing file is empty.
fn read(path: &Path) -> Result<Value> {
    let invalid = |error: &dyn Display| CliError::message(format!("{}: {error}", path.display()));
    let bytes = match std::fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Value::Null),
        Err(error) => return Err(invalid(&error)),
    };
    parse(&bytes).map_err(|error| invalid(&error))
}

/// Parses a configuration, and spells the keys that are used here in the standard way: Docker reads them in any case.
fn parse(text: &[u8]) -> Result<Value, ReadError> {
    let flat = |fields| Schema {
        fields,
        nested: &[],
    };
    let mut file = Document::parse(text)?.canonical(&flat(KEYS));
    for (map, keys) in [("auths", LOGIN_KEYS), ("proxies", PROXY_KEYS)] {
        let entries = file.get_mut(map).and_then(Value::as_object_mut);
        for entry in entries.into_iter().flat_map(Map::values_mut) {
            *entry = Document::from(entry.take()).canonical(&flat(keys));
        }
    }
    Ok(file)
}

/// Returns an environment variable, unless it is empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_come_from_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = r#"{"psFormat":"{{.ID}}","auths":{"https://r.io/v1/":{"auth":"dTpwOnc="}},
            "credsStore":"not-installed-anywhere","HttpHeaders":{"X-Reef":"1","not a name":"2"}}"#;
        std::fs::write(dir.path().join("config.json"), file).unwrap();
        let config = Config::load(Some(dir.path().to_owned()));
        assert_eq!(config.format("", false, "psFormat"), "{{.ID}}");
        assert_eq!(config.format("x", false, "psFormat"), "x");
        assert_eq!(config.format("", true, "psFormat"), "");
        let decode = |registry: &str| {
            let image = Reference::parse(&format!("{registry}/app")).unwrap();
            let auth = config.registry_auth(&image).unwrap();
            let bytes = base64::engine::general_purpose::URL_SAFE
                .decode(auth)
                .unwrap();
            serde_json::from_slice::<Value>(&bytes).unwrap()
        };
        assert_eq!(
            decode("r.io"),
            json!({"username": "u", "password": "p:w", "serveraddress": "r.io"})
        );
        assert_eq!(decode("other.io"), json!({"serveraddress": "other.io"}));
        assert_eq!(config.headers().len(), 1);
        assert_eq!(config.headers()["x-reef"], "1");
    }

    #[test]
    fn a_login_is_kept_and_forgotten_beside_what_else_the_file_says() {
        let dir = tempfile::tempdir().unwrap();
        let load = || Config::load(Some(dir.path().join("new")));
        let login = |config: &Config| config.login("r.io:5000").unwrap();
        let path = load()
            .keep_login("r.io:5000", "u", "p:w", "")
            .unwrap()
            .map(Path::to_owned);
        let path = path.unwrap();
        let mode = std::os::unix::fs::MetadataExt::mode(&path.metadata().unwrap());
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(
            login(&load()),
            Some(json!({"username": "u", "password": "p:w"}))
        );

        let mut file = read(&path).unwrap();
        file["psFormat"] = "x".into();
        std::fs::write(&path, file.to_string()).unwrap();
        assert!(load().forget_login("r.io:5000").unwrap());
        assert!(!load().forget_login("r.io:5000").unwrap());
        assert_eq!(login(&load()), None);
        assert_eq!(load().format("", false, "psFormat"), "x");

        std::fs::write(&path, "{").unwrap();
        assert!(load().keep_login("r.io", "u", "p", "").is_err());
        assert_eq!(std::fs::read(&path).unwrap(), b"{");
    }

    #[test]
    fn keys_match_in_any_case() {
        let text = br#"{"Auths":{"R.io":{"Auth":"dTpw"}},"credsstore":"x","Proxies":{"default":{"HTTPProxy":"p"}},"Own":1}"#;
        let expected = json!({
            "auths": {"R.io": {"auth": "dTpw"}}, "credsStore": "x", "proxies": {"default": {"httpProxy": "p"}}, "Own": 1,
        });
        assert_eq!(parse(text).unwrap(), expected);
    }
}
