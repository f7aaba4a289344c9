//! The project `shop` has the volume `data` on node 1, and `media` on node 2.

use shoal_types::{
    object::{File, Kind, Lease, LeaseState, Secret, kind},
    spec::{Mount, MountKind, STACK_LABEL, ServiceMode},
};

use super::*;
use crate::{
    backups::{
        check_latest, is_retained, jobs,
        plan::Job,
        project,
        project_run::assemble,
        requests, retained_notes,
        run_id::{self, Scope},
    },
    testing::{service_id, service_spec},
};

const SHOP: &str = "_project.shop";
const WHOLE: &str = "_project.shop data media";

fn labels(stack: &str) -> BTreeMap<String, String> {
    [(STACK_LABEL.to_owned(), stack.to_owned())].into()
}

impl World {
    /// `data` has the schedule `backup`, and `media` the daily one.
    fn shop(backup: BackupTimes) -> Self {
        let protect = Protect {
            backup,
            keep: "1 daily".parse().unwrap(),
            ..Protect::default()
        };
        let mut world = Self::new(Some(protect), "1 daily");
        world.apply(vec![Change::CreateNode(Box::new(node(2)))]);
        world.claim_media();
        world.add_service(1, "shop", "data");
        world.add_service(2, "shop", "media");
        world
    }

    fn claim_media(&mut self) {
        let epoch = self.now.0.unsigned_abs() / 1_000_000;
        let body = VolumeState {
            has_data: true,
            ..VolumeState::new(Some(node_id(2)), epoch, BTreeMap::new(), self.now)
        };
        let old = self
            .state
            .volume("media")
            .map(|old| Change::remove_named(Kind::Volume, old.id.erase()));
        let new = Change::create_named(Volume::new(Id::from_random([3; 17]), "media", body));
        self.apply(old.into_iter().chain([new]).collect());
    }

    fn add_service(&mut self, number: u32, stack: &str, volume: &str) {
        let mut spec = Box::new(service_spec(
            &format!("{stack}_{volume}"),
            ServiceMode::Replicated { replicas: 1 },
        ));
        spec.labels = labels(stack);
        spec.task.container.mounts.push(Mount {
            kind: MountKind::Volume {
                name: volume.to_owned(),
                no_copy: false,
                labels: labels(stack),
                driver_options: BTreeMap::new(),
                subpath: String::new(),
            },
            target: "/data".into(),
            read_only: false,
        });
        self.apply(vec![Change::CreateService {
            id: service_id(number),
            spec,
        }]);
    }

    fn edit_record(&mut self, name: &str, edit: impl FnOnce(&mut BackupState)) {
        let change = records::edited(&self.state, name, edit);
        self.apply(change.into_iter().collect());
    }

    fn jobs(&self, running: &[Job]) -> Vec<Job> {
        next_jobs(&View {
            state: &self.state,
            now: self.now,
            unsaved_since: None,
            running,
        })
    }

    fn begin(&mut self, name: &str) {
        let subject = subject::named(&self.state, name).unwrap();
        let run = BackupRun {
            id: run_id::new(1, Scope::Project("shop"), false),
            node: subject.node(node_id(1)),
            revision: jobs::revision(&self.state, &subject),
            started_at: self.now,
        };
        self.edit_record(name, |record| record.run = Some(run));
    }

    fn save(&mut self, name: &str, result: &records::RunResult) {
        let now = self.now;
        self.begin(name);
        self.edit_record(name, |record| records::end_run(record, result, now));
    }

    /// Lets `minutes` pass. Returns the repositories of each run, except for the cluster's.
    fn runs(&mut self, minutes: u64, failing: &[&str]) -> Vec<String> {
        let mut runs = Vec::new();
        for _ in 0..minutes {
            let now = self.now.after(Duration::from_mins(1));
            self.now = now;
            while let Some(job) = self.jobs(&[]).pop() {
                for name in &job.names {
                    match job.work {
                        Work::Backup if failing.contains(&name.as_str()) => {
                            self.save(name, &Err(Failure::other("failed")));
                        }
                        Work::Backup => self.save(name, &Ok(("last".to_owned(), 1))),
                        Work::Check => self.edit_record(name, |own| own.checked_at = Some(now)),
                        _ => self.edit_record(name, |own| {
                            records::end_retention(own, job.work == Work::Prune, None, now);
                        }),
                    }
                }
                runs.extend((job.work == Work::Backup).then(|| job.names.join(" ")));
                assert!(runs.len() < 1000, "{job:?} is repeated without a delay");
            }
        }
        runs.retain(|names| names != CLUSTER_BACKUP);
        runs
    }

