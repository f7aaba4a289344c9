//! The problems of backups, and of the programs that storage needs.

use shoal_types::object::{CLUSTER_BACKUP, NodeState};

use super::{
    findings::{Findings, node_name, quoted},
    problem::{Problem, ProblemKind},
    time::rounded,
};
use crate::{BackupHealth, BackupStatus, backup_statuses, volumes_without_backups};

pub(super) fn check(findings: &mut Findings<'_>) {
    check_choice(findings);
    check_rival(findings);
    check_programs(findings);
    if findings.state.is_importing() {
        let message = "has not been recovered completely, so no task or backup starts";
        let command = "shoal recover RECOVERY_FILE USER@HOST".to_owned();
        findings.add_volume(ProblemKind::BackupMissing, CLUSTER_BACKUP, message, command);
    }
    for status in backup_statuses(findings.state, findings.now) {
        check_repository(findings, &status);
    }
}

fn check_choice(findings: &mut Findings<'_>) {
    let volumes = match volumes_without_backups(findings.state) {
        0 => return,
        1 => "1 volume".to_owned(),
        count => format!("{count} volumes"),
    };
    let message = format!(
        "has {volumes} and no backups. Set them up, or decline them with \"shoal backup off\""
    );
    let command = "shoal backup init --help".to_owned();
    findings.add(ProblemKind::BackupsUnset, Problem::SWARM, &message, command);
}

fn check_repository(findings: &mut Findings<'_>, status: &BackupStatus) {
    let name = status.name();
    let command = |verb: &str| format!("shoal backup {verb} {}", quoted(name));

    if let Some(before) = &status.shrunk_from {
        let message = format!(
            "has shrunk from {} to {} bytes. Backup {:.12} has the earlier data. If that is intended, run: {}",
            before.bytes,
            status.size,
            before.id,
            command("run --accept-size")
        );
        findings.add_volume(ProblemKind::BackupShrunk, name, &message, command("ls"));
    }

    if let Some(damage) = &status.damage {
        let message = format!("has a damaged repository, so a restore may fail: {damage}");
        findings.add_volume(
            ProblemKind::BackupDamaged,
            name,
            &message,
            command("verify --all-data"),
        );
    }

    if let Some(pause) = findings.usage.long_pauses.get(name)
        && status.pauses
        && status.health != BackupHealth::Off
    {
        let message = format!(
            "has paused the volume's containers for {}. With x-protect, it takes a snapshot instead",
            rounded(*pause)
        );
        findings.add_volume(ProblemKind::BackupPauseLong, name, &message, command("ls"));
    }

    let age = status.last_at.map(|at| findings.now.since(at));
    let symptom = match (&status.health, age) {
        (BackupHealth::Overdue, Some(age)) => Some((
            ProblemKind::BackupOverdue,
            format!("last succeeded {} ago", rounded(age)),
        )),
        (BackupHealth::Missing | BackupHealth::Overdue, _) => {
            let record = findings.state.backup_record(name);
            let symptom = if record.is_some_and(|own| own.body.last.is_some()) {
                "has not succeeded since the data was restored or created again"
            } else {
                "has never succeeded"
            };
            Some((ProblemKind::BackupMissing, symptom.to_owned()))
        }
        _ => None,
    };
    if let Some((kind, symptom)) = symptom {
        let message = match &status.error {
            Some(error) => format!("{symptom}. The last attempt failed: {error}"),
            None => symptom,
        };
        findings.add_volume(kind, name, &message, command("run"));
    } else if let Some(error) = &status.maintenance_error {
        let message = format!("succeeds, but old backups cannot be checked or removed: {error}");
        findings.add_volume(
            ProblemKind::BackupMaintenanceFailing,
            name,
            &message,
            command("ls"),
        );
    }
}

fn check_rival(findings: &mut Findings<'_>) {
    let state = findings.state;
    if state.has_backups()
        && let Some(record) = state.backup_record(CLUSTER_BACKUP)
        && let Some(rival) = &record.extensions.rival
    {
        let is_replaced = state
            .recovery()
            .is_some_and(|own| own.predecessors.contains(&rival.cluster));
        let advice = if is_replaced {
            "This swarm has replaced it, so turn off its servers"
        } else {
            "If it has replaced this swarm, turn off this swarm's servers"
        };
        let message = format!(
            "shares its target with another swarm ({}), which wrote to it {} ago. {advice}",
            rival.cluster,
            rounded(findings.now.since(rival.time))
        );
        let command = format!("shoal backup ls {CLUSTER_BACKUP}");
        findings.add_volume(
            ProblemKind::BackupTargetShared,
            CLUSTER_BACKUP,
            &message,
            command,
        );
    }
}

/// Any node can become a home, so a missing restic is reported before a backup fails.
fn check_programs(findings: &mut Findings<'_>) {
    let state = findings.state;
    let has_backups = state.has_backups();
    for node in state.nodes() {
        let reported = &node.description.extensions;
        let lacks = |program: &str| {
            reported.missing_programs.contains(program) && node.status.state != NodeState::Down
        };
        let message = if lacks("btrfs") && reported.volumes.values().any(|copy| copy.is_image) {
            "cannot replicate its protected volumes. Install the package btrfs-progs on it"
        } else if has_backups && lacks("restic") {
            "cannot take or restore backups, because its restic is missing or too old. Run Shoal's installer or \"shoal node add\" for it again"
        } else {
            continue;
        };

        let command = "shoal volume ls --cluster".to_owned();
        let name = node_name(state, node);
        findings.add(ProblemKind::ProgramMissing, &name, message, command);
    }
}
