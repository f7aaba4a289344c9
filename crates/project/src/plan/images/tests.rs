use serde_json::json;
use shoal_api_types::wire::{ImageStatus, Recipe};
use shoal_compose::restore_points::PointScope;

use super::Update;
use crate::{
    error::Result,
    model::{
        desired::Desired,
        existing::Existing,
        history::{History, Record},
        options::Options,
        stack::Stack,
        step::Step,
    },
    plan::{decide, recipe},
    tests::{self, load, typed},
};

const FILE: &str = "
services:
  web:
    image: app:1
    pre_start: [{image: 'app:1', command: up}]
    depends_on: {write: {condition: service_completed_successfully}}
  write: {image: 'app:1', restart: 'no'}
  seed: {image: 'seed:1', restart: 'no'}
";

/// Returns the services of [`FILE`], pinned to `digest`.
fn pinned(digest: &str) -> Desired {
    let mut desired = tests::desired(&mut load(&[("compose.yaml", FILE)]).1);
    for new in &mut desired.services {
        new.spec.container_mut().image.push_str(digest);
    }
    desired
}

#[derive(Default)]
struct Deployed {
    statuses: Vec<ImageStatus>,
    existing: Existing,
    history: History,
    recipe: Recipe,
}

impl Deployed {
    fn new() -> Self {
        let (mut desired, mut stack) = (pinned("@old"), Self::default());
        stack.recipe = recipe::of(&desired, None, PointScope::Unset, None, false);
        for step in stack.steps(&mut desired) {
            if let Step::Submit(new) = step {
                stack.recipe.services.get_mut(&new.spec.name).unwrap().image =
                    new.spec.image().into();
                stack
                    .existing
                    .services
                    .push(typed(json!({"Spec": new.spec})));
            }
        }
        stack
    }

    fn steps(&self, desired: &mut Desired) -> Vec<Step> {
        decide::plan(desired, &self.existing, &self.history, &Options::default())
            .0
            .steps
    }

    fn update(&self, services: &[&str]) -> Result<Desired> {
        let images = services
            .iter()
            .map(|name| (format!("s_{name}"), "app:1@new".to_owned()));
        let update = Update {
            stack: &Stack("s"),
            existing: &self.existing,
            history: &self.history,
            recipe: &self.recipe,
            stored: &[],
            images: &images.collect(),
            is_admin: true,
        };
        update.check_dependents(&self.statuses)?;
        update.desired()
    }

