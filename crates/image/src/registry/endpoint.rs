//! Chooses the endpoints of a registry: mirrors, schemes and TLS settings.

use std::{collections::HashMap, net::IpAddr, path::PathBuf, sync::Arc, time::Duration};

use http::Method;
use ipnet::IpNet;
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use reqwest::{Client, Url};
use shoal_http::{Proxies, is_loopback, mask_credentials};

use super::{
    auth::RegistryAuth,
    client::{self, ClientKind, Trust},
    error::{ConnectionError, RegistryConfigError, RegistryError, shown},
};
use crate::reference::HUB;

/// The host behind `docker.io`.
const HUB_HOST: &str = "registry-1.docker.io";
/// The timeout for DNS lookups. A host that takes longer to resolve is unlikely to be reachable.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The settings for connecting to registries.
#[derive(Debug, Clone)]
pub struct RegistryConfig {
    /// Base URLs tried before Docker Hub, in order (dockerd's `registry-mirrors`). A URL may have a path and a login.
    pub mirrors: Vec<String>,
    /// Registries whose certificate is not verified and that may use plain HTTP: `host`,
    /// `host:port`, or an address range such as `10.0.0.0/8` (dockerd's `insecure-registries`).
    /// Loopback addresses are always insecure.
    pub insecure: Vec<String>,
    /// Contains a directory for each registry `host[:port]`, with additional CA certificates
    /// (`*.crt`) and a client certificate (`*.cert` and `*.key`), like `/etc/docker/certs.d`.
    pub certs_dir: Option<PathBuf>,
    pub proxies: Proxies,
}

impl RegistryConfig {
    /// Checks the settings without using them.
    pub fn validate(&self) -> Result<(), RegistryConfigError> {
        Endpoints::new(self.clone()).map(drop)
    }
}

impl Default for RegistryConfig {
    fn default() -> Self {
        Self {
            mirrors: Vec::new(),
            insecure: Vec::new(),
            certs_dir: Some(PathBuf::from("/etc/docker/certs.d")),
            proxies: Proxies::from_env(),
        }
    }
}

/// A base URL of a registry or mirror, with its HTTP clients.
#[derive(Clone)]
pub(super) struct Endpoint {
    /// Scheme, host and port; for a mirror also a path that ends with a slash.
    pub(super) base: Url,
    pub(super) client: Client,
    /// The client for uploads, which has no read timeout.
    pub(super) uploader: Client,
    /// The position among the mirrors; `None` for the registry itself.
    pub(super) mirror: Option<usize>,
    /// The credentials in a mirror's URL.
    pub(super) login: Option<RegistryAuth>,
    /// Whether credentials may be sent over plain HTTP, to this endpoint or on its behalf.
    pub(super) allows_http: bool,
    proxies: Arc<Proxies>,
}

impl Endpoint {
    /// The URL of `path` below `/v2/`.
    pub(super) fn api(&self, path: &str) -> Url {
        let mut url = self.base.clone();
        url.set_path(&format!("{}v2/{path}", self.base.path()));
        url
    }

    /// Whether traffic to this endpoint is safe from eavesdropping.
    pub(super) fn is_confidential(&self) -> bool {
        !self.allows_http || is_loopback(self.base.host_str().unwrap_or_default())
    }

    /// The error for a request that got no response.
    pub(super) fn failure(
        &self,
        method: Method,
        url: &Url,
        source: reqwest::Error,
    ) -> RegistryError {
        RegistryError::Connection(ConnectionError {
            method,
            url: shown(url),
            proxy: self.proxies.shown_for(url).filter(|_| source.is_connect()),
            failure: source.without_url(),
        })
    }
}

/// Splits a mirror's URL into its base and its login.
fn parse_mirror(text: &str) -> Option<(Url, Option<RegistryAuth>)> {
    let mut url = Url::parse(text).ok()?;
    if !matches!(url.scheme(), "http" | "https") || url.query().is_some() {
        return None;
    }
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (user, password) = (url.username(), url.password().unwrap_or_default());
    let login = (!user.is_empty()).then(|| RegistryAuth::basic(decode(user), decode(password)));
    url.set_username("").ok()?;
    url.set_password(None).ok()?;
    url.set_path(&format!("{}/", url.path().trim_end_matches('/')));
    Some((url, login))
}

/// The resolved addresses, by host name.
type Addresses = HashMap<String, Vec<IpAddr>>;

