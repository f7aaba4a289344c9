//! The proxy rules that all of Shoal's HTTP clients share. They are those of Go's `httpproxy` package.
//!
//! The rules of `reqwest` have no wildcards, ports or exception for loopback addresses, so they
//! would send a request with a secret URL to a proxy that the user has excluded.

use std::{fmt, net::IpAddr};

use ipnet::IpNet;
use reqwest::{Client, ClientBuilder, Proxy, Url};

/// Returns a client that follows the proxy settings in the environment.
pub fn client() -> ClientBuilder {
    Proxies::from_env().client()
}

/// Proxy settings, in the syntax of `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`. An empty value is unset.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    pub http: String,
    pub https: String,
    pub no_proxy: String,
}

impl Proxies {
    /// Reads the variables, in upper or lower case. `ALL_PROXY` is the default for both proxies.
    pub fn from_env() -> Self {
        let first = |names: &[&str]| {
            let spellings = names
                .iter()
                .flat_map(|&name| [name.to_owned(), name.to_lowercase()]);
            let mut values = spellings.flat_map(std::env::var);
            values.find(|value| !value.is_empty()).unwrap_or_default()
        };
        Self {
            http: first(&["HTTP_PROXY", "ALL_PROXY"]),
            https: first(&["HTTPS_PROXY", "ALL_PROXY"]),
            no_proxy: first(&["NO_PROXY"]),
        }
    }

    /// Returns a client that follows these settings.
    pub fn client(self) -> ClientBuilder {
        Client::builder()
            .proxy(Proxy::custom(move |url| self.for_url(url)))
            .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")))
    }

    /// Returns whether requests to `url` bypass any proxy.
    pub fn exempts(&self, url: &str) -> bool {
        Url::parse(url).is_ok_and(|url| self.setting_for(&url).is_none())
    }

    /// Returns the settings without user names and passwords.
    #[must_use]
    pub fn masked(&self) -> Self {
        Self {
            http: mask_credentials(&self.http),
            https: mask_credentials(&self.https),
            no_proxy: self.no_proxy.clone(),
        }
    }

    /// Returns the proxies that are set but unusable, masked.
    pub fn invalid(&self) -> impl Iterator<Item = String> {
        let set = [&self.http, &self.https]
            .into_iter()
            .filter(|text| !text.is_empty());
        set.filter(|text| parse(text).is_none())
            .map(|text| mask_credentials(text))
    }

    /// Returns the proxy for a request, or `None` for a direct connection.
    pub fn for_url(&self, url: &Url) -> Option<Url> {
        parse(self.setting_for(url)?)
    }

    /// Returns the same proxy as the user wrote it, masked.
    pub fn shown_for(&self, url: &Url) -> Option<String> {
        self.setting_for(url)
            .filter(|text| parse(text).is_some())
            .map(mask_credentials)
    }

    fn setting_for(&self, url: &Url) -> Option<&str> {
        let (host, port) = (url.host_str()?, url.port_or_known_default()?);
        let no_proxy = self.no_proxy.to_ascii_lowercase();
        let mut exceptions = no_proxy.split(',').map(str::trim);
        if is_loopback(host) || exceptions.any(|entry| covers(entry, host, port)) {
            return None;
        }
        Some(if url.scheme() == "https" {
            &self.https
        } else {
            &self.http
        })
    }
}

/// Passwords stay out of logs.
impl fmt::Debug for Proxies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let masked = self.masked();
        f.debug_tuple("Proxies")
            .field(&masked.http)
            .field(&masked.https)
            .field(&masked.no_proxy)
            .finish()
    }
}

/// Hides the login in a URL, also in a malformed one.
pub fn mask_credentials(proxy: &str) -> String {
    let Some((before, host)) = proxy.rsplit_once('@') else {
        return proxy.to_owned();
    };
    match before.split_once("://") {
        Some((scheme, _)) => format!("{scheme}://xxxxx:xxxxx@{host}"),
        None => format!("xxxxx:xxxxx@{host}"),
    }
}

