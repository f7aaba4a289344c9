//! The daemon connection and the user's configuration, which every client command needs.

use std::sync::Once;

use shoal_api_types::client::{Call, Client};
use shoal_project::run::retry::retry;
use tokio::runtime::{Builder, Runtime};

use crate::{
    config::{Config, variable},
    error::{CliError, Result},
    opts::ListArgs,
    output::{self, Terminal},
    remote::Target,
};

#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) api: Client,
    pub(crate) config: Config,
    /// The name of the context that selected the daemon, or `default`.
    pub(crate) context: String,
}

impl Session {
    pub(crate) fn of(target: &Target<'_>, config: Config) -> Result<Self> {
        let (context, endpoint) = target.resolve(&config)?;
        let mut api = Client::new(endpoint)
            .with_headers(config.headers())
            .on_warning(warn_of_stale_response);
        if let Some(stack) = variable("SHOAL_STACK") {
            api = api.with_stack(&stack);
        }
        Ok(Self {
            api,
            config,
            context,
        })
    }

    /// Returns a session in which a token for a pattern acts on `stack`.
    pub(crate) fn for_stack(&self, stack: &str) -> Self {
        self.with_api(self.api.clone().with_stack(stack))
    }

    pub(crate) fn with_api(&self, api: Client) -> Self {
        Self {
            api,
            config: self.config.clone(),
            context: self.context.clone(),
        }
    }

    /// Prints the plan of a change to `stack`, under a title that names the cluster.
    pub(crate) fn show_plan(&self, stack: &str, lines: &[String]) -> Result {
        let (endpoint, lines) = (self.api.endpoint(), lines.join("\n  "));
        output::line(format!("Plan for {stack} on {endpoint}:\n  {lines}\n"))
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

/// Sends the request that `call` returns, and sends it again after a transient failure.
pub(crate) async fn retried<T: 'static>(call: impl Fn() -> Call<T>) -> Result<T> {
    retry(&Terminal, async |_| Ok(call().await?)).await
}
