//! The backups of the cluster. Docker lacks these endpoints.

use std::{collections::BTreeMap, time::Duration};

use axum::{Extension, extract::Path, response::Response};
use futures_util::{FutureExt as _, StreamExt as _, stream::poll_fn};
use http::{HeaderValue, StatusCode, header};
use shoal_api_types::convert::signed;
use shoal_engine::clock::now;
use shoal_manager::{
    BackupHealth, BackupStatus, Backups, State, Verification, backup_preview, backup_rules,
    data_without_backup, is_complete_point, is_retained,
};
use shoal_types::{
    object::{BackupRecord, BackupSettings, PROJECT_BACKUP, RecoveryFile, kind},
    spec::{BackupTimes, Retention},
    wire::backup::{Progress, Target},
};

use crate::{
    server::{
        backend::Backend,
        body::Json,
        error::{ApiError, ApiResult},
        forward::leader_proxy::LeaderRequest,
        query::Query,
        stream,
    },
    wire,
};

/// The time that the leader gets for a request that runs restic.
const RESTIC_TIMEOUT: Duration = Duration::from_hours(1);

/// Forwards a request that waits for the target.
pub(crate) async fn slow(Extension(mut leader): Extension<LeaderRequest>) -> ApiResult<Response> {
    leader.require_leader();
    leader.extend_timeout(RESTIC_TIMEOUT);
    leader.send().await
}

pub(crate) async fn overview(backend: Backend) -> ApiResult<Json<wire::BackupOverview>> {
    let state = backend.manager()?.state().await?;
    Ok(Json(describe(&state, &backups(&backend)?)))
}

pub(crate) async fn prepare(
    backend: Backend,
    Json(setup): Json<wire::BackupSetup>,
) -> ApiResult<Json<wire::BackupPreview>> {
    let (backups, state) = (backups(&backend)?, backend.manager()?.state().await?);
    let settings = settings(&state, setup)?;
    let mut overview = describe(&state, &backups);
    overview.keep = settings.keep.to_string();
    let (host_keys, has_other_cluster) = backups.prepare(settings).await?;

    let sizes = backups.sizes().await;
    for repository in &mut overview.repositories {
        repository.size = sizes.get(&repository.name).copied();
    }
    Ok(Json(wire::BackupPreview {
        host_keys,
        has_other_cluster,
        overview,
    }))
}

pub(crate) async fn enable(
    backend: Backend,
    Json(setup): Json<wire::BackupSetup>,
) -> ApiResult<Json<wire::BackupsEnabled>> {
    let state = backend.manager()?.state().await?;
    let untested_nodes = backups(&backend)?.enable(settings(&state, setup)?).await?;
    Ok(Json(wire::BackupsEnabled { untested_nodes }))
}

pub(crate) async fn disable(backend: Backend) -> ApiResult<StatusCode> {
    backups(&backend)?.disable().await?;
    Ok(StatusCode::NO_CONTENT)
}

pub(crate) async fn set_rules(
    backend: Backend,
    Json(change): Json<wire::BackupRuleChange>,
) -> ApiResult<Json<wire::BackupOverview>> {
    backups(&backend)?
        .set_rules(change.names, change.include)
        .await?;
    overview(backend).await
}

pub(crate) async fn run(
    backend: Backend,
    Json(request): Json<wire::BackupRunRequest>,
) -> ApiResult<Json<BTreeMap<String, u64>>> {
    let mut runs = backups(&backend)?
        .request(request.names, request.accept_size)
        .await?;
    runs.retain(|name, _| request.projects || !name.starts_with(PROJECT_BACKUP));
    Ok(Json(runs))
}

pub(crate) async fn list(
    backend: Backend,
    Path(name): Path<String>,
) -> ApiResult<Json<Vec<wire::StoredBackup>>> {
    let stored = backups(&backend)?.list(&name).await?;
    let state = backend.manager()?.local_state();
    let verified = state
        .backup_record(&name)
        .and_then(|r| r.body.verified.as_ref());

    let stored = stored.into_iter().map(|backup| wire::StoredBackup {
        verified: verified.is_some_and(|verified| verified.id == backup.id),
        retained: is_retained(&state, &name, &backup),
        incomplete: !is_complete_point(&backup.run),
        id: backup.id,
        time: backup.time.into(),
        cluster: backup.cluster.to_string(),
        size: backup.bytes,
    });
    Ok(Json(stored.collect()))
}

pub(crate) async fn remove(
    backend: Backend,
    Path(name): Path<String>,
    Json(which): Json<wire::BackupRemoval>,
) -> ApiResult<Json<Vec<String>>> {
    if which.all != which.ids.is_empty() {
        return Err(ApiError::bad_request("set either IDs or All").with_field("IDs"));
    }

    let ids = (!which.all).then_some(which.ids);
    Ok(Json(backups(&backend)?.remove(&name, ids).await?))
}

