//! The run of a project: one capture on all homes, their uploads, and then the restore point.
//!
//! Each capture has a new run ID, so backups with the same ID are always of the same instant. A job
//! that returns without ending its run makes `plan` start it again.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{
    ClusterId, NodeId, Timestamp,
    object::{BackupState, Point, PointSource},
    wire::backup::{Action, Failure, FailureKind, Phase, Progress, Source},
};

use super::{
    jobs::{Results, Worker, run_of},
    node, plan,
    project::{self, Project},
    records::RunResult,
    repository,
    run_id::{self, INCOMPLETE, Scope},
    subject::{self, past},
};
use crate::{ControlError, projects::points, recovery};

impl Worker<'_> {
    /// Saves `names`. If they include the project's own record, this stores a restore point.
    pub(super) async fn save_project(
        self,
        stack: &str,
        names: &[String],
    ) -> Result<(), ControlError> {
        if self.resume(stack, names).await? {
            return Ok(());
        }

        let (hub, store) = (&self.control.hub, &self.control.store);
        let own = project::record_name(stack);
        let is_whole = names.contains(&own) && project::of_stack(&store.state(), stack).is_some();
        let scope = if is_whole {
            Scope::Project(stack)
        } else {
            Scope::Part(stack)
        };
        self.start(names, scope).await?;

        let started = store.state();
        let cluster = started.cluster().ok_or(ControlError::NoCluster)?.id;
        let Some(run) = names.iter().find_map(|name| run_of(&started, name)) else {
            return Ok(());
        };
        // `plan` does not make a captured run wait, but this one has to capture again.
        if project::must_wait(&started, stack, run_id::is_requested(&run.id), clock::now()) {
            return Ok(());
        }

        let mut results = self.create(&started, names).await?;
        let mut volumes: BTreeSet<String> = names.iter().cloned().collect();
        volumes.retain(|name| {
            *name != own && run_of(&started, name).is_some() && !results.contains_key(name)
        });
        results.extend(self.probe(&started, &volumes).await);
        volumes.retain(|name| !results.contains_key(name));

        // A deployment or a restore can begin during any of these steps.
        let state = store.state();
        let is_requested = run_id::is_requested(&run.id);
        let waited = clock::now().since(past(run.started_at, clock::now()));
        let may_repeat = waited < project::max_wait(is_requested);
        let is_disturbed = || {
            let (newest, now) = (store.state(), clock::now());
            project::must_wait(&newest, stack, is_requested, now)
                || !project::has_same_specs(&state, &newest, stack)
                || (is_whole && !plan::latecomers(&newest, stack, now).is_empty())
        };
        if may_repeat && is_disturbed() {
            return Ok(());
        }
        let copying = Progress {
            phase: Phase::Copying,
            ..Progress::default()
        };
        hub.backups.report(&volumes, &copying);
        let mut captured = points::capture(hub, &state, &volumes, &snapshot_name(&run.id)).await;
        let has_changed = is_disturbed();
        if may_repeat && has_changed {
            return Ok(());
        }

        let at = captured.at;
        let is_mixed = |state: &State| {
            state
                .restore_of(stack)
                .is_some_and(|own| own.progress.is_mixed)
        };
        if is_mixed(&state) || is_mixed(&store.state()) {
            let reason = "its project is partly restored: see \"shoal status\"";
            let names = std::mem::take(&mut captured.volumes).into_keys();
            captured
                .missing
                .extend(names.map(|name| (name, reason.to_owned())));
        }

        let mut id = run.id.clone();
        if results.is_empty() && captured.missing.is_empty() && !has_changed {
            id = run_id::captured(&id, project::fingerprint(&state, stack, names));
            let note = |_: &str, record: &mut BackupState| {
                if let Some(run) = &mut record.run {
                    (run.id, run.started_at) = (id.clone(), at);
                }
            };
            self.update(names, &note).await?;
        }
        results.extend(self.upload(&state, cluster, &id, captured).await);
        if is_whole && !results.contains_key(&own) {
            // The volumes' backups remain useful, but they may not match the project's objects.
            let parts = if has_changed {
                &Results::new()
            } else {
                &results
            };
            let stored = self.store_point(&state, stack, &id, at, parts).await;
            results.insert(own, stored);
        }
        self.finish(&results, Some((&state, at))).await
    }

    /// Completes a run whose uploads an earlier leader has started. Returns `false` if the run must
    /// start again, because the project has changed or a node has lost its job.
    async fn resume(self, stack: &str, names: &[String]) -> Result<bool, ControlError> {
        let state = self.control.store.state();
        let fingerprint = Some(project::fingerprint(&state, stack, names));
        let run = names.iter().find_map(|name| run_of(&state, name));
        let Some(run) = run.filter(|run| run_id::fingerprint(&run.id) == fingerprint) else {
            return Ok(false);
        };

        let mut captured = Point {
            id: snapshot_name(&run.id),
            at: run.started_at,
            ..Point::default()
        };
        for name in names {
            if let Some(node) = state.volume(name).and_then(|volume| volume.body.home) {
                let source = PointSource::Snapshot {
                    node,
                    name: captured.id.clone(),
                };
                captured.volumes.insert(name.clone(), source);
            }
        }

        let cluster = state.cluster().ok_or(ControlError::NoCluster)?.id;
        let mut results = self.upload(&state, cluster, &run.id, captured).await;
        if results.values().any(Result::is_err) {
            return Ok(false);
        }

        if run_id::scope(&run.id) == Scope::Project(stack) {
            // The earlier leader may have stored the point just before it failed.
            let own = project::record_name(stack);
            let listed = node::list(
                &self.control.hub,
                self.leader,
                repository::named(&self.config.body, &own),
            )
            .await;
            let Ok(points) = listed else { return Ok(false) };

            let stored = match points.into_iter().find(|point| point.run == run.id) {
                Some(point) => Ok((
                    point.id,
                    results.values().flatten().map(|(_, bytes)| bytes).sum(),
                )),
                None => {
                    self.store_point(&state, stack, &run.id, run.started_at, &results)
                        .await
                }
            };
            results.insert(own, stored);
        }
        self.finish(&results, Some((&state, run.started_at)))
            .await?;
        Ok(!results.is_empty())
    }

    /// Returns the volumes whose homes cannot write to the target. Nothing is paused for those.
    async fn probe(self, state: &State, volumes: &BTreeSet<String>) -> Results {
        let mut probes = Vec::new();
        for name in volumes {
            let pauses =
                subject::named(state, name).filter(|own| volumes.len() > 1 || !own.is_image());
            let home = pauses.map(|own| own.node(self.leader));
            if let Some(home) = home.filter(|home| !node::is_down(state, *home)) {
                let repository = repository::named(&self.config.body, name);
                probes.push(async move {
                    let failure = self
                        .perform(home, Action::Probe { repository })
                        .await
                        .err()?;
                    // Unlike the upload, a probe does not wait for the home's other jobs.
                    (failure.kind != FailureKind::Locked).then(|| (name.clone(), Err(failure)))
                });
            }
        }
        join_all(probes).await.into_iter().flatten().collect()
    }

    async fn upload(
        self,
        state: &State,
        cluster: ClusterId,
        run: &str,
        captured: Point,
    ) -> Results {
        let mut homes: BTreeMap<NodeId, Vec<Source>> = BTreeMap::new();
        for (name, source) in &captured.volumes {
            if let (PointSource::Snapshot { node, .. }, Some(volume)) = (source, state.volume(name))
            {
                homes
                    .entry(*node)
                    .or_default()
                    .push(self.source(state, name, volume.body.epoch));
            }
        }

        let mut uploads = Vec::new();
        for (home, volumes) in homes {
            let (snapshot, time) = (captured.id.clone(), captured.at);
            let action = move |volumes| Action::Upload {
                cluster,
                volumes,
                snapshot,
                time,
            };
            uploads.push(self.save_volumes(home, run, volumes, action));
        }
        let uploaded = join_all(uploads).await.into_iter().flatten();
        let missing = captured
            .missing
            .into_iter()
            .map(|(name, reason)| (name, Err(Failure::other(reason))));
        uploaded.chain(missing).collect()
    }

    /// Returns the point's ID and its size with all volumes. An incomplete point is stored, but
    /// counts as a failure.
    async fn store_point(
        self,
        state: &State,
        stack: &str,
        run: &str,
        at: Timestamp,
        results: &Results,
    ) -> RunResult {
        let project = project::of_stack(state, stack).and_then(|own| own.project);
        let project =
            project.ok_or_else(|| Failure::other("the project was removed during the run"))?;
        let point = assemble(&project, run, at, results);
        let tag = format!("{run}{}", if point.is_complete() { "" } else { INCOMPLETE });

        let (hub, name) = (&self.control.hub, project::record_name(stack));
        let (objects, repository) = (
            project::objects(state, stack),
            repository::named(&self.config.body, &name),
        );
        let _lock = hub.backups.lock(&name).await;
        let saved = recovery::back_up(
            self.control,
            &objects,
            self.leader,
            repository,
            &tag,
            Some((&point, project.generation)),
        );
        let (id, bytes) = saved.await.map_err(Failure::other)?;

        if let Some((volume, reason)) = point.missing.first_key_value() {
            return Err(Failure::other(format!(
                "restore point {id:.12} is incomplete, because it lacks volume {volume}: {reason}"
            )));
        }
        let sizes = results.values().flatten().map(|(_, bytes)| *bytes);
        Ok((id, sizes.fold(bytes, u64::saturating_add)))
    }
}

/// Returns the point that the results of a run's volumes make up.
pub(super) fn assemble(
    project: &Project<'_>,
    run: &str,
    at: Timestamp,
    results: &Results,
) -> Point {
    let mut point = Point {
        id: run.to_owned(),
        at,
        ..Point::default()
    };
    for name in &project.lost {
        point
            .missing
            .insert(name.clone(), "it waits for a restore".to_owned());
    }

    for member in &project.members {
        let name = member.name.clone().into_owned();
        let reason = match results.get(&name) {
            Some(Ok((id, _))) => {
                point
                    .volumes
                    .insert(name, PointSource::Backup { id: id.clone() });
                continue;
            }
            Some(Err(failure)) => &failure.message,
            None => "a deployment, move or restore was in progress",
        };
        point.missing.insert(name, reason.to_owned());
    }
    point
}

fn snapshot_name(run: &str) -> String {
    format!("backup-{run:.16}")
}
