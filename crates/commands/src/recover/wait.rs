//! Waits for the volumes, services and routes of a recovery, and lists those that did not come back.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::{Client, Filters},
    wire::{RecoveryPlan, Service, Task, TaskState},
};
use tokio::time::{Instant, sleep};

use crate::{
    deploy::urls,
    error::Result,
    output::{
        printable::one_line,
        progress::{Board, Fraction},
    },
    stack::retry::retry,
};

const POLL: Duration = Duration::from_millis(500);
/// The same tasks must run for this long, because a task in a crash loop also runs briefly.
const STABLE: Duration = Duration::from_secs(3);
/// The timeout if a volume is missing, so that some services cannot start anyway.
const SHORT_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the problems that remain.
pub(super) async fn until_settled(
    api: &Client,
    plan: &RecoveryPlan,
    mut timeout: Duration,
) -> Result<Vec<String>> {
    let mut board = Board::on_stderr(false);
    let mut problems = volumes(api, plan, &mut board).await?;
    if !problems.is_empty() {
        timeout = timeout.min(SHORT_TIMEOUT);
    }

    let (started, mut stable) = (Instant::now(), (BTreeSet::new(), Instant::now()));
    loop {
        let (mut obstacles, running) = retry(async |_| survey(api, plan).await).await?;
        if !obstacles.is_empty() || running != stable.0 {
            stable = (running, Instant::now());
            if started.elapsed() >= timeout.max(STABLE) {
                if obstacles.is_empty() {
                    obstacles.push("tasks keep restarting: see shoal status".to_owned());
                }
                problems.extend(obstacles);
                break;
            }
        } else if stable.1.elapsed() >= STABLE {
            break;
        }

        board.show(
            "services",
            &one_line(obstacles.first().map_or("running", String::as_str)),
            None,
        )?;
        sleep(POLL).await;
    }
    board.clear();
    Ok(problems)
}

/// A restore has its own deadline for progress, so this function has no timeout.
async fn volumes(api: &Client, plan: &RecoveryPlan, board: &mut Board) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for planned in &plan.volumes {
        let (name, mut error) = (&planned.name, planned.error.clone());
        while error.is_empty() {
            let status = retry(async |_| Ok(api.restore_status(name).await?)).await?;
            error = status.error;
            if status.phase.is_empty() {
                break;
            }

            let fraction = (status.total_bytes > 0).then_some(Fraction {
                current: status.bytes,
                total: status.total_bytes,
                counts: true,
            });
            board.show(name, "restoring", fraction)?;
            sleep(POLL).await;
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

/// Returns what is not ready, and the IDs of the running tasks that should keep running.
async fn survey(api: &Client, plan: &RecoveryPlan) -> Result<(Vec<String>, BTreeSet<String>)> {
    let all = Filters::default();
    let mut services = api.services(&all, true).await?;
    services.retain(|service| plan.services.contains(&service.id));
    let tasks = api.tasks(&all).await?;

    let mut obstacles = Vec::new();
    for service in &services {
        let own: Vec<&Task> = tasks
            .iter()
            .filter(|task| task.service_id == service.id)
            .collect();
        obstacles.extend(obstacle(service, &own));
    }
    for route in api.routes(&all).await? {
        if plan.services.contains(&route.service_id) && urls::is_broken(&route) {
            obstacles.push(format!(
                "{} is not ready: {}",
                route.url,
                route.reasons.join("; ")
            ));
        }
    }

    let running = tasks.into_iter().filter(|task| {
        task.status.state == TaskState::Running && task.desired_state == TaskState::Running
    });
    Ok((obstacles, running.map(|task| task.id).collect()))
}

/// Returns why the service is not ready. Jobs are not awaited.
fn obstacle(service: &Service, tasks: &[&Task]) -> Option<String> {
    let status = service
        .service_status
        .as_ref()
        .filter(|_| service.job_status.is_none())?;
    let (running, desired) = (status.running_tasks, status.desired_tasks);
    // A one-time command has ended without a successor.
    let finished = tasks.iter().filter(|task| {
        let mut slot = tasks.iter().filter(|other| other.slot == task.slot);
        task.status.state == TaskState::Complete
            && slot.all(|other| other.created_at.0 <= task.created_at.0)
    });
    if running + finished.count() as u64 >= desired {
        return None;
    }

    let failed = tasks.iter().filter(|task| !task.status.err.is_empty());
    let last = failed.max_by_key(|task| task.created_at.0);
    let cause = last.map_or_else(String::new, |task| format!(": {}", task.status.err));
    Some(format!(
        "service {} runs {running} of {desired} tasks{cause}",
        service.spec.name
    ))
}