pub(crate) async fn verify(
    backend: Backend,
    Path(name): Path<String>,
    query: Query,
) -> ApiResult<Response> {
    let backups = backups(&backend)?;
    let request = Verification {
        name: name.clone(),
        id: query.text("id").to_owned(),
        starts: query.flag("start"),
        reads_all: query.flag("all-data"),
    };

    let (sender, mut receiver) = tokio::sync::mpsc::channel(8);
    let report = move |progress: Progress| {
        // A slow client misses some progress.
        let _ = sender.try_send(wire::Progress {
            id: name.clone(),
            status: progress.phase.as_str().to_owned(),
            progress_detail: Some(wire::ProgressDetail {
                current: signed(progress.bytes),
                total: signed(progress.total_bytes),
            }),
            ..wire::Progress::default()
        });
    };
    let work = async move {
        let proof = match backups.verify(&request, Box::new(report)).await {
            // An error in a stream has no code. Without a result, the client asks again.
            Err(_) if !backups.is_leading().await => return Ok(Vec::new()),
            result => result?,
        };
        Ok::<_, ApiError>(vec![wire::Progress {
            aux: Some(proof.into()),
            ..wire::Progress::default()
        }])
    };

    let lines = poll_fn(move |context| receiver.poll_recv(context));
    let failure = |error: ApiError| wire::Progress::failure(error.message);
    let mut response = stream::while_running(lines.boxed(), work.boxed(), failure).await?;
    let media_type = HeaderValue::from_static("application/x-ndjson");
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, media_type);
    Ok(response)
}

fn backups(backend: &Backend) -> ApiResult<Backups> {
    backend.manager().map(Backups::new)
}

fn settings(state: &State, setup: wire::BackupSetup) -> ApiResult<BackupSettings> {
    let keep = match setup.keep.as_str() {
        "" => state
            .backup_config()
            .map(|c| c.body.keep)
            .unwrap_or_default(),
        text => text
            .parse::<Retention>()
            .map_err(|error| ApiError::bad_request(error.to_string()).with_field("Keep"))?,
    };
    let file = RecoveryFile {
        version: RecoveryFile::VERSION,
        key: setup.key,
        target: Target {
            address: setup.address,
            user: setup.user,
            secret: setup.secret.unwrap_or_default(),
            region: setup.region,
            ca_certificate: setup.ca_certificate,
            host_keys: setup.host_keys,
            marker: setup.marker,
        },
    };
    file.validate().map_err(ApiError::bad_request)?;

    Ok(BackupSettings {
        target: file.target,
        key: file.key,
        keep,
        is_enabled: true,
    })
}

fn describe(state: &State, backups: &Backups) -> wire::BackupOverview {
    let statuses = backup_preview(state, now());
    let current = statuses
        .iter()
        .map(|status| repository(state, backups, status));
    let retained = state
        .list::<kind::BackupRecord>()
        .filter(|record| statuses.iter().all(|status| status.name() != record.name))
        .filter_map(|record| retained(record));
    let (projects, repositories) = current
        .chain(retained)
        .partition(|own| own.name.starts_with(PROJECT_BACKUP));

    let selected = |is_included| -> Vec<String> {
        let rules = backup_rules(state)
            .iter()
            .filter(|rule| rule.is_included == is_included);
        rules.map(|rule| rule.selector.to_string()).collect()
    };
    let settings = state.backup_config().map(|config| &config.body);
    wire::BackupOverview {
        target: settings.map(|s| s.target.to_string()).unwrap_or_default(),
        enabled: statuses.iter().any(|s| s.health != BackupHealth::Off),
        keep: settings.map(|s| s.keep).unwrap_or_default().to_string(),
        repositories,
        projects,
        uncovered: data_without_backup(state),
        included: selected(true),
        excluded: selected(false),
    }
}

fn repository(state: &State, backups: &Backups, status: &BackupStatus) -> wire::BackupRepository {
    let record = state.backup_record(status.name()).map(|r| r.body.clone());
    let record = record.unwrap_or_default();
    let last = record.last.filter(|_| status.last_at.is_some());
    let progress = match &record.run {
        Some(_) => Some(backups.progress(status.name())),
        None => record.is_requested.then(Progress::default),
    };
    let schedule = match status.times {
        BackupTimes::Off => "off",
        BackupTimes::Hourly => "hourly",
        BackupTimes::Daily => "daily",
        BackupTimes::At(_) => "custom",
    };
    let damage = status.damage.as_ref();

    wire::BackupRepository {
        name: status.name().to_owned(),
        schedule: schedule.to_owned(),
        status: damage
            .map_or(status.health.as_str(), |_| "damaged")
            .to_owned(),
        pauses: status.pauses,
        size: last.as_ref().map(|last| last.bytes),
        last_id: last.map(|last| last.id).unwrap_or_default(),
        last_at: status.last_at.map(Into::into),
        next_at: status.next_at.map(Into::into),
        runs: record.ended_runs,
        progress: progress.map(|progress| wire::BackupProgress {
            phase: progress.phase.as_str().to_owned(),
            bytes: progress.bytes,
            total_bytes: progress.total_bytes,
        }),
        error: status.error.clone().unwrap_or_default(),
        repository_error: damage
            .or(status.maintenance_error.as_ref())
            .cloned()
            .unwrap_or_default(),
    }
}

/// Describes the backups of a volume or project that was removed or released.
fn retained(record: &BackupRecord) -> Option<wire::BackupRepository> {
    let last = record.body.last.as_ref()?;
    Some(wire::BackupRepository {
        name: record.name.clone(),
        schedule: "off".to_owned(),
        status: "retained".to_owned(),
        last_id: last.id.clone(),
        last_at: Some(last.started_at.into()),
        size: Some(last.bytes),
        ..wire::BackupRepository::default()
    })
}
