//! Tells a user how volumes will be protected, what that costs, and what is missing.

use std::collections::BTreeSet;

use shoal_raft_store::State;
use shoal_types::{
    object::Task,
    spec::{Availability, BackupTimes, Failover, Protect},
};

use super::{
    forecast::{Planned, failover_obstacles, planned},
    record::changes_request,
    strength::{retention, weaker_option},
};
use crate::{
    schedule::Request,
    volumes::{
        groups::forecast::GroupForecast,
        mounts,
        nodes::{has_btrfs, has_image, manager_count},
        users::volume_services,
    },
};

const COMMIT_COST: &str = "A database's peak commit rate about halves";
const SPACE_COST: &str = "Each copy needs 2 GiB or more: up to twice the data, plus its snapshots";
const LOSS_COST: &str = "A failover loses the acknowledged writes that the replica lacks";
const QUORUM_COST: &str = "With automatic failover, tasks become unreachable 20s after their node \
    loses contact with a quorum of the managers";

/// Returns the lines for the plan of a deployment. `state` has the new specs of `services`.
pub fn protection_notes(
    state: &State,
    services: &[String],
    groups: &[GroupForecast],
) -> Vec<String> {
    let obstacles = failover_obstacles(state, services, groups);
    let (mut lines, mut costs) = (Vec::new(), BTreeSet::new());
    for (name, planned) in planned(state, services) {
        let record = state.volume(&name);
        let recorded = record.and_then(|volume| volume.extensions.protect.as_deref().copied());
        let Some(protect) = planned.protect else {
            lines.extend(recorded.map(|_| {
                format!("Volume {name} keeps its earlier protection, although it has no x-protect")
            }));
            continue;
        };

        let obstacle = obstacles.get(&name).map(String::as_str);
        let gaps = gaps(state, &protect, &planned, obstacle);
        if recorded == Some(protect) {
            lines.extend(gaps.iter().map(|gap| format!("Volume {name} has {gap}")));
            continue;
        }

        let mut lasting = planned
            .users
            .iter()
            .filter(|(s, _)| !s.spec.mode.is_job())
            .peekable();
        let is_changed = lasting.peek().is_none()
            || lasting.any(|(service, _)| record.is_none_or(|v| changes_request(service, v)));
        match recorded.and_then(|old| weaker_option(state, protect, old)) {
            None => lines.push(format!("Protect volume {name}")),
            Some(option) if is_changed => lines.extend([
                format!("Weaken the option \"{option}\" of volume {name}"),
                "  only if an administrator deploys this, and no service requests more".to_owned(),
            ]),
            Some(option) => {
                lines.push(format!("Volume {name} keeps its stronger \"{option}\" until an administrator changes x-protect"));
                continue;
            }
        }
        let details = effects(state, &name, &protect, &planned, obstacle).into_iter();
        lines.extend(details.chain(gaps).map(|line| format!("  {line}")));
        costs.extend(protect.is_image().then_some(COMMIT_COST));
        costs.extend(protect.is_image().then_some(SPACE_COST));
        costs.extend((protect.copies > 1).then_some(LOSS_COST));
        costs.extend((protect.failover == Failover::Auto).then_some(QUORUM_COST));
    }

    if !costs.is_empty() {
        lines.push("Costs of protection:".to_owned());
        lines.extend(costs.iter().map(|cost| format!("  {cost}")));
    }
    lines
}

/// Returns the number of copies that the cluster's nodes can hold.
fn possible_copies(state: &State, protect: &Protect, planned: &Planned<'_>) -> usize {
    // As in the choice of replicas, a job that is bound to the home does not count.
    let lasting = planned.users.iter().filter(|(s, _)| !s.spec.mode.is_job());
    let requests: Vec<Request> = lasting.map(|(_, task)| Request::of(task)).collect();
    let nodes = state.nodes().filter(|node| {
        node.spec.availability != Availability::Drain
            && has_btrfs(node)
            && requests.iter().all(|request| request.suits(node))
    });
    nodes.take(protect.copies.into()).count().max(1)
}

