//! Reads the request, and waits until the overview differs from the one that the client has.

use std::{
    hash::{DefaultHasher, Hasher},
    sync::Arc,
    time::Duration,
};

use shoal_engine::clock::now;
use shoal_manager::{Problem, Problems, State};
use shoal_types::Timestamp;
use tokio::time::{Instant, sleep};

use super::{
    page::Paging,
    rows,
    scope::{Scope, Selection},
    tables,
};
use crate::{
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        query::Query,
    },
    swarm::Control,
    wire::{self, OverviewTable, json},
};

/// How long a request waits for a change. A manager that forwards the request waits for 30 seconds.
const MAX_WAIT: Duration = Duration::from_secs(20);
/// The minimum time between two renderings for one request. It bounds the cost of a viewer in a busy cluster.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How often the overview is rendered for new measurements, which change without a commit.
const USAGE_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) async fn problems(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<Vec<wire::Problem>>> {
    let manager = backend.manager()?;
    let selection = selection(&caller, &query)?;
    let state = checked_state(&manager).await?;
    let problems = current_problems(&manager)?;
    let includes = selection.problem_filter(&state)?;
    let shown = problems.list.iter().filter(|problem| includes(problem));
    Ok(Json(shown.map(|own| rows::problem(&caller, own)).collect()))
}

pub(crate) async fn overview(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<wire::Overview>> {
    let manager = backend.manager()?;
    let selection = selection(&caller, &query)?;
    let (tables, paging) = (requested_tables(&query)?, Paging::parse(&query)?);
    let leader = backend.managed_swarm()?.leader;
    let deadline = Instant::now() + MAX_WAIT;
    let mut state = checked_state(&manager).await?;
    loop {
        let list = manager.problems();
        let mut overview = {
            let (problems, usage) = (current_problems(&manager)?, manager.usage());
            let scope = Scope::new(&state, &usage, &problems.list, &selection, leader)?;
            tables::overview(&scope, &tables, &paging)
        };
        manager.view_volumes(
            overview
                .volumes
                .iter()
                .map(|volume| volume.name.clone())
                .collect(),
        );

        let mut hasher = DefaultHasher::new();
        hasher.write(&json::to_bytes(&overview));
        overview.tag = format!("{:016x}", hasher.finish());
        if overview.tag != query.text("after") || Instant::now() >= deadline {
            overview.now = now().into();
            return Ok(Json(overview));
        }
        let (version, until) = (
            state.version(),
            deadline.min(Instant::now() + USAGE_INTERVAL),
        );
        loop {
            sleep(CHECK_INTERVAL).await;
            state = manager.local_state();
            if state.version() != version
                || list.has_changed().unwrap_or(false)
                || Instant::now() >= until
            {
                break;
            }
        }
    }
}

/// Returns the state once the problems account for it, so that no failure has an empty list beside it.
async fn checked_state(manager: &Control) -> ApiResult<Arc<State>> {
    let state = manager.state().await?;
    manager.refresh_problems(&state).await;
    Ok(state)
}

/// Returns the leader's list, or the loss of the quorum.
fn current_problems(manager: &Control) -> ApiResult<Arc<Problems>> {
    if let Some(lost) = manager.no_quorum() {
        return Ok(Arc::new(Problems {
            list: vec![Problem::quorum_lost(&lost, Timestamp::EPOCH)],
            is_complete: false,
        }));
    }
    let list = manager.problems().borrow().clone();
    list.ok_or_else(ApiError::not_the_leader)
}

fn selection<'a>(caller: &'a Caller, query: &'a Query) -> ApiResult<Selection<'a>> {
    let parameter = |key| Some(query.text(key)).filter(|text| !text.is_empty());
    if let Some(stack) = parameter("stack")
        && !caller.sees_stack(Some(stack))
    {
        return Err(ApiError::not_found("stack", stack));
    }
    Ok(Selection {
        caller,
        stack: parameter("stack"),
        has_details: query.flag("details"),
        service: parameter("service"),
        node: parameter("node"),
    })
}

fn requested_tables(query: &Query) -> ApiResult<Vec<OverviewTable>> {
    let mut tables = Vec::new();
    for name in query.text("tables").split_terminator(',') {
        let mut all = OverviewTable::ALL.iter().copied();
        let Some(table) = all.find(|table| table.as_str() == name) else {
            let names: Vec<_> = OverviewTable::ALL.iter().map(|own| own.as_str()).collect();
            let names = names.join(", ");
            let message = format!("invalid tables: expected a comma-separated list of {names}");
            return Err(ApiError::bad_request(message).with_field("tables"));
        };
        if !tables.contains(&table) {
            tables.push(table);
        }
    }
    Ok(tables)
}
