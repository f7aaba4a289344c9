//! Performs the phases of a rehearsal in a fork that exists.

pub(crate) mod rollback;
pub(crate) mod state;
pub(crate) mod supervise;

use std::time::Duration;

use futures_util::FutureExt as _;
use shoal_api_types::{
    client::Filters,
    wire::{MigrationOutput, ServiceSpec, TaskState},
};
use shoal_compose::rehearse::Settings;
use tokio::time::{Instant, timeout};

use self::state::{NODE_TIMEOUT, Trial, name_of};
use super::{
    examine::{self, Routes, Targets, container_id},
    readiness::{Baseline, Progress, Readiness},
    steps::{self, Mapping},
    verdict::{self, Findings, Phase, Setback},
};
use crate::{
    error::{Error, Result},
    model::{existing::Snapshot, stack::Stack, step::Plan},
    plan::differences::changed,
    run::{
        migrations,
        retry::retry,
        rollout::Rollout,
        submit::Submitter,
        survey::{read_existing, snapshot},
        transaction::Transaction,
        wait::Wait,
    },
    text::printable,
    translate::rehearse::is_included,
};

const ISOLATED: &str = "\nThe copy cannot reach other projects or the internet. See the options include, exclude and environment of x-rehearse.";

const RESTART_DELAY: Duration = Duration::from_secs(1);

