//! The requests that balance the cluster.

use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_raft_store::State;
use shoal_transport::clock;
use shoal_types::{NodeId, TaskId};

use super::{dry_run::DryRun, error::ControlError, handle::Control};
use crate::{
    backups,
    planner::Planner,
    volumes::groups::{self, GroupForecast},
};

/// How long a planned home counts while its deployment builds images or waits for consent.
const PLAN_LIFETIME: Duration = Duration::from_mins(5);
const MAX_PLANNED: usize = 1000;

impl Control {
    /// Like [`DryRun::groups`]. It also considers the nodes' disks and other recent plans, because
    /// concurrent deployments would otherwise all choose the same node.
    pub fn plan_groups(&self, run: &DryRun, services: &[String]) -> Vec<GroupForecast> {
        let (state, now) = (run.state(), self.hub.clock.steady());
        let mut outlook = self.hub.outlook.lock();
        outlook.usage = self.hub.recent_usage();
        outlook
            .planned
            .retain(|name, (_, at)| now.since(*at) < PLAN_LIFETIME && state.volume(name).is_none());

        let forecasts = groups::forecast(state, services, &outlook);
        for forecast in &forecasts {
            let new = forecast
                .volumes
                .keys()
                .filter(|name| state.volume(name).is_none());
            let new = new.filter_map(|name| Some((name.clone(), (forecast.node?, now))));
            let room = MAX_PLANNED.saturating_sub(outlook.planned.len());
            outlook.planned.extend(new.take(room));
        }
        forecasts
    }

    /// Starts to move a stateless task of a project. Repeating the request changes nothing.
    pub fn move_task(&self, task: TaskId, to: NodeId) -> BoxFuture<'_, Result<(), ControlError>> {
        Box::pin(async move {
            let decide = |state: &State| {
                let changes =
                    Planner::requested_move(state, (task, to), clock::now(), &mut rand::rng());
                changes.map_err(|reason| {
                    ControlError::precondition(format!("task {task} cannot move: {reason}"))
                })
            };
            backups::commit(&self.store, &decide).await
        })
    }
}
