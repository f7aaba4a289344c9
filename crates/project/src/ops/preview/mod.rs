//! Starts a new preview as a fork of the environment that its `data` names. The deployment then
//! finds an existing stack, and updates it as usual.

pub mod variables;

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::wire::{ForkRequest, ForkStatus, Service, VariableChange, VariableUpdate};
use shoal_compose::{Loaded, Sources};
use shoal_types::object::{Fork, ForkPurpose};

use crate::{
    error::Result,
    model::{event::Channel, history::History, options::Options, stack::Stack},
    run::{context::Context, fork, ready, variables::read_for},
    text::printable,
};

/// How long the copied version may take to recover its data, before it is replaced all the same.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Returns whether the deployment continues. A repeated call resumes an interrupted one.
///
/// `confirm` is called when the copy has been described. Without it, nothing is copied.
pub async fn start(
    cx: &Context,
    sources: &Sources,
    name: Option<&str>,
    options: &Options,
    confirm: Option<&dyn Fn() -> Result>,
) -> Result<bool> {
    let (Some(source), Some(name)) = (sources.data_stack(), name) else {
        return Ok(true);
    };
    let (cx, stack) = (&cx.for_stack(name), Stack(name));
    let filters = stack.filters();
    let (services, history) = tokio::join!(cx.services(&filters, false), History::read(cx, &stack));
    let (services, history) = (services?, history?);
    let (is_fork, only_plans) = (history.fork.is_some(), confirm.is_none());

    if !is_fork && !services.is_empty() {
        cx.note(format!(
            "{name} keeps its own data. To start with a copy of {source}, first run: shoal stack rm --volumes {name}"
        ));
        return Ok(true);
    }
    // The first record is the copy itself.
    if is_fork && (history.records.len() > 1 || only_plans) {
        return Ok(true);
    }

    let loaded = if is_fork {
        fork::wait(cx, name).await?;
        load(cx, sources, name, None).await?
    } else {
        let (request, copy) = plan(cx, options, name, source).await?;
        let loaded = load(cx, sources, name, Some(source)).await?;
        fork::print_plan(cx, &copy)?;
        cx.line("  then deploy the project into the copy, with its own routes\n")?;

        let Some(confirm) = confirm else {
            return Ok(false);
        };
        confirm()?;
        cx.line(fork::summary(&fork::create(cx, name, &request).await?))?;
        loaded
    };

    let services = cx.services(&filters, false).await?;
    store_variables(cx, sources, &loaded, &services).await?;
    let ids: Vec<_> = services.into_iter().map(|service| service.id).collect();
    for problem in ready::until_running(
        cx,
        &ids,
        false,
        START_TIMEOUT,
        &mut *cx.board(Channel::Notes, options.quiet),
    )
    .await?
    {
        cx.note(format!(
            "WARNING: before its update, {}",
            printable::one_line(&problem)
        ));
    }
    Ok(true)
}

/// Loads and checks the files, with the variables that a copy of `source` would supply.
async fn load(cx: &Context, sources: &Sources, name: &str, source: Option<&str>) -> Result<Loaded> {
    let mut sources = sources.clone();
    (sources.is_quiet, sources.assumes_variables) = (true, true);
    let own = shoal_compose::load_with_notices(&sources, Some(name), &|text| cx.note(text))?;

    let mut stored = match source {
        Some(source) => cx.variables(source).await?,
        None => Vec::new(),
    };
    stored.extend(read_for(cx, name, true).await?);
    stored.retain(|copied| !variables::yields(&copied.spec, &sources, &own));
    sources.stored = stored;

    let loaded = shoal_compose::load_with_notices(&sources, Some(name), &|text| cx.note(text))?;
    loaded.report.check()?;
    Ok(loaded)
}

/// Returns the request for the copy, and the leader's plan for it.
async fn plan(
    cx: &Context,
    options: &Options,
    name: &str,
    source: &str,
) -> Result<(ForkRequest, ForkStatus)> {
    let longest = i64::try_from(Fork::MAX_LIFETIME.as_nanos()).unwrap_or(i64::MAX);
    let request = ForkRequest {
        source: source.to_owned(),
        purpose: ForkPurpose::Preview.as_str().to_owned(),
        lifetime: match options.lifetime {
            Some(lifetime) => lifetime,
            None => cx.plan_expiry(name, 0).await?.lifetime.min(longest),
        },
        user: cx.caller.user(),
        ..ForkRequest::default()
    };
    let copy = cx.create_fork(name, &request, true).await?;
    Ok((request, copy))
}

async fn store_variables(
    cx: &Context,
    sources: &Sources,
    loaded: &Loaded,
    services: &[Service],
) -> Result {
    let stored = read_for(cx, &loaded.name, true).await?;
    let specs: Vec<_> = services.iter().map(|service| &service.spec).collect();
    let mut changes = variables::inherited(&specs, &stored, loaded);
    changes.retain(|new| !variables::yields(&new.spec, sources, loaded));
    let names: BTreeSet<_> = changes.iter().map(|new| new.spec.name.as_str()).collect();
    if !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        cx.note(format!(
            "Storing the copied values of {}",
            printable::one_line(&names)
        ));
    }

    let replaced = stored
        .into_iter()
        .filter(|old| old.pattern.is_empty() && variables::yields(&old.spec, sources, loaded));
    changes.extend(replaced.map(|old| VariableChange {
        spec: old.spec,
        ..VariableChange::default()
    }));
    cx.update_variables(&loaded.name, &VariableUpdate { changes })
        .await?;
    Ok(())
}