impl Trial<'_> {
    pub(crate) async fn run(&self) -> Result<Findings, Setback> {
        let [old_routes, new_routes] = self.routes();
        let readiness = || Readiness::new(self.settings.monitor).expecting(self.expected.clone());

        let start = async { self.settle(&mut readiness(), &old_routes).await }.boxed_local();
        let (before, baseline, _) = match self.phase(Phase::Current, None, start).await {
            Ok(ready) => ready,
            Err(mut setback) => {
                setback
                    .cause
                    .push_str(self.left_out().await.as_deref().unwrap_or(ISOLATED));
                return Err(setback);
            }
        };
        say(
            self.production,
            &format!("{}: ready", Phase::Current.label()),
        );

        // The plan depends on which services keep running on the copy.
        let plan = self
            .phase(
                Phase::Copy,
                None,
                retry(self.cx, async |_| self.plan().await).boxed_local(),
            )
            .await?;

        let started = Instant::now();
        let mut watch = readiness().after(&before, &baseline);
        let update = async {
            self.execute(&plan).await?;
            self.settle(&mut watch, &new_routes).await
        };
        let mut result = self
            .phase(Phase::New, Some(&plan), update.boxed_local())
            .await;
        if let Err(setback) = &mut result {
            setback.cause.extend(self.left_out().await);
        }
        let (after, pages, ready_at) = result?;
        let (migrations, time) = self.migrations(&before, &after).await;
        let mut timing = verdict::timing(time, ready_at - started);
        let lasting = after
            .services
            .iter()
            .filter_map(|service| new_routes.get(&service.spec.name));
        for route in lasting
            .flat_map(|targets| &targets.routes)
            .filter(|route| !pages.contains_key(&route.url()))
        {
            timing = format!(
                "{timing} {} was not checked: its service is stopped, or closed to this token.",
                route.url()
            );
        }
        if self.settings.check.is_empty() && !watch.untested.is_empty() {
            timing = format!(
                "{timing} Only seen to keep running: {}. Set x-rehearse.check to test more.",
                self.shown(&watch.untested.join(", "))
            );
        }
        say(
            self.production,
            &format!("{}: ready\n{timing}", Phase::New.label()),
        );

        if !self.settings.check.is_empty() {
            let check = self.check(&after, self.settings, "x-rehearse");
            self.phase(Phase::Check, None, check.boxed_local()).await?;
            say(
                self.production,
                &format!("{}: passed", Phase::Check.label()),
            );

            let again = self.settle(&mut watch, &new_routes).boxed_local();
            self.phase(Phase::New, None, again).await?;
        }

        let rollback = self.roll_back(&before, &after, &baseline, &old_routes);
        let text = rollback
            .boxed_local()
            .await
            .unwrap_or_else(|setback| setback.text());
        say(self.production, &text);

        Ok(Findings {
            summary: format!("{timing} {}.", text.lines().next().unwrap_or_default()),
            migrations,
        })
    }

    fn stack(&self) -> Stack<'_> {
        Stack(&self.fork.name)
    }

    /// Returns production's routes before and after its plan.
    fn routes(&self) -> [Routes; 2] {
        let entry = |spec: &ServiceSpec| (self.fork.rename(&spec.name), Targets::of(spec));
        let old: Routes = self
            .production
            .planned
            .iter()
            .map(|old| entry(&old.spec))
            .collect();

        let mut new = old.clone();
        new.extend(changed(self.production.plan).map(|new| entry(&new.spec)));
        [old, new]
    }

    async fn plan(&self) -> Result<Plan> {
        let (source, stack) = (self.production.submitter.cx, self.stack());
        let read = async {
            Ok::<_, Error>(tokio::try_join!(
                source.networks(&Filters::default()),
                source.variables(&self.fork.source),
                self.cx.variables(stack.0)
            )?)
        };
        let (copy, (networks, originals, copies)) =
            tokio::try_join!(read_existing(self.cx, &stack), read)?;

        let mapping = Mapping {
            fork: self.fork,
            copy: &copy,
            networks: &networks,
            variables: [&originals, &copies],
            plan: self.production.plan,
        };
        mapping.update()
    }

    async fn execute(&self, plan: &Plan) -> Result {
        let (submitter, stack) = (
            Submitter {
                cx: self.cx,
                ..self.production.submitter
            },
            self.stack(),
        );
        plan.execute(&mut Rollout::watched(submitter, &stack, true))
            .boxed_local()
            .await
    }

    async fn check(&self, now: &Snapshot, settings: &Settings, job: &str) -> Result {
        let (key, stack) = (&settings.service, self.stack());
        let service = now.service(&stack.scope(key)).ok_or_else(|| {
            Error::message(format!(
                "x-rehearse.service names {key}, which is not deployed"
            ))
        })?;
        self.execute(&steps::check(
            &service.spec,
            stack.scope(job),
            &settings.check,
        ))
        .await
    }

    /// Names the services of other projects that production can reach, and the copy cannot.
    async fn left_out(&self) -> Option<String> {
        let (own, cx) = (self.production.planned, self.production.submitter.cx);
        let networks: Vec<_> = own
            .iter()
            .flat_map(|service| &service.spec.task_template.networks)
            .map(|network| &network.target)
            .collect();

        let mut others = cx.services(&Filters::default(), false).await.ok()?;
        others.retain(|other| {
            own.iter().all(|service| service.id != other.id)
                && !is_included(&self.settings.include, &other.spec.name)
                && other
                    .spec
                    .task_template
                    .networks
                    .iter()
                    .any(|network| networks.contains(&&network.target))
        });
        let names: Vec<_> = others
            .iter()
            .take(10)
            .map(|other| other.spec.name.as_str())
            .collect();
        (!names.is_empty()).then(|| format!(
                "\nThe copy lacks these services of other projects: {}. To copy their projects too, list them in x-rehearse.include.",
                names.join(", ")))
    }

    /// Waits until all services work, and have the ports and data that they have in production. Also
    /// returns their pages, and when the last had started.
    async fn settle(
        &self,
        readiness: &mut Readiness<'_>,
        routes: &Routes,
    ) -> Result<(Snapshot, Baseline, Instant)> {
        let ready = self.until_ready(readiness, routes).boxed_local().await?;

        let checker = self.production.checker(self.cx, &self.fork.name);
        let lost = checker.settle().boxed_local().await?.caused();
        if lost.is_empty() {
            Ok(ready)
        } else {
            Err(checker.failure(&lost).await)
        }
    }

    async fn until_ready(
        &self,
        readiness: &mut Readiness<'_>,
        routes: &Routes,
    ) -> Result<(Snapshot, Baseline, Instant)> {
        let mut restarted_at = None;
        let (started, earlier) = (Instant::now(), readiness.observed_at);
        Wait::unlimited(self.cx)
            .until(async |_| {
                let (elapsed, now) = (started.elapsed(), snapshot(self.cx, &self.stack()).await?);
                let samples = examine::samples(self.cx, &now, routes, readiness.baseline)
                    .boxed_local()
                    .await;

                match readiness.observe(&samples, earlier + elapsed) {
                    Progress::Failed(failure) => return Err(Error::Service(Box::new(failure))),
                    Progress::Waiting(obstacle) => drop(self.obstacle.replace(obstacle)),
                    Progress::Ready => {
                        let pages = samples
                            .into_iter()
                            .flat_map(|sample| sample.container)
                            .flat_map(|container| {
                                container.pages.into_iter().chain(container.ports)
                            });
                        let baseline = pages
                            .filter_map(|page| Some((page.url, page.status.ok()?)))
                            .collect();
                        return Ok(Some((now, baseline, started + readiness.started_at)));
                    }
                }

                if restarted_at.is_some_and(|at: Instant| at.elapsed() < RESTART_DELAY) {
                    return Ok(None);
                }
                for sample in samples.iter().filter(|own| readiness.needs_restart(own)) {
                    // After an error, the next round tries again.
                    let spec = steps::restarted(sample.service);
                    let _ = self.cx.replace_service(sample.service, &spec).await;
                    restarted_at = Some(Instant::now());
                }
                Ok(None)
            })
            .await
    }

    /// Returns the output of the commands that the update has run, and their total time.
    async fn migrations(
        &self,
        before: &Snapshot,
        after: &Snapshot,
    ) -> (Vec<MigrationOutput>, Option<Duration>) {
        let mut completed: Vec<_> = after
            .tasks
            .iter()
            .filter(|task| {
                task.status.state == TaskState::Complete
                    && before.tasks.iter().all(|old| old.id != task.id)
            })
            .collect();
        completed.sort_by_key(|task| task.created_at);

        let (mut outputs, mut total) = (Vec::new(), None);
        for task in completed {
            // The task's own times include the pull of its image.
            let (start, end) =
                match timeout(NODE_TIMEOUT, self.cx.container(container_id(task))).await {
                    Ok(Ok(container)) => (container.state.started_at, container.state.finished_at),
                    _ => (task.created_at, task.status.timestamp),
                };
            if let (Some(start), Some(end)) = (start.to_jiff(), end.to_jiff()) {
                *total.get_or_insert(Duration::ZERO) += end.duration_since(start).unsigned_abs();
            }
            outputs.push(MigrationOutput {
                service: self.shown(&name_of(after, task)),
                output: self.output(&task.id).await,
            });
        }
        (outputs, total)
    }

    async fn output(&self, task: &str) -> String {
        match timeout(NODE_TIMEOUT, migrations::output_of(self.cx, task)).await {
            Ok(Ok(text)) => self.mask.text(&text),
            _ => "(failed to read the output)".to_owned(),
        }
    }

    /// Masks `text`, and gives the services their names in production.
    fn shown(&self, text: &str) -> String {
        self.mask
            .text(text)
            .replace(&self.stack().scope("_"), "")
            .replace(&self.stack().scope(""), &self.production.stack.scope(""))
    }
}

/// Prints progress. A closed output must not keep the fork from being removed.
pub(crate) fn say(production: &Transaction<'_>, text: &str) {
    let _ = production.submitter.cx.line(printable::lines(text));
}
