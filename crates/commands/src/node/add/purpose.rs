//! The steps in which other commands differ from `shoal node add`.

use std::cell::RefCell;

use futures_util::future::LocalBoxFuture;
use shoal_api_types::client::Client;

use super::{finish, server::Server};
use crate::{error::Result, recover::Attempt};

/// The rest of a recovery. Its client works only until the future completes.
pub(super) type Continuation<'a> = &'a (dyn Fn(Client) -> LocalBoxFuture<'a, Result> + 'a);

/// What the servers are added for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    Add {
        with_containers: bool,
    },
    /// A step of another command, which needs the IDs of the servers' nodes.
    Part {
        with_containers: bool,
        ids: &'a RefCell<Vec<String>>,
    },
    Recover(&'a Attempt, Continuation<'a>),
}

impl Purpose<'_> {
    /// Refuses a recovery if the swarm is in use, or cannot read the backup.
    pub(super) async fn check(self, api: &Client) -> Result {
        match self {
            Self::Add { .. } | Self::Part { .. } => Ok(()),
            Self::Recover(attempt, _) => attempt.check(api).await,
        }
    }

    /// Runs the steps that follow the last join.
    pub(super) async fn finish(self, api: &Client, servers: &[Server]) -> Result {
        match self {
            Self::Add { with_containers } => finish::run(api, servers, with_containers).await,
            Self::Part {
                with_containers,
                ids,
            } => {
                ids.replace(finish::node_ids(servers).await?);
                finish::run(api, servers, with_containers).await
            }
            Self::Recover(_, then) => {
                finish::run(api, servers, false).await?;
                then(api.clone()).await
            }
        }
    }
}
