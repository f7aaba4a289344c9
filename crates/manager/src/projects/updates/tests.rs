use std::collections::BTreeMap;

use shoal_types::{
    Timestamp,
    object::{Attempt, CandidateStage as Stage, Following, Recipe, Revision, Tried, UpdatePolicy},
    unattended::{Outcome, Report},
};

use super::{
    Check, Found, is_starved, is_withdrawn,
    plan::{Poll, cancel_withdrawn, next},
    settle,
};

/// Each service has its own tag. The schedule is hour 4 of each day.
#[derive(Default)]
struct World {
    policy: Option<UpdatePolicy>,
    following: Following,
    recipes: Vec<Recipe>,
    /// The index of the recipe that a rollback has restored.
    rollback: Option<usize>,
    /// The version that each tag names. An empty one stands for an error.
    tags: BTreeMap<&'static str, &'static str>,
    polled_at: Timestamp,
}

fn image(service: &str, version: &str) -> String {
    format!("{service}:1@{version}")
}

impl World {
    fn new(options: &[(&str, &str)]) -> Self {
        let options = options
            .iter()
            .map(|&(key, value)| (key.into(), value.into()))
            .collect();
        let mut world = Self {
            policy: Some(UpdatePolicy::parse(&options).unwrap()),
            ..Self::default()
        };
        for service in ["db", "migrate", "web"] {
            world.tags.insert(service, "a");
            world.deploy(service, image(service, "a"));
        }
        world.poll(0);
        world
    }

    fn deploy(&mut self, service: &str, image: String) {
        let mut recipe = self.recipes.last().cloned().unwrap_or_default();
        let entry = recipe.services.entry(service.to_owned()).or_default();
        entry.image = image;
        entry.migrations = Vec::from_iter((service == "web").then(|| "migrate".to_owned()));
        self.recipes.push(recipe);
    }

    fn due(&self) -> BTreeMap<String, String> {
        next(&self.following.images, self.recipes.last().unwrap()).unwrap_or_default()
    }

    /// Returns the images of the next update.
    fn poll(&mut self, hour: i64) -> String {
        let checks = self.tags.iter().map(|(&service, &version)| {
            let live = self.recipes.last().unwrap().services[service].image.clone();
            let found = match image(service, version) {
                _ if version.is_empty() => Found::Error("down".to_owned()),
                image if image == live => Found::Current,
                // Versions with the same first letter differ only for other platforms.
                image => Found::Newer {
                    image,
                    manifests: vec![version[..1].to_owned()],
                },
            };
            Check {
                service: service.to_owned(),
                image: live,
                is_excluded: false,
                found,
            }
        });
        let now = Timestamp::from_unix(hour * 3600, 1);
        let before = std::mem::replace(&mut self.polled_at, now);
        let poll = Poll {
            policy: self.policy.as_ref(),
            checks: &checks.collect::<Vec<_>>(),
            recipes: &self
                .recipes
                .iter()
                .enumerate()
                .map(|(index, recipe)| (recipe, self.rollback == Some(index)))
                .collect::<Vec<_>>(),
            answered_at: &|_| before,
            now,
        };
        poll.apply(&mut self.following);
        self.due().into_values().collect::<Vec<_>>().join(" ")
    }

    fn publish(&mut self, hour: i64, service: &'static str, version: &'static str) -> String {
        self.tags.insert(service, version);
        self.poll(hour)
    }

    fn finish(&mut self, outcome: Outcome) {
        self.report(Report {
            outcome,
            ..Report::default()
        });
    }

    fn report(&mut self, report: Report) {
        let (images, outcome) = (self.due(), report.outcome);
        settle(&mut self.following, &images, &report);
        for (service, image) in images.iter().filter(|_| outcome == Outcome::Deployed) {
            self.deploy(service, image.clone());
        }
        self.following.last_images = Some(Tried {
            revision: Revision::Images(images),
            same_until: String::new(),
            accept: Vec::new(),
            carry_data: false,
            started_at: self.polled_at,
            ended_at: self.polled_at,
            report,
        });
    }
}

#[test]
fn an_image_waits_for_its_age_and_the_schedule_without_writes() {
    let mut world = World::new(&[("min-age", "1d")]);
    world.publish(2, "web", "b");
    // A new index of the same image keeps the age.
    world.publish(5, "web", "b2");
    let stored = world.following.clone();
    for hour in 6..28 {
        assert_eq!(world.publish(hour, "web", "b2"), "");
        assert_eq!(world.following, stored);
    }
    assert_eq!(world.poll(28), "web:1@b2");
}