pub(super) struct Endpoints {
    mirrors: Vec<(Url, Option<RegistryAuth>)>,
    pub(super) proxies: Arc<Proxies>,
    insecure_hosts: Vec<String>,
    insecure_ranges: Vec<IpNet>,
    certs_dir: Option<PathBuf>,
    clients: Mutex<HashMap<(Trust, ClientKind), Client>>,
}

impl Endpoints {
    pub(super) fn new(config: RegistryConfig) -> Result<Self, RegistryConfigError> {
        let mut mirrors = Vec::new();
        for text in &config.mirrors {
            mirrors.push(
                parse_mirror(text)
                    .ok_or_else(|| RegistryConfigError::Mirror(mask_credentials(text)))?,
            );
        }
        for proxy in config.proxies.invalid() {
            tracing::warn!(
                proxy,
                "ignoring an invalid proxy: expected an http, https or socks5 URL"
            );
        }
        let (mut hosts, mut ranges) = (Vec::new(), Vec::new());
        for given in &config.insecure {
            let bad = || RegistryConfigError::Insecure(given.clone());
            // dockerd ignores these two schemes.
            let bare = given
                .strip_prefix("http://")
                .or_else(|| given.strip_prefix("https://"));
            let text = bare.unwrap_or(given);
            if text.is_empty() || text.contains("://") {
                return Err(bad());
            }
            match text.split_once('/') {
                None => hosts.push(text.to_ascii_lowercase()),
                Some((address, bits)) => {
                    let address: IpAddr = address.parse().map_err(|_| bad())?;
                    let bits: u8 = bits.parse().map_err(|_| bad())?;
                    ranges.push(IpNet::new(address, bits).map_err(|_| bad())?);
                }
            }
        }
        Ok(Self {
            mirrors,
            proxies: Arc::new(config.proxies),
            insecure_hosts: hosts,
            insecure_ranges: ranges,
            certs_dir: config.certs_dir,
            clients: Mutex::default(),
        })
    }

    /// Returns all endpoints for the registry of `domain`, in order of preference.
    pub(super) async fn of(&self, domain: &str) -> Result<Vec<Endpoint>, RegistryConfigError> {
        let mut addresses = Addresses::new();
        if !self.insecure_ranges.is_empty() {
            for base in self.bases(domain) {
                let host = host_of(&authority(&base)).to_owned();
                addresses.insert(host.clone(), lookup(&host).await);
            }
        }
        self.decide(domain, &addresses)
    }

    /// Mirrors first, then the registry itself.
    fn bases(&self, domain: &str) -> Vec<Url> {
        let host = if domain == HUB { HUB_HOST } else { domain };
        let own = Url::parse(&format!("https://{host}/"));
        let own = own.expect("a parsed reference has a valid domain");
        let mirrors = self.mirrors.iter().filter(|_| domain == HUB);
        mirrors.map(|(base, _)| base.clone()).chain([own]).collect()
    }

    fn decide(
        &self,
        domain: &str,
        addresses: &Addresses,
    ) -> Result<Vec<Endpoint>, RegistryConfigError> {
        let mut endpoints = Vec::new();
        let mut bases = self.bases(domain);
        let own = bases.pop().expect("a registry comes after its mirrors");
        for (position, mirror) in bases.into_iter().enumerate() {
            let host = authority(&mirror);
            let insecure = mirror.scheme() == "http" || self.is_insecure(&host, addresses);
            endpoints.push(self.endpoint(mirror, &host, insecure, Some(position))?);
        }
        let host = authority(&own);
        let insecure = self.is_insecure(&host, addresses);
        endpoints.push(self.endpoint(own.clone(), &host, insecure, None)?);
        if insecure {
            let mut plain = own;
            // An explicit port is kept. Without one, HTTP uses port 80.
            plain
                .set_scheme("http")
                .expect("http and https are interchangeable");
            endpoints.push(self.endpoint(plain, &host, insecure, None)?);
        }
        Ok(endpoints)
    }

    fn endpoint(
        &self,
        base: Url,
        host: &str,
        insecure: bool,
        mirror: Option<usize>,
    ) -> Result<Endpoint, RegistryConfigError> {
        let directory = self
            .certs_dir
            .as_ref()
            .map(|dir| dir.join(host))
            .filter(|dir| dir.is_dir());
        let trust = if insecure {
            Trust::Unverified
        } else {
            directory.map_or(Trust::System, Trust::Directory)
        };
        Ok(Endpoint {
            base,
            client: self.client(&trust, ClientKind::Requests)?,
            uploader: self.client(&trust, ClientKind::Uploads)?,
            mirror,
            login: mirror.and_then(|position| self.mirrors[position].1.clone()),
            proxies: Arc::clone(&self.proxies),
            allows_http: insecure,
        })
    }

