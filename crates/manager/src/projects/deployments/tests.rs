use std::time::Duration;

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Confined, Id, Timestamp, Version,
    object::{
        Config, Deployer, File, HistoryEntry, HistoryResult, LeaseId, LeaseState, SourceCommit,
        kind,
    },
    spec::{Mount, MountKind, STACK_LABEL, ServiceMode},
};

use super::*;
use crate::{
    control::ControlError,
    projects::lease::{Acquisition, LeaseRequest, decide},
    testing,
};

#[derive(Default)]
struct Cluster {
    state: State,
    now: Timestamp,
    ids: u8,
    /// What the client reports for the history.
    entry: Option<HistoryEntry>,
    report: Report,
}

impl Cluster {
    fn apply(&mut self, changes: Vec<Change>) -> Result<(), ControlError> {
        let version = Version(self.state.version().0 + 1);
        self.state.apply(
            version,
            &Command {
                at: self.now,
                changes,
            },
        )?;
        Ok(())
    }

    fn id<K>(&mut self) -> Id<K> {
        self.ids += 1;
        Id::from_random([self.ids; 17])
    }

    fn request(&mut self, id: LeaseId, request: LeaseRequest) -> Result<(), ControlError> {
        self.apply(decide(&self.state, id, &request, self.now)?)?;
        maintenance(&self.state, "shop")
            .into_iter()
            .try_for_each(|changes| self.apply(changes))
    }

    fn acquire(&mut self, restore: Option<String>) -> Result<LeaseId, ControlError> {
        let (id, stack) = (self.id(), "shop".to_owned());
        let holder = Deployer {
            user: "ann".to_owned(),
            token: "ci".to_owned(),
        };
        self.request(
            id,
            LeaseRequest::Acquire(Acquisition {
                stack,
                holder,
                restore,
                entry: self.entry.clone().map(Box::new),
                ..Acquisition::default()
            }),
        )?;
        Ok(id)
    }

    fn deploy(&mut self, writes: bool, outcome: Outcome) {
        let id = self.acquire(None).unwrap();
        if writes {
            self.apply(vec![use_lease(id)]).unwrap();
        }
        self.request(id, LeaseRequest::Release(outcome, self.report.clone()))
            .unwrap();
        assert!(self.apply(vec![use_lease(id)]).is_err());
    }

    fn check_out(&mut self, hash: &str) {
        self.entry.get_or_insert_default().commit = Some(SourceCommit {
            hash: hash.to_owned(),
            ..SourceCommit::default()
        });
    }

    fn history(&self) -> Vec<String> {
        let line = |entry: HistoryEntry| {
            let hash = entry.commit.unwrap_or_default().hash;
            format!(
                "{}.{} {:?} {hash}",
                entry.number, entry.attempt, entry.result
            )
        };
        history(&self.state, "shop", self.now)
            .into_iter()
            .map(line)
            .collect()
    }

    fn config(&mut self, name: &str, labels: &[(&str, &str)]) -> Config {
        let mut config = Config::new(self.id(), name, File::new("[]"));
        let labels = labels.iter().chain(&[(STACK_LABEL, "shop")]);
        config.labels = labels
            .map(|&(key, value)| (key.into(), value.into()))
            .collect();
        self.apply(vec![Change::create_named(config.clone())])
            .unwrap();
        config
    }
}

fn use_lease(id: LeaseId) -> Change {
    Change::UseLease { id, creates: None }
}

fn deployed(json: &str) -> Outcome {
    Outcome::Deployed(Some(Box::new(record_of(&[], json.to_owned()))))
}

fn mark(volume: &str) -> Confined {
    Confined {
        stack: "shop".to_owned(),
        volumes: [volume.to_owned()].into(),
        ..Confined::default()
    }
}

#[test]
fn a_rehearsal_neither_starts_nor_ends_an_unfinished_deployment() {
    let mut cluster = Cluster::default();
    let is_partial = |cluster: &Cluster| {
        let lease = cluster.state.get_by_name::<kind::Lease>("shop");
        lease.is_some_and(|lease| lease.is_partial())
    };
    cluster.check_out("a");
    cluster.deploy(true, deployed("[1]"));

    cluster.check_out("b");
    cluster.deploy(false, Outcome::Rehearsed(HistoryResult::RehearsalFailed));
    assert_eq!(
        cluster.history(),
        ["1.0 Deployed a", "1.1 RehearsalFailed b"]
    );
    assert!(!is_partial(&cluster));

    cluster.deploy(true, Outcome::Unfinished);
    cluster.deploy(false, Outcome::Rehearsed(HistoryResult::RehearsalPassed));
    assert!(is_partial(&cluster));
}

