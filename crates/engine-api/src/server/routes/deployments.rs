//! The deployments of `shoal deploy` and their leases. See [`shoal_manager::projects::deployments`].

use std::{collections::BTreeSet, time::Duration};

use axum::extract::Path;
use http::StatusCode;
use shoal_engine::clock::now;
use shoal_manager::{
    State,
    projects::{
        activity,
        deployments::{self, Outcome, data},
        lease::{Acquisition, LeaseRequest},
        migrate,
    },
};
use shoal_types::{
    Id,
    object::{
        Deployer, Deployment, DeploymentState, HistoryResult, Kind, Lease, LeaseId, NamedKind,
        Service, kind, project,
    },
    promotion::Promotion,
    spec::{FileReference, STACK_LABEL, stack_of},
};

use super::{deployment_history, services};
use crate::{
    convert,
    server::{
        access::auth::Caller,
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult, invalid},
        query::Query,
    },
    wire::{self, DeploymentOutcome, json},
};

/// The longest name of a stack or user, in bytes.
const MAX_NAME: usize = 256;
/// The largest list of specs that is recorded. It must fit in one entry of the Raft log.
const MAX_RECORD: usize = 2 << 20;

/// Converts between the stored form of a data entry and the API's, which have the same fields.
macro_rules! convert_entry {
    ($entry:ident => $module:ident::$name:ident) => {
        $module::$name {
            source: $entry.source,
            subpath: $entry.subpath,
            service: $entry.service,
            target: $entry.target,
            image: $entry.image,
            remaining: $entry.remaining,
            alias: $entry.alias,
            is_accepted: $entry.is_accepted,
        }
    };
}

pub(crate) async fn list(
    backend: Backend,
    caller: Caller,
    query: Query,
) -> ApiResult<Json<wire::Deployments>> {
    let stack = query.text("stack");
    check_stack(&caller, "stack", stack)?;
    let state = backend.manager()?.state().await?;

    let records = deployments::records(&state, stack);
    let records: Vec<_> = records.iter().filter_map(|record| show(record)).collect();
    let specs = records.iter().flat_map(|record| &record.services);
    let containers = specs.flat_map(|spec| &spec.task_template.container_spec);
    let writers = super::checks::removed_writers(&state, stack);
    let recorded = containers
        .flat_map(|container| &container.mounts)
        .map(|mount| mount.source.clone())
        .chain(writers.iter().map(|writer| writer.source.clone()))
        .collect();

    let follows_git =
        shoal_manager::projects::follow::of(&state, stack).is_some_and(|own| own.git.is_some());
    Ok(Json(wire::Deployments {
        activity: Some(activity::of(&state, stack, now()).into()),
        fork: state
            .fork_of(stack)
            .and_then(|_| super::forks::of_stack(&state, stack)),
        records,
        commit: deployment_history::live_commit(&state, stack),
        volumes: Some(data::volumes(&state, stack, recorded).into_iter().collect()),
        data: data::entries(&state, stack)
            .into_iter()
            .map(|entry| convert_entry!(entry => wire::DataEntry))
            .collect(),
        writers,
        foreign_volumes: super::checks::foreign_volumes(&state, &caller, stack),
        images: super::checks::images(&state, stack),
        losses: super::checks::losses(&state, stack),
        lease: show_lease(&state, stack),
        recipe: super::updates::show_recipe(&state, &caller, stack),
        follows_restore: deployments::follows_restore(&state, stack),
        rewound_at: deployments::data::rewound_at(&state, stack).map(Into::into),
        unmigrated: deployments::unmigrated_volumes(&state, stack),
        follows_git,
        has_holds: migrate::is_finished(&state, stack),
        max_replicas: Some(state.max_replicas()).filter(|count| *count < u64::MAX),
        has_updates: shoal_manager::projects::follow::is_followed(&state, stack),
    }))
}

pub(crate) async fn promotion(
    backend: Backend,
    caller: Caller,
    Path(stack): Path<String>,
) -> ApiResult<Json<Promotion>> {
    check_stack(&caller, "name", &stack)?;
    let state = backend.manager()?.state().await?;
    deployments::promotion(&state, &stack)
        .map(Json)
        .map_err(ApiError::bad_request)
}

/// Returns `None` for a config that has the labels of a record, but other content.
fn show(record: &Deployment) -> Option<wire::DeploymentRecord> {
    let body = &record.body;
    let mut services: Vec<_> = json::from_slice(body.services.0.as_bytes()).ok()?;
    services.iter_mut().for_each(migrate::release);
    Some(wire::DeploymentRecord {
        id: record.id.to_string(),
        number: body.number,
        created_at: body.deployed_at.into(),
        user: body.deployer.user.clone(),
        token: body.deployer.token.clone(),
        services,
    })
}

