//! The problems of volumes: data that is unreachable, outdated, split or left behind.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState,
    object::{MovePhase, NodeState, Service, Volume},
    spec::{Availability, VolumePolicy},
};

use super::{
    cluster::BRIEFLY,
    findings::{Findings, node_name, quoted},
    problem::ProblemKind,
    protection::{failover_advice, is_former_copy},
    time::rounded,
};
use crate::{
    schedule::Request,
    volumes::{
        split::{self, Use},
        users::recorded_services,
    },
};

/// Commands that select or discard data appear only in messages, next to their consequences.
pub(super) const LIST_VOLUMES: &str = "shoal volume ls --cluster";
/// The number of services or nodes that a message names.
const MAX_NAMES: usize = 4;
/// How long a drain may take before it is listed.
pub(super) const DRAIN_DELAY: Duration = Duration::from_mins(2);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    let mut uses = split::uses(state);
    for volume in state.volumes() {
        check_waiting(findings, volume);
        check_drain(findings, volume);
        uses.entry(volume.name.clone()).or_default();
    }

    // A stack that was removed and deployed again has no task that shows which copies it used.
    for (name, service) in split::awaited(state) {
        let holders = split::holders(state, &name);
        if !uses.contains_key(&name) && holders.len() > 1 {
            report_split(findings, &name, service, &holders);
        }
    }

    for (name, uses) in &uses {
        let recorded = state
            .volume(name)
            .into_iter()
            .flat_map(|volume| recorded_services(state, volume));
        let mut services = recorded.chain(
            uses.iter()
                .filter_map(|used| state.service(&used.task.service)),
        );
        let Some(service) = services.next() else {
            continue;
        };

        check_outdated(findings, name, service);

        let mut nodes = split::data_nodes(state, name, uses);
        let active = uses.iter().filter(|used| split::is_active(state, used));
        nodes.extend(active.map(|used| used.node));
        if nodes.len() > 1 && is_meant_to_be_shared(state, name, uses) {
            report_split(findings, name, service, &nodes);
        } else if state.volume(name).is_some() || uses.iter().any(|used| used.writes) {
            check_left_behind(findings, name, service, &nodes);
        }
    }
}

pub(super) fn list(names: &[String]) -> String {
    match names.split_at_checked(MAX_NAMES) {
        Some((first, rest)) if !rest.is_empty() => {
            format!("{} and {} more", first.join(", "), rest.len())
        }
        _ => names.join(", "),
    }
}

/// Finds the services that wait because their volume's home is lost.
fn check_waiting(findings: &mut Findings<'_>, volume: &Volume) {
    let (state, name) = (findings.state, quoted(&volume.name));
    let Some(id) = volume.body.home else { return };
    let home = state.node(&id);
    if home.is_some_and(|home| home.status.state != NodeState::Down) {
        return;
    }

    // The task may be pending for another volume, but it does not wait for its caches.
    if volume.extensions.is_expendable {
        return;
    }

    let is_waiting = |service: &&Arc<Service>| {
        let mut tasks = state.tasks_of(service.id);
        tasks.any(|task| task.status.state == TaskState::Pending && task.desired.wants_run())
    };
    let waiting: Vec<_> = recorded_services(state, volume)
        .filter(is_waiting)
        .collect();
    let names: Vec<String> = waiting
        .iter()
        .map(|service| service.spec.name.clone())
        .collect();
    let subject = match names.as_slice() {
        [] => return,
        [only] => format!("{only} waits for its data"),
        all => format!("{} wait for their data", list(all)),
    };

    let record = state.backup_record(&volume.name);
    let last_backup = record.and_then(|record| record.body.last.as_ref());
    let restore = match (failover_advice(findings, volume), last_backup) {
        (Some(advice), _) => format!("If that node is off, {advice}"),
        (None, Some(last)) => format!(
            "\"shoal volume restore {name} --from latest\" continues with the backup from {} ago, \
             and loses later writes",
            rounded(findings.now.since(last.started_at))
        ),
        (None, None) => format!(
            "To restore a backup: shoal volume import --node NODE --input FILE {name}; shoal volume home {name} NODE. \
             Without a backup, \"shoal volume release {name}\" starts with an empty or outdated volume"
        ),
    };
    // A machine that left and joined again has a new ID.
    let rejoined = state.volume_copies(&volume.name).find(|(node, copy)| {
        node.status.state == NodeState::Ready && copy.epoch == volume.body.epoch
    });
    let message = match (home, rejoined) {
        (Some(_), Some((node, _))) => format!(
            "{subject} on {}, which has joined again with a new ID. Remove its old entry: shoal node rm {id}",
            node.description.hostname
        ),
        (None, Some((node, _))) => format!(
            "{subject} on a node that has joined again. Select it: shoal volume home {name} {}",
            node_name(state, node)
        ),
        (Some(home), None) => format!(
            "{subject} on {0}, which is down. Bring that node back. {restore}. For all of its volumes and a new server: \
             shoal node replace {0} USER@HOST",
            node_name(state, home)
        ),
        (None, None) => format!("{subject} on a node that was removed. {restore}"),
    };

    findings
        .add(
            ProblemKind::VolumeWaiting,
            &volume.name,
            &message,
            LIST_VOLUMES.to_owned(),
        )
        .affects(waiting[0])
        .delay(BRIEFLY);
}

