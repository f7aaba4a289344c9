//! Returns a stack to a restore point, for `project restore` and `deploy --rollback --with-data`.
//!
//! The leader performs the restore, so it continues if the command is interrupted.

use std::time::Duration;

use shoal_api_types::wire::{
    DataCopyRequest, ProjectRestorePlan, ProjectRestoreRequest, ProjectRestoreStatus,
};

use crate::{
    error::{Error, Result},
    model::{
        event::{Channel, Fraction, ProgressLines},
        hazard::Hazard,
        history::History,
        stack::Stack,
    },
    plan::safety::Safety,
    run::{checks, context::Context, ready, retry::retry, wait::Wait},
};

/// The seconds that the restored services get to start.
pub const DEFAULT_TIMEOUT: u32 = 300;

pub struct Restore {
    /// It has an ID if the restore is already running.
    pub plan: ProjectRestorePlan,
    pub hazards: Vec<Hazard>,
    name: String,
    request: ProjectRestoreRequest,
}

/// Only the request for the undo of a copy is open to a deploy token.
fn is_undo_of_data(request: &ProjectRestoreRequest) -> bool {
    request.undo && request.data_only && !request.partial
}

async fn send(
    cx: &Context,
    name: &str,
    request: &ProjectRestoreRequest,
    is_dry_run: bool,
) -> Result<ProjectRestorePlan> {
    if !is_undo_of_data(request) {
        return Ok(cx.restore_project(name, request, is_dry_run).await?);
    }
    let undo = DataCopyRequest {
        accept: request.accept.clone(),
        user: request.user.clone(),
        ..DataCopyRequest::default()
    };
    Ok(cx.copy_data(name, &undo, is_dry_run).await?)
}

pub async fn plan(cx: &Context, name: &str, mut request: ProjectRestoreRequest) -> Result<Restore> {
    request.user = cx.caller.user();
    let plan = send(cx, name, &request, true).await?;
    let hazards = plan.hazards.iter().flatten().map(Hazard::from).collect();

    Ok(Restore {
        plan,
        hazards,
        name: name.to_owned(),
        request,
    })
}

/// Fails unless the data is in place, and the services run within `timeout`.
pub async fn apply(
    cx: &Context,
    restore: Restore,
    consent: &Safety,
    timeout: Duration,
    quiet: bool,
) -> Result {
    let (name, mut plan) = (&restore.name, restore.plan);
    let mut interruption = cx.caller.interruption();
    if plan.id.is_empty() {
        consent.check(&restore.hazards)?;
        // A newer point may have appeared while the user was reading.
        let confirmed = ProjectRestoreRequest {
            undo: is_undo_of_data(&restore.request),
            point: plan.point.id,
            partial: restore.request.partial,
            data_only: restore.request.data_only,
            accept: restore.hazards.iter().map(|own| own.id.clone()).collect(),
            user: restore.request.user,
            ..ProjectRestoreRequest::default()
        };
        plan = send(cx, name, &confirmed, false).await?;
    }

    let mut board = cx.board(Channel::Notes, quiet);
    let status = tokio::select! {
        status = wait(cx, name, &plan.id, &mut *board) => status?,
        error = &mut interruption => {
            cx.note(format!(
                "\nInterrupted. The cluster continues the restore, and replaces the data. To prevent that: shoal project -p {name} restore --cancel"
            ));
            return Err(error);
        }
    };
    check(name, &status)?;
    if !status.undo.is_empty() && status.undo != status.point {
        cx.line(format!(
            "The replaced state is kept for 30 days as point {}. To return to it: shoal project -p {name} restore --undo",
            status.undo
        ))?;
    }

    let hazards = &restore.hazards;
    let way_back =
        format!("To return to the replaced state: shoal project -p {name} restore --undo");
    let working = async {
        let history = retry(cx, async |_| History::read(cx, &Stack(name)).await).await?;
        cx.notes(history.lost_migrations(name));
        until_running(cx, name, &plan.services, timeout, quiet).await?;
        let concluded = checks::after_change(cx, name, consent, hazards, Some(way_back), quiet);
        let concluded = Box::pin(concluded).await;
        concluded.map_err(|error| error.wrap("The restore has finished, but ", ""))
    };
    tokio::select! {
        result = Box::pin(working) => result,
        error = interruption => Err(error),
    }
}

pub(super) async fn until_running(
    cx: &Context,
    name: &str,
    services: &[String],
    timeout: Duration,
    quiet: bool,
) -> Result {
    let mut board = cx.board(Channel::Notes, quiet);
    let problems = ready::until_running(cx, services, false, timeout, &mut *board).await?;
    if problems.is_empty() {
        return Ok(());
    }
    Err(Error::message(format!(
        "{name} was restored, but it is not ready:\n  {}",
        problems.join("\n  ")
    )))
}

/// Returns the status of the restore `id` when it has ended.
pub(super) async fn wait(
    cx: &Context,
    name: &str,
    id: &str,
    board: &mut dyn ProgressLines,
) -> Result<ProjectRestoreStatus> {
    Wait::unlimited(cx).until(async |_| {
        let status = cx.project_restore_status(name).await?;
        if status.id != id {
            return Err(Error::message(format!(
                "the result is unknown, because another restore of {name} has started"
            )));
        }
        if status.phase.is_empty() {
            board.remove(name);
            board.clear();
            return Ok(Some(status));
        }

        let fraction = (status.bytes < status.total_bytes).then_some(Fraction {
            current: status.bytes,
            total: status.total_bytes,
            counts: true,
        });
        let text = match status.down_nodes.first() {
            Some(node) => format!(
                "waiting for {node}, which is down. If it is lost: shoal node rm --force {node}"
            ),
            None => status.phase,
        };
        board.show(name, &text, fraction)?;
        Ok(None)
    }).await.map_err(|error| error.wrap("", "\nThe cluster continues the restore. Check its result with: shoal project restore --list"))
}

/// Fails if the restore has failed, and says in which state it has left the project.
pub fn check(name: &str, status: &ProjectRestoreStatus) -> Result {
    let ProjectRestoreStatus { error, point, .. } = status;
    if error.is_empty() {
        return Ok(());
    }

    let result = if status.is_stopped {
        format!(
            "{name} is partly restored, so it stays stopped. Remove the cause, and run shoal project -p {name} restore with --point {point} to finish (and --partial, if you passed it), or with --undo to go back"
        )
    } else {
        format!("{name} keeps its data and services")
    };
    Err(Error::message(format!(
        "the restore of point {point} has failed: {error}\n{result}"
    )))
}
