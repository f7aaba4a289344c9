//! Tests of the decisions about backups.

mod projects;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    ClusterId, Id, Timestamp, Version,
    object::{
        BackupRun, BackupSettings, BackupState, CLUSTER_BACKUP, OperationPhase, OperationSource,
        Replication, Sensitive, Volume, VolumeOperation, VolumeState,
    },
    spec::{BackupTimes, Protect},
    wire::backup::{Backup, Failure, FailureKind, Target},
};

use super::{
    BackupHealth, backup_statuses,
    plan::{View, Work, next_jobs},
    records, retention, setup, subject, volume_repository,
};
use crate::testing::{cluster_changes, node, node_id};

/// Monday, 2024-01-01, at 00:00 UTC.
const START: Timestamp = Timestamp(1_704_067_200_000_000_000);
const EPOCH: u64 = 100;
const DAY: u64 = 24 * 60;

/// A cluster with the volume `data`, whose jobs complete at once.
struct World {
    state: State,
    now: Timestamp,
}

impl World {
    fn new(protect: Option<Protect>, keep: &str) -> Self {
        let body = VolumeState {
            has_data: true,
            ..VolumeState::new(Some(node_id(1)), EPOCH, BTreeMap::new(), START)
        };
        let mut volume = Volume::new(Id::from_random([2; 17]), "data", body);
        volume.extensions.protect = protect.map(Box::new);
        let settings = BackupSettings {
            target: Target::default(),
            key: Sensitive("0".repeat(64)),
            keep: keep.parse().unwrap(),
            is_enabled: true,
        };

        let mut world = Self {
            state: State::default(),
            now: START,
        };
        world.apply(cluster_changes());
        world.apply(vec![
            Change::CreateNode(Box::new(node(1))),
            Change::create_named(volume),
        ]);
        world.apply(setup::configure(&world.state, &settings));
        world
    }

    fn apply(&mut self, changes: Vec<Change>) {
        let command = Command {
            at: self.now,
            changes,
        };
        let version = Version(self.state.version().0 + 1);
        self.state.apply(version, &command).unwrap();
    }

    fn edit(&mut self, edit: impl FnOnce(&mut BackupState)) {
        let change = records::edited(&self.state, "data", edit);
        self.apply(change.into_iter().collect());
    }

    fn edit_volume(&mut self, edit: impl FnOnce(&mut Volume)) {
        let mut volume = Volume::clone(self.state.volume("data").unwrap());
        edit(&mut volume);
        self.apply(vec![Change::update_named(
            volume.meta.version,
            volume.into(),
        )]);
    }

    fn next_work(&self) -> Option<Work> {
        let jobs = next_jobs(&View {
            state: &self.state,
            now: self.now,
            unsaved_since: None,
            running: &[],
        });
        jobs.iter()
            .find(|job| job.names == ["data"])
            .map(|job| job.work)
    }

    /// Lets `minutes` pass, in which `failing` fails. Counts backups, removals, checks and prunes.
    fn pass(&mut self, minutes: u64, failing: Option<(Work, FailureKind)>) -> [usize; 4] {
        let mut done = Vec::new();
        for _ in 0..minutes {
            self.now = self.now.after(Duration::from_mins(1));
            while let Some(work) = self.next_work() {
                let failure = failing.filter(|(failing, _)| *failing == work);
                self.perform(work, failure.map(|(_, kind)| Failure::new(kind, "failed")));
                done.push(work);
                assert!(done.len() < 10_000, "{work:?} is repeated without a delay");
            }
        }

        let counted = [Work::Resume, Work::Forget, Work::Check, Work::Prune];
        counted.map(|work| done.iter().filter(|done| **done == work).count())
    }

    fn perform(&mut self, work: Work, failure: Option<Failure>) {
        let now = self.now;
        self.edit(|record| match work {
            Work::Backup => {
                record.run = Some(BackupRun {
                    id: "run".to_owned(),
                    node: node_id(1),
                    revision: EPOCH,
                    started_at: now,
                });
            }
            Work::Resume => {
                records::end_run(
                    record,
                    &failure.map_or_else(|| Ok(("last".to_owned(), 1)), Err),
                    now,
                );
            }
            Work::Check => {
                let part = records::next_check(record);
                records::end_check(record, part, failure.as_ref(), now);
            }
            Work::Forget | Work::Prune => {
                records::end_retention(record, work == Work::Prune, failure.as_ref(), now);
            }
        });
    }

    fn status(&self) -> super::BackupStatus {
        backup_statuses(&self.state, self.now).remove(0)
    }

    fn backup(&self, id: &str, hour: u64) -> Backup {
        Backup {
            id: id.to_owned(),
            time: START.after(Duration::from_hours(hour)),
            cluster: self.state.cluster().unwrap().id,
            epoch: EPOCH,
            run: String::new(),
            files: 1,
            bytes: 1,
        }
    }

