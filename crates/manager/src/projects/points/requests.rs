//! The requests that take, list and restore the points of a project.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use shoal_raft_store::{Change, ProposeError, Rejection, State};
use shoal_transport::clock;
use shoal_types::{
    Id, NodeId, ObjectId,
    object::{
        Deployer, Point, PointCause, PointSource, PointState, Service, kind, project::Action,
    },
    wire::{SnapshotKind, SnapshotRequest, backup::Repository},
};

use super::{
    capture, describe, donation,
    loaded::{Loaded, current_objects},
    local::{self, Coverage, lacks},
    project,
    restore::{self, Start},
    select::{self, Listed, Selector, View},
    stopped,
};
use crate::{
    backups::{self, commit},
    control::{Control, ControlError, Unavailable},
    projects::{activity, deployments, migrate},
    propose,
    transfer::operations::call,
    volumes::CANCELLED,
};

/// A capture fails if a writer starts or stops meanwhile, which is rare.
const CAPTURE_ATTEMPTS: u32 = 3;
const CAPTURE_RETRY: Duration = Duration::from_secs(1);
const DATA_ONLY: &str = "Keep the current services, variables and secrets. Migrations since the point do not run again until you deploy";

/// A start is rejected if a record of one of its volumes has just changed.
const START_ATTEMPTS: u32 = 10;

#[derive(Debug, Clone)]
pub struct Request {
    pub stack: String,
    pub selector: Selector,
    /// The point may lack some of the project's volumes.
    pub allows_partial: bool,
    pub requester: Deployer,
    /// The project keeps its current objects.
    pub is_data_only: bool,
}

pub struct Plan {
    /// Identifies the restore in its status. `None` if it has not started.
    pub restore: Option<ObjectId>,
    pub point: Listed,
    pub lines: Vec<String>,
    /// The services that the project has afterwards.
    pub services: Vec<Service>,
    /// The services that the project had at the point.
    pub saved: Vec<Service>,
    /// The names of the secrets that get other content.
    pub changed_secrets: Vec<String>,
    /// The volumes that are replaced.
    pub volumes: Vec<String>,
    loaded: Loaded,
}

impl Loaded {
    fn start<'a>(&'a self, request: &'a Request) -> Start<'a> {
        Start {
            stack: &request.stack,
            point: &self.point,
            project: &self.project,
            backup: self.backup.as_ref(),
            copy: self.copy.as_ref(),
            requester: request.requester.clone(),
        }
    }
}

impl Control {
    /// Takes the point that precedes a deployment. Returns `None` if it would have no data.
    pub async fn take_point(
        &self,
        stack: &str,
        copies_all: bool,
    ) -> Result<Option<Point>, ControlError> {
        let mut problem = String::new();
        for attempt in 0..CAPTURE_ATTEMPTS {
            tokio::time::sleep(CAPTURE_RETRY * attempt).await;
            let state = self.state().await?;
            activity::check_apart_from_lease(&state, stack, Action::Deploy)?;
            let Coverage { captured, omitted } = Coverage::of(&state, stack, copies_all);
            if copies_all
                && let Some(path) = local::unsaved_data(&state, stack, !captured.is_empty())
            {
                let path = path.display();
                return Err(ControlError::precondition(format!(
                    "it would lack the host path {path}. To copy that directory too, run: shoal backup include {path}. To leave it out, use exclude instead"
                )));
            }
            if captured.is_empty() {
                return Ok(None);
            }

            let id = local::new_id(SnapshotKind::Deployment.prefix(), clock::now());
            let point = capture(&self.hub, &state, &captured, &id).await;
            if point.is_complete() {
                let point = Point {
                    missing: omitted,
                    ..point
                };
                return self.store_point(&state, stack, point).await.map(Some);
            }

            // Nodes keep only a few of these snapshots, so the rest of a failed point would displace good ones.
            problem = lacks(&point.missing);
            super::run::delete_snapshots(&self.hub, &state, &point).await;
        }
        Err(ControlError::precondition(format!(
            "failed to capture {problem}"
        )))
    }

    async fn store_point(
        &self,
        state: &State,
        stack: &str,
        point: Point,
    ) -> Result<Point, ControlError> {
        let lease = state.get_by_name::<kind::Lease>(stack);
        let is_retry = lease.is_some_and(|lease| lease.body.follows_unfinished);
        let body = PointState {
            cause: if is_retry {
                PointCause::Retry
            } else {
                PointCause::Deployment
            },
            project: project::save(state, stack, point.volumes.keys()),
            point: point.clone(),
        };

        let change = local::create(stack, Id::from_random(rand::random()), body);
        self.store.propose(propose::command(vec![change])).await?;
        Ok(point)
    }

