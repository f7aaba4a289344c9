//! The problems of protected volumes: their images, replicas, failovers and restores.

use std::time::Duration;

use shoal_raft_store::State;
use shoal_types::{
    NodeId, TaskState,
    object::{ReplicaState, Replication, Volume, VolumeCopy},
    spec::{Availability, Failover, Protect},
};

use super::{
    findings::{Findings, node_name, quoted},
    problem::ProblemKind,
    time::rounded,
    volumes::LIST_VOLUMES,
};
use crate::{
    schedule::takes_new_tasks,
    volumes::{self, nodes::is_lost, volume_services},
};

/// Covers an election, a restart of a daemon, and the choice of a new replica.
const SETTLING: Duration = Duration::from_secs(30);
/// How long a failed restore is listed.
const FAILURE_PERIOD: Duration = Duration::from_hours(1);
/// How long a failover is listed if its former home has been removed.
const FAILOVER_PERIOD: Duration = Duration::from_hours(24);

pub(super) fn check(findings: &mut Findings<'_>) {
    let state = findings.state;
    check_requests(findings);

    let none = Replication::default();
    for volume in state.volumes() {
        let replication = volume.extensions.replication.as_deref().unwrap_or(&none);
        check_restore(findings, volume);
        check_image(findings, volume, replication);
        check_home(findings, volume);
        check_replaced_images(findings, volume);
        check_promotion(findings, volume);
        check_failed_over(findings, volume, replication);

        // A lost home is reported as `volume_waiting`.
        if let Some(protect) = volume.extensions.protect.as_deref()
            && protect.copies > 1
            && volume.body.home.is_some_and(|home| !is_lost(state, home))
            && volume.body.has_data
            && volume.extensions.operation.is_none()
            && !volume_services(state, volume).is_empty()
        {
            check_lag(findings, volume, protect, replication);
            check_copies(findings, volume, protect, replication);
            check_lease(findings, volume, protect, replication);
        }
    }
}

fn name_of(state: &State, id: NodeId) -> String {
    let node = state.node(&id);
    node.map_or_else(|| "a removed node".to_owned(), |n| node_name(state, n))
}

/// Adds a condition that is normal for a moment.
fn add_lasting(findings: &mut Findings<'_>, kind: ProblemKind, name: &str, message: &str) {
    let finding = findings.add_volume(kind, name, message, LIST_VOLUMES.to_owned());
    finding.delay(SETTLING);
}

/// Finds running tasks whose volumes lack the protection that their labels request.
fn check_requests(findings: &mut Findings<'_>) {
    let state = findings.state;
    for service in state.services() {
        // An older release stores the labels without marking the spec.
        if !volumes::requests_protection(&service.spec.task) {
            continue;
        }

        let running = state
            .tasks_of(service.id)
            .filter(|task| task.status.state == TaskState::Running && task.desired.wants_run());
        for (name, reason) in running.flat_map(|task| volumes::unprotected(state, task)) {
            let message = format!(
                "is not protected as {} requests: {reason}",
                service.spec.name
            );
            let command = LIST_VOLUMES.to_owned();
            findings
                .add(ProblemKind::VolumeUnprotected, &name, &message, command)
                .affects(service)
                .delay(SETTLING);
        }
    }
}

fn check_restore(findings: &mut Findings<'_>, volume: &Volume) {
    let (name, extensions) = (&volume.name, &volume.extensions);
    if extensions.operation.is_some() {
        return;
    }

    if extensions.awaits_restore {
        let word = quoted(name);
        let message = format!(
            "has not been restored, so its tasks wait. To restore it: shoal volume restore {word} \
             --from latest. Without a backup, \"shoal volume release {word}\" starts with an empty volume"
        );
        let command = format!("shoal backup ls {word}");
        findings.add_volume(ProblemKind::VolumeWaiting, name, &message, command);
    }

    if let Some(outcome) = extensions.outcome.as_deref()
        && let Some(error) = &outcome.error
        && (outcome.is_conversion || error != crate::volumes::CANCELLED)
        && (outcome.is_conversion || findings.is_before(outcome.at.after(FAILURE_PERIOD)))
    {
        let (kind, action) = if outcome.is_conversion {
            (ProblemKind::VolumeUnprotected, "converted to btrfs")
        } else {
            (ProblemKind::RestoreFailed, "restored")
        };
        let message = format!("could not be {action}: {error}");
        findings
            .add_volume(kind, name, &message, LIST_VOLUMES.to_owned())
            .since(outcome.at);
    }
}

