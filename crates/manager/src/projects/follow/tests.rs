//! Runs the planner in virtual time, with a simulated repository and simulated deployments.

use std::{collections::BTreeMap, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    Timestamp, Version,
    git::{GitCredentials, GitErrorKind, Refs},
    object::{Deployer, FollowedGit, Following, Grant, HistoryEntry, Pause, SourceCommit},
    spec::{STACK_LABEL, ServiceMode},
    unattended::{Inputs, OpenHazard, Outcome, Report, caller_name},
};

use super::{
    attempt::MAX_RUNS,
    manual::{self, Consent},
    of, pause_of,
    plan::{Action, MAX_DEPLOYMENTS, Now, Planner, Poll, Run, store_poll, store_report},
};
use crate::{ClusterUsage, ControlError, Problem, problems::Tracker, projects::following, testing};

const URL: &str = "git@git.example:apps.git";
const HAZARD: &str = "detach:data";

#[derive(Default)]
struct World {
    state: State,
    planner: Planner,
    seconds: i64,
    commits: u32,
    /// The files of each project at the newest commit. They start with `good`, `bad` or `hazard`.
    files: BTreeMap<String, String>,
    live: BTreeMap<String, String>,
    polls: Vec<Poll>,
    runs: Vec<Run>,
    is_down: bool,
    /// The files of each deployment that has reported a failure or a hazard.
    refused: Vec<String>,
}

impl World {
    fn new(stacks: &[&str]) -> Self {
        let mut world = Self::default();
        world.apply(testing::cluster_changes());
        for stack in stacks {
            world.follow(stack, URL);
        }
        world.settle();
        world
    }

    fn follow(&mut self, stack: &str, url: &str) {
        self.push(stack, "good");
        let git = FollowedGit {
            source: format!("{url}#main:{stack}").parse().unwrap(),
            credentials: GitCredentials::default(),
            grant: Grant::ADMIN,
            interval: Duration::from_secs(1),
            selection: Default::default(),
            stored: BTreeMap::new(),
            pipeline: Default::default(),
        };
        self.apply(manual::follow(
            &self.state,
            stack,
            &git,
            &self.head(),
            &Consent::default(),
        ));
    }

    fn now(&self) -> Now {
        let wall = Timestamp::from_unix(1_800_000_000 + self.seconds, 0);
        Now { steady: wall, wall }
    }

    fn head(&self) -> String {
        format!("{:07}{:033}", self.commits, 0)
    }

    fn shop(&self) -> &Following {
        of(&self.state, "shop").unwrap()
    }

    fn apply(&mut self, changes: Vec<Change>) {
        if !changes.is_empty() {
            let (at, version) = (self.now().wall, Version(self.state.version().0 + 1));
            self.state.apply(version, &Command { at, changes }).unwrap();
        }
    }

    fn push(&mut self, directory: &str, kind: &str) -> String {
        self.commits += 1;
        self.files
            .insert(directory.to_owned(), format!("{kind}{}", self.commits));
        self.head()
    }

    fn tick(&mut self) {
        self.seconds += 1;
        let now = self.now();
        for action in self.planner.decide(&self.state, now) {
            match action {
                Action::Commit(changes) => self.apply(changes),
                Action::Poll(poll) => self.polls.push(*poll),
                Action::Disconnect => {}
                Action::Cancel(stack) => self.runs.retain(|run| run.job.stack != stack),
                Action::Deploy(changes, run) => {
                    assert!(
                        self.runs
                            .iter()
                            .all(|other| other.job.stack != run.job.stack)
                    );
                    self.apply(changes);
                    self.runs.push(*run);
                }
            }
        }

        assert!(self.runs.len() <= MAX_DEPLOYMENTS);

        for run in &self.runs {
            assert_eq!(
                pause_of(&self.state, of(&self.state, &run.job.stack).unwrap()),
                None
            );
        }
    }

    /// The polls of all repositories except [`URL`] hang.
    fn answer_polls(&mut self) {
        let mut refs = Ok(Refs::parse(&format!("{}\trefs/heads/main", self.head())));
        if self.is_down {
            refs = Err(GitErrorKind::Unreachable.error(format!("timed out at {}", self.seconds)));
        }

        for poll in std::mem::take(&mut self.polls) {
            if poll.git.source.url == URL && self.planner.polled(&poll, refs.is_ok()) {
                for head in &poll.heads {
                    self.apply(store_poll(
                        &self.state,
                        head,
                        &poll.git,
                        &refs,
                        self.now().wall,
                    ));
                }
            }
        }
    }