fn parse(proxy: &str) -> Option<Url> {
    let (scheme, rest) = proxy.split_once("://").unwrap_or(("http", proxy));
    let scheme = match scheme.to_ascii_lowercase().as_str() {
        "http" => "http",
        "https" => "https",
        // Go lets a SOCKS proxy resolve host names under both schemes.
        "socks5" | "socks5h" => "socks5h",
        _ => return None,
    };
    Url::parse(&format!("{scheme}://{rest}"))
        .ok()
        .filter(Url::has_host)
}

/// Whether one entry of `NO_PROXY` exempts a host and port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    if entry == "*" {
        return true;
    }
    if let Some((range, bits)) = entry.split_once('/') {
        return match (address(host), address(range), bits.parse()) {
            (Some(host), Some(range), Ok(bits)) => {
                IpNet::new(range, bits).is_ok_and(|net| net.contains(&host))
            }
            _ => false,
        };
    }
    let (name, only_port) = match entry.rsplit_once(':') {
        Some((name, port)) if address(entry).is_none() => (name, port),
        _ => (entry, ""),
    };
    if name.is_empty() || !only_port.is_empty() && only_port.parse() != Ok(port) {
        return false;
    }
    if address(name).is_some() || address(host).is_some() {
        return address(name) == address(host);
    }
    // `.example.com` and `*.example.com` cover only the subdomains; `example.com` also covers itself.
    match name.strip_prefix("*.").or_else(|| name.strip_prefix('.')) {
        Some(domain) => host.ends_with(&format!(".{domain}")),
        None => host == name || host.ends_with(&format!(".{name}")),
    }
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxies(no_proxy: &str) -> Proxies {
        Proxies {
            http: "me:secret@plain:3128".to_owned(),
            https: "socks5://socks:1080".to_owned(),
            no_proxy: no_proxy.to_owned(),
        }
    }

    #[test]
    fn hosts_that_match_the_no_proxy_variable_are_contacted_directly() {
        for (no_proxy, url, is_direct) in [
            ("", "https://a.test", false),
            ("", "https://localhost:5000", true),
            ("", "http://[::1]", true),
            ("x, *", "https://a.test", true),
            ("A.test", "https://a.test", true),
            ("a.test", "https://b.a.test:5000", true),
            ("a.test", "https://ba.test", false),
            ("*.a.test", "https://b.a.test", true),
            ("*.a.test", "https://a.test", false),
            (".a.test", "https://b.a.test", true),
            ("a.test:443", "https://a.test", true),
            ("a.test:443", "http://a.test", false),
            ("10.0.0.1:5000", "http://10.0.0.1:5000", true),
            ("10.0.0.1:5000", "http://10.0.0.1:5001", false),
            ("0.1", "http://10.0.0.1", false),
            ("10.0.0.0/8", "http://10.2.0.1", true),
            ("10.0.0.0/33", "http://10.0.0.0", false),
            ("fd00::1", "http://[fd00::1]:81", true),
            ("[fd00::1]:81", "http://[fd00::1]:81", true),
            ("[fd00::1]:81", "http://[fd00::1]", false),
            ("fd00::/8", "http://[fd00::1]", true),
        ] {
            let proxy = proxies(no_proxy).for_url(&url.parse().unwrap());
            assert_eq!(proxy.is_none(), is_direct, "{no_proxy} {url}");
        }
    }

    #[test]
    fn the_url_scheme_selects_the_proxy() {
        let of = |url: &str| proxies("").for_url(&url.parse().unwrap()).unwrap();
        assert_eq!(of("http://a.test").as_str(), "http://me:secret@plain:3128/");
        assert_eq!(of("https://a.test").as_str(), "socks5h://socks:1080");
        assert_eq!(proxies("").masked().http, "xxxxx:xxxxx@plain:3128");
        assert!(!format!("{:?}", proxies("")).contains("secret"));
        assert_eq!(
            Proxies::default().for_url(&"http://a.test".parse().unwrap()),
            None
        );
    }
}