/// A rollback finds a removed secret or config by its name, so a reference must have the name of the
/// object that was checked.
fn check_names<K: NamedKind>(state: &State, files: &[FileReference<Id<K>>]) -> ApiResult<()> {
    for file in files {
        if let Some(found) = state.get::<K>(file.id)
            && !found.name.eq_ignore_ascii_case(&file.name)
        {
            let message = format!(
                "access denied: the recorded deployment refers to {} {} by the name {}",
                K::KIND,
                found.name,
                file.name
            );
            return Err(ApiError::new(StatusCode::FORBIDDEN, message));
        }
    }
    Ok(())
}

fn show_lease(state: &State, stack: &str) -> Option<wire::Lease> {
    let lease = state.get_by_name::<kind::Lease>(stack)?;
    // Unlike a deployment, another action leaves nothing behind when its client disappears.
    let is_held = lease.body.renewed_at.is_some()
        && (lease.action().is_deployment() || deployments::is_running(state, stack, now()));
    let action = lease
        .labels
        .get(shoal_types::labels::ACTION_LABEL)
        .filter(|_| is_held);
    (is_held || lease.is_partial()).then(|| wire::Lease {
        version: convert::version(&lease.meta),
        holder: if is_held {
            lease.body.holder.to_string()
        } else {
            deployments::deployer(lease).to_string()
        },
        action: action.cloned().unwrap_or_default(),
        is_partial: lease.is_partial(),
        is_released: !is_held,
        created: lease.body.created.iter().map(ToString::to_string).collect(),
    })
}

pub(crate) async fn acquire(
    backend: Backend,
    caller: Caller,
    Json(spec): Json<wire::LeaseSpec>,
) -> ApiResult<(StatusCode, Json<wire::Created>)> {
    check_stack(&caller, "Name", &spec.name)?;
    check_text("User", &spec.user)?;

    let id = LeaseId::from_random(rand::random());
    let manager = backend.manager()?;
    let state = manager.basis().await?;
    let requester = caller
        .followed()
        .filter(|_| spec.restore.is_empty())
        .and_then(|stack| manager.follow_requester(stack));
    let request = LeaseRequest::Acquire(Acquisition {
        action: spec.action,
        is_admin: caller.is_admin(),
        lifetime: super::stacks::lifetime_request(&state, &caller, spec.lifetime)?,
        data: data_entries(&state, &caller, &spec)?,
        stack: spec.name,
        holder: Deployer {
            user: requester.unwrap_or(spec.user),
            token: caller.token_name().unwrap_or_default().to_owned(),
        },
        restore: Some(spec.restore).filter(|id| !id.is_empty()),
        entry: spec.details.map(deployment_history::entry).map(Box::new),
        grant: Some(caller.grant().clone()),
        timeout: (spec.timeout > 0).then(|| Duration::from_nanos(spec.timeout.unsigned_abs())),
    });
    manager.change_lease(id, request).await?;
    let id = id.to_string();
    Ok((StatusCode::CREATED, Json(wire::Created { id })))
}

fn data_entries(
    state: &State,
    caller: &Caller,
    spec: &wire::LeaseSpec,
) -> ApiResult<Vec<project::DataEntry>> {
    const MAX_ENTRY: usize = 4 << 10;

    let mut entries = Vec::new();
    for entry in spec
        .details
        .iter()
        .flat_map(|details| &details.data)
        .cloned()
    {
        if entries.len() == data::MAX_ENTRIES || json::to_bytes(&entry).len() > MAX_ENTRY {
            let message = format!(
                "invalid Data: use at most {} entries of {MAX_ENTRY} bytes",
                data::MAX_ENTRIES
            );
            return Err(ApiError::bad_request(message).with_field("Details.Data"));
        }
        // An administrator's next deployment mounts the source in place of the alias.
        if let Some(confinement) = caller.confinement().filter(|_| !entry.alias.is_empty()) {
            confinement.volume_name(state, &entry.source)?;
            confinement.volume_name(state, &entry.alias)?;
        }

        entries.push(convert_entry!(entry => project::DataEntry));
    }
    Ok(entries)
}

pub(crate) async fn renew(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    query: Query,
) -> ApiResult<Json<wire::LeaseRenewed>> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    let lease = find(&state, &caller, &id)?;

    let request = match query.text("undoing") {
        "" => LeaseRequest::Renew,
        reason => LeaseRequest::Undo(deployment_history::line(reason)),
    };
    manager.change_lease(lease.id, request).await?;

    let settlement = lease.extensions.settlement.as_ref();
    let cancellation = settlement.and_then(|own| own.cancellation.clone());
    let unheard = cancellation.filter(|own| !own.is_heard);
    Ok(Json(wire::LeaseRenewed {
        cancellation: unheard.map(|own| own.reason).unwrap_or_default(),
    }))
}

