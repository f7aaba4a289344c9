//! Predicts the groups of a deployment, their homes and their moves.

use std::collections::{BTreeMap, BTreeSet};

use rand::{SeedableRng, rngs::StdRng};
use shoal_raft_store::State;
use shoal_types::{
    NodeId, Slot, Timestamp,
    object::{Task, TaskSlot},
};

use super::{
    decide::{Decision, GroupPlanner, Progress},
    demands::contradiction,
    records::volume_records,
    room::clash,
};
use crate::{
    draft::Draft,
    schedule::NodeIndex,
    usage::ClusterUsage,
    volumes::{
        copies::survey::{Nodes, Survey, has_started},
        mounts::{self, next_task},
        nodes::{is_usable, node_name},
        sets::members::{Member, ServiceGroup},
        users::tasks_using,
    },
};

/// The future of one group. It lists only the services and data of the deployment's stack.
#[derive(Debug, Default)]
pub struct GroupForecast {
    pub services: Vec<String>,
    /// The home; `None` if the group is split or has to wait.
    pub node: Option<NodeId>,
    /// The names of the nodes that have each volume now. A volume without any starts empty.
    pub volumes: BTreeMap<String, Vec<String>>,
    /// The same for the host paths that the group writes to.
    pub paths: BTreeMap<String, Vec<String>>,
    /// The name of the home.
    pub node_name: String,
    /// The services that have tasks on other nodes than the home.
    pub relocated: Vec<String>,
    /// Why the group cannot run.
    pub problem: Option<String>,
    /// Why the group has no home, although it may be deployed.
    pub warning: Option<String>,
}

/// The leader's knowledge outside the state that affects the homes of new volumes.
#[derive(Debug, Default)]
pub(crate) struct Outlook {
    pub(crate) usage: ClusterUsage,
    /// The homes that recent plans have chosen for volumes that do not exist yet.
    pub(crate) planned: BTreeMap<String, (NodeId, Timestamp)>,
}

/// Returns the groups of the services `names`, whose new specs are in `state`.
pub(crate) fn forecast(state: &State, names: &[String], outlook: &Outlook) -> Vec<GroupForecast> {
    let mut groups = ServiceGroup::all(state);
    groups.retain(|group| {
        group
            .services()
            .any(|service| names.contains(&service.spec.name))
    });
    // Groups that have data cannot choose their node, so they book their resources first.
    groups.sort_by_cached_key(|group| Survey::of(state, group).nodes().is_empty());

    let mut draft = Draft::new(state.clone(), state.clock());
    let mut rng = StdRng::seed_from_u64(state.version().0);
    for group in &groups {
        for change in volume_records(state, group, draft.now, &mut rng) {
            // Without its record, a volume is still found on its node.
            let _ = draft.push(change);
        }
    }
    let mut index = NodeIndex::new(state);
    index.set_disks(&outlook.usage);
    for task in state.tasks().filter(|task| frees_resources(state, task)) {
        index.remove_task(task.id);
    }

    let mut planner = GroupPlanner::new(&draft.state, &index, draft.now);
    planner.follows_plans = false;
    for (name, (node, _)) in &outlook.planned {
        if !groups.iter().any(|group| group.mounts(name)) {
            planner.room.book_volume(name, *node);
        }
    }

    let mut forecasts = Vec::new();
    for group in &groups {
        let full: Nodes = Survey::of(state, group)
            .nodes()
            .into_iter()
            .filter(|node| !planner.room.has_resources(group, *node))
            .collect();
        let decision = planner.decide(group);

        let deployed = group
            .members
            .iter()
            .filter(|m| names.iter().any(|name| name == m.name()));
        let stacks: BTreeSet<&str> = deployed.map(|member| member.stack).collect();
        let own: Vec<_> = group
            .members
            .iter()
            .filter(|m| stacks.contains(m.stack) && !m.user.service.spec.is_one_off())
            .collect();
        let mut forecast = describe(state, group, &own, &decision);
        (forecast.problem, forecast.warning) = judge(state, &own, &decision, &full);
        forecasts.push(forecast);
    }
    forecasts.sort_by(|a, b| a.services.cmp(&b.services));
    forecasts
}

