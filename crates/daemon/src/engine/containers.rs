//! Lists the node's containers, and converts only those that a request selects.

use std::collections::BTreeMap;

use shoal_engine::runtime;
use shoal_engine_api::engine::{ContainerInfo, ContainerState, Result, Selection};
use shoal_node_agent::{LocalTask, container_id};

use super::{Engine, failed};
use crate::{standalone, translate};

impl Engine {
    pub(super) async fn container_infos(
        &self,
        selection: Selection<'_>,
    ) -> Result<Vec<ContainerInfo>> {
        let tasks = self.task_containers(selection).await?;
        let (agent, tools) = (self.node.agent(), self.tools());
        let mut containers = Vec::new();
        if !tasks.is_empty() {
            let (networks, node) = (self.networks(), agent.description());
            containers.extend(tasks.iter().map(|(task, state)| {
                let mounts = agent.mounts(task).into_iter();
                let mounts = mounts.map(|mount| translate::container_mount(&mount, &tools.volumes));
                let (image, mounts) = (self.image_of(task), mounts.collect());
                translate::container(
                    task,
                    state,
                    image.as_deref(),
                    &networks,
                    &node,
                    &tools.log,
                    mounts,
                )
            }));
        }
        let engine = agent.engine();
        for container in engine.list() {
            let wanted = &container.desired;
            let is_active = container.observed.status.is_active() || !wanted.links.is_empty();
            if selection.includes(&wanted.blueprint.id, &wanted.blueprint.name, is_active) {
                containers.push(standalone::container(&container, engine));
            }
        }
        if let Some(bridge) = self.bridge_id() {
            let networks = containers.iter_mut().flat_map(|c| &mut c.networks);
            for network in networks.filter(|network| network.name == "bridge") {
                network.id.clone_from(&bridge);
            }
        }
        Ok(containers)
    }

    pub(super) async fn states(&self) -> Result<Vec<ContainerState>> {
        let tasks = self.task_containers(Selection::All).await?;
        let tasks = tasks.iter().map(|(_, state)| translate::task_state(state));
        let own = self.node.agent().engine().list();
        let own = own
            .iter()
            .map(|container| standalone::state(container.observed.status));
        Ok(tasks.chain(own).collect())
    }

    /// Returns the selected tasks that have a container, each with the container's state.
    async fn task_containers(
        &self,
        selection: Selection<'_>,
    ) -> Result<Vec<(LocalTask, runtime::ContainerState)>> {
        let agent = self.node.agent();
        let mut tasks = agent.tasks();
        tasks.retain(|local| {
            selection.includes(&container_id(&local.task.id), &local.task.name(), true)
        });
        let runtime = &self.tools().runtime;
        let states = match tasks.as_slice() {
            // In-memory tasks have no containers, and asking would start a supervisor.
            _ if agent.is_in_memory() => Ok(Vec::new()),
            [] => Ok(Vec::new()),
            [only] => {
                let id = container_id(&only.task.id);
                runtime.state(id.as_str()).await.map(Vec::from_iter)
            }
            _ => runtime.list().await,
        };
        let states = states.map_err(failed("list containers"))?.into_iter();
        let mut states: BTreeMap<_, _> = states.map(|state| (state.id.clone(), state)).collect();
        let with_state = |task: LocalTask| {
            let state = states.remove(container_id(&task.task.id).as_str())?;
            let is_active = matches!(state.phase, runtime::Phase::Running(_));
            (is_active || selection != Selection::Active).then_some((task, state))
        };
        Ok(tasks.into_iter().filter_map(with_state).collect())
    }

    /// The id under which `bridge` is listed: the swarm's on a manager, otherwise the node's own.
    fn bridge_id(&self) -> Option<String> {
        let of_swarm = self.node.manager().and_then(|manager| {
            let state = manager.control().local_state();
            Some(state.network_named("bridge")?.id.to_string())
        });
        let networks = self.node.agent().engine().networks();
        of_swarm.or_else(|| Some(networks.find("bridge")?.id.clone()))
    }
}
