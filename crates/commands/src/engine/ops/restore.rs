//! Returns a stack to a restore point, for `project restore` and `deploy --rollback --with-data`.
//!
//! The leader performs the restore, so it continues if the command is interrupted.

use std::time::Duration;

use jiff::Timestamp;
use shoal_api_types::{
    client::Client,
    wire::{ProjectRestorePlan, ProjectRestoreRequest, ProjectRestoreStatus, RestorePoint},
};

use crate::{
    engine::{
        error::{CliError, Result},
        model::{
            event::{Fraction, ProgressLines},
            held,
            stack::Stack,
        },
        run::{ready, wait::Wait},
        text::{human, printable},
    },
    opts::consent::Consent,
    output::{self, Terminal, progress::Board},
    time::zone::display_zone,
};

/// The seconds that the restored services get to start.
pub(crate) const DEFAULT_TIMEOUT: u32 = 300;

#[derive(Clone, Copy)]
pub(crate) struct Options {
    pub(crate) consent: Consent,
    pub(crate) quiet: bool,
    pub(crate) timeout: u32,
}

/// Fails unless the data is in place and the services run.
pub(crate) async fn restore(
    api: &Client,
    stack: &Stack<'_>,
    request: ProjectRestoreRequest,
    options: Options,
) -> Result {
    let name = stack.0;
    held::check(name, &api.services(&stack.filters(), false).await?)?;
    let mut plan = api
        .restore_project(name, &request, true)
        .await
        .map_err(explained)?;

    if plan.id.is_empty() {
        output::line(printable::lines(&describe(
            &plan,
            &format!("{name} on {}", api.endpoint()),
        )))?;
        if !options.consent.applies("Nothing was restored")? {
            return Ok(());
        }

        // A newer point may have appeared while the user was reading.
        let confirmed = ProjectRestoreRequest {
            point: plan.point.id,
            partial: request.partial,
            user: request.user,
            ..ProjectRestoreRequest::default()
        };
        plan = api.restore_project(name, &confirmed, false).await?;
    } else {
        output::line(format!(
            "{name} is already being restored to point {}",
            plan.point.id
        ))?;
        if options.consent.preview.plan {
            return Ok(());
        }
    }

    let mut board = Board::on_stderr(options.quiet);
    let status = wait(api, name, &plan.id, &mut board).await?;
    check(name, &status)?;
    if !status.undo.is_empty() && status.undo != status.point {
        output::line(format!(
            "The replaced state is kept for 30 days as point {}. To return to it: shoal project -p {name} restore --undo",
            status.undo
        ))?;
    }

    let timeout = Duration::from_secs(options.timeout.into());
    let problems = ready::until_running(api, &plan.services, false, timeout, &mut board).await?;
    if !problems.is_empty() {
        return Err(CliError::message(format!(
            "{name} was restored, but it is not ready:\n  {}",
            problems.join("\n  ")
        )));
    }
    output::line(format!("Restored {name} to {}", local_time(&plan.point)))
}

/// Explains the error of a manager that lacks the routes.
pub(crate) fn explained(error: shoal_api_types::client::ClientError) -> CliError {
    if error.is_not_found() {
        return CliError::message(
            "restore points need release 0.5.0 on every node: upgrade them, or use shoal volume restore",
        );
    }
    error.into()
}

pub(crate) fn local_time(point: &RestorePoint) -> String {
    let time = point.shown_time().to_zoned(display_zone());
    time.strftime("%F %T %:z").to_string()
}

fn describe(plan: &ProjectRestorePlan, place: &str) -> String {
    let point = &plan.point;
    let age = human::ago(point.time.to_jiff(), Timestamp::now()).to_lowercase();
    let deployment = point
        .deployment
        .map(|number| format!(", with deployment {number}"))
        .unwrap_or_default();

    format!(
        "Plan for {place}:\n  Return to point {} from {} ({age}){deployment}\n  {}\n",
        point.id,
        local_time(point),
        plan.changes.join("\n  ")
    )
}

/// Returns the status of the restore `id` when it has ended.
async fn wait(
    api: &Client,
    name: &str,
    id: &str,
    board: &mut dyn ProgressLines,
) -> Result<ProjectRestoreStatus> {
    Wait::unlimited(&Terminal).until(async |_| {
        let status = api.project_restore_status(name).await?;
        if status.id != id {
            return Err(CliError::message(format!(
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
pub(crate) fn check(name: &str, status: &ProjectRestoreStatus) -> Result {
    let ProjectRestoreStatus { error, point, .. } = status;
    if error.is_empty() {
        return Ok(());
    }

    let result = if status.is_stopped {
        format!(
            "{name} is partly restored, so it stays stopped. Remove the cause, and run shoal project -p {name} restore with --point {point} to finish, or with --undo to go back"
        )
    } else {
        format!("{name} keeps its data and services")
    };
    Err(CliError::message(format!(
        "the restore of point {point} has failed: {error}\n{result}"
    )))
}