    /// Returns a backup of the current volume or project `name`.
    fn part(&self, name: &str, id: &str, hour: u64) -> Backup {
        let epoch = subject::named(&self.state, name).unwrap().first_epoch();
        Backup {
            epoch,
            run: id.to_owned(),
            ..self.backup(id, hour)
        }
    }

    fn expired_of(&self, name: &str, backups: &[Backup], points: &[&str]) -> Vec<String> {
        let (subject, now) = (
            subject::named(&self.state, name).unwrap(),
            self.backup("", 500),
        );
        let points = points.iter().map(|run| (*run).to_owned()).collect();
        retention::expired(&subject, now.cluster, backups, &points, now.time).unwrap()
    }
}

#[test]
fn a_project_gets_a_point_as_often_as_its_slowest_schedule() {
    for (times, point, parts) in [
        (BackupTimes::Daily, WHOLE, 0),
        (BackupTimes::Hourly, WHOLE, 46),
        (BackupTimes::Off, "_project.shop media", 0),
    ] {
        let mut world = World::shop(times);
        assert_eq!(world.runs(1, &[]), [point]);

        let runs = world.runs(2 * DAY, &[]);
        let points = runs.iter().filter(|names| *names == point).count();
        assert_eq!((points, runs.len() - points), (2, parts), "{times:?}");
    }
}

#[test]
fn a_failed_volume_is_retried_alone_and_its_return_causes_a_point() {
    let mut world = World::shop(BackupTimes::Daily);
    assert_eq!(world.runs(4, &[SHOP, "media"]), [WHOLE, "media", "media"]);
    assert_eq!(world.runs(30, &[]), ["media", WHOLE]);
}

#[test]
fn a_point_that_keeps_failing_waits_for_its_schedule() {
    let mut world = World::shop(BackupTimes::Daily);
    assert_eq!(world.runs(100, &[SHOP]), [WHOLE; 3]);
    assert_eq!(world.runs(DAY, &[]), [WHOLE]);
}

#[test]
fn a_failure_before_a_restore_does_not_make_the_next_point_late() {
    let mut world = World::shop(BackupTimes::Daily);
    world.runs(DAY, &[]);
    world.save(SHOP, &Err(Failure::other("the home of media is down")));

    world.now = world.now.after(Duration::from_mins(1));
    world.claim_media();
    let status = crate::backup_status(&world.state, SHOP, world.now).unwrap();
    assert_eq!(status.health, crate::BackupHealth::Pending);
    assert_eq!(world.runs(2, &[]), [WHOLE]);
}

#[test]
fn a_point_lacks_failed_and_skipped_volumes_but_not_excluded_ones() {
    let results = [("media".to_owned(), Err(Failure::other("failed")))].into();
    for (times, missing) in [
        (BackupTimes::Daily, &["data", "media"][..]),
        (BackupTimes::Off, &["media"]),
    ] {
        let world = World::shop(times);
        let project = project::of_stack(&world.state, "shop")
            .unwrap()
            .project
            .unwrap();
        let point = assemble(&project, "run", START, &results);
        assert_eq!(point.missing.into_keys().collect::<Vec<_>>(), missing);
    }
}

#[test]
fn a_request_for_a_volume_includes_its_project() {
    let world = World::shop(BackupTimes::Daily);
    for (name, expected) in [
        ("media", "_project.shop media"),
        ("shop", WHOLE),
        (SHOP, WHOLE),
    ] {
        let names = requests::requested(&world.state, vec![name.to_owned()]).unwrap();
        assert_eq!(Vec::from_iter(names).join(" "), expected);
    }
    assert!(requests::requested(&world.state, vec!["_project.../cluster".to_owned()]).is_err());
}

#[test]
fn a_new_leader_starts_the_whole_run_again() {
    let mut world = World::shop(BackupTimes::Daily);
    world.begin(SHOP);
    world.begin("data");

    let jobs = world.jobs(&[]);
    assert_eq!(
        (jobs[0].work, jobs[0].names.join(" ")),
        (Work::Backup, WHOLE.to_owned())
    );
    assert_eq!(world.jobs(&jobs), []);
}

#[test]
fn a_deployment_delays_a_point_for_a_limited_time() {
    let mut world = World::shop(BackupTimes::Daily);
    let mut lease = Lease::new(Id::from_random([4; 17]), "shop", LeaseState::default());
    lease.labels = labels("shop");
    world.apply(vec![Change::create_named(lease)]);

    for minute in 1..=10 {
        let mut lease = Lease::clone(world.state.get_by_name("shop").unwrap());
        lease.body.renewed_at = Some(START.after(Duration::from_mins(minute)));
        world.apply(vec![Change::update_named(lease.meta.version, lease.into())]);
        assert_eq!(world.runs(1, &[]).is_empty(), minute < 10, "{minute}");
    }
}

