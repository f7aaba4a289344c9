//! The daemon's own log.

use std::io::IsTerminal;

use anyhow::{Context, Result};
use tracing_subscriber::{
    EnvFilter, Registry,
    fmt::{self, writer::BoxMakeWriter},
    prelude::*,
    reload,
};

/// This variable overrides `--log-level`, in the syntax of tracing's `EnvFilter`.
const LOG_VARIABLE: &str = "SHOAL_LOG";

/// The level and format of the daemon's log.
pub struct LogConfig {
    pub level: String,
    /// Overrides `level`.
    pub debug: bool,
    pub json: bool,
}

/// Changes the log level of the running daemon.
pub(crate) struct Logging(reload::Handle<EnvFilter, Registry>);

impl Logging {
    pub(crate) fn start(config: &LogConfig, writer: BoxMakeWriter) -> Result<Self> {
        let (filter, handle) = reload::Layer::new(filter(config)?);
        let registry = tracing_subscriber::registry().with(filter);
        let output = fmt::layer()
            .with_ansi(std::io::stderr().is_terminal())
            .with_writer(writer);
        if config.json {
            registry.with(output.json()).init();
        } else {
            registry.with(output).init();
        }
        Ok(Self(handle))
    }

    pub(crate) fn set_level(&self, config: &LogConfig) -> Result<()> {
        Ok(self.0.reload(filter(config)?)?)
    }
}

/// Sends the warnings and errors of a helper process to its standard error.
pub fn log_warnings_as_json() {
    let config = LogConfig {
        level: "warn".to_owned(),
        debug: false,
        json: true,
    };
    // The process also works without a log.
    let _ = Logging::start(&config, BoxMakeWriter::new(std::io::stderr));
}

fn filter(config: &LogConfig) -> Result<EnvFilter> {
    let level = match config.level.as_str() {
        _ if config.debug => "debug",
        "warning" => "warn",
        "fatal" | "panic" => "error",
        level => level,
    };
    // Limit the logs of libraries unless `SHOAL_LOG` overrides the filter. openraft is limited to errors, because it warns
    // several times a second while another manager is unreachable.
    let ours = format!("{level},openraft=error,hyper=warn,h2=warn,rustls=warn,reqwest=warn");
    let directives = std::env::var(LOG_VARIABLE).unwrap_or(ours);
    EnvFilter::try_new(&directives)
        .with_context(|| format!("{LOG_VARIABLE}={directives:?} is not a log filter"))
}