    fn expired(&self, backups: &[Backup], hour: u64) -> Option<Vec<String>> {
        let subject = subject::named(&self.state, "data").unwrap();
        let now = self.backup("", hour);
        retention::expired(&subject, now.cluster, backups, &BTreeSet::new(), now.time)
    }
}

#[test]
fn each_policy_runs_its_jobs_on_schedule() {
    let with = |backup| {
        Some(Protect {
            backup,
            ..Protect::default()
        })
    };
    for (protect, keep, expected) in [
        (None, "7 daily", [7, 7, 7, 1]),
        (with(BackupTimes::Hourly), "7 daily", [168, 168, 7, 1]),
        (with(BackupTimes::Hourly), "all", [168, 0, 7, 0]),
        (
            with(BackupTimes::At("0 */6 * * *".parse().unwrap())),
            "7 daily",
            [28, 28, 7, 1],
        ),
        (with(BackupTimes::Off), "7 daily", [0; 4]),
    ] {
        let mut world = World::new(protect, keep);
        assert_eq!(world.pass(1, None)[0], expected[0].min(1), "{protect:?}");
        assert_eq!(world.pass(7 * DAY, None), expected, "{protect:?}");
    }
}

#[test]
fn default_protection_does_not_shorten_the_retention() {
    let world = World::new(Some(Protect::default()), "90 daily");
    let keep = super::subject::named(&world.state, "data").unwrap().keep;
    assert_eq!((keep.hourly, keep.daily), (24, 90));
}

#[test]
fn the_failures_before_a_new_home_do_not_make_its_first_backup_late() {
    let mut world = World::new(None, "7 daily");
    world.pass(16, Some((Work::Resume, FailureKind::Unreachable)));
    world.now = world.now.after(Duration::from_secs(1));

    let now = world.now;
    world.edit_volume(|volume| volume.body.since = now);
    assert_eq!(world.status().health, BackupHealth::Pending);
}

#[test]
fn failed_backups_are_retried_and_remove_nothing() {
    let mut world = World::new(None, "7 daily");
    let failing = Some((Work::Resume, FailureKind::Unreachable));
    assert_eq!(world.status().health, BackupHealth::Pending);

    assert_eq!(world.pass(16, failing), [5, 0, 0, 0]);
    assert_eq!(world.status().health, BackupHealth::Missing);
    assert_eq!(world.pass(16, None), [1, 1, 0, 0]);
    assert_eq!(world.status().health, BackupHealth::Current);

    assert_eq!(world.pass(8 * DAY, failing)[1..], [0, 8, 0]);
    assert_eq!(world.status().health, BackupHealth::Overdue);
}

#[test]
fn a_backup_that_never_ends_becomes_overdue() {
    let mut world = World::new(Some(Protect::default()), "7 daily");
    world.pass(1, None);
    world.perform(Work::Backup, None);

    world.now = world.now.after(Duration::from_hours(4));
    assert_eq!(world.status().health, BackupHealth::Overdue);
}

#[test]
fn a_clock_that_was_ahead_delays_no_backup() {
    let mut world = World::new(None, "7 daily");
    world.now = START.after(Duration::from_hours(10_000));
    world.pass(1, None);

    world.now = START;
    assert_eq!(world.pass(10, None)[0], 1);
}

#[test]
fn damage_stops_retention_until_a_check_passes() {
    let mut world = World::new(None, "7 daily");
    let failing = Some((Work::Check, FailureKind::Damaged));
    world.pass(DAY, failing);

    assert_eq!(world.pass(8 * DAY, failing), [8, 0, 8, 0]);
    assert!(world.status().damage.is_some());
    assert_eq!(world.pass(DAY, None), [1, 1, 1, 1]);
    assert_eq!(world.status().damage, None);
}

#[test]
fn only_lasting_prune_failures_are_reported() {
    let mut world = World::new(Some(Protect::default()), "7 daily");
    let failing = Some((Work::Prune, FailureKind::Locked));

    world.pass(7 * DAY + 35, failing);
    assert_eq!(world.status().maintenance_error, None);
    world.pass(120, failing);
    assert!(world.status().maintenance_error.is_some());
    world.pass(60, None);
    assert_eq!(world.status().maintenance_error, None);
}

#[test]
fn retention_keeps_the_newest_backup_of_each_period() {
    let mut world = World::new(None, "2 hourly, 2 daily, 2 weekly, 3 monthly");
    world.pass(1, None);

    // The last hour is on Wednesday, 2024-03-06, at 05:00.
    let mut backups = vec![world.backup("last", 0)];
    for hour in 1..=1565 {
        backups.push(world.backup(&hour.to_string(), hour));
        let expired = world.expired(&backups, hour).unwrap();
        backups.retain(|backup| !expired.contains(&backup.id));
    }

    let kept: Vec<&str> = backups.iter().map(|backup| backup.id.as_str()).collect();
    assert_eq!(kept[..5], ["last", "743", "1439", "1511", "1518"]);
    assert_eq!(kept.len(), 4 + 48);
}

