use std::time::Duration;

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng, seq::IndexedRandom as _};
use shoal_raft_store::{Change, Command};
use shoal_types::{
    ServiceId, Version,
    object::{
        Alert, AlertFormat, AlertState, Sensitive,
        project::{Action, Held, Hold, Migration, RenamePhase},
    },
    spec::{PortConfig, Protocol, PublishMode, Route, ServiceSpec},
};

use super::{World, renaming};
use crate::projects::{
    holds::{self, OnHold},
    stacks::{Remover, check_remover},
};

const NAMES: [&str; 2] = ["shop", "store"];

pub(super) fn publish(spec: &mut ServiceSpec) {
    let route = Route::parse("", "http://shop.example:80").unwrap();
    spec.extensions.routes.push(route);
    spec.endpoint.ports.push(PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published: 8080,
        mode: PublishMode::Ingress,
    });
}

impl World {
    /// Performs the steps of a rename, such as `hold store_1 copied`, `start shop_1` or `rm shop_1`.
    fn steps(&mut self, steps: &str) {
        for step in steps.split_terminator(", ") {
            let words: Vec<_> = step.split(' ').collect();
            let found = self.state.service_named(words[1]).map(|own| own.id);
            let id = found.unwrap_or_else(|| self.service(words[1], 0, |_| {}));
            match words[..] {
                ["hold", _, phase] => {
                    self.hold(id, &renaming(serde_json::from_value(phase.into()).unwrap()));
                }
                ["start", _] => self.start(id),
                ["rm", _] => self.apply([Change::RemoveService { id }]),
                _ => panic!("unknown step {step}"),
            }
        }
    }
}

#[test]
fn each_state_of_a_rename_has_a_way_out_and_keeps_the_only_copy() {
    const AGAIN: Option<&str> = Some("shoal project -p shop rename store");
    const UNDO: Option<&str> = Some("shoal project -p shop rename --undo store");
    const REMOVE: Option<&str> = Some("shoal project -p store rm");
    const BOTH: [&str; 2] = ["renaming"; 2];

    let claimed = "start shop_1, hold store_1 copying, hold store_2 copying, ";
    let stopped = &format!("{claimed}hold shop_1 copying, ");
    let copied = &format!("{stopped}hold store_1 copied, ");
    let finished = &format!("{copied}start store_1, start store_2, ");
    let undoing = &format!("{finished}hold store_1 undoing, hold store_2 undoing, ");
    for (first, rest, activities, command) in [
        (claimed, "", BOTH, AGAIN),
        (
            claimed,
            "hold store_1 cancelling",
            ["idle", "renamed"],
            None,
        ),
        (claimed, "rm shop_1", BOTH, REMOVE),
        (claimed, "rm store_1, rm store_2", ["idle", "idle"], None),
        (stopped, "hold store_1 cancelling", BOTH, UNDO),
        (
            stopped,
            "rm store_1, rm store_2",
            ["renaming", "idle"],
            UNDO,
        ),
        // Another project has taken the free name.
        (
            stopped,
            "rm store_1, rm store_2, start store_3",
            ["renaming", "idle"],
            UNDO,
        ),
        (copied, "start store_1", BOTH, AGAIN),
        (finished, "", ["renamed", "idle"], None),
        (
            finished,
            "rm store_1, rm store_2",
            ["renamed", "idle"],
            None,
        ),
        (finished, "rm shop_1, start shop_2", ["idle", "idle"], None),
        (finished, "hold store_1 undoing", BOTH, UNDO),
        (undoing, "start shop_1", ["idle", "renamed"], None),
    ] {
        let (mut world, steps) = (World::new(), format!("{first}{rest}"));
        world.steps(&steps);

        assert_eq!(
            NAMES.map(|name| world.activity(name)),
            activities,
            "{steps}"
        );
        assert_eq!(world.remedies(0), command.as_slice(), "{steps}");
        let removable = NAMES.map(|name| check_remover(&world.state, name, Remover::Admin).is_ok());
        assert_eq!(removable, [command.is_none(), true], "{steps}");
        assert_eq!(
            holds::is_undone(&world.state, "store"),
            steps.contains("undoing"),
            "{steps}"
        );
    }
}

#[test]
fn alerts_move_in_the_command_that_completes_a_rename_or_its_undo() {
    let mut world = World::new();
    let ids = ["shop", "other"].map(|stack| {
        let body = AlertState {
            url: Sensitive::default(),
            format: AlertFormat::Json,
            stack: stack.to_owned(),
            interval: Duration::ZERO,
            notices: Vec::new(),
            failure: None,
        };
        let id = world.id();
        world.apply([Change::create_named(Alert::new(id, stack, body))]);
        id
    });

    for (steps, expected) in [
        ("hold store_1 copying, hold shop_1 copying", "shop"),
        ("hold store_1 copied", "shop"),
        ("start store_1", "store"),
        ("hold store_1 undoing", "store"),
        ("start shop_1", "shop"),
    ] {
        world.steps(steps);
        let stacks = ids.map(|id| world.state.get(id).unwrap().body.stack.as_str());
        assert_eq!(stacks, [expected, "other"], "{steps}");
    }
}

#[test]
fn a_route_without_tasks_is_no_problem_in_a_stopped_project() {
    for (is_stopped, others, activity, problems) in [
        (false, 0, "idle", 1),
        (true, 0, "stopped", 0),
        (true, 1, "partly stopped", 1),
    ] {
        let mut world = World::new();
        world.service("shop_other", others, |_| {});
        let id = world.service("shop_web", 0, publish);
        if is_stopped {
            world.hold(id, &Hold::Stopped);
        }
        assert_eq!(
            (world.activity("shop"), world.remedies(600).len()),
            (activity, problems)
        );
    }
}

