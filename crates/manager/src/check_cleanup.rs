//! Removes the services and networks of a `shoal doctor --containers` whose client was killed, and
//! the jobs of one-off commands that have ended.

use std::{collections::BTreeMap, time::Duration};

use shoal_raft_store::{Change, State, Store};
use shoal_transport::clock;
use shoal_types::{Timestamp, check};

use crate::{one_off, propose};

const INTERVAL: Duration = Duration::from_secs(5);

/// Runs for one term of leadership, until it is dropped.
pub(crate) async fn run(store: &Store) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let changes = plan(&store.state(), clock::now());
        for change in changes {
            // A network is in use until the tasks have ended. A later round removes it.
            if let Err(error) = store.propose(propose::command(vec![change])).await {
                tracing::debug!(%error, "failed to remove a temporary object");
            }
        }
    }
}

fn plan(state: &State, now: Timestamp) -> Vec<Change> {
    // The clock may have been set back.
    let age = |created: Timestamp| now.since(created).max(created.since(now));

    let services = state
        .services()
        .filter(|s| {
            is_expired(&s.spec.name, &s.spec.labels, age(s.meta.created_at))
                || one_off::cleanup::is_over(state, s, now)
        })
        .map(|service| Change::RemoveService { id: service.id });
    let networks = state
        .networks()
        .filter(|n| is_expired(&n.spec.name, &n.spec.labels, age(n.meta.created_at)))
        .filter(|network| state.services_in(network.id).next().is_none())
        .map(|network| Change::RemoveNetwork { id: network.id });
    services.chain(networks).collect()
}

fn is_expired(name: &str, labels: &BTreeMap<String, String>, age: Duration) -> bool {
    name.starts_with(check::PREFIX)
        && labels
            .get(check::LIFETIME_LABEL)
            .and_then(|seconds| seconds.parse::<u64>().ok())
            .is_some_and(|seconds| age.as_secs() >= seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_objects_with_both_marks_expire() {
        for (name, lifetime, expected) in [
            ("shoal-check-1", "60", true),
            ("shoal-check-1", "61", false),
            ("shoal-check-1", "", false),
            ("web", "60", false),
        ] {
            let labels = [(check::LIFETIME_LABEL.to_owned(), lifetime.to_owned())].into();
            assert_eq!(is_expired(name, &labels, Duration::from_mins(1)), expected);
        }
    }
}