fn check_image(findings: &mut Findings<'_>, volume: &Volume, replication: &Replication) {
    let (state, name) = (findings.state, &volume.name);
    let Some(home) = volume.body.home else { return };
    let usage = findings.usage.volume(name).cloned().unwrap_or_default();

    if let Some(damage) = usage.damage.as_ref().or(replication.damage.as_ref()) {
        let advice = failover_advice(findings, volume).unwrap_or_else(|| {
            let word = quoted(name);
            format!("To return to its last backup: shoal volume restore {word} --from latest")
        });
        let home = name_of(state, home);
        let message = format!("has an unusable image on {home}. {advice}. The error: {damage}");
        let command = LIST_VOLUMES.to_owned();
        findings.add_volume(ProblemKind::VolumeDamaged, name, &message, command);
    }

    if let Some(error) = &usage.growth_error {
        let message = format!(
            "uses {} of {} MiB, and writes fail when it is full. Free disk space on {}, or remove \
             snapshots. Its image cannot grow: {error}",
            usage.used_bytes >> 20,
            usage.image_bytes >> 20,
            name_of(state, home)
        );
        let command = format!("shoal volume snapshot ls {}", quoted(name));
        findings.add_volume(ProblemKind::VolumeSpaceLow, name, &message, command);
    }
}

/// A home that cannot write still renews its lease, and may be unable to stop its tasks.
fn check_home(findings: &mut Findings<'_>, volume: &Volume) {
    let (state, usage) = (findings.state, findings.usage);
    if let Some(home) = volume.body.home.and_then(|home| state.node(&home))
        && !is_lost(state, home.id)
        && usage
            .faults(home)
            .iter()
            .any(|fault| fault.kind.prevents_writes())
        && let Some(advice) = failover_advice(findings, volume)
    {
        let message = format!(
            "is on {}, which cannot write. It does not fail over while that node is up. Repair \
             the node, or turn it off: {advice}",
            node_name(state, home)
        );
        let command = LIST_VOLUMES.to_owned();
        findings.add_volume(ProblemKind::VolumeDamaged, &volume.name, &message, command);
    }
}

/// Lists a damaged image that a node has set aside, because it still takes up space.
fn check_replaced_images(findings: &mut Findings<'_>, volume: &Volume) {
    let (state, word) = (findings.state, quoted(&volume.name));
    for node in state.nodes() {
        let copy = node.description.extensions.replicas.get(&volume.name);
        if let Some(snapshot) = copy.and_then(|copy| copy.damaged.as_ref()) {
            let message = format!(
                "had an unusable copy on {}, which was set aside. Check that node's disk. \
                 To delete the copy, with any snapshots and abandoned writes in it: \
                 shoal volume snapshot rm {word} {}",
                node_name(state, node),
                quoted(snapshot)
            );
            let command = format!("shoal volume snapshot ls {word}");
            findings.add_volume(ProblemKind::VolumeDamaged, &volume.name, &message, command);
        }
    }
}