#[test]
fn a_missed_schedule_runs_once() {
    let mut world = World::new(&[]);
    assert_eq!(world.publish(2, "web", "b"), "");
    assert_eq!(world.poll(108), "web:1@b");
    world.finish(Outcome::Deployed);
    assert_eq!(world.publish(109, "web", "c"), "");
    assert_eq!(world.publish(124, "web", "d"), "web:1@d");
}

#[test]
fn a_withdrawn_or_unverified_image_is_not_deployed() {
    for version in ["a", "c", ""] {
        let mut world = World::new(&[("min-age", "1h")]);
        world.publish(1, "web", "b");
        assert_eq!(world.poll(4), "web:1@b");
        let due = world.due();
        assert_eq!(world.publish(4, "web", version), "");
        assert_eq!(is_withdrawn(&world.following, &due), !version.is_empty());

        world.following.attempt = Some(Attempt {
            rollout: None,
            skips_rehearsal: false,
            revision: Revision::Images(due),
            accept: Vec::new(),
            carry_data: false,
            is_forced: false,
            created_at: world.polled_at,
            runs: 1,
            errors: 0,
            error: String::new(),
        });
        cancel_withdrawn(&mut world.following);
        assert_eq!(world.following.attempt.is_some(), version.is_empty());
    }
}

#[test]
fn a_tag_that_moves_too_often_is_reported() {
    let mut world = World::new(&[("min-age", "2d")]);
    for (hour, version) in [(1, "b"), (25, "c"), (49, "d"), (73, "e")] {
        assert_eq!(world.publish(hour, "web", version), "");
        let watch = &world.following.images;
        assert_eq!(is_starved(watch, &watch.candidates["web"]), hour == 73);
    }
}

#[test]
fn a_failed_image_is_tried_once_and_blocks_no_other() {
    let mut world = World::new(&[]);
    world.publish(1, "web", "b");
    assert_eq!(world.publish(4, "db", "b"), "db:1@b");
    world.finish(Outcome::Failed);
    assert_eq!(world.poll(4), "web:1@b");
    world.finish(Outcome::Deployed);
    assert_eq!(world.poll(28), "");
    assert_eq!(world.following.images.failures.len(), 1);

    world.publish(29, "db", "a");
    assert_eq!(world.following.images.failures, []);
    assert_eq!(world.publish(52, "db", "b"), "");
    assert_eq!(world.publish(76, "db", "c"), "db:1@c");
}

#[test]
fn a_service_goes_together_with_its_migration() {
    let mut world = World::new(&[("min-age", "2h")]);
    world.publish(1, "web", "b");
    assert_eq!(world.publish(4, "migrate", "b"), "");
    assert_eq!(world.poll(28), "migrate:1@b web:1@b");
    world.finish(Outcome::Failed);
    world.publish(29, "web", "c");
    assert_eq!(world.poll(52), "migrate:1@b web:1@c");
    world.finish(Outcome::Failed);
    world.publish(53, "migrate", "c");
    assert_eq!(world.poll(76), "migrate:1@c web:1@c");
}

#[test]
fn an_image_that_was_rolled_back_stays_away() {
    for is_automatic in [true, false] {
        let mut world = World::new(&[]);
        if is_automatic {
            world.publish(4, "web", "b");
            world.finish(Outcome::Deployed);
        } else {
            world.deploy("web", image("web", "b"));
        }
        world.rollback = Some(world.recipes.len());
        world.deploy("web", image("web", "a"));
        assert_eq!(world.publish(28, "web", "b"), "");
        assert_eq!(world.publish(52, "web", "c"), "web:1@c");
    }
}

#[test]
fn an_announced_image_waits_for_the_schedule_when_the_mode_changes() {
    let mut world = World::new(&[("mode", "notify")]);
    assert_eq!(world.publish(4, "web", "b"), "");
    assert_eq!(
        world.following.images.candidates["web"].stage,
        Stage::Announced
    );

    world.policy = World::new(&[]).policy;
    assert_eq!(world.poll(12), "");
    assert_eq!(world.poll(28), "web:1@b");
}

#[test]
fn only_an_untried_image_is_due_again_after_a_deployment_from_files() {
    for (needs_files, expected) in [(true, "web:1@b"), (false, "")] {
        let mut world = World::new(&[]);
        world.publish(4, "web", "b");
        world.report(Report {
            needs_files,
            ..Report::default()
        });
        assert_eq!(world.poll(28), "");

        super::reopen(&mut world.following);
        assert_eq!(world.poll(52), expected);
        assert_eq!(world.following.last_images.is_none(), needs_files);
    }
}

#[test]
fn a_tag_is_followed_back_and_forth() {
    let mut world = World::new(&[]);
    for (hour, version) in [(4, "b"), (28, "a"), (52, "b")] {
        assert_eq!(world.publish(hour, "web", version), image("web", version));
        world.finish(Outcome::Deployed);
    }
}
