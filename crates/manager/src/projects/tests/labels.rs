use shoal_raft_store::Change;
use shoal_types::{object::project::STOPPED_LABEL, spec::Route};

use super::World;
use crate::projects::{
    activity,
    stacks::{Remover, check_remover},
};

#[test]
fn each_state_of_a_rename_has_a_way_out_and_keeps_the_only_copy() {
    const AGAIN: Option<&str> = Some("shoal project -p shop rename store");
    const UNDO: Option<&str> = Some("shoal project -p shop rename --undo store");
    const BOTH: [&str; 2] = ["renaming"; 2];

    for (shop, store, activities, command) in [
        ("live live", "copying", BOTH, AGAIN),
        ("live replaced", "copying copying", BOTH, AGAIN),
        ("replaced", "copied copying", BOTH, AGAIN),
        ("replaced", "live copied", BOTH, AGAIN),
        ("replaced", "live", ["renamed", "idle"], None),
        ("live", "copying cancelled", BOTH, UNDO),
        ("replaced", "cancelled", BOTH, UNDO),
        ("replaced", "live replaced", BOTH, UNDO),
        ("live replaced", "replaced", BOTH, UNDO),
        ("live", "replaced", ["idle", "renamed"], None),
        ("live", "cancelled", ["idle", "renamed"], None),
        ("", "cancelled", ["idle", "renamed"], None),
        ("replaced", "", ["renaming", "idle"], UNDO),
        ("", "copying", BOTH, Some("shoal project -p store rm")),
    ] {
        let (mut world, names) = (World::new(), ["shop", "store"]);
        world.rename(shop, store);

        assert_eq!(
            names.map(|name| world.activity(name)),
            activities,
            "{shop}/{store}"
        );
        assert_eq!(world.remedies(0), command.as_slice(), "{shop}/{store}");
        let removable = names.map(|name| check_remover(&world.state, name, Remover::Admin).is_ok());
        assert_eq!(removable, [command.is_none(), true], "{shop}/{store}");
    }
}

#[test]
fn only_a_finished_rename_stays_finished_without_the_new_project() {
    for (store, expected) in [("live", "renamed"), ("copying", "renaming")] {
        let mut world = World::new();
        world.rename("replaced", store);

        let id = world.state.service_named("store_0").unwrap().id;
        world.apply(activity::before_removal(&world.state, "store"));
        world.apply([Change::RemoveService { id }]);
        assert_eq!(world.activity("shop"), expected);
    }
}

#[test]
fn a_route_without_tasks_is_no_problem_in_a_stopped_project() {
    for (label, replicas, activity, problems) in [
        ("other", 0, "idle", 1),
        (STOPPED_LABEL, 0, "stopped", 0),
        (STOPPED_LABEL, 1, "partly stopped", 1),
    ] {
        let mut world = World::new();
        world.service("shop_completed", 0, |_| {});
        world.service("shop_web", replicas, |spec| {
            spec.labels.insert(label.into(), "{}".into());
            spec.extensions
                .routes
                .push(Route::parse("", "http://shop.example:80").unwrap());
        });
        assert_eq!(
            (world.activity("shop"), world.remedies(600).len()),
            (activity, problems)
        );
    }
}