#[test]
fn writes_are_rejected_after_another_deployment_has_taken_over() {
    let mut cluster = Cluster::default();
    let first = cluster.acquire(None).unwrap();
    for _ in 0..3 {
        cluster.now = cluster.now.after(Duration::from_secs(19));
        assert!(cluster.acquire(None).is_err());
        cluster.request(first, LeaseRequest::Renew).unwrap();
    }

    cluster.now = cluster.now.after(LeaseState::EXPIRY);
    let second = cluster.acquire(None).unwrap();
    let write = Change::create_named(Config::new(cluster.id(), "a", File::new("")));
    assert!(
        cluster
            .apply(vec![use_lease(first), write.clone()])
            .is_err()
    );
    assert!(cluster.request(first, LeaseRequest::Renew).is_err());
    assert!(
        cluster
            .request(
                first,
                LeaseRequest::Release(deployed("1"), Report::default())
            )
            .is_err()
    );
    cluster.apply(vec![use_lease(second), write]).unwrap();
}

#[test]
fn a_lease_expires_if_the_clock_was_set_back() {
    let mut cluster = Cluster {
        now: Timestamp::from_unix(5000, 0),
        ..Cluster::default()
    };
    cluster.acquire(None).unwrap();
    cluster.now = Timestamp::from_unix(1000, 0);
    cluster.acquire(None).unwrap();
}

#[test]
fn a_partial_deployment_is_remembered_until_another_one_succeeds() {
    let mut cluster = Cluster::default();
    for (writes, outcome, leases) in [
        (false, Outcome::Unfinished, 0),
        (true, Outcome::Undone, 0),
        (true, Outcome::Unfinished, 1),
        (false, Outcome::Unfinished, 1),
        (true, Outcome::Undone, 1),
        (false, deployed("1"), 0),
    ] {
        cluster.deploy(writes, outcome.clone());
        assert_eq!(
            cluster.state.list::<kind::Lease>().count(),
            leases,
            "{outcome:?}"
        );
    }
}

#[test]
fn the_last_five_different_deployments_are_kept() {
    let mut cluster = Cluster::default();
    for json in ["a", "b", "b", "c", "d", "e", "a", "a"] {
        cluster.deploy(true, deployed(json));
    }

    let records = records(&cluster.state, "shop");
    let numbers: Vec<_> = records.iter().map(|record| record.body.number).collect();
    assert_eq!(numbers, [2, 3, 4, 5, 6]);
    assert_eq!(records[0].body.deployer.to_string(), "ann (token ci)");
}

#[test]
fn a_config_of_release_0_3_is_migrated_without_loss() {
    let mut cluster = Cluster::default();
    let confined = serde_json::to_value(mark("old")).unwrap().to_string();
    let labels = [
        ("shoal-stack.deployment", "7"),
        ("shoal-stack.keep-images", "db:1 web:1"),
        ("shoal-stack.confined", &confined),
    ];
    let config = cluster.config("shop_deployment-7", &labels);

    cluster.deploy(true, deployed("new"));
    assert_eq!(cluster.state.list::<kind::Config>().count(), 0);
    assert_eq!(
        images(&cluster.state).collect::<Vec<_>>(),
        ["db:1", "web:1"]
    );
    assert_eq!(records(&cluster.state, "shop")[1].body.number, 8);

    let (shown, _) = configs::find(&cluster.state, "shop_deployment-7").unwrap();
    assert_eq!(shown.meta.created_at, Timestamp::default());
    assert_eq!(shown.id, config.id);
    let migrated = &records(&cluster.state, "shop")[0].body;
    assert_eq!(migrated.services.0.as_bytes(), config.body.data);
    assert_eq!(migrated.confined, Some(mark("old")));
}