    /// Returns the points of `stack`, oldest first, and the error if its backups are not among them.
    pub async fn list_points(&self, state: &State, stack: &str) -> (Vec<Listed>, Option<String>) {
        let saved = match self.point_repository(state, stack) {
            Some((node, repository)) => backups::points::list(&self.hub, node, repository).await,
            None => Ok(Vec::new()),
        };

        let error = saved
            .as_ref()
            .err()
            .map(|error| format!("failed to list the backups of project {stack}: {error}"));
        (select::list(state, stack, saved.unwrap_or_default()), error)
    }

    /// Plans a restore, or returns the one that is already restoring the selected point.
    pub async fn plan_restore(&self, request: &Request) -> Result<Plan, ControlError> {
        let (stack, state) = (request.stack.as_str(), self.state().await?);
        if state.fork_of(stack).is_some() {
            return Err(ControlError::precondition(format!(
                "{stack} is a fork, which has no restore points: remove it, and fork its source again"
            )));
        }

        let (mut listed, mut loaded) = if let Selector::Donated(fork) = &request.selector {
            donation::load(&state, stack, fork)?
        } else {
            let listed = self.select_point(&state, request).await?;
            let loaded = self.load_point(&state, stack, &listed).await?;
            (listed, loaded)
        };
        if request.is_data_only && loaded.point.precedes_copy {
            loaded.copy = Some(BTreeMap::new());
        }
        listed.deployment = loaded.project.deployment.as_ref().map(|own| own.number);
        let saved = loaded.project.services.clone();
        let resumed = match listed.cause {
            _ if request.is_data_only => {
                loaded.project = current_objects(&state, stack, &loaded.point)?;
                vec![DATA_ONLY.to_owned()]
            }
            // An undo returns exactly what the restore has replaced.
            PointCause::Restore => Vec::new(),
            _ => stopped::resume(&state, &mut loaded.project),
        };

        let running = state
            .restore_of(stack)
            .filter(|own| own.progress.is_active() && own.progress.point == listed.id)
            // Each copy has other data.
            .filter(|_| !matches!(request.selector, Selector::Donated(_)));
        let mut plan = Plan {
            restore: running.map(|record| record.id),
            point: listed,
            lines: Vec::new(),
            services: loaded.project.services.clone(),
            saved,
            changed_secrets: Vec::new(),
            volumes: Vec::new(),
            loaded,
        };
        if plan.restore.is_some() {
            return Ok(plan);
        }

        let start = plan.loaded.start(request);
        let started = restore::start(&state, &start, clock::now(), &mut rand::rng())?;
        plan.point.is_complete = started.missing.is_empty();
        if !plan.point.is_complete && !request.allows_partial {
            return Err(ControlError::precondition(format!(
                "restore point {} lacks {}. To restore the rest, which may not match that data, pass --partial",
                plan.point.id,
                lacks(&started.missing)
            )));
        }

        plan.lines = describe::lines(&state, stack, &started);
        plan.lines.extend(resumed);
        let installed = started.forecast.services_in_stack(stack);
        plan.services = installed.map(|own| Service::clone(own)).collect();
        plan.volumes = started.volumes.keys().cloned().collect();
        plan.changed_secrets = describe::changed_secrets(&state, &started.forecast, stack);
        Ok(plan)
    }

    /// Starts the restore that `plan` describes. The caller has checked its hazards.
    pub async fn start_restore(
        &self,
        request: &Request,
        plan: &mut Plan,
    ) -> Result<(), ControlError> {
        let (stack, state) = (request.stack.as_str(), self.state().await?);
        self.load_images(stack, &plan.point, &plan.loaded).await?;
        if matches!(request.selector, Selector::Donated(_)) {
            donation::take_snapshots(&self.hub, &state, &plan.loaded).await?;
        }
        self.admit_to_stack(stack, false).await?;
        plan.restore = Some(self.commit_start(&plan.loaded.start(request)).await?);
        Ok(())
    }

    /// Gives the cluster the images that only the point's backup still has.
    pub(super) async fn load_images(
        &self,
        stack: &str,
        point: &Listed,
        loaded: &Loaded,
    ) -> Result<(), ControlError> {
        let repository = self.point_repository(&self.store.state(), stack);
        let (Some(id), Some(saved), Some((node, repository))) =
            (&point.backup, &loaded.backup, repository)
        else {
            return Ok(());
        };
        let images = backups::points::load_images(&self.hub, node, repository, id.clone(), saved);
        images.await.map_err(|error| unreadable(point, &error))
    }

    async fn commit_start(&self, start: &Start<'_>) -> Result<ObjectId, ControlError> {
        for _ in 0..START_ATTEMPTS {
            let started =
                restore::start(&self.store.state(), start, clock::now(), &mut rand::rng())?;
            match self.store.propose(propose::command(started.changes)).await {
                Err(ProposeError::Rejected(
                    Rejection::OutOfSequence { .. } | Rejection::NameTaken { .. },
                )) => {}
                Err(error) => return Err(error.into()),
                Ok(_applied) => return Ok(started.id),
            }
        }
        Err(Unavailable::Contention.into())
    }

