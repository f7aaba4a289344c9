//! Refuses the requests that would discard a [database outside all volumes](unmounted).

use std::{collections::BTreeSet, time::Duration};

use futures_util::future::join_all;
use shoal_raft_store::State;
use shoal_types::{
    object::{Kind, Service},
    spec::stack_of,
};
use tokio::time::timeout;

use super::{error::ControlError, handle::Control};
use crate::projects::checks::{self, Request, unmounted};

/// A node that is being drained may well be frozen. The stored facts decide after this time.
const TIMEOUT: Duration = Duration::from_secs(3);

impl Control {
    /// Fails if one of the `ended` services has such a database. It asks their nodes, because the
    /// leader stores new facts only in the minutes after a change.
    pub(super) async fn keep_databases<'a>(
        &self,
        state: &'a State,
        ended: impl IntoIterator<Item = &'a Service>,
    ) -> Result<(), ControlError> {
        let ended: Vec<_> = ended.into_iter().collect();
        if self.lease.is_some() {
            return Ok(());
        }

        let stacks = ended.iter().filter_map(|own| stack_of(&own.spec.labels));
        let (request, mut observations) = (Request::default(), Vec::new());
        for stack in stacks.collect::<BTreeSet<_>>() {
            let check = checks::check(&self.store, &self.hub, stack, &request);
            observations.push(timeout(TIMEOUT, check));
        }
        let verdicts = join_all(observations).await.into_iter().flatten().flatten();
        let seen: Vec<_> = verdicts.flat_map(|verdict| verdict.services).collect();

        for service in ended {
            let mut sightings = seen.iter().filter(|own| own.behavior.is_running);
            let path = match sightings.find(|own| own.name == service.spec.name) {
                Some(own) => own.behavior.unmounted_databases.first().map(String::as_str),
                None => unmounted::database(state, service),
            };
            if let Some(path) = path {
                return Err(ControlError::InUse {
                    kind: Kind::Service,
                    message: unmounted::refusal(service, path),
                });
            }
        }
        Ok(())
    }
}
