//! Chooses the node for a task of a group's member.

use std::collections::BTreeMap;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskStatus,
    object::{Service, Task, TaskSlot},
    spec::{RestartCondition, VolumePolicy},
};

use super::decide::{Decision, Progress};
use crate::volumes::{
    copies::{
        outage,
        survey::{Nodes, has_started, locate},
    },
    fence::writers::is_stopping_before,
    mounts::{self, next_task},
    nodes::{is_usable, node_name},
    placement::named::{Need, Placement, need_at_home},
    sets::{
        host_paths::{self, overlap},
        members::stack,
    },
};

impl Decision {
    /// Returns the task's node and its claims there, or why it must wait.
    pub(crate) fn site(
        &self,
        state: &State,
        service: &Service,
        task: &Task,
    ) -> Result<(NodeId, Placement), String> {
        let policy = state.volume_policy(&service.spec);
        let names = mounts::names(task);
        let names =
            names.filter(|name| policy != VolumePolicy::Any && !mounts::is_remote(state, name));
        let volumes: BTreeMap<String, Nodes> = names
            .map(|name| {
                let nodes = locate(state, &name);
                (name, nodes)
            })
            .collect();
        let node = match self.progress {
            Progress::Settled(home) => home,
            _ => self
                .interim_node(state, service, task, &volumes)
                .ok_or_else(|| self.reason(state))?,
        };

        if !state.node(&node).is_some_and(|node| is_usable(node)) {
            let problem = outage::problem(state, node).unwrap_or("is drained");
            return Err(self.refusal(state, node, &format!("it {problem}")));
        }

        if writes_path_alone(state, service)
            && let Some(other) = state
                .tasks_on(node)
                .find(|other| is_stopping_before(other, task))
        {
            return Err(format!(
                "its host path is in use by task {}, which is stopping",
                other.id
            ));
        }

        let mut needs = BTreeMap::new();
        for (name, nodes) in volumes {
            let at_home = state
                .volume(&name)
                .filter(|volume| volume.body.home == Some(node));
            let need = match (at_home, nodes.first()) {
                (Some(volume), _) => need_at_home(state, task, volume, node),
                (None, None) => Need::Claim,
                _ if nodes.contains(&node) || matches!(self.progress, Progress::Split(_)) => {
                    Need::Untracked
                }
                (None, Some(other)) => Need::Wait(outage::location(state, &name, *other)),
            };
            match need {
                Need::Wait(reason) => return Err(reason),
                need => needs.insert(name, need),
            };
        }
        Ok((node, Placement::of_member(needs)))
    }

    /// Explains why a task waits that the scheduler refused on `node`.
    pub(crate) fn refusal(&self, state: &State, node: NodeId, refusal: &str) -> String {
        let node = node_name(state, node);
        match &self.progress {
            Progress::Settled(_) => {
                format!("its group is on {node}, which cannot run the task ({refusal})")
            }
            Progress::Split(reason) => {
                format!(
                    "it must stay on {node}, which cannot run the task ({refusal}), because {reason}"
                )
            }
            _ => self.reason(state),
        }
    }

    fn reason(&self, state: &State) -> String {
        match &self.progress {
            Progress::Settled(node) => format!("its group is on {}", node_name(state, *node)),
            Progress::Moving(to) => format!(
                "its group{}{}",
                TaskStatus::MOVING_TO,
                node_name(state, *to)
            ),
            Progress::Split(reason) | Progress::Waiting(reason) | Progress::Blocked(reason) => {
                reason.clone()
            }
        }
    }