#[test]
fn a_stop_keeps_the_ports_and_routes_but_a_rename_hands_them_over() {
    for (hold, is_free) in [
        (Hold::Stopped, false),
        (renaming(RenamePhase::Copying), true),
    ] {
        let mut world = World::new();
        let id = world.service("shop_web", 1, publish);
        let spec = world.state.service(&id).unwrap().spec.clone();
        world.hold(id, &hold);

        let state = &world.state;
        assert_eq!(state.service(&id).unwrap().spec, spec);
        assert_eq!(state.port_owner(Protocol::Tcp, 8080).is_none(), is_free);
        assert_eq!(state.routes().next().is_none(), is_free);
    }
}

#[test]
fn a_service_is_not_released_while_another_has_its_port() {
    let mut world = World::new();
    let id = world.service("shop_web", 1, publish);
    world.hold(id, &renaming(RenamePhase::Copying));
    world.service("blog_web", 1, publish);

    let changes = vec![Change::SetServiceHeld { id, held: None }];
    let refused = world.state.apply(
        Version(99),
        &Command {
            at: world.now,
            changes,
        },
    );
    assert!(refused.unwrap_err().to_string().contains("blog"));
}

#[test]
fn an_update_starts_a_held_service_only_if_its_client_expects_that() {
    use OnHold::{Keep, Release, Unknown};

    let data = shoal_types::object::project::LeftData::Earlier;
    let renamed = Hold::Renamed {
        to: "store".to_owned(),
        data,
    };
    let migrating = Hold::Migrating(Migration::default());
    for (hold, on_hold, is_scaling, expected) in [
        (&Hold::Stopped, Keep, true, Ok(Some(Held::Stopped))),
        (&Hold::Stopped, Release, false, Ok(None)),
        (&Hold::Stopped, Unknown, true, Ok(None)),
        (
            &Hold::Stopped,
            Unknown,
            false,
            Err("shoal project -p shop start"),
        ),
        (&renamed, Release, true, Ok(Some(Held::Unpublished))),
        (&migrating, Release, true, Err("shoal migrate")),
    ] {
        let mut world = World::new();
        let id = world.held("shop_db", hold);
        let service = world.state.service(&id).unwrap().clone();
        let mut spec = service.spec.clone();
        spec.task
            .container
            .env
            .extend((!is_scaling).then(|| "A=1".to_owned()));

        match (
            holds::after_update(&world.state, &service, &spec, on_hold),
            expected,
        ) {
            (Ok(change), Ok(held)) => {
                world.apply(change);
                assert_eq!(world.state.service(&id).unwrap().extensions.held, held);
                assert_eq!(world.state.hold_of("shop").is_some(), held.is_some());
            }
            (Err(error), Err(fix)) => assert!(error.to_string().contains(fix), "{error}"),
            (found, _) => panic!("{hold:?}, {on_hold:?}: {found:?}"),
        }
    }
}

#[test]
fn a_hold_needs_the_lease_of_its_own_project_and_action() {
    let migrating = Hold::Migrating(Migration::default());
    let copying = renaming(RenamePhase::Copying);
    for (action, service, hold, is_allowed) in [
        (Action::Stop, "shop_db", &Hold::Stopped, true),
        (Action::Stop, "store_db", &Hold::Stopped, false),
        (Action::Stop, "shop_db", &copying, false),
        (Action::Deploy, "shop_db", &migrating, false),
        (Action::Rename, "shop_db", &copying, true),
    ] {
        let mut world = World::new();
        world.service("shop_web", 0, |_| {});
        let (id, lease) = (world.service(service, 0, |_| {}), world.begin(action));

        let held = holds::hold(&world.state, world.state.get(lease).unwrap(), id, hold);
        assert_eq!(held.is_ok(), is_allowed, "{action:?} {service} {hold:?}");
    }
}

/// A stale hold would block a later project of the same name. A missing one would leave services
/// down without a problem that names the way out.
#[test]
fn a_hold_lasts_exactly_as_long_as_it_affects_a_service() {
    for seed in 0..200 {
        let (mut world, mut rng) = (World::new(), StdRng::seed_from_u64(seed));
        for _ in 0..25 {
            let name = format!(
                "{}_{}",
                NAMES.choose(&mut rng).unwrap(),
                rng.random_range(0..2)
            );
            let found = world.state.service_named(&name).map(|own| own.id);
            let id: ServiceId = found.unwrap_or_else(|| world.service(&name, 0, |_| {}));
            let phases = [
                RenamePhase::Copying,
                RenamePhase::Copied,
                RenamePhase::Undoing,
            ];
            match rng.random_range(0..4) {
                0 => world.start(id),
                1 => world.apply([Change::RemoveService { id }]),
                _ => world.hold(id, &renaming(*phases.choose(&mut rng).unwrap())),
            }

            let state = &world.state;
            let has_held = |name: &str| state.services_in_stack(name).any(|own| own.is_held());
            for name in NAMES {
                let hold = state.hold_of(name);
                let is_needed = hold.iter().flat_map(|own| own.projects(name)).any(has_held);
                assert_eq!(hold.is_some(), is_needed || has_held(name), "seed {seed}");
            }
        }
    }
}
