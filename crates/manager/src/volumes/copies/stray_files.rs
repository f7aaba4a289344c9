//! Finds the host paths whose files are on several nodes.

use std::path::Path;

use shoal_raft_store::State;
use shoal_types::{
    TaskState,
    object::{Service, kind},
    spec::{TaskSpec, VolumePolicy},
};

use super::survey::{explain_split, node_names, reporting_nodes};
use crate::volumes::sets::host_paths::{self, overlap};

/// A host path with files that some of its tasks do not see.
pub(crate) struct StrayFiles<'a> {
    /// One of the services that write to the path.
    pub(crate) service: &'a Service,
    pub(crate) path: &'a Path,
    /// Tasks use the path on several nodes. Otherwise the files were left behind.
    pub(crate) is_split: bool,
    pub(crate) message: String,
}

pub(crate) fn stray_files(state: &State) -> Vec<StrayFiles<'_>> {
    let mut found = Vec::new();
    for homes in state.list::<kind::Homes>() {
        let members = homes.body.members.keys().filter_map(|id| state.service(id));
        let members = members.filter(|s| state.volume_policy(&s.spec) != VolumePolicy::Any);
        for (path, written) in &homes.body.paths {
            let writes = |spec: &TaskSpec| {
                host_paths::of(spec).any(|p| p.is_written && p.path == path.as_path())
            };
            let Some(service) = members.clone().find(|service| writes(&service.spec.task)) else {
                continue;
            };

            let tasks = members
                .clone()
                .flat_map(|service| state.tasks_of(service.id));
            let users = tasks.filter(|task| {
                task.desired.wants_run()
                    && task.status.state == TaskState::Running
                    && host_paths::of(&task.spec).any(|p| overlap(p.path, path))
            });
            let mut used = written.clone();
            used.extend(users.filter_map(|task| task.node));
            let left = &reporting_nodes(state, &homes.name, path) - &used;

            let is_split = used.len() > 1;
            let message = if is_split {
                explain_split(state, path, &used)
            } else if left.is_empty() {
                continue;
            } else {
                format!(
                    "{} uses this host path on {}, and earlier files are on {}. To return to them, add \
                     the constraint node.hostname==NODE. If the path is on shared storage, set the label \
                     shoal.volumes=any. Otherwise rename the old directory once you no longer need it",
                    service.spec.name,
                    node_names(state, &used),
                    node_names(state, &left)
                )
            };
            found.push(StrayFiles {
                service,
                path,
                is_split,
                message,
            });
        }
    }
    found
}
