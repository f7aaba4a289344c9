//! Finds the running tasks of the services that `shoal stats` was given.

use std::collections::BTreeMap;

use shoal_api_types::{
    client::{Client, Filters},
    wire::TaskState,
};
use shoal_project::text::human;

use crate::{error::Result, output};

/// Each task takes a connection, so only this many are shown.
const MAX_TASKS: usize = 200;

/// A running task.
pub(super) struct RunningTask {
    pub(super) container: String,
    /// `SERVICE.SLOT`, or `SERVICE.NODE` for a global service.
    pub(super) name: String,
    pub(super) node: String,
}

/// The services that the command shows.
pub(super) struct Services {
    /// Names by ID.
    names: BTreeMap<String, String>,
    /// Host names by node ID.
    nodes: BTreeMap<String, String>,
    has_warned: bool,
}

/// Returns the ID of the service `name`, unless a container has that name or the daemon is not a manager.
pub(super) async fn service_id(api: &Client, name: &str) -> Option<String> {
    let container = api.container(name).await;
    if !container.is_err_and(|error| error.is_not_found()) {
        return None;
    }
    let service = api.service(name, false).await.ok()?;
    (service.spec.name == name).then_some(service.id)
}

impl Services {
    /// Returns `None` unless there are `arguments`, and each is a service.
    pub(super) async fn find(api: &Client, arguments: &[String]) -> Option<Self> {
        let mut names = BTreeMap::new();
        for name in arguments {
            names.insert(service_id(api, name).await?, name.clone());
        }
        (!names.is_empty()).then(|| Self {
            names,
            nodes: BTreeMap::new(),
            has_warned: false,
        })
    }

    /// Lists the running tasks, ordered by name.
    pub(super) async fn tasks(&mut self, api: &Client) -> Result<Vec<RunningTask>> {
        let mut filters = Filters::default();
        for id in self.names.keys() {
            filters.add("service", id);
        }
        let mut tasks = api.tasks(&filters).await?;
        // A task on a lost node stays "running", but is no longer wanted.
        tasks.retain(|task| {
            task.status.state == TaskState::Running && task.desired_state != TaskState::Shutdown
        });
        if tasks
            .iter()
            .any(|task| !self.nodes.contains_key(&task.node_id))
        {
            // A token that is limited to a stack may not list the nodes. Their IDs are shown instead.
            let nodes = api.nodes(&Filters::default()).await.unwrap_or_default();
            let ids = tasks.iter().map(|task| &task.node_id);
            self.nodes = ids.map(|id| (id.clone(), human::short_id(id))).collect();
            let named = nodes
                .into_iter()
                .map(|node| (node.id, node.description.hostname));
            self.nodes.extend(named);
        }
        let running = tasks.into_iter().filter_map(|task| {
            let service = self.names.get(&task.service_id)?;
            let node = self.nodes.get(&task.node_id)?.clone();
            Some(RunningTask {
                container: task.status.container_status?.container_id,
                name: match task.slot {
                    0 => format!("{service}.{node}"),
                    slot => format!("{service}.{slot}"),
                },
                node,
            })
        });
        let mut running: Vec<RunningTask> = running.collect();
        running.sort_by(|a, b| human::natural(&a.name, &b.name));
        if running.len() > MAX_TASKS && !std::mem::replace(&mut self.has_warned, true) {
            let count = running.len();
            output::note(format!("showing the first {MAX_TASKS} of {count} tasks"));
        }
        running.truncate(MAX_TASKS);
        Ok(running)
    }
}
