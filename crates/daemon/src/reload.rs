//! Applies the configuration file to a running daemon, on SIGHUP.

use anyhow::Result;
use shoal_engine_api::NodeInfo;
use shoal_node_agent::Agent;
use tokio::{signal::unix::Signal, sync::watch};
use tracing::{error, info, warn};

use super::{config::Reload, logging::Logging, machine};

pub(crate) struct Reloader {
    pub(crate) load: Reload,
    pub(crate) logging: Logging,
    pub(crate) agent: Agent,
    pub(crate) info: watch::Sender<NodeInfo>,
}

impl Reloader {
    /// Reloads after each signal. A failed reload changes nothing.
    pub(crate) async fn run(self, mut hangups: Signal) {
        while hangups.recv().await.is_some() {
            match tokio::task::block_in_place(|| self.reload()) {
                Ok(()) => info!("reloaded the configuration"),
                Err(failure) => error!(
                    error = format!("{failure:#}"),
                    "failed to reload the configuration; the previous settings stay in effect"
                ),
            }
        }
    }

    fn reload(&self) -> Result<()> {
        let new = (self.load)()?;
        let engine = self.agent.engine();
        engine.images().set_registries(new.registries.clone())?;
        self.logging.set_level(&new.logging)?;
        engine.set_defaults(new.containers.clone());
        self.agent.set_labels(new.labels.clone());
        for warning in &new.warnings {
            warn!("{warning}");
        }
        self.info.send_modify(|info| machine::show(info, &new));
        Ok(())
    }
}