#[test]
fn a_lease_keeps_the_marks_of_the_services_and_of_the_restored_record() {
    let mut cluster = Cluster::default();
    cluster.apply(testing::cluster_changes()).unwrap();
    let mut spec = testing::service_spec("shop_db", ServiceMode::Global);
    spec.labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    spec.extensions.confined = Some(mark("old"));
    let record = Box::new(record_of(&[&spec], String::new()));
    spec.extensions.confined = Some(mark("new"));
    let (id, spec) = (testing::service_id(1), Box::new(spec));
    cluster
        .apply(vec![Change::CreateService { id, spec }])
        .unwrap();

    let first = cluster.acquire(None).unwrap();
    let lease = &cluster.state.get(first).unwrap().body;
    assert_eq!(lease.mark_of("shop_db"), Some(&mark("new")));
    assert_eq!(lease.mark_of("shop_web"), None);
    cluster
        .request(
            first,
            LeaseRequest::Release(Outcome::Deployed(Some(record)), Report::default()),
        )
        .unwrap();

    assert!(cluster.acquire(Some("removed".to_owned())).is_err());
    let rollback = cluster.acquire(Some(first.to_string())).unwrap();
    let lease = &cluster.state.get(rollback).unwrap().body;
    assert!(
        lease
            .mark_of("shop_web")
            .unwrap()
            .volumes
            .iter()
            .eq(["new", "old"])
    );
}

