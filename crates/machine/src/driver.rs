//! What each provider implements.

use std::{net::IpAddr, time::Duration};

use async_trait::async_trait;
use shoal_backoff::Backoff;
use tokio::time::{Instant, sleep};

use crate::{
    error::Result,
    model::{Hardware, Labels, Machine, Order, Quote},
};

/// Except for [`Self::create`], each operation may be repeated after an unknown outcome.
#[async_trait(?Send)]
pub trait Driver {
    /// The value of `--provider`.
    fn name(&self) -> &str;

    /// Returns all servers, including those that Shoal has not created.
    async fn list(&self) -> Result<Vec<Machine>>;

    async fn get(&self, id: &str) -> Result<Option<Machine>> {
        Ok(self.list().await?.into_iter().find(|own| own.id == id))
    }

    /// Fills in the defaults, and fails if the provider does not offer the result.
    async fn quote(&self, wish: &Hardware) -> Result<Quote>;

    /// Creates the cluster's firewall unless it exists, and lets exactly `nodes` reach all ports.
    async fn admit(&self, cluster: &str, nodes: &[IpAddr]) -> Result;

    /// Removes the firewall of a cluster that has no servers.
    async fn forget(&self, cluster: &str) -> Result;

    /// Creates a server behind the cluster's firewall, and returns once it is listed with its labels. It is called again if its
    /// outcome is unknown and the server is not listed, and must then not create a second one.
    async fn create(&self, order: &Order, user_data: &str) -> Result;

    /// Replaces the labels of `machine`.
    async fn label(&self, machine: &Machine, labels: &Labels) -> Result;

    /// Cuts the power. It may return before that has happened.
    async fn power_off(&self, machine: &Machine) -> Result;

    /// It may return before the server is gone.
    async fn delete(&self, machine: &Machine) -> Result;
}

/// The pauses between the polls of a provider, which counts each against its rate limit.
pub(crate) struct Patience {
    deadline: Instant,
    backoff: Backoff,
}

impl Patience {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self {
            deadline: Instant::now() + timeout,
            backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(3)),
        }
    }

    /// Waits for the next poll. Returns `false` after the deadline.
    pub(crate) async fn pause(&mut self) -> bool {
        if Instant::now() >= self.deadline {
            return false;
        }
        sleep(self.backoff.next_delay()).await;
        true
    }
}