    /// Ends the restore of `stack`, unless the nodes are already replacing its volumes.
    pub async fn cancel_project_restore(&self, stack: &str) -> Result<(), ControlError> {
        let decide = |state: &State| -> Result<Vec<Change>, ControlError> {
            let record = state.restore_of(stack);
            let changes = record.map(|record| {
                restore::abort(state, stack, record, CANCELLED.to_owned(), clock::now())
            });
            changes
                .filter(|changes| !changes.is_empty())
                .ok_or_else(|| {
                    ControlError::precondition(format!(
                        "project {stack} has no restore that can still be cancelled"
                    ))
                })
        };
        commit(&self.store, &decide).await
    }

    pub(super) async fn select_point(
        &self,
        state: &State,
        request: &Request,
    ) -> Result<Listed, ControlError> {
        let (stack, now) = (request.stack.as_str(), clock::now());

        // A local point must not depend on the backup target.
        let is_local = match &request.selector {
            Selector::Undo | Selector::Rollback(_) | Selector::Donated(_) => true,
            Selector::Id(id) => local::find(state, stack, id).is_some(),
            Selector::Newest | Selector::At(_) => false,
        };
        let (mut points, error) = if is_local {
            (select::list(state, stack, Vec::new()), None)
        } else {
            self.list_points(state, stack).await
        };

        let history = deployments::history(state, stack, now);
        let select = |points: &[Listed]| {
            let view = View {
                points,
                history: &history,
                allows_partial: request.allows_partial,
                now,
            };
            view.select(&request.selector).cloned()
        };
        if select(&points).is_err() {
            self.find_defects(state, stack, &mut points).await;
        }

        let selected = select(&points).map_err(|problem| format!("project {stack} {problem}"));
        error.map_or(selected, Err).map_err(|error| {
            ControlError::precondition(format!(
                "{error}. List its points with: shoal project -p {stack} restore --list"
            ))
        })
    }

    /// Asks the nodes about the points that an error may suggest. Only they know their snapshots.
    async fn find_defects(&self, state: &State, stack: &str, points: &mut [Listed]) {
        let checks = points.iter_mut().map(|listed| async move {
            if listed.defect.is_none()
                && listed.cause != PointCause::Restore
                && let Some(record) = local::find(state, stack, &listed.id)
            {
                listed.defect = match self.verified(state, record.body.point.clone()).await {
                    Ok(usable) => local::defect(state, &record.body, usable),
                    Err(error) => Some(error.to_string()),
                };
            }
        });
        join_all(checks).await;
    }

    pub(super) async fn load_point(
        &self,
        state: &State,
        stack: &str,
        listed: &Listed,
    ) -> Result<Loaded, ControlError> {
        if let Some(record) = local::find(state, stack, &listed.id) {
            let point = self
                .verified(state, local::usable(state, &record.body.point))
                .await?;
            return Ok(Loaded {
                point,
                project: migrate::saved_project(state, &record.body.project),
                backup: None,
                copy: None,
            });
        }

        let source = listed
            .backup
            .as_ref()
            .zip(self.point_repository(state, stack));
        let (id, (node, repository)) =
            source.ok_or_else(|| unreadable(listed, "the cluster has no backup target"))?;
        let read = backups::points::read(&self.hub, node, repository, id).await;
        let (point, saved) = read.map_err(|error| unreadable(listed, &error))?;

        let mut project = project::save(&saved, stack, point.volumes.keys());
        stopped::after_hold(state, &saved, stack, &mut project)?;
        for service in &mut project.services {
            if let Some(origin) = &mut service.spec.task.extensions.image_origin {
                *origin = node;
            }
        }
        Ok(Loaded {
            point: Point {
                id: listed.id.clone(),
                ..point
            },
            project,
            backup: Some(saved),
            copy: None,
        })
    }

    /// Marks the snapshots as missing that a user has removed, or that a full image had to give up.
    async fn verified(&self, state: &State, mut point: Point) -> Result<Point, ControlError> {
        for (volume, source) in point.volumes.clone() {
            let PointSource::Snapshot { node, name } = source else {
                continue;
            };
            let listed = call(
                &self.hub,
                node,
                SnapshotRequest::List {
                    volume: volume.clone(),
                },
            )
            .await;
            let snapshots =
                listed.map_err(|failure| ControlError::precondition(failure.describe(state)))?;

            if snapshots.iter().all(|snapshot| snapshot.name != name) {
                point.volumes.remove(&volume);
                point
                    .missing
                    .insert(volume, "its snapshot was removed".to_owned());
            }
        }
        Ok(point)
    }

    fn point_repository(&self, state: &State, stack: &str) -> Option<(NodeId, Repository)> {
        let settings = &state.backup_config()?.body;
        let repository =
            backups::points::project_repository(&settings.target, &settings.key, stack);
        Some((self.hub.backups.node()?, repository))
    }
}

fn unreadable(point: &Listed, error: &str) -> ControlError {
    ControlError::precondition(format!(
        "failed to read restore point {}: {error}",
        point.id
    ))
}