pub(crate) async fn release(
    backend: Backend,
    caller: Caller,
    Path(id): Path<String>,
    Json(mut body): Json<wire::LeaseRelease>,
) -> ApiResult<Json<wire::LeaseReleased>> {
    let manager = backend.manager()?;
    let state = manager.state().await?;
    // The client repeats a request whose response was lost.
    let recorded = id
        .parse()
        .ok()
        .and_then(|id| state.get::<kind::Deployment>(id));
    if let Some(record) = recorded.filter(|record| caller.sees(&record.labels)) {
        let number = Some(record.body.number);
        return Ok(Json(wire::LeaseReleased { number }));
    }

    let lease = find(&state, &caller, &id)?;
    super::variables::mask(&state, &lease.name, &mut body);
    let outcome = match body.outcome {
        DeploymentOutcome::Deployed => {
            Outcome::Deployed(record(&state, &caller, &lease.name, &body.services)?)
        }
        DeploymentOutcome::Undone => Outcome::Undone,
        DeploymentOutcome::Unfinished => Outcome::Unfinished,
        DeploymentOutcome::RehearsalPassed => Outcome::Rehearsed(HistoryResult::RehearsalPassed),
        DeploymentOutcome::RehearsalFailed => Outcome::Rehearsed(HistoryResult::RehearsalFailed),
        DeploymentOutcome::RehearsalInconclusive => {
            Outcome::Rehearsed(HistoryResult::RehearsalInconclusive)
        }
    };
    let mut report = deployment_history::report(&body);
    report.recipe = super::updates::sent_recipe(&state, &caller, body.recipe.take())?;
    let is_recorded = lease.action().is_recorded() && matches!(outcome, Outcome::Deployed(Some(_)));
    manager
        .change_lease(lease.id, LeaseRequest::Release(outcome, report))
        .await?;

    let newest = deployments::records(&manager.local_state(), &lease.name).pop();
    let number = newest
        .filter(|_| is_recorded)
        .map(|record| record.body.number);
    Ok(Json(wire::LeaseReleased { number }))
}

/// Copies the stored specs, so that a record holds only what the cluster has accepted. Returns
/// `None` if they are too large.
fn record(
    state: &State,
    caller: &Caller,
    stack: &str,
    names: &[String],
) -> ApiResult<Option<Box<DeploymentState>>> {
    let (mut stored, mut shown, mut seen) = (Vec::new(), Vec::new(), BTreeSet::new());
    for name in names {
        let service = state.service_named(name);
        let service = service.filter(|service| stack_of(&service.spec.labels) == Some(stack));
        let service = service.ok_or_else(|| ApiError::not_found("service", name))?;
        if seen.insert(service.id) {
            check_names(state, &service.spec.task.container.secrets)?;
            check_names(state, &service.spec.task.container.configs)?;
            stored.push(&service.spec);
            shown.push(recorded_spec(state, caller, service));
        }
    }

    let json = String::from_utf8_lossy(&json::to_bytes(&shown)).into_owned();
    Ok((json.len() <= MAX_RECORD).then(|| {
        let mut record = deployments::record_of(&stored, json);
        deployments::add_logins(state, &mut record, &stored);
        Box::new(record)
    }))
}

pub(super) fn recorded_spec(
    state: &State,
    caller: &Caller,
    service: &Service,
) -> wire::ServiceSpec {
    let mut spec = services::show(state, caller, service, false).spec;
    // A deployment that only starts a service again equals the previous one.
    spec.task_template.force_update = 0;
    // So does one that follows an undone rename. A rollback finds those volumes by itself.
    spec.labels.remove(shoal_types::anonymous::INHERITED_LABEL);
    spec
}

fn find<'a>(state: &'a State, caller: &Caller, id: &str) -> ApiResult<&'a Lease> {
    let lease = id.parse().ok().and_then(|id| state.get::<kind::Lease>(id));
    let lease = lease.filter(|lease| caller.sees(&lease.labels));
    lease.map(AsRef::as_ref).ok_or_else(ApiError::lease_lost)
}

pub(super) fn check_stack(caller: &Caller, field: &str, stack: &str) -> ApiResult<()> {
    if stack.is_empty() {
        return Err(invalid(field, "the name of a stack is required"));
    }
    check_text(field, stack)?;

    // A reader may be for all stacks. The deploy role always has one.
    if let Some(confinement) = caller.stack().and_then(|_| caller.confinement()) {
        let labels = [(STACK_LABEL.to_owned(), stack.to_owned())].into();
        confinement.owned(Kind::Deployment, stack, &labels)?;
    }
    Ok(())
}

pub(super) fn check_text(field: &str, text: &str) -> ApiResult<()> {
    if text.len() <= MAX_NAME && !text.contains(char::is_control) {
        return Ok(());
    }
    let problem = format!("use at most {MAX_NAME} bytes of printable text");
    Err(invalid(field, problem))
}