/// Names the command that promotes a replica and the writes that it loses, if there is a replica.
pub(super) fn failover_advice(findings: &Findings<'_>, volume: &Volume) -> Option<String> {
    let state = findings.state;
    let replicas = &volume.extensions.replication.as_ref()?.replicas;
    let (node, lag) = replicas
        .iter()
        .filter(|(node, role)| {
            **role <= ReplicaState::Behind && state.node(node).is_some_and(|n| takes_new_tasks(n))
        })
        .map(|(node, _)| (*node, findings.usage.replica(&volume.name, *node)))
        .map(|(node, progress)| (node, progress.and_then(|progress| progress.lag)))
        .min_by_key(|(_, lag)| lag.unwrap_or(Duration::MAX))?;

    let loss = match lag {
        Some(lag) => format!("of the last {}", rounded(lag)),
        None => "since its last update".to_owned(),
    };
    let is_home_up = volume.body.home.is_some_and(|home| !is_lost(state, home));
    let force = if is_home_up { " --force" } else { "" };
    let record = volume.extensions.replication.as_ref()?;
    let has_eligible = replicas
        .values()
        .any(|role| *role == ReplicaState::Eligible);
    let note = match (record.lease, record.is_armed, has_eligible) {
        (Some(_), false, _) => ". Automatic failover is suspended",
        (Some(_), true, false) => {
            ". No replica is known to be within max-loss, so none is promoted automatically"
        }
        _ => "",
    };
    Some(format!(
        "\"shoal volume failover{force} {}\" continues with the replica on {}, and loses any writes {loss}{note}",
        quoted(&volume.name),
        name_of(state, node)
    ))
}

fn check_promotion(findings: &mut Findings<'_>, volume: &Volume) {
    if let (Some(home), Some(_)) = (volume.body.home, volume.pending_promotion()) {
        let progress = findings.usage.replica(&volume.name, home);
        let error = progress.and_then(|progress| progress.error.as_deref());
        let message = format!(
            "has not been promoted on {}, so its tasks wait: {}",
            name_of(findings.state, home),
            error.unwrap_or("the node has not answered")
        );
        add_lasting(findings, ProblemKind::VolumeWaiting, &volume.name, &message);
    }
}

/// Lists a failover until the user has dealt with the writes that it abandoned.
fn check_failed_over(findings: &mut Findings<'_>, volume: &Volume, replication: &Replication) {
    if volume.extensions.protect.is_none() {
        return;
    }
    let (state, name, word) = (findings.state, &volume.name, quoted(&volume.name));
    let saved = state.nodes().find_map(|node| {
        let copy = node.description.extensions.replicas.get(name)?;
        copy.diverged.last()
    });

    let fate = match (saved, replication.last_failover) {
        (Some(snapshot), _) => format!(
            "To open the abandoned data: shoal volume restore {word} --from {0} --as NAME. \
             To delete it: shoal volume snapshot rm {word} {0}",
            quoted(snapshot)
        ),
        (None, Some(last)) if state.node(&last.from).is_none() => {
            // The plan of a retirement has named the loss, and the user has accepted it.
            let is_accepted = crate::retirement::record::find(state, last.from)
                .is_some_and(|own| own.is_released);
            if is_accepted || !findings.is_before(last.at.after(FAILOVER_PERIOD)) {
                return;
            }
            "Later writes are lost".to_owned()
        }
        _ if replication
            .replicas
            .values()
            .any(|r| *r == ReplicaState::Diverged) =>
        {
            "The former home saves later writes as a snapshot when it returns".to_owned()
        }
        _ => return,
    };

    let message = match replication.last_failover {
        Some(last) => format!(
            "has failed over from {} to {}, with data that was {} old. {fate}",
            name_of(state, last.from),
            name_of(state, last.to),
            rounded(last.at.since(last.data_at))
        ),
        None => format!("has continued without the writes of a former home. {fate}"),
    };
    let command = format!("shoal volume snapshot ls {word}");
    let finding = findings.add_volume(ProblemKind::VolumeFailedOver, name, &message, command);
    if let Some(last) = replication.last_failover {
        finding.since(last.at);
    }
}

/// Returns whether replication accounts for a copy from before the volume's last failover.
pub(super) fn is_former_copy(volume: &Volume, node: NodeId, copy: VolumeCopy) -> bool {
    volume
        .extensions
        .replication
        .as_ref()
        .is_some_and(|record| {
            let is_diverged = record.replicas.get(&node) == Some(&ReplicaState::Diverged);
            copy.epoch >= record.origin && (is_diverged || copy.was_sent)
        })
}

