//! Finds the services that have become much slower since their project's newest deployment.

use std::{collections::BTreeMap, ops::Range, sync::Arc, time::Duration};

use shoal_measure::{
    protocol::Question,
    requests::{RETENTION, Requests},
    slowdown::{self, MIN_INCREASE, Slowdown},
};
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{ServiceId, Timestamp, metrics::Histogram, object::Service, spec::stack_of};
use tokio::time::sleep;

use super::ask;
use crate::{Control, projects::deployments::records, usage::ClusterUsage};

const INTERVAL: Duration = Duration::from_secs(30);
/// An older deployment is not taken to be the cause. It is also the length of the baseline.
const RECENT: u64 = 24 * 3600;
/// The requests of this long are judged.
const WINDOW: u64 = 3600;

/// A service with paths that have become slower.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Slow {
    /// The number of the deployment.
    pub(crate) deployment: u64,
    pub(crate) paths: Vec<Slowdown>,
}

/// The periods that are compared for one service.
struct Comparison {
    service: ServiceId,
    name: String,
    project: String,
    deployment: u64,
    before: Range<u64>,
    after: Range<u64>,
}

/// Keeps [`ClusterUsage::slow`] up to date for one term.
pub(super) async fn watch(control: &Control) {
    // The requests before a deployment do not change, so they are read once.
    let mut baselines = BTreeMap::<(ServiceId, u64), Requests>::new();
    loop {
        sleep(INTERVAL).await;
        let comparisons: Vec<_> = {
            let (state, usage) = (control.store.state(), control.usage());
            let now = seconds(clock::now());
            let services = state.routed_services();
            services
                .filter_map(|service| comparison(&state, &usage, service, now))
                .collect()
        };

        let (mut slow, mut kept) = (BTreeMap::new(), BTreeMap::new());
        for own in comparisons {
            let key = (own.service, own.deployment);
            let before = match baselines.remove(&key) {
                Some(known) => known,
                None => read(control, &own, &own.before).await,
            };
            let paths = slowdown::between(&before, &read(control, &own, &own.after).await);
            kept.insert(key, before);
            if !paths.is_empty() {
                let deployment = own.deployment;
                slow.insert(own.service, Slow { deployment, paths });
            }
        }

        baselines = kept;
        control.hub.usage.send_if_modified(|usage| {
            let earlier = std::mem::replace(&mut usage.slow, Arc::new(slow));
            earlier != usage.slow
        });
    }
}

/// Returns `None` unless the service was deployed recently, and has had a slow request.
fn comparison(
    state: &State,
    usage: &ClusterUsage,
    service: &Service,
    now: u64,
) -> Option<Comparison> {
    let is_slow = |bucket: usize| {
        let bound = Histogram::BOUNDS_MS.get(bucket);
        bound.is_none_or(|bound| Duration::from_millis(*bound) > MIN_INCREASE)
    };
    let has_slow_requests = usage.traffic.samples(service.id).any(|(_, sample)| {
        let mut buckets = sample.responses.latency.iter().enumerate();
        buckets.any(|(bucket, count)| *count > 0 && is_slow(bucket))
    });
    if !has_slow_requests && !usage.slow.contains_key(&service.id) {
        return None;
    }

    let project = stack_of(&service.spec.labels)?;
    let newest = records(state, project).pop()?;
    let ended = seconds(newest.body.deployed_at);
    let entries = newest.extensions.history.iter();
    let own = entries.filter(|entry| entry.number == newest.body.number && entry.attempt == 0);
    let started = own.map(|entry| seconds(entry.started_at)).min();
    let started = started.unwrap_or(ended);

    (now < ended + RECENT).then(|| Comparison {
        service: service.id,
        name: service.spec.name.clone(),
        project: project.to_owned(),
        deployment: newest.body.number,
        before: started.saturating_sub(RECENT)..started,
        after: ended.max(now.saturating_sub(WINDOW))..u64::MAX,
    })
}

async fn read(control: &Control, own: &Comparison, period: &Range<u64>) -> Requests {
    let question = Question::Requests {
        period: period.clone(),
        project: own.project.clone(),
        services: vec![own.name.clone()],
        step: RETENTION.age,
    };
    let (mut traffic, _missing) = ask::requests(control, &question).await;
    traffic.services.remove(&own.name).unwrap_or_default()
}

fn seconds(time: Timestamp) -> u64 {
    time.since(Timestamp::EPOCH).as_secs()
}
