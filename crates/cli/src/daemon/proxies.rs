//! The daemon's proxy settings. They also go into the environment, where git reads them.

use std::env;

use shoal_engine::image::Proxies;

use super::args::DaemonArgs;

const VARIABLES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// Overrides the proxy variables with the configured values. Must be called before the process starts a thread.
#[expect(
    unsafe_code,
    reason = "setting a variable is unsafe while other threads run"
)]
pub(super) fn export(args: &DaemonArgs) {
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
pub(super) fn configured(args: &DaemonArgs) -> Proxies {
    let inherited = Proxies::from_env();
    Proxies {
        http: args.http_proxy.clone().unwrap_or(inherited.http),
        https: args.https_proxy.clone().unwrap_or(inherited.https),
        no_proxy: args.no_proxy.clone().unwrap_or(inherited.no_proxy),
    }
}