/// Finds a drained node that is still the home of a service's volume.
fn check_drain(findings: &mut Findings<'_>, volume: &Volume) {
    let (state, claim) = (findings.state, &volume.body);
    let home = claim.home.and_then(|home| state.node(&home));
    let Some(home) = home.filter(|home| {
        home.spec.availability == Availability::Drain && home.status.state != NodeState::Down
    }) else {
        return;
    };
    let services = crate::volume_services(state, volume);
    let services: Vec<_> = services
        .iter()
        .filter_map(|name| state.service_named(name))
        .collect();
    if services
        .iter()
        .all(|service| state.volume_policy(&service.spec) == VolumePolicy::Any)
    {
        return;
    }

    let mut tasks = services
        .iter()
        .flat_map(|service| state.tasks_of(service.id));
    let waiting =
        tasks.find(|task| task.status.state == TaskState::Pending && task.desired.wants_run());
    let cause = match (&claim.failure, claim.moving, waiting) {
        _ if volume.extensions.host_path.is_some() => "a host path never moves".to_owned(),
        (Some(failure), ..) => format!("its last move failed: {}", failure.message),
        (None, Some(moving), _) if moving.phase == MovePhase::Copying => {
            "it is still being copied, or the target cannot fetch an image".to_owned()
        }
        (None, Some(moving), _) => format!("its move is in the phase {}", moving.phase.as_str()),
        (None, None, Some(task)) => format!("{} waits: {}", task.service_name, task.status.err),
        (None, None, None) => "its policy is stay, or no other node suits its services".to_owned(),
    };

    let message = format!("is drained, but still has volume {}: {cause}", volume.name);
    findings
        .add(
            ProblemKind::DrainUnfinished,
            &node_name(state, home),
            &message,
            LIST_VOLUMES.to_owned(),
        )
        .delay(DRAIN_DELAY);
}

/// Finds a volume that has moved since the backup from which the managers were restored.
fn check_outdated(findings: &mut Findings<'_>, name: &str, service: &Service) {
    let state = findings.state;
    let reason = state
        .volume(name)
        .and_then(|volume| crate::volumes::outdated(state, volume));
    // An unused copy may be the result of a failed move, so it is not recommended.
    let newer = state
        .newer_copy(name)
        .filter(|(_, copy)| copy.has_task_data || reason.is_none());

    let user = &service.spec.name;
    let message = match (newer.map(|(node, _)| node_name(state, node)), reason) {
        (Some(node), _) => format!(
            "{node} has newer data than the managers know of, as after a restore of their backup. \
             \"shoal volume home {} {node}\" switches {user} to that copy, and keeps the others",
            quoted(name)
        ),
        (None, Some(reason)) => format!("{user} waits, because {reason}"),
        (None, None) => return,
    };
    findings
        .add(
            ProblemKind::VolumeOutdated,
            name,
            &message,
            LIST_VOLUMES.to_owned(),
        )
        .affects(service);
}