    /// Ends a run. With a `fault`, it stops after it has changed some services.
    fn end_run(&mut self, index: usize, fault: Option<Outcome>) {
        let run = self.runs.remove(index);
        let (job, files) = (&run.job, self.files[&run.job.stack].clone());
        let inputs = Some(Inputs {
            digest: files.clone(),
        });
        let outcome = match fault {
            _ if self.is_down => Outcome::Transient,
            _ if job.expected != self.head() => Outcome::Superseded,
            _ if job.unless == inputs => Outcome::Skipped,
            _ if job.stack.starts_with("rehearsed") && !job.may_rehearse => Outcome::MustRehearse,
            _ if files.starts_with("hazard") && job.accept.is_empty() => Outcome::Hazard,
            Some(fault) => {
                self.live.remove(&job.stack);
                fault
            }
            None if files.starts_with("bad") => Outcome::Failed,
            None => {
                self.live.insert(job.stack.clone(), files.clone());
                Outcome::Deployed
            }
        };
        self.refused
            .extend(matches!(outcome, Outcome::Failed | Outcome::Hazard).then_some(files));

        let report = Report {
            outcome,
            inputs,
            commit: (!self.is_down).then(|| SourceCommit {
                hash: self.head(),
                ..SourceCommit::default()
            }),
            hazards: vec![OpenHazard {
                id: HAZARD.to_owned(),
                text: String::new(),
            }],
            ..Report::default()
        };
        let now = self.now();
        self.apply(store_report(&self.state, &run, &report, now.wall));
        self.planner.ended(&run, outcome, now);
    }

    fn elect(&mut self) {
        (self.planner, self.polls, self.runs) = Default::default();
    }

    fn start_run(&mut self) {
        self.tick();
        self.answer_polls();
        self.tick();
    }

    fn settle(&mut self) {
        for _ in 0..30 {
            self.tick();
            self.answer_polls();
            while !self.runs.is_empty() {
                self.end_run(0, None);
            }
        }
    }

    fn sync(&mut self, stack: &str, consent: &Consent) -> Result<(), ControlError> {
        let changes = manual::sync(&self.state, stack, consent, self.now().wall)?;
        self.apply(changes);
        Ok(())
    }

    fn problems(&self) -> Vec<String> {
        let (found, _) = Tracker::new(&self.state).update(
            &self.state,
            &ClusterUsage::default(),
            self.now().wall,
        );
        found.list.iter().map(Problem::key).collect()
    }
}

fn resume() -> Consent {
    Consent {
        resume: true,
        ..Consent::default()
    }
}

#[test]
fn after_random_pushes_faults_and_elections_the_newest_commit_is_live_or_reported() {
    let stacks = ["a", "b", "c", "d", "rehearsed1", "rehearsed2"];
    for seed in 0..100 {
        let (mut rng, mut world) = (StdRng::seed_from_u64(seed), World::new(&stacks));
        // An election or a person may repeat a failed revision, so half of the seeds have neither.
        let is_calm = seed % 2 == 0;
        let mut interruptions = 0..MAX_RUNS - 1;

        for _ in 0..150 {
            let stack = stacks[rng.random_range(0..stacks.len())];
            let run = (!world.runs.is_empty()).then(|| rng.random_range(0..world.runs.len()));
            match (rng.random_range(0..30_usize), run) {
                (kind @ 0..3, _) => drop(world.push(stack, ["good", "bad", "hazard"][kind])),
                (3, _) => world.is_down = rng.random_bool(0.3),
                (4, _) if !is_calm && interruptions.next().is_some() => world.elect(),
                (5, _) if !is_calm => {
                    world.apply(following::pause(&world.state, stack, Pause::Deployment));
                    world.live.remove(stack);
                }
                (6, _) => world.sync(stack, &resume()).unwrap(),
                (7, Some(run)) => world.end_run(run, Some(Outcome::Transient)),
                (8, Some(run)) if interruptions.next().is_some() => {
                    world.end_run(run, Some(Outcome::Interrupted));
                }
                (9..22, Some(run)) => world.end_run(run, None),
                _ => world.answer_polls(),
            }
            world.tick();
        }

        world.is_down = false;
        for stack in stacks {
            world.sync(stack, &resume()).unwrap();
        }
        world.settle();

        let problems = world.problems();
        for (stack, files) in &world.files {
            let is_good = files.starts_with("good");
            let own = problems
                .iter()
                .filter(|key| key.contains(&format!("/{stack}")));
            assert_eq!(world.live.get(stack) == Some(files), is_good, "seed {seed}");
            assert_eq!(
                own.count(),
                usize::from(!is_good),
                "seed {seed}: {problems:?}"
            );
        }
        world.refused.sort();
        assert!(
            !is_calm || world.refused.is_sorted_by(|a, b| a < b),
            "seed {seed}"
        );
    }
}