/// Returns the local volumes of the services `names` that will start without data.
pub(crate) fn empty_volumes(state: &State, names: &[String]) -> BTreeSet<String> {
    let mut volumes = BTreeSet::new();
    for service in names.iter().filter_map(|name| state.service_named(name)) {
        let member = Member::new(state, service);
        volumes.extend(member.volumes(state).into_keys());
        volumes.extend(mounts::shared_names(&next_task(service, Slot(1))));
    }

    volumes.retain(|name| match state.volume(name) {
        Some(volume) => {
            let is_deleted = |home| {
                state.volume_copies(name).all(|(node, _)| node.id != home)
                    && state.node(&home).is_some()
                    && tasks_using(state, home, name).next().is_none()
            };
            volume.body.home.is_none_or(is_deleted)
        }
        None => state
            .volume_copies(name)
            .all(|(_, copy)| copy.is_empty && !copy.has_options),
    });
    volumes
}

/// Returns whether the deployment removes the task, or changes what it holds on its node.
fn frees_resources(state: &State, task: &Task) -> bool {
    state.service(&task.service).is_none_or(|service| {
        let is_surplus = |replicas| matches!(task.slot, TaskSlot::Slot(slot) if slot.0 > replicas);
        service.spec.task.reservations != task.spec.reservations
            || service.ports() != task.endpoint.ports
            || service.replicas().is_some_and(is_surplus)
    })
}

fn describe(
    state: &State,
    group: &ServiceGroup<'_>,
    own: &[&Member<'_>],
    decision: &Decision,
) -> GroupForecast {
    let node = match decision.progress {
        Progress::Settled(node) | Progress::Moving(node) => Some(node),
        _ => None,
    };
    let names = |nodes: &Nodes| nodes.iter().map(|node| node_name(state, *node)).collect();
    let volumes = decision.survey.volumes.iter();
    let volumes = volumes.filter(|(name, _)| {
        own.iter()
            .any(|m| group.volumes[*name].contains_key(m.name()))
    });
    let pins = decision
        .survey
        .pins
        .iter()
        .filter(|pin| own.iter().any(|m| m.stack == pin.stack));
    let relocated = own
        .iter()
        .filter(|m| node.is_some() && m.live_tasks(state).any(|t| t.node != node));

    GroupForecast {
        services: own.iter().map(|member| member.name().to_owned()).collect(),
        node,
        node_name: node.map(|node| node_name(state, node)).unwrap_or_default(),
        volumes: volumes
            .map(|(name, nodes)| (name.clone(), names(nodes)))
            .collect(),
        paths: pins
            .map(|pin| (pin.path.display().to_string(), names(&pin.written)))
            .collect(),
        relocated: relocated.map(|member| member.name().to_owned()).collect(),
        ..GroupForecast::default()
    }
}

/// Returns the group's problem and its warning. `full` has the nodes that lack resources for it.
fn judge(
    state: &State,
    own: &[&Member<'_>],
    decision: &Decision,
    full: &Nodes,
) -> (Option<String>, Option<String>) {
    if let Progress::Split(reason) = &decision.progress {
        // Without earlier tasks, nothing says which copy a task should use.
        let mut tasks = own
            .iter()
            .flat_map(|member| state.tasks_of(member.user.service.id));
        return if tasks.any(|task| has_started(task)) {
            (
                None,
                Some(format!("its tasks stay on their nodes, because {reason}")),
            )
        } else {
            (Some(reason.clone()), None)
        };
    }
    let users: Vec<_> = own.iter().map(|member| &member.user).collect();
    if let Some(problem) = clash(own).or_else(|| contradiction(state, &users)) {
        return (Some(problem), None);
    }

    // Maintenance of one node must not prevent the deployment of the stack's other services.
    let mut holders = decision.survey.nodes().into_iter();
    let is_in_maintenance =
        holders.any(|node| state.node(&node).is_none_or(|node| !is_usable(node)));
    match &decision.progress {
        Progress::Blocked(reason) if !is_in_maintenance && decision.retry_at.is_none() => {
            (Some(reason.clone()), None)
        }
        Progress::Blocked(reason) | Progress::Waiting(reason) => (None, Some(reason.clone())),
        Progress::Settled(home) if full.contains(home) => {
            let home = node_name(state, *home);
            let problem = format!(
                "its data is on {home}, which lacks the resources for all reservations. Lower them, or \
                 first run shoal volume move"
            );
            (Some(problem), None)
        }
        _ => (None, None),
    }
}
