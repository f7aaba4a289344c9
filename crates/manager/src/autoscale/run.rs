//! Decides the replicas of all autoscaled services whenever the nodes report their usage.

use std::{collections::BTreeMap, mem, time::Duration};

use shoal_raft_store::{Change, State, Store};
use shoal_types::{ServiceId, Timestamp, Version};

use super::{load, policy::Window};
use crate::{hub::Hub, projects::checks::unmounted, propose, usage::ClusterUsage};

/// Nodes take their samples at the same time. This delay lets one decision cover all their reports.
const DEBOUNCE: Duration = Duration::from_millis(500);

/// The leader's memory of recent loads. A new leader, and a new spec, start with an empty window.
#[derive(Debug, Default)]
struct Autoscaler {
    windows: BTreeMap<(ServiceId, Version), Window>,
}

/// A change of a service's replicas.
struct Step {
    id: ServiceId,
    spec_version: Version,
    name: String,
    from: u64,
    to: u64,
}

impl Autoscaler {
    /// Returns the steps that are due at the monotonic time `now`.
    fn decide(&mut self, state: &State, usage: &ClusterUsage, now: Timestamp) -> Vec<Step> {
        let mut before = mem::take(&mut self.windows);
        let mut steps = Vec::new();
        for service in state.services() {
            let Some(settings) = &service.spec.extensions.autoscale else {
                continue;
            };
            let is_awake = |replicas: &u64| *replicas > 0 && !service.extensions.asleep;
            let Some(from) = service.replicas().filter(is_awake) else {
                continue;
            };
            let (id, spec_version) = (service.id, service.spec_version);
            let window = before.remove(&(id, spec_version));
            let mut window = window.unwrap_or_else(|| Window::new(from, now));
            let load = load::measure(state, usage, service, settings, now);
            let to = window.decide(settings, from, load, now);
            self.windows.insert((id, spec_version), window);
            if to != from && unmounted::database(state, service).is_none() {
                let name = service.spec.name.clone();
                steps.push(Step {
                    id,
                    spec_version,
                    name,
                    from,
                    to,
                });
            }
        }
        steps
    }
}

/// Runs for one term of leadership, until it is dropped.
pub(crate) async fn run(store: &Store, hub: &Hub) {
    let mut reports = hub.usage.subscribe();
    let mut autoscaler = Autoscaler::default();
    while reports.changed().await.is_ok() {
        if store.state().services().next().is_none() {
            continue;
        }
        tokio::time::sleep(DEBOUNCE).await;
        reports.mark_unchanged();
        let steps = autoscaler.decide(&store.state(), &hub.recent_usage(), hub.clock.steady());
        for step in steps {
            let change = Change::ScaleService {
                id: step.id,
                spec_version: step.spec_version,
                replicas: step.to,
            };
            let (name, from, to) = (step.name, step.from, step.to);
            match store.propose(propose::command(vec![change])).await {
                Ok(_applied) => {
                    tracing::info!(service.name = name, from, to, "autoscaled a service");
                }
                // The next reports lead to a new decision.
                Err(error) => {
                    tracing::debug!(service.name = name, %error, "failed to autoscale a service");
                }
            }
        }
    }
}
