use std::{env, fs};

use shoal_types::{
    ObjectId,
    object::{
        Deployer, Fork, ForkPurpose, Point, RestorePhase, RestoreProgress, SavedProject,
        project::{
            Action, Activity, Hold, Migration, Remedy, Rename, RenamePhase, Restore, Verdict,
        },
    },
};

use super::{World, renaming, request};
use crate::{
    ControlError,
    projects::{
        activity,
        deployments::Outcome,
        forks,
        points::restore,
        stacks::{self, LifetimeRequest, Remover},
    },
};

fn activities() -> [Activity; 12] {
    let rename = Rename {
        from: "shop".to_owned(),
        to: "store".to_owned(),
        remedy: Remedy::Continue,
    };
    Activity::all(rename, Vec::new())
}

fn world_in(activity: &Activity) -> World {
    let mut world = World::new();
    if matches!(
        activity,
        Activity::Idle | Activity::Deploying | Activity::Unfinished | Activity::PartlyStopped
    ) {
        world.service("shop_web", 1, |_| {});
    }

    match activity {
        Activity::Idle => {}
        Activity::Deploying => _ = world.begin(Action::Deploy),
        Activity::Unfinished => {
            let id = world.begin(Action::Deploy);
            world.release(id, Outcome::Unfinished);
        }
        Activity::Restoring | Activity::PartlyRestored => {
            let (mut progress, project) = (RestoreProgress::default(), SavedProject::default());
            if *activity == Activity::PartlyRestored {
                (progress.phase, progress.is_mixed) = (RestorePhase::Ended, true);
                (progress.point, progress.error) = ("p".to_owned(), Some("failed".to_owned()));
            }
            let (id, updated_at) = (ObjectId::MIN, world.now);
            let restore = Some(Box::new(Restore {
                id,
                updated_at,
                progress,
                project,
            }));
            world.apply(
                world
                    .state
                    .edit_project("shop", |own| own.restore = restore),
            );
        }
        Activity::Forking => {
            let fork = Fork::default();
            world.apply(
                stacks::record_fork(
                    &world.state,
                    "shop",
                    &fork,
                    Fork::DEFAULT_LIFETIME,
                    world.now,
                )
                .unwrap(),
            );
        }
        Activity::Renaming(_) => _ = world.rename(),
        Activity::Renamed { .. } => {
            let [_, new] = world.rename();
            world.hold(new, &renaming(RenamePhase::Copied));
            world.start(new);
        }
        Activity::Migrating => _ = world.held("shop_db", &Hold::Migrating(Migration::default())),
        Activity::Removing { .. } => world.apply(world.state.edit_project("shop", |own| {
            (own.removal, own.epoch) = (Some(Box::default()), Some(0));
        })),
        Activity::Stopped | Activity::PartlyStopped => _ = world.held("shop_db", &Hold::Stopped),
    }
    assert_eq!(activity::of(&world.state, "shop", world.now), *activity);
    world
}

/// Calls the function that decides about a real request.
fn attempt(mut world: World, action: Action) -> Result<(), ControlError> {
    let (state, now, rng) = (&world.state, world.now, &mut rand::rng());
    match action {
        Action::Remove => stacks::check_remover(state, "shop", Remover::Admin),
        Action::Backup if crate::backups::must_wait(state, "shop", true, now) => {
            Err(activity::busy("shop"))
        }
        // The planner omits a refused project, or lets its run fail.
        Action::Backup => {
            let own = activity::of(state, "shop", now);
            own.check("shop", action)
                .map_err(ControlError::precondition)
        }
        Action::Restore => {
            let start = restore::Start {
                stack: "shop",
                point: &Point::default(),
                project: &SavedProject::default(),
                backup: None,
                copy: None,
                requester: Deployer::default(),
            };
            restore::start(state, &start, now, rng).map(drop)
        }
        Action::Fork => {
            let fork = forks::Request {
                name: "copy".to_owned(),
                source: "shop".to_owned(),
                purpose: ForkPurpose::Debugging,
                lifetime: LifetimeRequest::default(),
                creator: Deployer::default(),
                empty: Vec::new(),
                extra: Vec::new(),
                point: None,
                setup: Default::default(),
                allow: None,
                to_json: |_, _| String::new(),
            };
            forks::plan(state, fork, None, now, rng).map(drop)
        }
        _ => world.acquire(request("shop", action)).map(drop),
    }
}

#[test]
fn every_action_in_every_activity_gets_the_verdict_of_the_table() {
    for activity in activities() {
        for &action in Action::ALL {
            let verdict = match attempt(world_in(&activity), action) {
                Ok(()) => Verdict::Allow,
                Err(ControlError::NameConflict { .. }) => Verdict::Wait,
                Err(error) if error.to_string().contains("is being deployed") => Verdict::Wait,
                Err(error) => Verdict::Refuse(error.to_string()),
            };
            assert_eq!(
                verdict,
                activity.verdict("shop", action),
                "{action:?} in {activity:?}"
            );
        }
    }
}

#[test]
fn each_activity_that_leaves_a_project_down_is_critical_at_once() {
    for activity in activities() {
        let command = match activity {
            Activity::PartlyRestored => Some("shoal project -p shop restore --point p"),
            Activity::Renaming(_) => Some("shoal project -p shop rename store"),
            Activity::Migrating => Some("shoal migrate ssh://HOST shop"),
            Activity::PartlyStopped => Some("shoal project start -p shop"),
            _ => None,
        };
        assert_eq!(world_in(&activity).remedies(0), command.as_slice());
    }
}

#[test]
fn an_operation_is_no_problem_until_its_lease_expires() {
    for activity in activities() {
        let action = match activity {
            Activity::Renaming(_) => Action::Rename,
            Activity::Migrating => Action::Migrate,
            Activity::PartlyStopped => Action::Stop,
            _ => continue,
        };

        let mut world = world_in(&activity);
        world.begin(action);
        assert_eq!(
            [19, 20].map(|seconds| world.remedies(seconds).len()),
            [0, 1]
        );
        let second = world.acquire(request("shop", action));
        assert!(matches!(second, Err(ControlError::NameConflict { .. })));
    }
}

fn table() -> String {
    let mut rows = vec![
        format!(
            "| Project | {} |",
            Action::ALL
                .iter()
                .map(|own| own.as_str())
                .collect::<Vec<_>>()
                .join(" | ")
        ),
        format!("|---|{}", "---|".repeat(Action::ALL.len())),
    ];
    for activity in activities() {
        let cells = Action::ALL.iter().map(|&action| {
            match ["shop", "store"].map(|name| activity.verdict(name, action)) {
                [Verdict::Allow, _] => "yes",
                [Verdict::Wait, _] => "wait",
                [_, Verdict::Allow] => "new name",
                _ => "no",
            }
        });
        rows.push(format!(
            "| {} | {} |",
            activity.as_str(),
            cells.collect::<Vec<_>>().join(" | ")
        ));
    }
    rows.join("\n")
}

#[test]
fn the_architecture_shows_the_current_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../ARCHITECTURE.md");
    let page = fs::read_to_string(path).unwrap();
    let shown = page
        .split("\n\n")
        .find(|block| block.starts_with("| Project |"))
        .unwrap();

    if env::var_os("SHOAL_UPDATE_DOCS").is_some() {
        fs::write(path, page.replace(shown, &table())).unwrap();
    } else {
        assert_eq!(shown, table(), "run this test with SHOAL_UPDATE_DOCS=1");
    }
}
