//! The error rates and latencies of routed services.

use axum::extract::Path;
use shoal_manager::{ClusterUsage, State, is_outdated};
use shoal_types::{
    ServiceId, TaskState,
    metrics::Histogram,
    object::{NodeState, Service},
};

use super::{deployments::check_stack, services};
use crate::{
    server::{access::auth::Caller, backend::Backend, body::Json, error::ApiResult},
    wire,
};

pub(crate) async fn responses(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<wire::StackResponses>> {
    check_stack(&caller, "name", &stack)?;
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let mut members = services_of(&state, &stack);
    let mut shown = wire::StackResponses {
        has_old_tasks: members.iter().any(|service| has_old_tasks(&state, service)),
        maintenance: state
            .project(&stack)
            .is_some_and(|own| own.body.maintenance.is_some()),
        ..wire::StackResponses::default()
    };

    members.retain(|service| {
        service
            .routes()
            .iter()
            .any(|route| route.redirect.is_none())
    });
    if members.is_empty() {
        return Ok(Json(shown));
    }
    let usage = manager.usage();
    for service in &members {
        let recent = usage.last_minute(service.id);
        let counts = wire::ResponseCounts {
            requests: recent.requests,
            errors: recent.errors,
            abandoned: 0,
        };
        shown.last_minute.insert(service.spec.name.clone(), counts);

        let status = services::status(&state, service);
        if status.running_tasks == 0 && status.desired_tasks > 0 && !service.extensions.asleep {
            shown.unavailable.push(service.spec.name.clone());
        }
    }

    for (node, totals) in manager.read_routers().await {
        let counts = members.iter().filter_map(|service| {
            let total = totals.as_ref()?.get(&service.id)?;
            let (requests, errors) = (total.requests, total.errors);
            // An abandoned request has a latency, but no response.
            let timed = total.latency.into_iter().fold(0, u64::saturating_add);
            Some((
                service.spec.name.clone(),
                wire::ResponseCounts {
                    requests,
                    errors,
                    abandoned: timed.saturating_sub(requests),
                },
            ))
        });
        shown.routers.push(wire::RouterResponses {
            id: node.id.to_string(),
            hostname: node.description.hostname.clone(),
            services: counts.collect(),
        });
    }
    Ok(Json(shown))
}

pub(super) fn services_of<'a>(state: &'a State, stack: &str) -> Vec<&'a Service> {
    let all = state.services_in_stack(stack).map(|service| &**service);
    all.filter(|service| !service.spec.is_one_off()).collect()
}

/// A replaced task runs until the routers have finished their requests to it.
fn has_old_tasks(state: &State, service: &Service) -> bool {
    state.tasks_of(service.id).any(|task| {
        let node = task.node.and_then(|id| state.node(&id));
        task.status.state == TaskState::Running
            && !task.extensions.routes.is_empty()
            && node.is_some_and(|node| node.status.state != NodeState::Down)
            && is_outdated(state, service, task)
    })
}

/// Returns `None` if the service has had no request in the last minute.
pub(super) fn last_minute(usage: &ClusterUsage, service: ServiceId) -> Option<wire::Traffic> {
    let sum = usage.last_minute(service);
    (sum.requests > 0).then(|| wire::Traffic {
        requests: sum.requests,
        errors: sum.errors,
        p50_ms: quantile(&sum.latency, 0.5),
        p95_ms: quantile(&sum.latency, 0.95),
        p99_ms: quantile(&sum.latency, 0.99),
    })
}

/// Interpolates within a bucket, to a tenth of a millisecond.
#[expect(clippy::cast_precision_loss, reason = "the result is an estimate")]
fn quantile(buckets: &[u64], share: f32) -> f32 {
    let mut rank = share * buckets.iter().map(|count| *count as f32).sum::<f32>();
    let mut lower = 0.0_f32;
    for (count, upper) in buckets.iter().zip(Histogram::BOUNDS_MS) {
        let (count, upper) = (*count as f32, upper as f32);
        if rank <= count {
            return ((lower + (upper - lower) * rank / count.max(1.0)) * 10.0).round() / 10.0;
        }
        (rank, lower) = (rank - count, upper);
    }
    lower
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_interpolated_and_end_at_the_last_bound() {
        let buckets = [0, 0, 80, 0, 0, 16, 0, 0, 0, 0, 0, 0, 4];
        let found = [0.4, 0.88, 0.99].map(|share| quantile(&buckets, share).to_string());
        assert_eq!(found, ["7.5", "75", "10000"]);
    }
}
