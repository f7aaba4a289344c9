//! Waits for services that start all at once, as after a restore. Their tasks may fail until their
//! dependencies run.

use std::{collections::BTreeSet, time::Duration};

use shoal_api_types::{
    client::Filters,
    wire::{CertificateState, Route, RouteState, Service, Task, TaskState},
};
use tokio::time::Instant;

use super::{context::Context, wait::Wait};
use crate::{
    error::Result,
    model::{event::ProgressLines, stack::Stack},
    text::printable::one_line,
};

/// After this time, a service starts although its dependency is not healthy.
const DEPENDENCY_TIMEOUT: Duration = Duration::from_mins(2);
const POLL: Duration = Duration::from_millis(250);
/// The same tasks must run for this long, because a task in a crash loop also runs briefly.
const STABLE: Duration = Duration::from_secs(3);

/// Waits for the services `ids` and their routes. Returns the problems that remain.
pub async fn until_running(
    cx: &Context,
    ids: &[String],
    is_drill: bool,
    timeout: Duration,
    board: &mut dyn ProgressLines,
) -> Result<Vec<String>> {
    let started = Instant::now();
    let mut stable = (BTreeSet::new(), Instant::now());

    // Tasks that start just before the timeout still get the time to prove stable.
    let problems = Wait::within(cx, timeout.max(STABLE) + STABLE)
        .slowing_to(POLL)
        .until(async |_| {
            let Survey {
                mut obstacles,
                permanent,
                running,
            } = survey(cx, ids, is_drill).await?;
            if !obstacles.is_empty() || running != stable.0 {
                stable = (running, Instant::now());
                if started.elapsed() >= timeout.max(STABLE) {
                    if obstacles.is_empty() {
                        obstacles.push("tasks keep restarting: see shoal status".to_owned());
                    }
                    return Ok(Some([obstacles, permanent].concat()));
                }
            } else if stable.1.elapsed() >= STABLE {
                return Ok(Some(permanent));
            }

            board.show(
                "services",
                &one_line(obstacles.first().map_or("running", String::as_str)),
                None,
            )?;
            Ok(None)
        })
        .await?;
    board.clear();
    Ok(problems)
}

/// Waits until each of the services `names` has a healthy task, for at most [`DEPENDENCY_TIMEOUT`].
pub(super) async fn until_started(cx: &Context, stack: &Stack<'_>, names: &[String]) -> Result {
    let is_awaited = |own: &Service| {
        names.contains(&own.spec.name)
            && !own.asleep
            && own
                .service_status
                .iter()
                .all(|status| status.running_tasks == 0)
    };
    let explanation = format!("Waiting for {} to start", names.join(", "));
    let wait = Wait::within(cx, DEPENDENCY_TIMEOUT).explained(&explanation);
    wait.until(async |is_late| {
        let services = cx.services(&stack.filters(), true).await?;
        Ok((is_late || !services.iter().any(is_awaited)).then_some(()))
    })
    .await
}

struct Survey {
    /// The services and routes that are not ready yet.
    obstacles: Vec<String>,
    /// The problems that waiting does not solve.
    permanent: Vec<String>,
    /// The IDs of the running tasks that should keep running.
    running: BTreeSet<String>,
}

async fn survey(cx: &Context, ids: &[String], is_drill: bool) -> Result<Survey> {
    let all = Filters::default();
    let mut services = cx.services(&all, true).await?;
    services.retain(|service| ids.contains(&service.id) && service.job_status.is_none());
    // A restore or a recovery brings a stopped project back as it was.
    services.retain(|service| !service.is_held());
    let mut tasks = cx.tasks(&all).await?;
    tasks.retain(|task| services.iter().any(|service| service.id == task.service_id));

    let (mut obstacles, mut permanent) = (Vec::new(), Vec::new());
    for service in &services {
        let own: Vec<&Task> = tasks
            .iter()
            .filter(|task| task.service_id == service.id)
            .collect();
        obstacles.extend(obstacle(service, &own));
    }
    for route in cx.routes(&all).await? {
        if !ids.contains(&route.service_id) || !is_broken(&route) {
            continue;
        }

        let (url, certificate) = (&route.url, route.certificate.as_ref());
        if is_drill && certificate.is_some_and(|own| own.state != CertificateState::Valid) {
            permanent.push(format!(
                "{url} has no valid certificate in the backup, and a drill orders none"
            ));
        } else {
            obstacles.push(format!("{url} is not ready: {}", route.reasons.join("; ")));
        }
    }

    let running = tasks.into_iter().filter(|task| {
        task.status.state == TaskState::Running && task.desired_state == TaskState::Running
    });
    Ok(Survey {
        obstacles,
        permanent,
        running: running.map(|task| task.id).collect(),
    })
}

/// Returns why the service is not ready.
pub fn obstacle(service: &Service, tasks: &[&Task]) -> Option<String> {
    let (name, status) = (&service.spec.name, service.service_status.as_ref()?);
    let is_global = service.spec.mode.global.is_some();
    let has_successor = |task: &Task| {
        tasks.iter().any(|other| {
            other.slot == task.slot
                && (!is_global || other.node_id == task.node_id)
                && other.created_at.0 > task.created_at.0
        })
    };

    let (running, mut desired, mut finished) = (status.running_tasks, status.desired_tasks, 0);
    for task in tasks.iter().filter(|task| !has_successor(task)) {
        let state = &task.status.state;
        finished += u64::from(*state == TaskState::Complete);
        // A global service's count leaves out the tasks that have ended and are not restarted.
        let has_ended = matches!(
            state,
            TaskState::Complete | TaskState::Failed | TaskState::Rejected
        );
        desired += u64::from(is_global && has_ended && task.desired_state == TaskState::Shutdown);
    }
    if is_global && desired == 0 {
        let constraints = service.spec.task_template.constraints().join(", ");
        return Some(format!(
            "service {name} matches no node: check its platforms, devices and constraints [{constraints}]"
        ));
    }
    if running + finished >= desired {
        return None;
    }

    let failed = tasks.iter().filter(|task| !task.status.err.is_empty());
    let last = failed.max_by_key(|task| task.created_at.0);
    let cause = last.map_or_else(String::new, |task| format!(": {}", task.status.err));
    Some(format!(
        "service {name} runs {running} of {desired} tasks{cause}"
    ))
}

/// A service that was scaled to zero is not expected to answer.
pub fn is_broken(route: &Route) -> bool {
    route.state == RouteState::Waiting && (route.desired_tasks > 0 || route.port == 0)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::tests::typed;

    #[test]
    fn a_global_service_needs_a_node_and_no_failed_task() {
        for (running, ended, expected) in [
            (0, None, Some("matches no node")),
            (0, Some("failed"), Some("runs 0 of 1")),
            (1, Some("rejected"), Some("runs 1 of 2")),
            (0, Some("complete"), None),
            (1, None, None),
        ] {
            let service: Service = typed(json!({
                "Spec": {"Mode": {"Global": {}}},
                "ServiceStatus": {"RunningTasks": running, "DesiredTasks": running},
            }));
            let task: Option<Task> = ended.map(|state| {
                typed(json!({"DesiredState": "shutdown", "Status": {"State": state}}))
            });

            match (obstacle(&service, task.as_ref().as_slice()), expected) {
                (Some(text), Some(part)) => assert!(text.contains(part), "{text}"),
                (found, _) => assert_eq!(found.as_deref(), expected),
            }
        }
    }
}