    #[track_caller]
    fn refuses(&self, services: &[&str], reason: &str) {
        let error = self.update(services).unwrap_err().to_string();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn migrations_run_first_and_with_the_new_image() {
    let stack = Deployed::new();
    let steps = stack.steps(&mut stack.update(&["web", "write"]).unwrap());
    let specs = steps.into_iter().filter_map(|step| match step {
        Step::PreStart(new) => Some(new.pre_start[0].job(&new.spec, 0)),
        Step::Submit(new) => Some(new.spec),
        _ => None,
    });
    let lines: Vec<_> = specs
        .map(|spec| format!("{} {}", spec.name, spec.image()))
        .collect();
    assert_eq!(
        lines,
        [
            "s_write app:1@new",
            "s_web-pre-start-1 app:1@new",
            "s_web app:1@new"
        ]
    );
}

#[test]
fn an_update_is_refused_if_it_would_skip_or_guess_a_migration() {
    let mut stack = Deployed::new();
    stack.refuses(&["web"], "needs s_write to run with the new image");
    stack.refuses(&["seed"], "no longer uses app:1");

    stack.recipe.services.get_mut("s_write").unwrap().is_altered = true;
    stack.refuses(&["web", "write"], "s_write has changed");
    stack.recipe.services.remove("s_write");
    stack.refuses(&["web"], "which was removed");
    stack.recipe.services.get_mut("s_web").unwrap().settings = "{}".into();
    stack.refuses(&["web"], "s_web has changed");
    stack.recipe.services.clear();
    stack.refuses(&["web"], "without a record");
}

#[test]
fn an_update_finishes_only_its_own_interrupted_deployment() {
    let mut stack = Deployed::new();
    let mut web = stack.existing.service("s_web").unwrap().spec.clone();
    web.container_mut().image = "app:1@older".into();
    stack.history.records.push(Record {
        services: vec![web],
        ..Record::default()
    });
    stack.history.unfinished = Some(typed(json!({"Partial": true})));

    stack.update(&["web", "write"]).unwrap();
    stack.refuses(&["write"], "unfinished deployment");
    stack.history.records[0].services[0].container_mut().user = "ann".into();
    stack.refuses(&["web", "write"], "unfinished deployment");
}

#[test]
fn an_unattended_deployment_keeps_the_deployed_digests() {
    let mut stack = Deployed::new();
    stack
        .existing
        .services
        .retain(|old| old.spec.name != "s_write");
    for (may_pull, digest) in [(false, "@old"), (true, "@young")] {
        let mut desired = pinned("@young");
        recipe::hold_images(&mut desired, &stack.existing, &stack.recipe, may_pull);
        assert!(desired.specs().all(|spec| spec.image().ends_with(digest)));
    }
}

#[test]
fn one_service_cannot_choose_the_check_of_another() {
    let mut stack = Deployed::new();
    for old in stack
        .existing
        .services
        .iter_mut()
        .filter(|old| old.spec.name == "s_web")
    {
        let label = json!({"service": "seed", "check": ["true"]}).to_string();
        old.spec
            .labels
            .insert("shoal-stack.rehearse".to_owned(), label);
    }
    stack.refuses(&["web", "write"], "another x-rehearse");
}

#[test]
fn a_digest_that_a_token_has_chosen_stays_in_its_service() {
    let mut stack = Deployed::new();
    stack
        .existing
        .services
        .retain(|old| old.spec.name == "s_write");
    stack
        .recipe
        .services
        .get_mut("s_write")
        .unwrap()
        .is_untrusted = true;

    let mut desired = pinned("@young");
    recipe::hold_images(&mut desired, &stack.existing, &stack.recipe, false);
    for new in &desired.services {
        assert_eq!(
            new.spec.image().ends_with("@old"),
            new.spec.name == "s_write"
        );
        assert!(new.pre_start.iter().all(|step| step.pinned.is_none()));
    }

    let check = |desired| recipe::check_same_digests(desired, &stack.existing, &stack.recipe);
    assert!(check(&desired).unwrap_err().to_string().contains("--pull"));
    let unmoved = pinned("@old");
    check(&unmoved).unwrap();
}

#[test]
fn a_migration_does_not_run_ahead_of_its_service() {
    let mut stack = Deployed::new();
    for (image, state, may_run) in [
        ("app:1@old", "outdated", false),
        ("app:1@old", "pinned", false),
        ("web:1@old", "outdated", false),
        ("web:1@old", "error", false),
        ("web:1@old", "current", true),
        ("web:1@old", "built", true),
    ] {
        let status = json!({"Service": "s_web", "Image": image, "State": state});
        stack.statuses = vec![typed(status)];
        assert_eq!(stack.update(&["write"]).is_ok(), may_run, "{image} {state}");
        stack.update(&["web", "write"]).unwrap();
    }
}

#[test]
fn a_deployment_does_not_inherit_the_migration_of_a_reverted_update() {
    for (requested, web, expected) in [
        ("app:1", "app:1@good", "app:1@good"),
        ("app:1@old", "app:1@good", "app:1@old"),
        ("app:1", "app:1@old", "app:1@old"),
    ] {
        let (mut stack, mut desired) = (Deployed::new(), pinned("@old"));
        stack.recipe.services.get_mut("s_web").unwrap().image = web.into();
        let entry = stack.recipe.services.get_mut("s_write").unwrap();
        (entry.image, entry.is_one_shot) = ("app:1@good".into(), true);

        let requested = [("s_write".into(), requested.into())].into();
        recipe::hold_one_shots(&mut desired, &stack.existing, &stack.recipe, &requested);
        let write = desired.specs().find(|spec| spec.name == "s_write");
        assert_eq!(write.unwrap().image(), expected);
    }
}
