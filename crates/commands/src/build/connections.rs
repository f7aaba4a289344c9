//! Opens the builder's connections ahead of their builds, which saves a round trip for each.

use std::{
    cell::RefCell,
    collections::VecDeque,
    time::{Duration, Instant},
};

use shoal_api_types::client::{Client, Endpoint, Hijacked};
use tokio::task::JoinHandle;

/// A firewall may have dropped an older connection, and one round trip no longer matters then.
const MAX_AGE: Duration = Duration::from_secs(5);

type Opening = JoinHandle<Option<Hijacked>>;

#[derive(Default)]
pub(crate) struct Connections(RefCell<VecDeque<(Instant, Opening)>>);

impl Connections {
    pub(crate) fn open(&self, api: &Client) {
        // Over SSH, each connection takes one of the ten sessions that sshd allows.
        if matches!(api.endpoint(), Endpoint::Token(..)) {
            let call = api.build_control().into_future();
            self.0
                .borrow_mut()
                .push_back((Instant::now(), tokio::spawn(async { call.await.ok() })));
        }
    }

    /// After `None`, the build opens its own connection, and reports any error.
    pub(crate) async fn take(&self) -> Option<Hijacked> {
        let (since, opening) = self.0.borrow_mut().pop_front()?;
        (since.elapsed() < MAX_AGE).then_some(opening)?.await.ok()?
    }
}