fn check_lag(
    findings: &mut Findings<'_>,
    volume: &Volume,
    protect: &Protect,
    replication: &Replication,
) {
    let (state, usage) = (findings.state, findings.usage);
    let roles = replication.replicas.values();
    let current = roles
        .filter(|role| **role == ReplicaState::Eligible)
        .count();
    let is_complete = current + 1 >= usize::from(protect.copies);

    for (node, role) in &replication.replicas {
        let progress = usage.replica(&volume.name, *node);
        let error = progress.and_then(|progress| progress.error.as_ref());
        let (symptom, delay) = match (role, progress.and_then(|progress| progress.lag)) {
            (ReplicaState::Retired, _) => continue,
            // Another replica may have taken the place of the former home.
            (ReplicaState::Diverged, _) if error.is_none() && is_complete => continue,
            (ReplicaState::Diverged, _) => ("has not caught up".to_owned(), SETTLING),
            (ReplicaState::Damaged, _) => ("is damaged".to_owned(), Duration::ZERO),
            (ReplicaState::Seeding, _) => ("has no complete copy yet".to_owned(), SETTLING),
            (_, None) => ("has not been updated recently".to_owned(), SETTLING),
            (_, Some(lag)) if lag > protect.max_loss => {
                (format!("is {} behind", rounded(lag)), Duration::ZERO)
            }
            (_, Some(_)) if error.is_some() => ("has an error".to_owned(), SETTLING),
            (_, Some(_)) => continue,
        };

        let cause = match error {
            _ if is_lost(state, *node) => ": that node is down".to_owned(),
            Some(error) => format!(": {error}"),
            None => String::new(),
        };
        let message = format!("its replica on {} {symptom}{cause}", name_of(state, *node));
        let command = LIST_VOLUMES.to_owned();
        findings
            .add_volume(ProblemKind::ReplicaLagging, &volume.name, &message, command)
            .delay(delay);
    }
}

/// A cluster with too few nodes has no problem, because the plan has announced that.
fn check_copies(
    findings: &mut Findings<'_>,
    volume: &Volume,
    protect: &Protect,
    replication: &Replication,
) {
    let nodes = findings.state.nodes();
    let nodes = nodes.filter(|node| node.spec.availability != Availability::Drain);
    let wanted = nodes.take(protect.copies.into()).count();
    let roles = replication.replicas.values();
    let copies = 1 + roles.filter(|role| **role != ReplicaState::Retired).count();

    if copies < wanted {
        let message = format!(
            "has {copies} of {} copies. A replica needs an active node that has btrfs-progs and \
             satisfies the constraints of the volume's services. Provide one, or lower copies in x-protect",
            protect.copies
        );
        add_lasting(
            findings,
            ProblemKind::VolumeUnprotected,
            &volume.name,
            &message,
        );
    }
}

fn check_lease(
    findings: &mut Findings<'_>,
    volume: &Volume,
    protect: &Protect,
    replication: &Replication,
) {
    if protect.failover != Failover::Auto {
        return;
    }

    let mut roles = replication.replicas.values();
    let has_candidate = roles.any(|role| *role == ReplicaState::Eligible);
    if replication.is_armed && volumes::replicas::has_successor(findings.state, volume) {
        return;
    }

    let reason = match crate::failover_obstacle(findings.state, volume) {
        Some(reason) => reason,
        None if !has_candidate => "no replica is within max-loss".to_owned(),
        None if replication.is_armed => {
            "no replica's node is ready, active and within the tasks' constraints".to_owned()
        }
        None => "its home has not confirmed the lease".to_owned(),
    };
    let message = format!("would not fail over automatically: {reason}");
    add_lasting(
        findings,
        ProblemKind::FailoverUnavailable,
        &volume.name,
        &message,
    );
}