#[test]
fn projects_share_a_poll_which_writes_nothing_until_something_changes() {
    let mut world = World::new(&["shop", "blog"]);
    world.tick();
    assert_eq!(world.polls.len(), 1);

    let stalled = ["updates_stalled/blog", "updates_stalled/shop"];
    for (is_down, problems) in [(true, &stalled[..]), (false, &[])] {
        world.is_down = is_down;
        world.settle();
        let version = world.state.version();
        world.settle();
        assert_eq!(world.state.version(), version);
        assert_eq!(world.problems(), problems);
    }
}

#[test]
fn hanging_repositories_do_not_stop_other_polls() {
    let mut world = World::new(&["shop"]);
    for number in 0..12 {
        world.follow(&format!("app{number}"), &format!("{URL}{number}"));
    }
    world.settle();

    world.push("shop", "good");
    world.settle();
    assert_eq!(world.live["shop"], world.files["shop"]);
}

#[test]
fn a_revision_that_keeps_ending_the_leader_is_given_up() {
    let mut world = World::new(&["shop"]);
    let commit = world.push("shop", "good");
    let mut runs = 0;
    for _ in 0..MAX_RUNS * 2 {
        world.start_run();
        runs += world.runs.len();
        world.elect();
    }

    assert_eq!(runs, MAX_RUNS as usize);
    assert_eq!(
        world.problems(),
        [format!("update_failed/shop@{commit:.7}")]
    );
}

#[test]
fn the_revert_of_an_interrupted_commit_is_deployed() {
    for fault in [Outcome::Interrupted, Outcome::Transient] {
        let mut world = World::new(&["shop"]);
        let earlier = world.files.clone();
        world.push("shop", "good");
        world.start_run();
        world.end_run(0, Some(fault));

        (world.files, world.commits) = (earlier, 1);
        world.settle();
        assert_eq!(world.live, world.files);
    }
}

#[test]
fn consent_applies_only_to_the_named_revision() {
    let mut world = World::new(&["shop"]);
    let accept = |revision: &str, id: &str| Consent {
        revision: revision.to_owned(),
        accept: vec![id.to_owned()],
        ..Consent::default()
    };
    let first = world.push("shop", "hazard");
    world.settle();
    world
        .sync("shop", &accept(&first, "detach:other"))
        .unwrap_err();
    world.sync("shop", &accept(&first, HAZARD)).unwrap();

    let second = world.push("shop", "hazard");
    world.settle();
    world.push("docs", "good");
    world.settle();
    assert_eq!(
        world.problems(),
        [format!("update_waiting/shop@{second:.7}")]
    );
    world.sync("shop", &accept(&first, HAZARD)).unwrap_err();

    world.sync("shop", &accept(&second, HAZARD)).unwrap();
    world.settle();
    assert_eq!(world.live["shop"], world.files["shop"]);
}

#[test]
fn only_a_lease_for_other_code_pauses_the_updates() {
    let child = Deployer {
        token: caller_name("shop"),
        ..Deployer::default()
    };
    for (cause, is_rehearsal, is_rollback, pause) in [
        ("", false, false, Some(Pause::Deployment)),
        ("web page", false, true, Some(Pause::Rollback)),
        ("env set DEBUG", false, false, None),
        ("", true, false, None),
    ] {
        let mut world = World::new(&["shop"]);
        world.push("shop", "good");
        world.start_run();

        let entry = HistoryEntry {
            cause: cause.to_owned(),
            is_rehearsal,
            ..HistoryEntry::default()
        };
        let changes = manual::before_lease(
            &world.state,
            "shop",
            &Deployer::default(),
            is_rollback,
            Some(&entry),
        );
        world.apply(changes.unwrap());
        assert_eq!(world.shop().pause, pause);
        let leased = manual::before_lease(&world.state, "shop", &child, false, None);
        assert_eq!(leased.is_ok(), pause.is_none());
    }
}

#[test]
fn restored_managers_pause_the_updates() {
    let mut world = World::new(&["shop"]);
    let mut cluster = Box::new((**world.state.cluster().unwrap()).clone());
    cluster.epoch += 1;
    let version = cluster.meta.version;
    world.apply(vec![Change::UpdateCluster { version, cluster }]);
    world.push("shop", "good");
    world.settle();
    assert_ne!(world.live, world.files);
    assert_eq!(world.problems(), ["updates_paused/shop"]);

    world.sync("shop", &Consent::default()).unwrap_err();
    world.sync("shop", &resume()).unwrap();
    world.settle();
    assert_eq!(world.live, world.files);
}