    /// Returns a node that has all of the task's own data, so that a task can restart while its
    /// group has no usable home.
    fn interim_node(
        &self,
        state: &State,
        service: &Service,
        task: &Task,
        volumes: &BTreeMap<String, Nodes>,
    ) -> Option<NodeId> {
        let is_split = matches!(self.progress, Progress::Split(_));
        let pins = self.survey.pins.iter().filter(|pin| {
            pin.stack == stack(service)
                && host_paths::of(&task.spec).any(|p| overlap(p.path, &pin.path))
        });
        let (new, existing): (Vec<_>, Vec<_>) = volumes
            .values()
            .chain(pins.map(|pin| &pin.nodes))
            .partition(|nodes| nodes.is_empty());
        // New data would start on the wrong node, and the move would interrupt a one-time command.
        let runs_once =
            service.spec.mode.is_job() || task.spec.restart.condition == RestartCondition::None;
        let is_moving = matches!(self.progress, Progress::Moving(_));
        if (!new.is_empty() && !is_split) || (runs_once && is_moving) {
            return None;
        }

        let earlier = state
            .tasks_in_slot(service.id, &task.slot)
            .filter(|t| has_started(t));
        let last = earlier
            .max_by_key(|task| task.meta.created_at)
            .and_then(|task| task.node);
        let partners = service.spec.extensions.group_with.iter();
        let partners = partners.filter_map(|name| state.service_named(name));
        let partners = partners.filter(|partner| stack(partner) == stack(service));
        let beside_partner = partners
            .flat_map(|partner| state.tasks_of(partner.id))
            .find_map(|task| task.node.filter(|_| task.desired.wants_run()));
        if existing.is_empty() {
            let any = self.survey.nodes().first().copied().filter(|_| is_split);
            return beside_partner.or_else(|| self.home()).or(last).or(any);
        }

        // A slot keeps a copy that it has used, even if that node lacks its other volumes.
        let has_all = |node: &NodeId| existing.iter().all(|nodes| nodes.contains(node));
        let has_own_copy = |node: &NodeId| existing.iter().any(|n| n.len() > 1 && n.contains(node));
        if let Some(node) = last.filter(|node| has_all(node) || has_own_copy(node)) {
            return Some(node);
        }
        // Choosing among copies that no task uses would hide the others.
        let homes = volumes
            .keys()
            .filter_map(|name| state.volume(name)?.body.home);
        let in_use = existing[0].iter().copied().filter(|node| {
            existing[0].len() == 1 || state.tasks_on(*node).any(|other| shares_data(task, other))
        });
        homes.chain(in_use).find(has_all)
    }
}

/// Returns whether a task of an earlier spec mounts data that its service no longer uses. Groups
/// follow the current specs, so nothing would place such a task with that data.
pub(crate) fn mounts_former_data(state: &State, task: &Task) -> bool {
    let (true, TaskSlot::Slot(slot)) = (task.extensions.compose, &task.slot) else {
        return false;
    };
    let service = state.service(&task.service);
    let Some(service) = service.filter(|s| s.spec_version != task.spec_version) else {
        return false;
    };

    let next = next_task(service, *slot);
    let has_former_volume =
        mounts::shared_names(task).any(|old| mounts::shared_names(&next).all(|new| new != old));
    let has_former_path =
        host_paths::of(&task.spec).any(|old| host_paths::of(&next.spec).all(|new| new != old));
    task.spec.container.mounts != next.spec.container.mounts
        && (has_former_volume || has_former_path)
}

/// Returns whether the service has one task, which writes to a host path. As with a volume, its
/// successor must not run beside it.
pub(crate) fn writes_path_alone(state: &State, service: &Service) -> bool {
    let spec = &service.spec;
    spec.extensions.compose
        && mounts::is_single(spec.mode)
        && state.volume_policy(spec) != VolumePolicy::Any
        && host_paths::of(&spec.task).any(|path| path.is_written)
}

fn shares_data(task: &Task, other: &Task) -> bool {
    let mut paths = host_paths::of(&task.spec);
    mounts::names(task).any(|name| mounts::names(other).any(|mounted| mounted == name))
        || paths.any(|own| host_paths::of(&other.spec).any(|p| overlap(own.path, p.path)))
}