#[test]
fn container_options_in_the_config_of_a_token_are_never_restored() {
    let labels = [
        ("shoal-stack.deployment", "1"),
        ("shoal-stack.confined", "{}"),
    ];
    let mut config = Cluster::default().config("shop_deployment-1", &labels);
    for (json, expected) in [
        (
            r#"[{"Labels":{"shoal.container.privileged":"true"}}]"#,
            None,
        ),
        (
            r#"[{"Labels":{"shoal.container.privileged":"true"},"Labels":{}}]"#,
            Some(r#"[{"Labels":{}}]"#),
        ),
    ] {
        config.body = File::new(json);
        let restored = configs::to_record(&config).map(|record| record.body.services.0);
        assert_eq!(restored.as_deref(), expected);
    }
}

#[test]
fn a_record_keeps_the_images_that_its_services_mount() {
    let mut spec = testing::service_spec("shop_web", ServiceMode::Replicated { replicas: 1 });
    spec.task.container.mounts.push(Mount {
        kind: MountKind::Image {
            image: "assets:1".to_owned(),
            subpath: String::new(),
        },
        target: "/assets".into(),
        read_only: true,
    });

    let mut cluster = Cluster::default();
    let record = record_of(&[&spec], "[]".to_owned());
    cluster.deploy(true, Outcome::Deployed(Some(Box::new(record))));
    assert!(images(&cluster.state).any(|image| image == "assets:1"));
}

#[test]
fn the_history_lists_every_outcome_with_its_commit() {
    let mut cluster = Cluster::default();
    cluster.check_out("a");
    cluster.deploy(true, Outcome::Undone);
    assert_eq!(cluster.history(), ["0.1 Undone a"]);
    cluster.deploy(true, deployed("1"));
    cluster.deploy(false, deployed("1"));

    cluster.check_out("b");
    cluster.acquire(None).unwrap();
    assert_eq!(cluster.history()[2], "1.1 Running b");
    cluster.now = cluster.now.after(LeaseState::EXPIRY);
    assert_eq!(cluster.history()[2], "1.1 Interrupted b");
    cluster.report.error.0.push_str("no image");
    cluster.deploy(true, Outcome::Unfinished);
    cluster.deploy(true, deployed("2"));

    let first = records(&cluster.state, "shop")[0].id.to_string();
    cluster.acquire(Some(first)).unwrap();
    assert_eq!(
        cluster.history(),
        [
            "0.1 Undone a",
            "1.0 Deployed a",
            "1.1 Interrupted b",
            "1.2 Failed b",
            "2.0 Deployed b",
            "2.1 Running a"
        ]
    );
}

#[test]
fn the_history_is_bounded_and_keeps_the_live_entry() {
    let mut cluster = Cluster::default();
    cluster.check_out("a");
    for number in 1..=8 {
        cluster.deploy(true, deployed(&number.to_string()));
    }
    assert_eq!(cluster.history().len(), 8);

    cluster.report.error.0 = "x".repeat(4096);
    for _ in 0..110 {
        cluster.deploy(true, Outcome::Undone);
    }
    let records = records(&cluster.state, "shop");
    let stored: Vec<_> = records
        .iter()
        .flat_map(|record| &record.extensions.history)
        .collect();
    assert_eq!(stored.len(), 100);
    let releases = stored
        .iter()
        .filter(|entry| entry.result == HistoryResult::Deployed);
    assert_eq!(
        releases.map(|entry| entry.number).collect::<Vec<_>>(),
        [4, 5, 6, 7, 8]
    );
    assert_eq!(stored.iter().filter(|entry| !entry.is_abridged).count(), 64);
}

#[test]
fn changes_of_variables_displace_no_release() {
    let mut cluster = Cluster::default();
    cluster.check_out("a");
    for number in 1..=120 {
        if number == 7 {
            cluster.entry.as_mut().unwrap().cause = "env set A".to_owned();
        }
        cluster.deploy(true, deployed(&number.to_string()));
    }

    let kept = records(&cluster.state, "shop");
    let numbers: Vec<_> = kept.iter().map(|record| record.body.number).collect();
    assert_eq!(numbers, [2, 3, 4, 5, 6, 116, 117, 118, 119, 120]);
    assert_eq!(cluster.history()[0], "2.0 Deployed a");
}

#[test]
fn a_recipe_has_an_administrators_grant_only_if_no_token_has_written_it() {
    use shoal_types::object::{AccessRole, Grant, Recipe};

    let mut cluster = Cluster::default();
    let token = Some(Grant::of(AccessRole::Deploy));
    let mut deploy = |specs: &str, sent: Option<(Option<Grant>, bool)>| {
        cluster.report.recipe = sent.map(|(grant, is_partial)| {
            let recipe = Recipe {
                grant,
                ..Recipe::default()
            };
            Box::new(recipe::Sent { recipe, is_partial })
        });
        cluster.deploy(
            true,
            Outcome::Deployed(Some(Box::new(record_of(&[], specs.to_owned())))),
        );
        let first = recipe::restored(&cluster.state, "shop", Some(1)).unwrap();
        [recipe::of(&cluster.state, "shop").unwrap(), &*first].map(|recipe| recipe.grant.is_none())
    };

    assert_eq!(deploy("1", Some((None, false))), [true, true]);
    assert_eq!(deploy("1", Some((token, true))), [false, false]);
    assert_eq!(deploy("2", Some((None, true))), [false, false]);
    assert_eq!(deploy("3", None), [false, false]);
    assert_eq!(deploy("4", Some((None, false))), [true, false]);
}

#[test]
fn a_recipe_vouches_for_no_build_and_no_image_of_another_grant() {
    use shoal_types::object::{AccessRole, Grant, Recipe, RecipeService};

    let token = Grant::of(AccessRole::Deploy);
    for (origin, grant, expected) in [
        (None, None, [false, false]),
        (None, Some(token.clone()), [true, false]),
        (Some(testing::node_id(1)), None, [true, true]),
    ] {
        let (mut cluster, id) = (Cluster::default(), testing::service_id(1));
        let mut spec = Box::new(testing::service_spec("shop_web", ServiceMode::Global));
        spec.labels.insert(STACK_LABEL.into(), "shop".into());
        spec.task.container.image = format!("app:1@sha256:{:064}", 1);
        spec.task.extensions.image_origin = origin;
        cluster.apply(testing::cluster_changes()).unwrap();
        cluster
            .apply(vec![Change::CreateService { id, spec }])
            .unwrap();

        let services = [("shop_web".to_owned(), RecipeService::default())].into();
        let sent = recipe::Sent {
            recipe: Recipe {
                services,
                grant,
                ..Recipe::default()
            },
            is_partial: false,
        };
        let state = &cluster.state;
        let stored = recipe::after(state, "shop", None, Some(&sent)).unwrap();
        let is_untrusted =
            |reader| recipe::is_untrusted(state, &stored, state.service(&id).unwrap(), &reader);
        assert_eq!([Grant::ADMIN, token.clone()].map(is_untrusted), expected);
    }
}
