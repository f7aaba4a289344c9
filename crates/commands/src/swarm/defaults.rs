//! The swarm's defaults for services: the volume policy and the size of logs.

use clap::Args;
use shoal_api_types::{client::Client, convert::options, wire::SwarmSpec};
use shoal_types::{
    spec::VolumePolicy,
    units::{self, Base},
};

use crate::error::{CliError, Result};

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct Defaults {
    /// Size of each container's log if it has no "max-size" (e.g. "30m"; 0 for no limit)
    #[arg(long, value_name = "bytes", value_parser = log_size)]
    log_limit: Option<u64>,
    /// Volume policy of services that set none: "follow" (default), "stay" or "any"
    #[arg(long, value_name = "string")]
    volume_policy: Option<VolumePolicy>,
}

/// Suffixes are powers of 1000, as in `max-size`.
fn log_size(text: &str) -> std::result::Result<u64, &'static str> {
    units::size(text, Base::Decimal).map_err(|_| "expected a size such as 30m")
}

impl Defaults {
    pub(super) fn apply(self, spec: &mut SwarmSpec) {
        spec.task_defaults.log_limit = self.log_limit.or(spec.task_defaults.log_limit);
        if let Some(policy) = self.volume_policy {
            let labels = spec.labels.get_or_insert_default();
            labels.insert(options::VOLUMES.to_owned(), policy.to_string());
        }
    }

    /// Fails if the manager has ignored the log limit, as Docker does.
    pub(super) async fn verify(self, api: &Client) -> Result {
        if self.log_limit > Some(0) && api.swarm().await?.spec.task_defaults.log_limit.is_none() {
            return Err(CliError::message(
                "--log-limit was not applied: it needs a Shoal daemon",
            ));
        }
        Ok(())
    }
}
