//! Moves a volume, waits for its tasks on the new node, and moves it back if they fail there.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use shoal_api_types::{
    client::{Client, Filters},
    wire::{Task, TaskState},
};
use shoal_project::{
    model::options::OnLoss, ops::volumes::checked, plan::safety::Safety, run::wait::Wait,
    text::printable,
};

use super::cluster::wait_for_move;
use crate::{
    error::{CliError, Result},
    output::{self, Terminal},
    session::Session,
};

/// Longer than the leader waits for a moved task to start.
pub(crate) const START_TIMEOUT: Duration = Duration::from_mins(11);
/// How long moved tasks must run before they count as started.
pub(crate) const PROOF: Duration = Duration::from_secs(5);
/// A task may fail until its database has started.
const MAX_FAILURES: usize = 3;

/// Moves the volume `name` to the node with this ID and name. Fails unless the services that ran with
/// it run again, and their projects pass their checks. Besides those that mount a moved volume, `group` may name others that follow it.
pub(crate) async fn move_volume(
    session: &Session,
    name: &str,
    (target, node): (&str, &str),
    group: &[String],
    consent: (&Safety, OnLoss),
    is_quiet: bool,
) -> Result {
    let api = &session.api;
    let home = match api.swarm_volume(name).await {
        // The request for the move has the better explanation.
        Err(error) if error.is_not_found() => None,
        volume => volume?.home,
    };
    let Some(home) = home.filter(|home| home.id != target) else {
        api.move_volume(name, target).await?;
        return wait_for_move(session, name, (target, node), is_quiet).await;
    };
    let neighbors = volumes_on(api, &home.id).await?;
    let earlier = api
        .tasks(&Filters::default().with("node", &home.id))
        .await?;
    let on_target = api.tasks(&Filters::default().with("node", target)).await?;

    let mut expected = Vec::new();
    let change = async {
        api.move_volume(name, target).await?;
        wait_for_move(session, name, (target, node), is_quiet).await?;

        // The volumes of a group move together.
        let mut moved = volumes_on(api, target).await?;
        moved.retain(|volume, _| neighbors.contains_key(volume));
        let services: BTreeSet<&String> = moved.values().flatten().chain(group).collect();
        for name in services {
            let service = match api.service(name, false).await {
                Err(error) if error.is_not_found() => continue,
                service => service?,
            };
            let own = earlier
                .iter()
                .filter(|task| task.service_id == service.id && is_running(task));
            let slots: BTreeSet<u64> = own.map(|task| task.slot).collect();
            // A stopped service has no task that could start again, and a job ends by itself.
            if !slots.is_empty() && !service.spec.mode.is_job() {
                expected.push((name.clone(), slots));
            }
        }
        failure_on(api, &expected, target, &on_target).await
    };
    let users = [neighbors.get(name).map_or(&[][..], Vec::as_slice), group].concat();
    let cx = session.engine();
    let Some(failure) = checked(&cx, &users, consent, is_quiet, Box::pin(change)).await? else {
        return Ok(());
    };
    let from = printable::one_line(&home.hostname);
    output::note(format!(
        "The services do not work on {node}. Moving {name} back to {from}."
    ));
    let back = async {
        api.move_volume(name, &home.id).await?;
        wait_for_move(session, name, (&home.id, &home.hostname), is_quiet).await
    };
    let outcome = match back.await {
        Err(error) => {
            format!("The volume stays there, because it could not be moved back: {error}")
        }
        Ok(()) => match failure_on(api, &expected, &home.id, &earlier).await? {
            None => {
                format!("The volume is back on {from} with all writes, and its tasks run there.")
            }
            Some(again) => {
                format!("The volume is back on {from} with all writes, but there {again}")
            }
        },
    };
    Err(CliError::message(format!(
        "failed to move volume {name}: on {node}, {failure}\n{outcome}"
    )))
}

/// Returns the services of each volume whose home is `node`.
async fn volumes_on(api: &Client, node: &str) -> Result<BTreeMap<String, Vec<String>>> {
    let mut volumes = api.swarm_volumes(&Filters::default()).await?;
    volumes.retain(|volume| volume.home.as_ref().is_some_and(|home| home.id == node));
    Ok(volumes
        .into_iter()
        .map(|volume| (volume.name, volume.services))
        .collect())
}

pub(crate) fn is_running(task: &Task) -> bool {
    task.status.state == TaskState::Running && task.desired_state == TaskState::Running
}

/// Waits until these slots of the services have settled after a move to `node`. Returns why one of them has not.
/// `earlier` has the node's tasks before the move.
async fn failure_on(
    api: &Client,
    services: &[(String, BTreeSet<u64>)],
    node: &str,
    earlier: &[Task],
) -> Result<Option<String>> {
    let mut watches: Vec<Watch> = services.iter().map(|_| Watch::new(earlier)).collect();
    let wait = Wait::within(&Terminal, START_TIMEOUT).until(async |is_late| {
        let mut are_up = true;
        for ((service, slots), watch) in services.iter().zip(&mut watches) {
            let mut tasks = api
                .tasks(&Filters::default().with("service", service))
                .await?;
            // All tasks of a global service have the slot 0.
            tasks.retain(|task| {
                slots.contains(&task.slot) && (task.slot != 0 || task.node_id == node)
            });
            let reason = match watch.observe(&tasks, node, Instant::now()) {
                Verdict::Up => continue,
                Verdict::Waiting(_) if !is_late => {
                    are_up = false;
                    continue;
                }
                Verdict::Waiting(reason) | Verdict::Failed(reason) => reason,
            };
            return Ok(Some(Some(format!(
                "{service} failed to start: {}. See: shoal service ps {service}",
                printable::one_line(&reason)
            ))));
        }
        Ok(are_up.then_some(None))
    });
    wait.await
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Up,
    /// Has the reason to report at the timeout.
    Waiting(String),
    Failed(String),
}

