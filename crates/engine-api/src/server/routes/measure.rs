//! The requests and the resource usage of stacks.

use std::{cmp::Reverse, time::Duration};

use axum::extract::Path;
use http::StatusCode;
use shoal_engine::clock::now;
use shoal_manager::access::{Object, ObjectKind, Target};
use shoal_measure::{
    Retention,
    requests::{self, Counts, MAX_SAMPLES, Sample},
    usage::{self, Usage},
};
use shoal_types::Timestamp;

use super::deployments::check_text;
use crate::{
    server::{
        access::auth::{Caller, Permission},
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    wire,
};

const HOUR: u64 = 3600;
const MAX_SERVICES: usize = 256;

fn may_read(caller: &Caller, stack: &str) -> ApiResult<()> {
    let (kind, name, stack) = (ObjectKind::Service, "", Some(stack));
    let object = Object { kind, name, stack };
    caller.authorize(Permission::Read, Target::Object(object))
}

/// The times of a query, in seconds.
struct Period {
    since: u64,
    until: u64,
    now: u64,
}

impl Period {
    /// `length` is the default. Fails if nothing of the period is kept.
    fn parse(query: &Query, length: u64, retention: &Retention) -> ApiResult<Self> {
        let seconds = |time: Timestamp| time.since(Timestamp::EPOCH).as_secs();
        let now = seconds(now());
        let until = query.time("until")?.map_or(now, seconds).min(now);
        let since = query.time("since")?;
        let since = since.map_or_else(|| until.saturating_sub(length), seconds);

        if since > until {
            let message = "since is later than until or the present: choose an earlier time";
            return Err(ApiError::bad_request(message));
        }
        if until + retention.age < now {
            let days = retention.age / (24 * HOUR);
            let message = format!("only the last {days} days are kept: choose a later time");
            return Err(ApiError::bad_request(message));
        }
        let since = retention.floor(since, now);
        Ok(Self { since, until, now })
    }
}

fn time(seconds: u64) -> wire::Time {
    wire::Time(Some(Timestamp::EPOCH.after(Duration::from_secs(seconds))))
}

pub(crate) async fn requests(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::ProjectRequests>> {
    check_text("name", &stack)?;
    may_read(&caller, &stack)?;
    let Period { since, until, now } = Period::parse(&query, HOUR, &requests::RETENTION)?;
    let step = requests::RETENTION.span(since, now);
    let end = (until + 1).next_multiple_of(requests::RETENTION.span(until, now));

    let prefix = format!("{stack}_");
    let short = |name: &str| name.strip_prefix(&prefix).unwrap_or(name).to_owned();
    let named = query.all("service").take(MAX_SERVICES + 1);
    let services: Vec<_> = named.map(|name| prefix.clone() + &short(name)).collect();
    if services.len() > MAX_SERVICES {
        let message = format!("at most {MAX_SERVICES} services can be named");
        return Err(ApiError::bad_request(message));
    }

    let manager = backend.manager()?;
    let state = manager.state().await?;
    let found = manager.project_requests(stack.clone(), services.clone(), since..end, step);
    let found = found.await;

    // A name that is mistyped must not look like a site without visitors.
    let members = state.services_in_stack(&stack);
    let mut known: Vec<&str> = members.map(|own| own.spec.name.as_str()).collect();
    known.extend(found.traffic.services.keys().map(String::as_str));
    let unknown = services.iter().find(|name| !known.contains(&name.as_str()));
    let message = match unknown {
        _ if known.is_empty() => Some(format!(
            "project {stack} is not deployed, and has no requests"
        )),
        Some(name) => Some(format!("project {stack} has no service {:?}", short(name))),
        None => None,
    };
    if let Some(message) = message {
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    }

    let (mut paths, mut slowest, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (service, own) in &found.traffic.services {
        paths.extend(own.paths.iter().map(|path| (service, path)));
        slowest.extend(own.slowest.iter().map(|sample| (service, sample)));
        failed.extend(own.failed.iter().map(|sample| (service, sample)));
    }
    paths.sort_by_cached_key(|(_, (_, counts))| Reverse(counts.latency.total()));
    slowest.sort_by_key(|(_, sample)| Reverse(sample.micros));
    failed.sort_by_key(|(_, sample)| Reverse(sample.at_millis));

    let paths = paths
        .into_iter()
        .map(|(service, (path, own))| wire::PathRequests {
            service: short(service),
            path: path.clone(),
            counts: counts(own),
        });
    let points = found
        .traffic
        .points
        .iter()
        .map(|(at, own)| wire::RequestPoint {
            time: time(*at),
            counts: counts(own),
        });
    let samples = |all: Vec<(&String, &Sample)>| {
        let kept = all.into_iter().take(MAX_SAMPLES);
        kept.map(|(service, own)| sample(short(service), own))
            .collect()
    };
    let cut_at = found.traffic.cut_at.filter(|at| *at > since);
    Ok(Json(wire::ProjectRequests {
        since: time(since),
        until: time(end.min(now)),
        step_seconds: step,
        paths: paths.collect(),
        points: points.collect(),
        slowest: samples(slowest),
        failed: samples(failed),
        missing: found.missing,
        cut_at: cut_at.map(time).unwrap_or_default(),
    }))
}

/// Rounds to a tenth of a millisecond.
fn milliseconds(time: Duration) -> f32 {
    (time.as_secs_f32() * 10_000.0).round() / 10.0
}

fn counts(own: &Counts) -> wire::RequestCounts {
    wire::RequestCounts {
        requests: own.latency.count(),
        errors: own.errors,
        p50_ms: milliseconds(own.latency.quantile(0.5)),
        p95_ms: milliseconds(own.latency.quantile(0.95)),
    }
}

fn sample(service: String, own: &Sample) -> wire::RequestSample {
    let start = Timestamp::EPOCH.after(Duration::from_millis(own.at_millis));
    wire::RequestSample {
        time: wire::Time(Some(start)),
        service,
        path: own.path.clone(),
        status: own.status.into(),
        duration_ms: milliseconds(Duration::from_micros(own.micros)),
        id: own.id.clone(),
    }
}

pub(crate) async fn usage(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<wire::UsageReport>> {
    let stack = Some(query.text("stack")).filter(|name| !name.is_empty());
    if let Some(stack) = stack {
        check_text("stack", stack)?;
        may_read(&caller, stack)?;
    }
    let Period { since, until, now } = Period::parse(&query, 30 * 24 * HOUR, &usage::RETENTION)?;
    // Both ends are rounded down, so that consecutive periods count nothing twice.
    let end = if until < now {
        usage::RETENTION.floor(until, now)
    } else {
        u64::MAX
    };
    if end <= since {
        let message = "the period ends in the hour or day in which it starts: choose a longer one";
        return Err(ApiError::bad_request(message));
    }

    let manager = backend.manager()?;
    let state = manager.state().await?;
    let found = manager.projects_usage(stack.map(str::to_owned), since..end);
    let found = found.await?;
    if let Some(stack) = stack
        && found.projects.is_empty()
        && state.services_in_stack(stack).next().is_none()
    {
        let message = format!("project {stack} is not deployed, and has no usage in this period");
        return Err(ApiError::new(StatusCode::NOT_FOUND, message));
    }

    let is_shown =
        |name: &str| stack.is_none_or(|own| own == name) && may_read(&caller, name).is_ok();
    let projects = found
        .projects
        .into_iter()
        .filter(|(name, _)| is_shown(name));
    let gaps = found.gaps.into_iter().filter_map(|gap| {
        let projects: Vec<_> = gap
            .projects
            .iter()
            .filter(|own| is_shown(own))
            .cloned()
            .collect();
        (gap.projects.is_empty() || !projects.is_empty()).then(|| wire::UsageGap {
            node: gap.node,
            from: time(gap.from),
            to: gap.to.map(time).unwrap_or_default(),
            projects,
        })
    });
    let cut_at = found.cut_at.filter(|at| *at > since);
    Ok(Json(wire::UsageReport {
        since: time(since),
        until: time(end.min(now)),
        projects: projects.map(|(name, own)| project(name, &own)).collect(),
        gaps: gaps.collect(),
        missing: found.missing,
        cut_at: cut_at.map(time).unwrap_or_default(),
    }))
}

#[expect(clippy::cast_precision_loss, reason = "15 digits are enough")]
fn project(name: String, own: &Usage) -> wire::ProjectUsage {
    let hours = |seconds: u64| seconds as f64 / HOUR as f64;
    let gib_hours = |kib_seconds: u64| hours(kib_seconds) / f64::from(1 << 20);
    wire::ProjectUsage {
        name,
        hours: hours(own.last.saturating_sub(own.first)),
        cpu_seconds: own.cpu_micros as f64 / 1e6,
        memory_gib_hours: gib_hours(own.memory_kib_seconds),
        disk_gib_hours: gib_hours(own.disk_kib_seconds),
        backup_gib_hours: gib_hours(own.backup_kib_seconds),
        received_bytes: own.received_bytes,
        sent_bytes: own.sent_bytes,
        requests: own.requests,
    }
}
