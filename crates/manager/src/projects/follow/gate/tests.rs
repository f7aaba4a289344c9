use CheckState::{Failed, Neutral, Passed, Pending};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_types::{
    git::GitCredentials,
    object::{FollowedGit, Grant, Tried},
    unattended::{Inputs, Report},
};

use super::*;

/// A project whose live commit is `live`.
struct World {
    following: Following,
    checks: Checks,
    earlier: Checks,
    promotion: Option<Result<Promotion, String>>,
    now: Timestamp,
}

impl World {
    fn new(wait_for: &[&str]) -> Self {
        let git = FollowedGit {
            source: "git@git.example:apps.git".parse().unwrap(),
            credentials: GitCredentials::default(),
            grant: Grant::ADMIN,
            interval: Duration::from_secs(1),
            selection: Default::default(),
            stored: BTreeMap::new(),
            pipeline: Pipeline {
                wait_for: wait_for.iter().map(|name| (*name).to_owned()).collect(),
                ..Pipeline::default()
            },
        };
        Self {
            following: Following {
                git: Some(git),
                head: "live".to_owned(),
                ..Following::default()
            },
            checks: Checks::new(),
            earlier: Checks::new(),
            promotion: None,
            now: Timestamp::from_unix(1_800_000_000, 0),
        }
    }

    fn push(&mut self, commit: &str, checks: &[(&str, CheckState)]) -> &str {
        offer(&mut self.following, commit, true, self.now);
        self.report(commit, checks)
    }

    /// Returns the head after two passes that have found these checks.
    fn report(&mut self, commit: &str, checks: &[(&str, CheckState)]) -> &str {
        self.set(commit, checks);
        self.pass();
        self.pass()
    }

    fn set(&mut self, commit: &str, checks: &[(&str, CheckState)]) {
        let check = |(name, state): &(&str, CheckState)| Check {
            name: (*name).to_owned(),
            state: *state,
        };
        self.checks
            .insert(commit.to_owned(), checks.iter().map(check).collect());
    }

    fn pass(&mut self) -> &str {
        let view = View {
            checks: Some(&self.checks),
            earlier: &self.earlier,
            promotion: self.promotion.as_ref(),
            now: self.now,
        };
        decide(&mut self.following, &view);
        self.earlier.clone_from(&self.checks);
        &self.following.head
    }

    fn wait(&mut self, time: Duration) -> &str {
        self.now = self.now.after(time);
        self.pass()
    }

    fn hold(&self) -> (&str, bool) {
        let newest = self.following.gate.waiting.last().unwrap();
        (&newest.reason, newest.is_blocked)
    }
}

#[test]
fn a_failed_commit_waits_until_its_rerun_has_passed_twice() {
    let mut world = World::new(&[]);
    assert_eq!(
        world.push("a", &[("lint", Passed), ("test", Pending)]),
        "live"
    );
    assert_eq!(world.hold(), ("test has not finished", false));
    assert_eq!(
        world.report("a", &[("lint", Passed), ("test", Failed)]),
        "live"
    );
    assert_eq!(world.hold(), ("test has failed", true));

    world.set(
        "a",
        &[("docs", Neutral), ("lint", Passed), ("test", Passed)],
    );
    assert_eq!(world.pass(), "live");
    assert_eq!(world.pass(), "a");
}

#[test]
fn only_a_repository_that_never_had_checks_is_deployed_without_them() {
    let mut world = World::new(&[]);
    assert_eq!(world.push("a", &[]), "live");
    assert_eq!(world.wait(GRACE_PERIOD), "a");

    assert_eq!(world.push("b", &[("test", Passed)]), "b");
    assert_eq!(world.push("c", &[("test", Neutral)]), "b");
    assert_eq!(world.wait(OVERDUE), "b");
    assert_eq!(world.hold(), ("it has no checks yet", true));
}

#[test]
fn a_named_check_must_pass_in_all_its_variants_and_others_do_not_count() {
    let mut world = World::new(&["test"]);
    assert_eq!(world.push("a", &[("tests", Passed)]), "live");
    assert_eq!(world.hold().0, "it has no check test yet, only tests");
    assert_eq!(world.report("a", &[("test", Neutral)]), "live");
    assert_eq!(
        world.report("a", &[("test (3.12)", Passed), ("test (3.13)", Failed)]),
        "live"
    );
    assert_eq!(
        world.report("a", &[("CI / test (push)", Passed), ("lint", Failed)]),
        "a"
    );
}

#[test]
fn a_busy_branch_deploys_its_newest_commit_that_has_passed() {
    let mut world = World::new(&[]);
    for commit in ["a", "b", "c"] {
        world.push(commit, &[("test", Pending)]);
    }
    assert_eq!(world.report("b", &[("test", Passed)]), "b");
    assert_eq!(world.report("a", &[("test", Passed)]), "b");
    assert_eq!(world.following.newest(), "c");
}

#[test]
fn an_unrelated_green_commit_does_not_release_an_earlier_failure() {
    let mut world = World::new(&[]);
    world.push("a", &[("shop", Failed)]);
    assert_eq!(
        world.push("b", &[("blog", Passed), ("shop", Neutral)]),
        "live"
    );
    assert_eq!(
        world.hold(),
        ("shop has failed for the earlier commit a", true)
    );
    assert_eq!(world.push("c", &[("shop", Passed)]), "c");
}

#[test]
fn a_commit_with_the_live_files_needs_no_checks() {
    let mut world = World::new(&["test"]);
    let inputs = Some(Inputs {
        digest: "same".to_owned(),
    });
    world.following.last_commit = Some(Tried {
        revision: Revision::Commit("live".to_owned()),
        same_until: "live".to_owned(),
        accept: Vec::new(),
        carry_data: false,
        started_at: world.now,
        ended_at: world.now,
        report: Report {
            inputs: inputs.clone(),
            ..Report::default()
        },
    });

    assert_eq!(world.push("a", &[]), "live");
    world.following.gate.waiting[0].inputs = inputs;
    assert_eq!(world.pass(), "a");
}

#[test]
fn a_promoted_commit_waits_for_the_other_project() {
    let mut world = World::new(&[]);
    let source = |commit: &str| {
        Some(Ok(Promotion {
            project: "staging".to_owned(),
            commits: vec![commit.to_owned()],
            ..Promotion::default()
        }))
    };
    world.promotion = source("live");
    assert_eq!(world.push("a", &[("test", Passed)]), "live");
    assert_eq!(world.hold(), ("staging does not run it", false));

    world.promotion = source("a");
    assert_eq!(world.pass(), "a");
}

#[test]
fn no_sequence_of_pushes_and_results_releases_a_commit_that_has_not_passed() {
    for seed in 0..200 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new(if seed % 2 == 0 { &[] } else { &["test"] });
        world.following.gate.has_checks = true;

        for _ in 0..60 {
            let (commit, before) = (
                random.random_range(0..20).to_string(),
                world.following.head.clone(),
            );
            if random.random_bool(0.5) {
                offer(&mut world.following, &commit, true, world.now);
                assert_eq!(world.following.newest(), commit, "seed {seed}");
            } else {
                let state = [Pending, Passed, Failed, Neutral][random.random_range(0..4)];
                world.set(&commit, &[("test", state)]);
            }

            let head = world
                .wait(Duration::from_mins(random.random_range(0..90)))
                .to_owned();
            assert!(
                head == before || world.checks[&head][0].state == Passed,
                "seed {seed}"
            );
            assert!(
                world.following.gate.waiting.len() <= MAX_WAITING,
                "seed {seed}"
            );
        }
    }
}