    fn client(&self, trust: &Trust, kind: ClientKind) -> Result<Client, RegistryConfigError> {
        // Not cached, so that changes to the directory apply without a restart, as in Docker.
        if matches!(trust, Trust::Directory(_)) {
            return client::build(trust, kind, &self.proxies);
        }
        let key = (trust.clone(), kind);
        if let Some(client) = self.clients.lock().get(&key) {
            return Ok(client.clone());
        }
        let client = client::build(trust, kind, &self.proxies)?;
        self.clients.lock().insert(key, client.clone());
        Ok(client)
    }

    /// As in dockerd, an address range also covers the host names that resolve into it.
    fn is_insecure(&self, host_and_port: &str, addresses: &Addresses) -> bool {
        let lower = host_and_port.to_ascii_lowercase();
        let host = host_of(&lower);
        if is_loopback(host)
            || self
                .insecure_hosts
                .iter()
                .any(|known| *known == lower || known == host)
        {
            return true;
        }
        let given = host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let named = addresses.get(host).into_iter().flatten().copied();
        let mut all = given.into_iter().chain(named);
        all.any(|ip| self.insecure_ranges.iter().any(|net| net.contains(&ip)))
    }
}

/// Resolves a host name. Returns no addresses on failure, which the connection attempt then
/// reports.
async fn lookup(host: &str) -> Vec<IpAddr> {
    let lookup = tokio::net::lookup_host((host.trim_matches(['[', ']']), 0));
    match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(found)) => found.map(|address| address.ip()).collect(),
        _ => Vec::new(),
    }
}

fn authority(url: &Url) -> String {
    let host = url.host_str().unwrap_or_default();
    url.port()
        .map_or_else(|| host.to_owned(), |port| format!("{host}:{port}"))
}

/// Removes the port from an authority.
fn host_of(authority: &str) -> &str {
    if authority.starts_with('[') {
        return authority.split_inclusive(']').next().unwrap_or(authority);
    }
    authority.split(':').next().unwrap_or(authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bases(endpoints: &Endpoints, domain: &str) -> Vec<String> {
        let addresses = HashMap::from([
            ("inside.lan".to_owned(), vec!["10.1.9.9".parse().unwrap()]),
            ("outside.lan".to_owned(), vec!["10.2.9.9".parse().unwrap()]),
        ]);
        endpoints
            .decide(domain, &addresses)
            .unwrap()
            .iter()
            .map(|e| e.base.to_string())
            .collect()
    }

    #[test]
    fn only_loopback_and_listed_registries_may_use_plain_http() {
        let config = RegistryConfig {
            mirrors: vec!["http://127.0.0.1:1".into()],
            insecure: vec!["http://reg.lan:5000".into(), "10.1.0.0/16".into()],
            certs_dir: None,
            proxies: Proxies::default(),
        };
        let endpoints = Endpoints::new(config).unwrap();
        assert_eq!(
            bases(&endpoints, "docker.io"),
            ["http://127.0.0.1:1/", "https://registry-1.docker.io/"]
        );
        assert_eq!(bases(&endpoints, "quay.io"), ["https://quay.io/"]);
        for insecure in [
            "localhost:5000",
            "127.9.9.9",
            "[::1]:5000",
            "reg.lan:5000",
            "10.1.2.3:81",
            "inside.lan",
            "INSIDE.lan:5000",
        ] {
            assert_eq!(bases(&endpoints, insecure).len(), 2, "{insecure}");
        }
        for secure in [
            "reg.lan",
            "10.2.0.1",
            "outside.lan",
            "[2001:db8::1]:5000",
            "localhost.example.com",
        ] {
            assert_eq!(bases(&endpoints, secure).len(), 1, "{secure}");
        }
    }

    #[test]
    fn invalid_mirror_and_insecure_registry_addresses_are_refused() {
        let with = |mirror: &[&str], insecure: &[&str]| {
            Endpoints::new(RegistryConfig {
                mirrors: mirror.iter().map(|&text| text.to_owned()).collect(),
                insecure: insecure.iter().map(|&text| text.to_owned()).collect(),
                certs_dir: None,
                proxies: Proxies::default(),
            })
            .map(|_| ())
        };
        assert!(with(&["ftp://x"], &[]).is_err());
        assert!(with(&["https://x/path?query"], &[]).is_err());
        assert!(with(&[], &["ftp://x"]).is_err());
        assert!(with(&[], &["10.0.0.0/33"]).is_err());
        assert!(with(&["https://x", "https://x/path"], &["x:1", "::1/128"]).is_ok());
    }
}
