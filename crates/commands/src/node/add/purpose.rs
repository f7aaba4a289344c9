//! The steps in which `shoal recover` differs from `shoal node add`.

use futures_util::future::LocalBoxFuture;
use shoal_api_types::{client::Client, wire::RecoveryRequest};

use super::{finish, server::Server};
use crate::{error::Result, output, stack::retry::retry};

/// The rest of a recovery. Its client works only until the future completes.
pub(super) type Continuation<'a> = &'a (dyn Fn(Client) -> LocalBoxFuture<'a, Result> + 'a);

/// What the servers are added for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    Add { with_containers: bool },
    Recover(&'a RecoveryRequest, Continuation<'a>),
}

impl Purpose<'_> {
    /// Refuses a recovery if the swarm is in use, or cannot read the backup.
    pub(super) async fn check(self, api: &Client) -> Result {
        let Self::Recover(request, _) = self else {
            return Ok(());
        };

        output::note("Testing the recovery file");
        let request = RecoveryRequest {
            check_only: true,
            ..request.clone()
        };
        retry(async |_| Ok(api.recover(&request, true).await?))
            .await
            .map(drop)
    }

    /// Runs the steps that follow the last join.
    pub(super) async fn finish(self, api: &Client, servers: &[Server]) -> Result {
        match self {
            Self::Add { with_containers } => finish::run(api, servers, with_containers).await,
            Self::Recover(_, then) => {
                finish::run(api, servers, false).await?;
                then(api.clone()).await
            }
        }
    }
}
