//! Supervises one phase, and tells a failure of the release from one of the rehearsal itself.

use std::time::Duration;

use futures_util::{
    FutureExt as _,
    future::{LocalBoxFuture, join_all},
};
use shoal_api_types::{
    client::Filters,
    wire::{NodeState, TaskState},
};
use tokio::time::timeout;

use super::state::{NODE_TIMEOUT, Trial, name_of};
use crate::{
    error::{Error, Result, ServiceFailure, is_transient},
    model::{
        event::Channel,
        pre_start,
        step::{Operation, Plan, Step},
    },
    run::{
        rehearsal::{
            examine::container_id,
            verdict::{Phase, Setback},
        },
        retry::retry,
        survey::snapshot,
        wait::Wait,
    },
};

const DEFAULT_TIMEOUT: Duration = Duration::from_mins(15);
/// The time between the checks that the fork and its nodes still exist.
const GUARD_INTERVAL: Duration = Duration::from_secs(3);

impl Trial<'_> {
    /// Runs `work`  until it ends, takes too long or loses its fork.
    pub(crate) async fn phase<T>(
        &self,
        phase: Phase,
        plan: Option<&Plan>,
        work: LocalBoxFuture<'_, Result<T>>,
    ) -> Result<T, Setback> {
        let mut board = self
            .production
            .submitter
            .cx
            .board(Channel::Transient, self.production.quiet);
        let _ = board.show(phase.label(), "running", None);
        self.obstacle.take();

        let guarded = async {
            let wait = Wait::unlimited(self.cx).every(GUARD_INTERVAL);
            let guard = wait.until(async |_| self.check_intact().await.map(|()| None));
            // A fork without services would look ready, so its loss also overrules a success.
            tokio::select! {
                result = work => self.check_intact().await.and(result),
                lost = guard => lost,
            }
        };
        let limit = self.settings.timeout.unwrap_or(DEFAULT_TIMEOUT)
            + self.settings.monitor.unwrap_or_default()
            + self.expected.longest_monitor();
        let result = timeout(limit, guarded.boxed_local()).await;
        board.clear();

        Err(match result {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(Error::Service(failure))) => {
                let is_migration = plan.is_some_and(|plan| is_migration(plan, &failure.service));
                self.explain(
                    if is_migration {
                        Phase::Migration
                    } else {
                        phase
                    },
                    &failure,
                )
                .boxed_local()
                .await
            }
            Ok(Err(error)) => Setback {
                is_transient: is_transient(&error),
                ..Setback::inconclusive(phase, self.shown(&error.to_string()))
            },
            Err(_) => self.explain_timeout(phase, limit).boxed_local().await,
        })
    }

    /// Fails if the fork has ended, or a node with its tasks is down.
    async fn check_intact(&self) -> Result {
        let cx = self.cx;
        let (status, nodes, tasks) = retry(self.cx, async |_| {
            Ok(tokio::try_join!(
                cx.fork_status(&self.fork.name),
                cx.nodes(&Filters::default()),
                cx.tasks(&self.stack().filters())
            )?)
        })
        .await?;
        if !status.error.is_empty() {
            return Err(Error::message(format!(
                "the copy has ended: {}",
                status.error
            )));
        }

        let mut used = nodes
            .iter()
            .filter(|node| tasks.iter().any(|task| task.node_id == node.id));
        match used.find(|node| node.status.state == NodeState::Down) {
            Some(node) => Err(Error::message(format!(
                "node {} is down",
                node.description.hostname
            ))),
            None => Ok(()),
        }
    }

    /// The managers notice a lost node later than the tasks that depend on it.
    async fn nodes_answer(&self) -> bool {
        let Ok(now) = snapshot(self.cx, &self.stack()).await else {
            return false;
        };
        let running = now
            .tasks
            .iter()
            .filter(|task| task.status.state == TaskState::Running);
        let answers = join_all(
            running.map(|task| timeout(NODE_TIMEOUT, self.cx.container(container_id(task)))),
        )
        .await;
        answers.into_iter().all(|answer| {
            answer.is_ok_and(|result| result.err().is_none_or(|error| error.is_not_found()))
        })
    }

    async fn explain(&self, phase: Phase, failure: &ServiceFailure) -> Setback {
        let mut setback = Setback::inconclusive(
            phase,
            self.shown(&format!(
                "{}: {}",
                failure.service,
                failure.cause.trim_end()
            )),
        );
        setback.is_transient = failure.is_failed_pull();
        if let Some(task) = failure.task.as_ref().filter(|_| !setback.is_transient) {
            (setback.output, setback.is_conclusive) =
                tokio::join!(self.output(task), self.nodes_answer());
            if !setback.is_conclusive {
                setback.is_transient = true;
                setback
                    .cause
                    .push_str("\nA node of the copy does not answer.");
            }
        }
        setback
    }

    async fn explain_timeout(&self, phase: Phase, limit: Duration) -> Setback {
        let mut obstacle = self.obstacle.take();
        // The executor was still waiting, most likely for the task that it had started last.
        if obstacle.is_none()
            && let Ok(now) = snapshot(self.cx, &self.stack()).await
        {
            obstacle = now
                .tasks
                .iter()
                .max_by_key(|task| task.created_at)
                .map(|task| ServiceFailure {
                    service: name_of(&now, task),
                    cause: format!("its task is still {}", task.status.state),
                    task: Some(task.id.clone()),
                    details: String::new(),
                });
        }

        let advice = format!(
            "There was no result within {} s. If that is too short, set x-rehearse.timeout.",
            limit.as_secs()
        );
        let Some(obstacle) = obstacle else {
            return Setback::inconclusive(phase, advice);
        };
        let setback = self.explain(phase, &obstacle).await;
        Setback {
            is_conclusive: false,
            cause: format!("{}\n{advice}", setback.cause),
            ..setback
        }
    }
}

fn is_migration(plan: &Plan, service: &str) -> bool {
    plan.steps.iter().any(|step| match step {
        Step::PreStart(new) => (0..new.pre_start.len())
            .any(|index| pre_start::job_name(&new.spec.name, index) == service),
        Step::Submit(new) => {
            new.spec.name == service
                && (new.operation == Operation::Completion || new.spec.mode.is_job())
        }
        _ => false,
    })
}
