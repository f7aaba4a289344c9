//! The alerts of the cluster. Docker lacks these endpoints.

use std::{ops::RangeInclusive, time::Duration};

use axum::extract::Path;
use http::StatusCode;
use shoal_manager::{alert_headers, alert_receiver};
use shoal_types::{
    Id,
    object::{Alert, AlertFormat, AlertState, kind},
};

use super::named;
use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        find,
    },
    wire,
};

const MAX_ALERTS: usize = 32;
const MAX_STACK: usize = 255;
const DEFAULT_INTERVAL: Duration = Duration::from_mins(1);
const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_hours(24);

pub(crate) async fn list(backend: Backend) -> ApiResult<Json<Vec<wire::Alert>>> {
    let state = backend.manager()?.state().await?;
    let alerts = state.list::<kind::Alert>().map(|alert| describe(alert));
    Ok(Json(alerts.collect()))
}

pub(crate) async fn create(
    backend: Backend,
    Json(spec): Json<wire::AlertSpec>,
) -> ApiResult<(StatusCode, Json<wire::Created>)> {
    let manager = backend.manager()?;
    let id = Id::from_random(rand::random());
    let (headers, announces) = (spec.headers.clone(), spec.deployments);
    let mut alert = Alert::new(id, spec.name.clone(), body(spec)?);
    alert.extensions.alert_headers = headers;
    alert.extensions.announced = announces.then(Default::default);
    let alert = named::validated(alert)?;

    if manager.basis().await?.list::<kind::Alert>().count() >= MAX_ALERTS {
        return Err(ApiError::bad_request(format!(
            "a cluster can have at most {MAX_ALERTS} alerts: remove one with \"shoal alert rm\""
        )));
    }
    manager.create_named(alert).await?;
    let id = id.to_string();
    Ok((StatusCode::CREATED, Json(wire::Created { id })))
}

pub(crate) async fn remove(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let alert = Alert::clone(find::named::<kind::Alert>(&state, &id)?);
    manager.remove_named(alert.into()).await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn test(backend: Backend, Path(id): Path<String>) -> ApiResult<StatusCode> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let alert = find::named::<kind::Alert>(&state, &id)?;
    manager.test_alert(alert).await.map_err(|error| {
        let message = format!("failed to deliver alert {}: {error}", alert.name);
        ApiError::new(StatusCode::BAD_GATEWAY, message)
    })?;
    Ok(StatusCode::NO_CONTENT)
}

/// No error quotes the request, because a URL may have been given in the wrong place.
fn body(spec: wire::AlertSpec) -> ApiResult<AlertState> {
    let invalid = |field: &str, problem: &str| {
        ApiError::bad_request(format!("invalid alert {field}: {problem}")).with_field(field)
    };
    alert_receiver(&spec.url.0).map_err(|error| invalid("URL", &error.to_string()))?;
    alert_headers(&spec.headers).map_err(|error| invalid("Headers", &error.to_string()))?;
    let formats = "expected json, slack, discord, teams, text, alertmanager or heartbeat";
    let format = parse_format(&spec.format).ok_or_else(|| invalid("Format", formats))?;
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if spec.stack.len() > MAX_STACK || !spec.stack.bytes().all(is_name) {
        return Err(invalid("Stack", "expected the name of a stack"));
    }
    if format == AlertFormat::Heartbeat && !spec.stack.is_empty() {
        return Err(invalid("Stack", "a heartbeat covers the whole cluster"));
    }
    if spec.deployments && format.is_periodic() {
        let problem = "heartbeats and the alertmanager format cannot announce deployments";
        return Err(invalid("Deployments", problem));
    }
    let interval = match spec.interval {
        0 => DEFAULT_INTERVAL,
        _ if !format.is_periodic() => {
            let problem = "only heartbeats and the alertmanager format are repeated";
            return Err(invalid("Interval", problem));
        }
        nanos => Duration::from_nanos(nanos.try_into().unwrap_or(0)),
    };
    if !INTERVALS.contains(&interval) {
        return Err(invalid("Interval", "expected a duration from 1s to 24h"));
    }
    Ok(AlertState {
        url: spec.url,
        format,
        stack: spec.stack,
        interval,
        notices: Vec::new(),
        failure: None,
    })
}

fn parse_format(name: &str) -> Option<AlertFormat> {
    match name {
        "" => Some(AlertFormat::Json),
        name => name.parse().ok(),
    }
}

fn describe(alert: &Alert) -> wire::Alert {
    let body = &alert.body;
    let (notices, failure) = (body.notices.iter(), body.failure.as_ref());
    let interval = i64::try_from(body.interval.as_nanos()).ok();
    wire::Alert {
        id: alert.id.to_string(),
        name: alert.name.clone(),
        created_at: alert.meta.created_at.into(),
        receiver: alert_receiver(&body.url.0).unwrap_or_default(),
        format: body.format.as_str().to_owned(),
        stack: body.stack.clone(),
        interval: interval.filter(|_| body.format.is_periodic()).unwrap_or(0),
        header_names: alert.extensions.alert_headers.keys().cloned().collect(),
        deployments: alert.extensions.announced.is_some(),
        firing: notices.clone().filter(|n| n.ended.is_none()).count(),
        pending: notices.filter(|n| !n.is_delivered).count(),
        failing_since: failure.map(|failure| failure.since.into()),
        error: failure.map(|f| f.message.clone()).unwrap_or_default(),
    }
}