#[test]
fn a_project_whose_services_were_removed_is_forgotten() {
    let mut world = World::new(&["shop"]);
    let mut spec = Box::new(testing::service_spec("shop_web", ServiceMode::Global));
    spec.labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    let id = testing::service_id(1);
    world.apply(vec![Change::CreateService { id, spec }]);

    world.apply(manual::before_removal(&world.state, id));
    world.tick();
    assert_eq!(world.shop().pause, Some(Pause::Removal));
    world.apply(vec![Change::RemoveService { id }]);
    world.tick();
    assert_eq!(of(&world.state, "shop"), None);
}

#[test]
fn an_inconclusive_rehearsal_is_repeated_only_if_a_node_has_gone_or_returned() {
    for is_disturbed in [false, true] {
        let mut world = World::new(&["shop"]);
        world.push("shop", "good");
        world.start_run();

        world.seconds += i64::from(is_disturbed);
        let mut node = Box::new(testing::node(1));
        node.status.since = world.now().wall;
        node.description.extensions.feature_level = shoal_types::format::FeatureLevel::CURRENT;
        world.apply(vec![Change::CreateNode(node)]);
        world.end_run(0, Some(Outcome::Inconclusive));

        world.settle();
        assert_eq!(world.live == world.files, is_disturbed);
    }
}

#[test]
fn the_recipe_of_a_token_never_runs_with_the_grant_of_the_repository() {
    use shoal_types::{
        Id,
        object::{Deployment, DeploymentState, Recipe, Revision},
    };

    // The token was removed, so it has no rights at all.
    for token in [None, Some(Id::from_random([1; 17]))] {
        let mut world = World::new(&["shop"]);
        let mut record = Deployment::new(
            Id::from_random([2; 17]),
            "shop.1",
            DeploymentState::default(),
        );
        record.labels.insert(STACK_LABEL.into(), "shop".into());
        record.extensions.recipe = Some(Box::new(Recipe {
            token,
            ..Recipe::default()
        }));
        world.apply(vec![Change::create_named(record)]);

        let attempt = super::attempt::new(Revision::Images(BTreeMap::new()), world.now().wall);
        world.apply(following::edit(&world.state, "shop", |own| {
            own.attempt = Some(attempt);
        }));
        world.tick();
        assert_eq!(world.runs.is_empty(), token.is_some());
    }
}

#[test]
fn a_stopped_project_gets_its_update_after_the_start() {
    let mut world = World::new(&["shop"]);
    world.push("shop", "good");
    world.start_run();

    let id = testing::service_id(1);
    let mut spec = Box::new(testing::service_spec(
        "shop_web",
        ServiceMode::Replicated { replicas: 0 },
    ));
    spec.labels.insert(STACK_LABEL.into(), "shop".into());
    world.apply(vec![Change::CreateService { id, spec }]);
    world.apply(testing::hold(
        &world.state,
        id,
        &shoal_types::object::project::Hold::Stopped,
    ));
    world.end_run(0, Some(Outcome::Failed));
    world.settle();
    assert_eq!(
        (world.live.get("shop"), world.problems()),
        (None, Vec::new())
    );

    world.apply(vec![Change::SetServiceHeld { id, held: None }]);
    world.settle();
    assert_eq!(world.live, world.files);
}

#[test]
fn an_inconclusive_rehearsal_is_repeated_after_an_election() {
    let mut world = World::new(&["shop"]);
    world.push("shop", "good");
    world.start_run();

    world.elect();
    world.start_run();
    world.end_run(0, Some(Outcome::Inconclusive));

    world.settle();
    assert_eq!(world.live, world.files);
}

#[test]
fn hanging_rehearsals_only_delay_the_others() {
    let stacks = [1, 2, 3, 4, 5, 6].map(|number| format!("rehearsed{number}"));
    let mut world = World::new(&stacks.each_ref().map(String::as_str));
    for stack in &stacks {
        world.push(stack, "good");
    }

    world.start_run();
    assert_eq!(world.runs.len(), 1);

    for _ in 0..180 {
        world.tick();
    }
    assert_eq!(world.runs.len(), stacks.len());
}

#[test]
fn retries_that_reach_production_are_limited() {
    let mut world = World::new(&["shop"]);
    let child = Deployer {
        token: caller_name("shop"),
        ..Deployer::default()
    };
    let commit = world.push("shop", "good");

    for run in 0..MAX_RUNS {
        world.seconds += 60;
        world.start_run();
        assert_eq!(world.runs[0].job.applied_since().is_some(), run > 0);
        world.apply(manual::before_lease(&world.state, "shop", &child, false, None).unwrap());
        world.end_run(0, Some(Outcome::Transient));
    }
    assert_eq!(
        world.problems(),
        [format!("update_failed/shop@{commit:.7}")]
    );
}
