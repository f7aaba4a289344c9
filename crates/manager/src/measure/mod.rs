//! Collects the requests and the usage of projects from the nodes. None of it enters Raft.

mod ask;
mod copies;
mod gaps;
mod slowdowns;

use std::{collections::BTreeMap, ops::Range, time::Duration};

use futures_util::future::{BoxFuture, join};
use shoal_measure::{
    protocol::{Question, Totals, Traffic},
    usage::Usage,
};
use shoal_types::NodeId;
use tokio::time::sleep;

pub use self::gaps::Gap;
pub(crate) use self::slowdowns::Slow;
use crate::{Control, ControlError};

/// A node that is lost takes the usage of at most this long with it.
const COPY_INTERVAL: Duration = Duration::from_mins(2);

#[derive(Debug)]
pub struct ProjectRequests {
    pub traffic: Traffic,
    /// Describes each router whose requests are missing.
    pub missing: Vec<String>,
}

#[derive(Debug)]
pub struct ProjectsUsage {
    pub projects: BTreeMap<String, Usage>,
    pub gaps: Vec<Gap>,
    /// Describes each node whose newest usage is missing, although it may arrive later.
    pub missing: Vec<String>,
    /// Earlier usage may have been deleted for its size.
    pub cut_at: Option<u64>,
}

/// Runs whenever this manager is the leader.
pub(crate) async fn run(control: Control, own: NodeId) {
    let lead = || async {
        let copy = async {
            loop {
                let nodes = Duration::from_secs(control.hub.sessions.count().into());
                sleep(COPY_INTERVAL.max(nodes)).await;
                copies::exchange(&control, own, false).await;
            }
        };
        join(copy, slowdowns::watch(&control)).await;
    };
    control.hub.sessions.while_leading(lead).await;
}

impl Control {
    /// Returns the requests of `project` in the blocks within `period`. Works only on the leader.
    pub fn project_requests(
        &self,
        project: String,
        services: Vec<String>,
        period: Range<u64>,
        step: u64,
    ) -> BoxFuture<'_, ProjectRequests> {
        let question = Question::Requests {
            period,
            project,
            services,
            step,
        };
        Box::pin(async move {
            let (traffic, missing) = ask::requests(self, &question).await;
            ProjectRequests { traffic, missing }
        })
    }

    /// Returns the usage of `project`, or of all projects. Works only on the leader.
    pub fn projects_usage(
        &self,
        project: Option<String>,
        period: Range<u64>,
    ) -> BoxFuture<'_, Result<ProjectsUsage, ControlError>> {
        Box::pin(async move {
            let own = self.hub.backups.node.get().copied();
            let own = own.ok_or(ControlError::NoCluster)?;
            let failures = copies::exchange(self, own, true).await;

            let question = Question::Usage {
                period: period.clone(),
                project,
            };
            let mut totals: Totals = ask::node(self, own, &question).await.map_err(|reason| {
                ControlError::precondition(format!("the leader cannot read the usage: {reason}"))
            })?;

            let state = self.store.state();
            let members = state.nodes().map(|node| node.id.to_string()).collect();
            let failed = failures.keys().map(ToString::to_string).collect();
            let gaps = gaps::take(&mut totals, &period, &members, &failed);
            let missing = failures.iter().filter(|(id, _)| {
                // A node's hours are complete once the managers have a later one.
                let end = totals.ends.get(&id.to_string());
                end.is_none_or(|end| end.at < period.end)
            });
            let missing = missing.map(|(id, reason)| ask::describe(&state, *id, reason));

            Ok(ProjectsUsage {
                missing: missing.collect(),
                projects: totals.projects,
                gaps,
                cut_at: totals.cut_at,
            })
        })
    }
}