/// Describes the parts of the protection that will apply.
fn effects(
    state: &State,
    name: &str,
    protect: &Protect,
    planned: &Planned<'_>,
    obstacle: Option<&str>,
) -> Vec<String> {
    let has_image = has_image(state, name);
    let exists = state.volume_copies(name).next().is_some();
    let storage = match (protect.is_image(), has_image) {
        (true, false) if exists => "snapshots, after its data is copied to btrfs with one restart",
        (true, _) => "snapshots",
        (false, true) => "no replicas; its data stays in its btrfs image",
        (false, false) => "no snapshots or replicas; each backup pauses its tasks",
    };
    let mut lines = vec![storage.to_owned()];

    let copies = possible_copies(state, protect, planned);
    if copies > 1 {
        let (every, max_loss) = (protect.every.as_secs(), protect.max_loss.as_secs());
        lines.push(format!("copies on {copies} nodes, updated every {every}s"));
        if protect.failover == Failover::Manual || obstacle.is_some() {
            lines.push(format!("manual failover: shoal volume failover {name}"));
        } else {
            lines.push(format!(
                "automatic failover to a replica that is at most {max_loss}s behind"
            ));
        }
    }

    let has_backups = state.has_backups() && protect.backup != BackupTimes::Off;
    lines.push(survival(state, copies, has_backups).to_owned());

    let keep = retention(state, protect.keep);
    match protect.backup {
        BackupTimes::Off => lines.push("no backups, as requested".to_owned()),
        _ if !state.has_backups() => {}
        BackupTimes::Hourly => lines.push(format!("hourly backups, keeping {keep}")),
        BackupTimes::Daily => lines.push(format!("daily backups, keeping {keep}")),
        BackupTimes::At(_) => lines.push(format!("scheduled backups, keeping {keep}")),
    }

    let sharing = planned.users.iter().filter(|(service, task)| {
        let spec = &service.spec;
        (!mounts::is_single(spec.mode) || spec.extensions.autoscale.is_some())
            && mounts::shared_names(task).any(|shared| shared == name)
    });
    let sharing: BTreeSet<&String> = sharing.map(|(service, _)| &service.spec.name).collect();
    for service in sharing {
        lines.push(format!("all tasks of {service} run on one node"));
    }
    lines
}

/// Describes what the loss of one server costs. A failover needs a quorum of the managers.
fn survival(state: &State, copies: usize, has_backups: bool) -> &'static str {
    match (copies, manager_count(state)) {
        (..=1, _) if has_backups => {
            "if its server is lost, so are the writes since the last backup"
        }
        (..=1, _) => "if its server is lost, so is its data",
        (_, ..=1) if state.has_backups() => {
            "survives the loss of a worker; without the only manager there is no failover, and \
             shoal recover continues on the surviving copy"
        }
        (_, ..=1) => {
            "survives the loss of a worker, but not of the only manager: shoal recover needs a \
             backup target to continue on the surviving copy"
        }
        (_, 2) => {
            "survives the loss of one server; if that is one of the two managers, the other first \
             needs shoal swarm init --force-new-cluster"
        }
        _ => "survives the loss of any one server",
    }
}

/// Describes the parts of the protection that the cluster cannot provide yet.
fn gaps(
    state: &State,
    protect: &Protect,
    planned: &Planned<'_>,
    obstacle: Option<&str>,
) -> Vec<String> {
    let mut lines = Vec::new();
    let (copies, wanted) = (possible_copies(state, protect, planned), protect.copies);
    if copies < usize::from(wanted) {
        lines.push(format!(
            "only {copies} of {wanted} copies: no other node has btrfs-progs and suits its services"
        ));
    }
    lines.extend(obstacle.map(|reason| format!("no automatic failover: {reason}")));
    if protect.backup != BackupTimes::Off && !state.has_backups() {
        lines.push("no backups: the cluster needs a target (shoal backup init)".to_owned());
    }
    lines
}

/// Returns the volumes of `services` that have data, and support snapshots.
pub fn snapshot_volumes(state: &State, services: &[String]) -> Vec<String> {
    // A renamed service is not among the recorded users of its volume yet.
    let planned = planned(state, services);
    let images = state
        .volumes()
        .filter(|volume| volume.body.must_exist() && has_image(state, &volume.name));
    let used = images.filter(|volume| {
        let users = volume_services(state, volume);
        planned.contains_key(&volume.name) || users.iter().any(|user| services.contains(user))
    });
    used.map(|volume| volume.name.clone()).collect()
}

/// Returns the volumes that a running task uses without the protection that it requests, each with
/// the reason.
pub(crate) fn unprotected(state: &State, task: &Task) -> Vec<(String, &'static str)> {
    let check = |(name, protect): (String, Protect)| {
        let reason = match state.volume(&name).and_then(|volume| volume.body.home) {
            None => "it has no home",
            home if home != task.node => "a task uses a copy outside its home",
            _ if protect.is_image() && !has_image(state, &name) => "it is still a directory",
            _ => return None,
        };
        Some((name, reason))
    };
    let requests = mounts::protected(task).into_iter();
    requests.filter_map(check).collect()
}

#[cfg(test)]
mod tests {
    use shoal_raft_store::Change;
    use shoal_types::{RaftId, Timestamp, object::ManagerStatus};

    use super::*;
    use crate::{draft::Draft, testing};

    #[test]
    fn the_survivable_loss_depends_on_the_managers() {
        let mut draft = Draft::new(State::default(), Timestamp::EPOCH);
        for change in testing::cluster_changes() {
            draft.push(change).unwrap();
        }

        for (number, expected) in [
            (1, "not of the only manager"),
            (2, "--force-new-cluster"),
            (3, "any one server"),
        ] {
            let mut node = testing::node(number);
            node.manager = Some(ManagerStatus {
                raft: RaftId(number.into()),
                addr: String::new(),
            });
            draft.push(Change::CreateNode(Box::new(node))).unwrap();

            assert!(
                survival(&draft.state, 2, false).contains(expected),
                "{number}"
            );
            assert!(survival(&draft.state, 1, false).ends_with("so is its data"));
        }
    }
}