#[test]
fn retention_spares_verified_requested_and_foreign_backups() {
    let mut world = World::new(None, "1 hourly");
    world.pass(1, None);
    let verified = world.backup("verified", 1);
    world.edit(|record| record.verified = Some(verified.clone()));

    let backups = [
        Backup {
            epoch: EPOCH + 1,
            ..world.backup("last", 9)
        },
        verified,
        world.backup("plain", 2),
        Backup {
            run: "0-requested".to_owned(),
            ..world.backup("requested", 3)
        },
        world.backup("before a restore", 4),
        Backup {
            cluster: ClusterId::from_random([9; 17]),
            ..world.backup("other cluster", 5)
        },
        Backup {
            epoch: EPOCH - 1,
            ..world.backup("removed volume", 6)
        },
        world.backup("future", 9000),
    ];
    assert_eq!(world.expired(&backups, 49), Some(Vec::new()));
    assert_eq!(world.expired(&backups, 60).unwrap(), ["plain"]);
    assert_eq!(
        world.expired(&backups, 200).unwrap(),
        ["before a restore", "requested", "plain"]
    );
    assert_eq!(world.expired(&backups[1..], 200), None);
}

#[test]
fn a_volume_password_is_the_hmac_of_its_path() {
    let world = World::new(None, "all");
    let password = |name| volume_repository(&world.state, name).unwrap().password.0;

    assert_eq!(
        password("data"),
        "36d8ce62ff85d407b198e68f9b74387528b7843ddcfe084453b54ed8da0f3eab"
    );
    assert_ne!(password(CLUSTER_BACKUP), "0".repeat(64));
}

#[test]
fn a_stuck_operation_delays_a_requested_backup_only_briefly() {
    let mut world = World::new(None, "7 daily");
    world.edit_volume(|volume| {
        volume.body.last_epoch = EPOCH + 1;
        volume.extensions.operation = Some(Box::new(VolumeOperation {
            epoch: EPOCH + 1,
            previous_epoch: EPOCH,
            node: node_id(1),
            source: OperationSource::Conversion,
            data_at: None,
            is_image: true,
            phase: OperationPhase::Stopping,
            overridden: None,
        }));
    });
    world.edit(|record| record.is_requested = true);
    assert_eq!(world.next_work(), None);

    world.now = START.after(Duration::from_mins(1));
    assert_eq!(world.next_work(), Some(Work::Backup));

    world.edit(|record| record.is_requested = false);
    assert_eq!(world.next_work(), None);
}

#[test]
fn backups_outlast_a_failover_but_not_a_new_claim() {
    for (recorded_epoch, health, expired) in [
        (
            EPOCH + 1,
            BackupHealth::Current,
            Some(vec!["old".to_owned()]),
        ),
        (EPOCH, BackupHealth::Pending, None),
    ] {
        let mut world = World::new(None, "1 daily");
        world.pass(DAY, None);
        let body = VolumeState::new(Some(node_id(1)), EPOCH + 1, BTreeMap::new(), world.now);
        world.edit_volume(|volume| {
            volume.body = VolumeState {
                has_data: true,
                ..body
            };
            volume.extensions.replication = Some(Box::new(Replication {
                epoch: recorded_epoch,
                origin: EPOCH,
                ..Replication::default()
            }));
        });

        assert_eq!(world.status().health, health);
        let backups = [world.backup("old", 1), world.backup("last", 2)];
        assert_eq!(world.expired(&backups, 72), expired);
    }
}

#[test]
fn a_new_home_retries_a_failed_backup_once() {
    let mut world = World::new(None, "7 daily");
    let failing = Some((Work::Resume, FailureKind::Unreachable));
    world.pass(70, failing);

    let now = world.now;
    world.edit_volume(|volume| volume.body.since = now);
    assert_eq!(world.pass(10, failing)[0], 1);
}

#[test]
fn requested_backups_and_incomplete_points_displace_no_scheduled_backup() {
    let mut world = World::new(None, "2 daily");
    world.pass(1, None);

    for run in ["0-requested", "0.shop.project-incomplete"] {
        let other = |id, hour| Backup {
            run: run.to_owned(),
            ..world.backup(id, hour)
        };
        let backups = [
            world.backup("night", 3),
            other("noon", 12),
            other("next day", 36),
            world.backup("last", 51),
        ];
        assert_eq!(world.expired(&backups, 500).unwrap(), ["noon"]);
    }
}

#[test]
fn a_frequent_schedule_leaves_room_in_the_list() {
    let mut world = World::new(None, "7 daily");
    world.pass(1, None);

    let every_20s = (0..8640).map(|n| Backup {
        time: START.after(Duration::from_secs(20 * n)),
        ..world.backup(&n.to_string(), 0)
    });
    let backups: Vec<_> = every_20s.chain([world.backup("last", 48)]).collect();
    let kept = backups.len() - world.expired(&backups, 48).unwrap().len();
    assert!((1200..1300).contains(&kept), "{kept}");
}