/// Follows the tasks of one service.
#[derive(Default)]
struct Watch {
    /// The tasks that had ended before the move.
    history: BTreeSet<String>,
    /// The failed tasks, by slot. The cluster may forget them sooner.
    failures: BTreeMap<u64, BTreeSet<String>>,
    error: Option<String>,
    /// The running tasks, and since when they have been the same.
    running: Option<(BTreeSet<String>, Instant)>,
}

impl Watch {
    fn new(earlier: &[Task]) -> Self {
        let ended = earlier
            .iter()
            .filter(|task| task.status.state.is_terminal());
        Self {
            history: ended.map(|task| task.id.clone()).collect(),
            ..Self::default()
        }
    }

    fn observe(&mut self, tasks: &[Task], node: &str, now: Instant) -> Verdict {
        let wanted: Vec<&Task> = tasks
            .iter()
            .filter(|task| matches!(task.desired_state, TaskState::Ready | TaskState::Running))
            .collect();
        let is_restarted = |slot: u64| wanted.iter().any(|task| task.slot == slot);

        for task in tasks
            .iter()
            .filter(|task| task.node_id == node && !self.history.contains(&task.id))
        {
            let error = match task.status.state {
                TaskState::Failed | TaskState::Rejected => task.status.err.as_str(),
                TaskState::Complete if is_restarted(task.slot) => "the program exits with status 0",
                _ => continue,
            };
            self.error = Some(error.to_owned());
            self.failures
                .entry(task.slot)
                .or_default()
                .insert(task.id.clone());
        }

        let ids: BTreeSet<String> = wanted.iter().map(|task| task.id.clone()).collect();
        let is_abandoned = self.failures.keys().any(|slot| !is_restarted(*slot));
        if !is_abandoned && wanted.iter().all(|task| is_running(task)) {
            self.running.take_if(|(known, _)| *known != ids);
            if now.duration_since(self.running.get_or_insert((ids, now)).1) >= PROOF {
                return Verdict::Up;
            }
            return Verdict::Waiting("its tasks keep restarting".to_owned());
        }
        self.running = None;

        let pending = wanted
            .iter()
            .map(|task| &task.status.err)
            .find(|error| !error.is_empty());
        let reason = self
            .error
            .as_ref()
            .or(pending)
            .map_or("timed out", String::as_str)
            .to_owned();
        if is_abandoned || self.failures.values().any(|ids| ids.len() >= MAX_FAILURES) {
            Verdict::Failed(reason)
        } else {
            Verdict::Waiting(reason)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn task(id: u32, node: &str, desired: &str, state: &str) -> Task {
        crate::json::typed(json!({
            "ID": id.to_string(),
            "NodeID": node,
            "Slot": 1,
            "DesiredState": desired,
            "Status": {"State": state, "Err": if state == "failed" { "exit 1" } else { "" }},
        }))
    }

    /// Returns the last verdict on observations that are [`PROOF`] apart.
    fn verdict(observations: &[&[Task]]) -> Verdict {
        let (mut watch, start) = (Watch::default(), Instant::now());
        let mut last = Verdict::Up;
        for (round, tasks) in (0..).zip(observations) {
            last = watch.observe(tasks, "new", start + PROOF * round);
        }
        last
    }

    #[test]
    fn a_task_must_keep_running() {
        let [first, second] = [1, 2].map(|id| [task(id, "new", "running", "running")]);
        assert_eq!(verdict(&[&first, &first]), Verdict::Up);
        assert!(matches!(verdict(&[&first, &second]), Verdict::Waiting(_)));
    }

    #[test]
    fn a_crash_loop_fails_even_if_the_history_is_short() {
        let round = |id| {
            [
                task(id, "new", "shutdown", "failed"),
                task(id + 1, "new", "ready", "ready"),
            ]
        };
        assert!(matches!(
            verdict(&[&round(1), &round(2)]),
            Verdict::Waiting(_)
        ));
        assert_eq!(
            verdict(&[&round(1), &round(2), &round(3)]),
            Verdict::Failed("exit 1".to_owned())
        );
    }

    #[test]
    fn a_failure_without_a_restart_is_final() {
        let tasks = [
            task(1, "old", "shutdown", "shutdown"),
            task(2, "new", "shutdown", "failed"),
        ];
        assert!(matches!(verdict(&[&tasks]), Verdict::Failed(_)));
    }

    #[test]
    fn the_failures_of_an_earlier_move_do_not_count() {
        let mut tasks: Vec<_> = (1..4)
            .map(|id| task(id, "new", "shutdown", "failed"))
            .collect();
        let mut watch = Watch::new(&tasks);
        tasks.push(task(4, "new", "running", "starting"));
        assert!(matches!(
            watch.observe(&tasks, "new", Instant::now()),
            Verdict::Waiting(_)
        ));
    }
}
