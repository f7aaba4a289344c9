//! Starts a new preview as a fork of the environment that its `data` names. The deployment then
//! finds an existing stack, and updates it as usual.

pub(crate) mod variables;

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::Client,
    wire::{ForkRequest, ForkStatus, Service, VariableChange, VariableUpdate},
};
use shoal_compose::{Loaded, Sources};
use shoal_types::object::{Fork, ForkPurpose};

use crate::{
    deploy::DeployArgs,
    engine::{
        error::{Result, unsupported},
        model::{history::History, stack::Stack},
        run::{fork, lease::local_user, ready, variables::read_for},
        text::printable,
    },
    output::{self, progress::Board},
    session::Session,
    stack::compose::load_project,
};

/// How long the copied version may take to recover its data, before it is replaced all the same.
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Returns whether the deployment continues. A repeated call resumes an interrupted one.
pub(crate) async fn start(session: &Session, args: &DeployArgs) -> Result<bool> {
    let (Some(source), Some(name)) = (args.sources.data_stack(), &args.project_name) else {
        return Ok(true);
    };
    let (api, stack) = (&session.for_stack(name).api, Stack(name));
    let filters = stack.filters();
    let (services, history) =
        tokio::join!(api.services(&filters, false), History::read(api, &stack));
    let (services, history) = (services?, history?);
    let (is_fork, only_plans) = (history.fork.is_some(), args.consent.preview.plan);

    if !is_fork && !services.is_empty() {
        output::note(format!(
            "{name} keeps its own data. To start with a copy of {source}, first run: shoal stack rm --volumes {name}"
        ));
        return Ok(true);
    }
    // The first record is the copy itself.
    if is_fork && (history.records.len() > 1 || only_plans) {
        return Ok(true);
    }

    let loaded = if is_fork {
        fork::wait(api, name).await?;
        load(api, &args.sources, name, None).await?
    } else {
        let (request, copy) = plan(api, args, name, source).await?;
        let loaded = load(api, &args.sources, name, Some(source)).await?;
        fork::print_plan(api, &copy)?;
        output::line("  then deploy the project into the copy, with its own routes\n")?;

        if only_plans {
            return Ok(false);
        }
        if !args.safety.safe {
            args.consent
                .confirmation
                .ask("Make this copy?", "Nothing was deployed")?;
        }
        output::line(fork::summary(&fork::create(api, name, &request).await?))?;
        loaded
    };

    let services = api.services(&filters, false).await?;
    store_variables(api, &args.sources, &loaded, &services).await?;
    let ids: Vec<_> = services.into_iter().map(|service| service.id).collect();
    for problem in ready::until_running(
        api,
        &ids,
        false,
        START_TIMEOUT,
        &mut Board::on_stderr(args.quiet),
    )
    .await?
    {
        output::note(format!(
            "WARNING: before its update, {}",
            printable::one_line(&problem)
        ));
    }
    Ok(true)
}

/// Loads and checks the files, with the variables that a copy of `source` would supply.
async fn load(api: &Client, sources: &Sources, name: &str, source: Option<&str>) -> Result<Loaded> {
    let mut sources = sources.clone();
    (sources.is_quiet, sources.assumes_variables) = (true, true);
    let own = load_project(&sources, Some(name))?;

    let mut stored = match source {
        Some(source) => api.variables(source).await?,
        None => Vec::new(),
    };
    stored.extend(read_for(api, name, true).await?.unwrap_or_default());
    stored.retain(|copied| !variables::yields(&copied.spec, &sources, &own));
    sources.stored = stored;

    let loaded = load_project(&sources, Some(name))?;
    loaded.report.check()?;
    Ok(loaded)
}

/// Returns the request for the copy, and the leader's plan for it.
async fn plan(
    api: &Client,
    args: &DeployArgs,
    name: &str,
    source: &str,
) -> Result<(ForkRequest, ForkStatus)> {
    let longest = i64::try_from(Fork::MAX_LIFETIME.as_nanos()).unwrap_or(i64::MAX);
    let request = ForkRequest {
        source: source.to_owned(),
        purpose: ForkPurpose::Preview.as_str().to_owned(),
        lifetime: match args.expires {
            Some(lifetime) => lifetime,
            None => api.plan_expiry(name, 0).await?.lifetime.min(longest),
        },
        user: local_user(),
        ..ForkRequest::default()
    };
    let copy = api
        .create_fork(name, &request, true)
        .await
        .map_err(unsupported("forks"))?;
    Ok((request, copy))
}

async fn store_variables(
    api: &Client,
    sources: &Sources,
    loaded: &Loaded,
    services: &[Service],
) -> Result {
    let stored = read_for(api, &loaded.name, true).await?.unwrap_or_default();
    let specs: Vec<_> = services.iter().map(|service| &service.spec).collect();
    let mut changes = variables::inherited(&specs, &stored, loaded);
    changes.retain(|new| !variables::yields(&new.spec, sources, loaded));
    let names: BTreeSet<_> = changes.iter().map(|new| new.spec.name.as_str()).collect();
    if !names.is_empty() {
        let names = Vec::from_iter(names).join(", ");
        output::note(format!(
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
    api.update_variables(&loaded.name, &VariableUpdate { changes })
        .await?;
    Ok(())
}
