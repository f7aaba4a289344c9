//! Loads the data of a view from the API, and keeps it current.

use std::{collections::VecDeque, convert::Infallible, sync::Arc, time::Duration};

use futures_util::{
    TryStreamExt,
    future::{self, join4},
};
use http::StatusCode;
use shoal_api_types::{
    client::{Client, ClientError, EventOptions, Filters},
    wire::{self, docker_phrases},
};
use shoal_types::wire::Period;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use super::details;
use crate::{
    job::Job,
    jobs::operations,
    location::{Location, View},
    views::{self, Data, Frame, Page},
};

const API_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time between two requests for the overview.
const POLL_PAUSE: Duration = Duration::from_millis(400);
/// A view without changes is loaded again after this time, so that ages advance and a daemon that hangs is noticed.
const REFRESH: Duration = Duration::from_secs(5);
/// A service's history comes from all of its nodes. The first view waits only this long for it.
const HISTORY_WAIT: Duration = Duration::from_millis(200);
const HISTORY_INTERVAL: Duration = Duration::from_secs(10);
const LIST_INTERVAL: Duration = Duration::from_secs(3);
/// Each list of tokens is an entry in the audit log.
const TOKENS_INTERVAL: Duration = Duration::from_mins(1);
const MAX_EVENTS: usize = 200;

