//! The daemon's proxy settings. They also go into the environment, where git reads them.

use std::env;

use shoal_commands::daemon_args::DaemonArgs;
use shoal_engine::image::Proxies;

const VARIABLES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// Overrides the proxy variables with the configured values. Must be called before the process starts a thread.
#[expect(
    unsafe_code,
    reason = "setting a variable is unsafe while other threads run"
)]
pub(crate) fn export(args: &DaemonArgs) {
    let values = [&args.http_proxy, &args.https_proxy, &args.no_proxy];
    for (name, value) in VARIABLES.into_iter().zip(values) {
        let Some(value) = value else { continue };
        for name in [name.to_owned(), name.to_ascii_lowercase()] {
            // SAFETY: the process has only one thread.
            unsafe { env::set_var(name, value) };
        }
    }
}

/// Returns the proxies for registries: the configured ones, or else those of the environment.
pub(crate) fn configured(args: &DaemonArgs) -> Proxies {
    let inherited = Proxies::from_env();
    Proxies {
        http: args.http_proxy.clone().unwrap_or(inherited.http),
        https: args.https_proxy.clone().unwrap_or(inherited.https),
        no_proxy: args.no_proxy.clone().unwrap_or(inherited.no_proxy),
    }
}

/// Hides the credentials in a URL.
pub(crate) fn masked(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else {
        return url.to_owned();
    };
    let scheme = before.find("://").map_or("", |at| &before[..at + 3]);
    format!("{scheme}xxxxx:xxxxx@{host}")
}

#[cfg(test)]
mod tests {
    use super::masked;

    #[test]
    fn credentials_are_masked() {
        assert_eq!(
            masked("http://me:p@ss@proxy:3128"),
            "http://xxxxx:xxxxx@proxy:3128"
        );
        assert_eq!(masked("me:pass@proxy"), "xxxxx:xxxxx@proxy");
        assert_eq!(masked("http://proxy"), "http://proxy");
    }
}
