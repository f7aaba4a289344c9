use std::time::Duration;

use shoal_types::object::{Pause, kind, project::Action};

use super::{World, request};
use crate::projects::{
    deployments::{self, Outcome},
    following,
    stacks::Lifetime,
};

const OPERATIONS: [Action; 6] = [
    Action::Restart,
    Action::Scale,
    Action::Stop,
    Action::Start,
    Action::Rename,
    Action::Migrate,
];

fn deployed(json: &str) -> Outcome {
    Outcome::Deployed(Some(Box::new(deployments::record_of(&[], json.to_owned()))))
}

/// Returns a project with one deployment and an expiry.
fn shop() -> World {
    let (mut world, mut first) = (World::new(), request("shop", Action::Deploy));
    first.lifetime.wanted = Lifetime::Limited(Duration::from_hours(1));
    let id = world.acquire(first).unwrap();
    world.service("shop_web", 1, |_| {});
    world.release(id, deployed("1"));
    world
}

#[test]
fn a_killed_or_failed_operation_leaves_the_project_as_it_was() {
    let facts = |world: &World| {
        let state = &world.state;
        let lease = state
            .get_by_name::<kind::Lease>("shop")
            .filter(|own| own.is_partial());
        (
            world.activity("shop"),
            lease.map(|own| deployments::deployer(own)),
            deployments::history(state, "shop", world.now),
            state.project("shop").cloned(),
        )
    };

    for is_unfinished in [false, true] {
        let mut world = shop();
        if is_unfinished {
            world.begin(Action::Deploy);
            world.wait(20);
        }
        world.apply(following::edit(&world.state, "shop", |own| {
            own.pause = Some(Pause::Rollback);
        }));
        let before = facts(&world);

        for action in OPERATIONS {
            world.begin(action);
            assert_eq!(world.activity("shop"), "deploying");
            world.wait(20);
            assert_eq!(facts(&world), before, "{action:?}");

            let id = world.begin(action);
            world.release(id, Outcome::Unfinished);
            assert_eq!(facts(&world), before, "{action:?}");
        }
    }
}

#[test]
fn only_a_rename_or_migration_records_a_deployment_and_needs_an_administrator() {
    for (action, entries) in OPERATIONS.into_iter().zip([1, 1, 1, 1, 2, 2]) {
        let mut world = shop();
        let id = world.begin(action);
        world.release(id, deployed("2"));
        assert_eq!(
            deployments::history(&world.state, "shop", world.now).len(),
            entries
        );
        assert_eq!(world.state.list::<kind::Lease>().count(), 0);

        let mut of_token = request("shop", action);
        of_token.is_admin = false;
        assert_eq!(world.acquire(of_token).is_ok(), entries == 1);
        assert_eq!(world.acquire(request("new", action)).is_ok(), entries == 2);
    }
}