#[test]
fn a_project_with_only_secrets_gets_points_with_only_its_objects() {
    let mut world = World::shop(BackupTimes::Daily);
    world.add_service(3, "blog", "unclaimed");
    assert_eq!(world.runs(2, &[]), [WHOLE]);

    for number in [5, 6] {
        let mut secret = Secret::new(
            Id::from_random([number; 17]),
            format!("blog_{number}"),
            File::new("a"),
        );
        secret.labels = labels("blog");
        world.apply(vec![Change::create_named(secret)]);
        assert_eq!(world.runs(5, &[]), ["_project.blog"]);
    }

    let counts = ["blog", "shop"].map(|stack| {
        let saved = project::objects(&world.state, stack);
        assert!(saved.backup_config().is_none());
        [
            saved.services().count(),
            saved.volumes().count(),
            saved.list::<kind::Secret>().count(),
        ]
    });
    assert_eq!(counts, [[1, 0, 2], [2, 2, 0]]);
}

#[test]
fn a_backup_stays_as_long_as_its_point() {
    let mut world = World::shop(BackupTimes::Hourly);
    world.runs(1, &[]);

    let backups =
        [("point", 3), ("part", 23), ("last", 27)].map(|(id, hour)| world.part("data", id, hour));
    assert_eq!(world.expired_of("data", &backups, &["point"]), ["part"]);
    assert_eq!(world.expired_of("data", &backups, &[]), ["part", "point"]);
}

#[test]
fn the_backup_and_the_point_before_a_loss_stay_until_it_is_accepted() {
    let mut world = World::shop(BackupTimes::Daily);
    world.runs(2, &[]);
    for (id, bytes, is_shrunk) in [
        ("first", 900_000, false),
        ("smaller", 500_000, false),
        ("empty", 0, true),
        ("good", 400_000, false),
        ("emptied", 10, true),
        ("last", 20, true),
    ] {
        world.save("data", &Ok((id.to_owned(), bytes)));
        assert_eq!(world.status().shrunk_from.is_some(), is_shrunk, "{id}");
    }

    let expired = |world: &World| {
        ["data", SHOP].map(|name| {
            let backups = [world.part(name, "good", 0), world.part(name, "last", 1)];
            world.expired_of(name, &backups, &[]).len()
        })
    };
    assert_eq!(expired(&world), [0, 0]);
    world.apply(Vec::from_iter(records::accept_size(&world.state, "data")));
    assert_eq!(expired(&world), [1, 1]);
}

#[test]
fn a_later_project_of_the_same_name_neither_expires_nor_hides_earlier_backups() {
    let mut world = World::shop(BackupTimes::Daily);
    world.runs(2, &[]);
    let [point, backup] = [SHOP, "media"].map(|name| world.part(name, "earlier", 0));
    assert!(!is_retained(&world.state, SHOP, &point));

    let notes = retained_notes(
        &world.state,
        &["shop_media".to_owned()],
        &["media".to_owned()],
    )
    .concat();
    assert!(
        notes.contains("volume restore media --from last"),
        "{notes}"
    );
    assert!(
        notes.contains("project restore -p shop --point last"),
        "{notes}"
    );

    world.claim_media();
    assert_eq!(world.runs(2, &[]), [WHOLE]);
    assert!(is_retained(&world.state, SHOP, &point));
    assert!(
        world
            .expired_of(SHOP, &[point, world.part(SHOP, "last", 1)], &[])
            .is_empty()
    );

    let backups = [backup, world.part("media", "last", 1)];
    assert!(check_latest(&world.state, "media", &backups[..1], world.now).is_ok());
    let error = check_latest(&world.state, "media", &backups, world.now).unwrap_err();
    assert!(error.contains("--from earlier"), "{error}");
}

#[test]
fn the_backups_of_a_stopped_project_have_all_its_volumes() {
    let mut world = World::shop(BackupTimes::Daily);
    let held = Some(shoal_types::object::project::Held::Stopped);
    for id in [1, 2].map(service_id) {
        world.apply(vec![Change::SetServiceHeld { id, held }]);
    }

    let runs = world.runs(26 * 60, &[]);
    assert!(
        runs.len() > 1 && runs.iter().all(|run| run == WHOLE),
        "{runs:?}"
    );
}
