//! Waits for the volumes, services and routes of a recovery, and lists those that did not come back.

use std::time::Duration;

use shoal_api_types::{client::Client, wire::RecoveryPlan};
use shoal_project::{
    model::event::{Fraction, ProgressLines as _},
    ops::migrations,
    run::{ready, wait::Wait},
};

use crate::{
    error::Result,
    output::{Terminal, progress::Board},
    session::Session,
};

/// The timeout if a volume is missing, so that some services cannot start anyway.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the problems that remain.
pub(super) async fn until_settled(
    api: &Client,
    plan: &RecoveryPlan,
    is_drill: bool,
    mut timeout: Duration,
) -> Result<Vec<String>> {
    let mut board = Board::on_stderr(false);
    let mut problems = volumes(api, plan, &mut board).await?;
    if !problems.is_empty() {
        timeout = timeout.min(SHORT_TIMEOUT);
    }

    let (cx, ids) = (&Session::bare(api).engine(), &plan.services);
    // A drill does not start everything, and its migrations could reach a real database.
    problems.extend(if is_drill {
        ready::until_running(cx, ids, true, timeout, &mut board).await?
    } else {
        Box::pin(migrations::until_working(cx, ids, timeout, &mut board)).await?
    });
    Ok(problems)
}

/// A restore has its own deadline for progress, so this function has no timeout.
async fn volumes(api: &Client, plan: &RecoveryPlan, board: &mut Board) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for planned in plan.volumes.iter().filter(|own| !own.survived) {
        let (name, mut error) = (&planned.name, planned.error.clone());
        if error.is_empty() {
            Wait::unlimited(&Terminal)
                .until(async |_| {
                    let status = api.restore_status(name).await?;
                    error = status.error;
                    if status.phase.is_empty() || !error.is_empty() {
                        return Ok(Some(()));
                    }

                    let fraction = (status.total_bytes > 0).then_some(Fraction {
                        current: status.bytes,
                        total: status.total_bytes,
                        counts: true,
                    });
                    board.show(name, "restoring", fraction)?;
                    Ok(None)
                })
                .await?;
        }

        board.remove(name);
        if error.is_empty() {
            board.message(&format!("Restored volume {name}"))?;
        } else {
            problems.push(format!(
                "volume {name} is missing: {error}. To use another backup: shoal volume restore \
                 {name} --from ID. To start without its data: shoal volume release {name}"
            ));
        }
    }
    Ok(problems)
}