/// Returns whether the volume has data that all of its users expect to see.
///
/// In Swarm, services that are bound to different nodes may use one name for different data, and
/// an operator may put a copy on each node for services that only read it.
fn is_meant_to_be_shared(state: &State, name: &str, uses: &[Use<'_>]) -> bool {
    if state.distinct_copies(name).next().is_none() {
        return false;
    }

    let is_compose = |used: &Use<'_>| {
        state
            .service(&used.task.service)
            .is_some_and(|service| service.spec.extensions.compose)
    };
    let fit_one_node = || {
        let requests: Vec<_> = uses.iter().map(|used| Request::of(used.task)).collect();
        state
            .nodes()
            .any(|node| requests.iter().all(|request| request.suits(node)))
    };
    uses.iter().any(is_compose) || (uses.iter().any(|used| used.writes) && fit_one_node())
}

fn report_split(
    findings: &mut Findings<'_>,
    name: &str,
    service: &Service,
    nodes: &BTreeSet<NodeId>,
) {
    let state = findings.state;
    let nodes = nodes.iter().filter_map(|id| state.node(id));
    let mut nodes: Vec<String> = nodes.map(|node| node_name(state, node)).collect();
    nodes.sort();

    let message = format!(
        "is split: it has separate copies on {}, and a task sees only one of them. \"shoal volume merge {}\" \
         combines the files and gathers the tasks on one node. For a database, select a copy with \"shoal volume home\" instead. \
         If each node should have its own copy, give the services \
         the label shoal.volumes=any",
        list(&nodes),
        quoted(name)
    );
    findings
        .add(
            ProblemKind::VolumeSplit,
            name,
            &message,
            LIST_VOLUMES.to_owned(),
        )
        .affects(service);
}

/// Finds data outside of the nodes in `used`. It remains when a task has started without its data,
/// a user has selected a copy, or a merge was interrupted.
///
/// No copy is recommended, because a move of an earlier claim may have superseded any of them.
fn check_left_behind(
    findings: &mut Findings<'_>,
    name: &str,
    service: &Service,
    used: &BTreeSet<NodeId>,
) {
    let state = findings.state;
    let claim = state.volume(name).map(|volume| &volume.body);
    let home = claim
        .and_then(|claim| claim.home)
        .or_else(|| used.first().copied());
    let Some(home) = home.and_then(|home| state.node(&home)) else {
        return;
    };

    let earlier = state.distinct_copies(name).filter(|(node, copy)| {
        if state
            .volume(name)
            .is_some_and(|v| is_former_copy(v, node.id, *copy))
        {
            return false;
        }
        if copy.epoch != 0 {
            return node.id != home.id && claim.is_none_or(|claim| copy.epoch < claim.first_epoch);
        }
        // An unclaimed volume of the same name may belong to a standalone container.
        (copy.has_task_data || service.spec.extensions.compose)
            && !used.contains(&node.id)
            && !split::is_node_local(state, name, node.id)
    });
    let mut holders: Vec<_> = earlier
        .map(|(node, copy)| (Reverse(copy.epoch), node_name(state, node)))
        .collect();
    holders.sort();
    let is_ordered = holders.iter().all(|(epoch, _)| epoch.0 != 0);
    let holders: Vec<String> = holders.into_iter().map(|(_, name)| name).collect();
    let others = match holders.as_slice() {
        [] => return,
        [only] => format!("another copy is on {only}"),
        all if is_ordered => format!("other copies are on {} (newest first)", list(all)),
        all => format!("other copies are on {}", list(all)),
    };

    // Unless the policy is `any`, only a user's command replaces an earlier claim.
    let is_restored = state.volume(name).is_some_and(|own| own.is_restored());
    let is_selected = is_ordered
        && (is_restored || claim.is_some_and(|claim| claim.was_found))
        && state.volume_policy(&service.spec) != VolumePolicy::Any;
    let (user, home, word) = (&service.spec.name, node_name(state, home), quoted(name));
    let (kind, advice) = if is_selected {
        (ProblemKind::VolumeCopyUnused, String::new())
    } else {
        let advice = format!(
            " If {user} lacks data, \"shoal volume home {word} NODE\" switches to a copy, which may be outdated. \
             \"shoal volume merge {word}\" combines uploads, but not databases."
        );
        (ProblemKind::VolumeLeftBehind, advice)
    };

    let message = format!(
        "{user} uses the volume on {home}, and {others}.{advice} To delete a copy for good, run on its node: \
         shoal ps -aq --filter volume={word} | xargs -r shoal rm; shoal volume rm {word}"
    );
    let finding = findings.add(kind, name, &message, LIST_VOLUMES.to_owned());
    finding.affects(service);
    if let Some(claim) = claim {
        finding.since(claim.since);
    }
}