#[derive(Debug, thiserror::Error)]
pub(super) enum ApiError {
    #[error("{}", docker_phrases::reason(&.0.to_string()))]
    Client(#[from] ClientError),
    #[error("The daemon did not respond within {} seconds.", API_TIMEOUT.as_secs())]
    Timeout,
    #[error("The daemon closed the connection.")]
    Closed,
}

impl ApiError {
    /// The status of the daemon's response, if it sent one.
    pub(super) fn refusal(&self) -> Option<StatusCode> {
        match self {
            Self::Client(ClientError::Refused { status, .. }) => Some(*status),
            _ => None,
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        self.refusal().unwrap_or(StatusCode::BAD_GATEWAY)
    }

    pub(super) fn page(&self) -> Page {
        Page::Error {
            status: self.status().as_u16(),
            message: self.to_string(),
        }
    }
}

/// Awaits an API call, with a timeout.
pub(super) async fn call<T>(
    call: impl IntoFuture<Output = Result<T, ClientError>>,
) -> Result<T, ApiError> {
    Ok(timeout(API_TIMEOUT, call)
        .await
        .map_err(|_| ApiError::Timeout)??)
}

pub(super) async fn load(api: &Client, frame: &Frame) -> Result<Data, ApiError> {
    let location = &frame.location;
    let overview = call(api.overview(&location.overview_query()));
    let (overview, history, details, points) = Box::pin(join4(
        overview,
        history(api, location, HISTORY_WAIT),
        details::load(api, frame),
        details::points(api, location),
    ))
    .await;
    let mut data = Data {
        overview: overview?,
        history,
        details,
        points,
        operations: operations::of(&frame.viewer),
        ..Data::default()
    };

    match (location.view, location.job) {
        (View::Alerts, _) => data.alerts = call(api.alerts()).await?,
        (View::Team, _) => {
            (data.team, data.tokens) = (call(api.team()).await?, call(api.tokens()).await?);
        }
        (View::Change, Some(Job::AddMember)) => data.team = call(api.team()).await?,
        _ => {}
    }
    if location.view == View::Events {
        let options = event_options("1".to_owned(), unix_time(data.overview.now));
        let stored = call(api.events(&options)).await?.try_for_each(|event| {
            add_event(&mut data.events, event);
            future::ok(())
        });
        call(stored).await?;
    }
    Ok(data)
}

/// Applies changes to `data` until a request fails.
pub(super) async fn follow(api: &Client, frame: &Frame, data: &watch::Sender<Data>) -> ApiError {
    let location = &frame.location;
    tokio::select! {
        Err(error) = follow_overview(api, location, data) => error,
        Err(error) = follow_events(api, data), if location.view == View::Events => error,
        Err(error) = follow_lists(api, location.view, data), if matches!(location.view, View::Alerts | View::Team) => error,
        never = follow_operations(frame, data) => match never {},
        never = Box::pin(details::follow(api, frame, data)) => match never {},
        never = follow_history(api, location, data), if location.view == View::Service => match never {},
    }
}

/// Keeps the alerts or the team current, which the overview lacks.
async fn follow_lists(
    api: &Client,
    view: View,
    data: &watch::Sender<Data>,
) -> Result<Infallible, ApiError> {
    let mut tokens_at = Instant::now();
    loop {
        sleep(LIST_INTERVAL).await;
        if view == View::Alerts {
            let alerts = call(api.alerts()).await?;
            data.send_modify(|data| data.alerts = alerts);
            continue;
        }

        let team = call(api.team()).await?;
        data.send_modify(|data| data.team = team);
        if tokens_at.elapsed() >= TOKENS_INTERVAL {
            let tokens = call(api.tokens()).await?;
            data.send_modify(|data| data.tokens = tokens);
            tokens_at = Instant::now();
        }
    }
}

async fn follow_operations(frame: &Frame, data: &watch::Sender<Data>) -> Infallible {
    let mut changes = operations::changes();
    loop {
        let own = operations::of(&frame.viewer);
        if !own
            .iter()
            .map(Arc::as_ptr)
            .eq(data.borrow().operations.iter().map(Arc::as_ptr))
        {
            data.send_modify(|data| data.operations = own);
        }

        sleep(POLL_PAUSE).await;
        // The sender is never dropped.
        let _ = changes.changed().await;
    }
}

async fn follow_overview(
    api: &Client,
    location: &Location,
    data: &watch::Sender<Data>,
) -> Result<Infallible, ApiError> {
    loop {
        sleep(POLL_PAUSE).await;
        let mut query = location.overview_query();
        query.after.clone_from(&data.borrow().overview.tag);
        let overview = match timeout(REFRESH, api.overview(&query)).await {
            Ok(changed) => changed?,
            Err(_) => call(api.overview(&location.overview_query())).await?,
        };
        data.send_modify(|data| data.overview = overview);
    }
}

async fn follow_events(api: &Client, data: &watch::Sender<Data>) -> Result<Infallible, ApiError> {
    let options = event_options(unix_time(data.borrow().overview.now), String::new());
    let mut events = call(api.events(&options)).await?;
    while let Some(event) = events.try_next().await? {
        data.send_modify(|data| add_event(&mut data.events, event));
    }
    Err(ApiError::Closed)
}

async fn follow_history(
    api: &Client,
    location: &Location,
    data: &watch::Sender<Data>,
) -> Infallible {
    if data.borrow().history.is_some() {
        sleep(HISTORY_INTERVAL).await;
    }
    loop {
        let history = history(api, location, API_TIMEOUT).await;
        data.send_modify(|data| data.history = history);
        sleep(HISTORY_INTERVAL).await;
    }
}

/// The service view is useful without its charts, so a failure here is not an error.
async fn history(api: &Client, location: &Location, limit: Duration) -> Option<wire::UsageHistory> {
    if location.view != View::Service {
        return None;
    }
    let period = if location.day {
        Period::Day
    } else {
        Period::Hour
    };
    timeout(limit, api.service_history(&location.name, period))
        .await
        .ok()?
        .ok()
}

fn event_options(since: String, until: String) -> EventOptions {
    let mut filters = Filters::default();
    for kind in ["task", "service", "node", "secret", "config"] {
        filters.add("type", kind);
    }
    EventOptions {
        filters,
        since,
        until,
        ..EventOptions::default()
    }
}

/// Keeps the newest events, in order. A large cluster replays tens of thousands.
fn add_event(events: &mut VecDeque<wire::Event>, event: wire::Event) {
    if !views::is_listed(&event) {
        return;
    }
    let index = events.partition_point(|other| other.time_nano <= event.time_nano);
    events.insert(index, event);
    if events.len() > MAX_EVENTS {
        events.pop_front();
    }
}

/// Formats a time for the `since` and `until` parameters. The zero time becomes an empty string.
pub(super) fn unix_time(time: wire::Time) -> String {
    let text = |at: jiff::Timestamp| format!("{}.{:09}", at.as_second(), at.subsec_nanosecond());
    time.to_jiff().map(text).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_events_are_kept_whatever_their_order() {
        let mut events = VecDeque::new();
        for time_nano in (0..300).map(|index| index * 7 % 300) {
            let event = wire::Event {
                time_nano,
                ..wire::Event::default()
            };
            add_event(&mut events, event);
        }
        assert!(events.iter().map(|event| event.time_nano).eq(100..300));
    }
}
