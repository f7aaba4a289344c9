//! Groups of Compose services.

use shoal_raft_store::Change;
use shoal_types::{
    object::NodeState,
    spec::{
        Availability, Bind, Mount, MountKind, RestartCondition, STACK_LABEL, ServiceMode,
        ServiceSpec, UpdateOrder,
        VolumePolicy::{Any, Follow, Stay},
    },
};

use super::{
    on_node, release, request_move,
    world::{World, spec},
};
use crate::{
    DryRun, GroupForecast, for_simulation::lasting_problems, orchestrate::update_order,
    testing::node_id, volumes::VolumeError,
};

/// Returns a Compose service. Each mount is a volume or a host path, and may end in `:ro`.
fn member(name: &str, replicas: u64, mounts: &[&str]) -> ServiceSpec {
    let sources: Vec<&str> = mounts
        .iter()
        .map(|mount| mount.trim_end_matches(":ro"))
        .collect();
    let mut spec = spec(name, replicas, Follow, &sources);
    spec.extensions.compose = true;
    spec.labels.insert(STACK_LABEL.into(), "app".into());
    for (
        index,
        Mount {
            kind,
            read_only,
            target,
        },
    ) in spec.task.container.mounts.iter_mut().enumerate()
    {
        *target = format!("/{index}").into();
        *read_only = mounts[index] != sources[index];
        if sources[index].starts_with('/') {
            *kind = MountKind::Bind(Bind {
                source: sources[index].into(),
                propagation: String::new(),
                non_recursive: false,
                create_mountpoint: false,
            });
        }
    }
    spec
}

fn bound(node: u32, mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.placement.constraints = on_node(node);
    spec
}

fn beside(partner: &str, mut spec: ServiceSpec) -> ServiceSpec {
    spec.extensions.group_with.push(partner.to_owned());
    spec
}

fn forecast(world: &World, specs: &[ServiceSpec]) -> Vec<GroupForecast> {
    let mut run = DryRun::new(&world.state);
    for spec in specs.iter().cloned() {
        match world.state.service_named(&spec.name) {
            Some(old) => run.update_service(old.id, spec).unwrap(),
            None => run.create_service(spec).unwrap(),
        }
    }
    run.groups(
        &specs
            .iter()
            .map(|spec| spec.name.clone())
            .collect::<Vec<_>>(),
    )
}

/// Deploys like the client: each service must run before the next one is stored.
#[track_caller]
fn deploy(world: &mut World, specs: &[ServiceSpec]) {
    let groups = forecast(world, specs);
    for mut spec in specs.iter().cloned() {
        let name = spec.name.clone();
        if let Some(group) = groups.iter().find(|group| group.services.contains(&name)) {
            assert_eq!(group.problem, None);
            spec.extensions.group_node = group.node;
        }

        if world.state.service_named(&name).is_some() {
            world.update(&name, |old| *old = spec);
        } else {
            world.create(spec);
        }
        finish(world);
        assert!(!world.running(&name).is_empty(), "{name} does not run");
    }
}

/// Completes all moves and rolling updates.
fn finish(world: &mut World) {
    for _ in 0..4 {
        world.finish_moves();
        world.wait(10);
    }
}

fn deployed(specs: &[ServiceSpec]) -> World {
    let mut world = World::current();
    deploy(&mut world, specs);
    world
}

fn nodes(world: &World, services: &[&str]) -> Vec<u32> {
    services
        .iter()
        .flat_map(|name| world.running(name))
        .collect()
}

fn problems(world: &World) -> String {
    let problems = lasting_problems(&world.state, world.now).into_iter();
    problems.map(|problem| problem.message).collect()
}

fn remove(world: &mut World, name: &str) {
    let id = world.state.service_named(name).unwrap().id;
    world.commit(vec![Change::RemoveService { id }]);
    world.settle();
}

/// Creates a service as release 0.3.0 did.
fn create_ungrouped(world: &mut World, mut spec: ServiceSpec) {
    spec.extensions.compose = false;
    world.create(spec);
}

#[test]
fn the_home_suits_members_that_start_later() {
    let world = deployed(&[
        member("nginx", 1, &["b:ro"]),
        member("db", 1, &["a"]),
        member("web", 2, &["b"]),
        bound(3, member("backup", 1, &["a:ro", "b:ro"])),
    ]);
    assert_eq!(nodes(&world, &["nginx", "db", "web", "backup"]), [3; 5]);
    assert_eq!(world.state.task_count(), 5);
}

#[test]
fn the_home_has_room_for_the_reservations_of_all_members() {
    let mut specs = [member("db", 1, &["data"]), member("web", 2, &["data"])];
    for spec in &mut specs {
        spec.task.reservations.memory_bytes = 400 << 20;
    }
    let mut world = World::current();
    assert!(
        forecast(&world, &specs)[0]
            .problem
            .as_ref()
            .unwrap()
            .contains("resources")
    );

    world.describe(2, |node| node.resources.memory_bytes = 1300 << 20);
    deploy(&mut world, &specs);
    deploy(&mut world, &specs);
    assert_eq!(nodes(&world, &["db", "web"]), [2; 3]);
}

#[test]
fn contradictions_are_found_before_any_change() {
    let mut limited = member("b", 2, &["data"]);
    limited.task.placement.max_replicas_per_node = 1;
    for (second, expected) in [
        (
            bound(2, member("b", 1, &["data:ro"])),
            "b needs node.hostname==node-2",
        ),
        (limited, "allows 1 per node"),
    ] {
        let specs = [bound(1, member("a", 1, &["data"])), second];
        let problem = forecast(&World::current(), &specs)
            .remove(0)
            .problem
            .unwrap();
        assert!(problem.contains(expected), "{problem}");
    }
}

#[test]
fn services_without_shared_data_still_spread() {
    let (mut global, mut cache) = (member("a", 1, &["data"]), member("a", 3, &["data", "/srv"]));
    global.mode = ServiceMode::Global;
    cache.extensions.volume_policy = Some(Any);
    let system = member("a", 3, &["/etc/localtime", "/srv:ro"]);
    for spec in [
        global,
        cache,
        system,
        member("a", 3, &["data-{{.Task.Slot}}"]),
    ] {
        assert_eq!(deployed(&[spec]).running("a"), [1, 2, 3]);
    }
}

#[test]
fn replicas_that_share_a_volume_update_start_first() {
    let mut web = member("web", 3, &["data"]);
    web.update.order = UpdateOrder::StartFirst;
    let mut world = deployed(&[web]);
    world.update("web", |spec| spec.task.force_update += 1);
    finish(&mut world);

    let service = world.state.service_named("web").unwrap();
    assert_eq!(update_order(&world.state, service), UpdateOrder::StartFirst);
    assert_eq!(
        (world.running("web"), world.state.task_count()),
        (vec![1; 3], 6)
    );
}

#[test]
fn a_group_moves_as_a_whole() {
    let names = ["db", "web", "proxy"];
    let mut world = deployed(&[
        member("db", 1, &["data"]),
        beside("db", member("web", 2, &["own-{{.Task.Slot}}"])),
        beside("web", member("proxy", 1, &[])),
    ]);

    world.set_availability(1, Availability::Drain);
    assert_eq!(nodes(&world, &names), [1; 4]);
    world.change_leader();
    world.finish_moves();
    assert_eq!(nodes(&world, &names), [2; 4]);

    world.set_availability(1, Availability::Active);
    request_move(&mut world, "own-2", 3).unwrap();
    world.finish_moves();
    assert_eq!(nodes(&world, &names), [3; 4]);
    assert_eq!(
        ["data", "own-1", "own-2"].map(|name| world.home(name)),
        [3; 3]
    );
}

#[test]
fn a_cancelled_drain_restarts_nothing() {
    let mut world = deployed(&[member("web", 2, &["data"])]);
    world.set_availability(1, Availability::Drain);
    world.set_availability(1, Availability::Active);
    assert_eq!((world.transfers().len(), world.state.task_count()), (0, 2));
}

#[test]
fn connecting_two_groups_moves_one_as_forecast() {
    let mut specs = vec![member("a", 1, &["x"]), member("b", 1, &["y", "z"])];
    let mut world = deployed(&specs);
    assert_eq!(nodes(&world, &["a", "b"]), [1, 2]);

    specs.push(member("backup", 1, &["x:ro", "y:ro"]));
    let group = forecast(&world, &specs).remove(0);
    assert_eq!(
        (group.node, group.relocated),
        (Some(node_id(2)), vec!["a".to_owned()])
    );
    let epoch = world.volume("x").epoch;
    deploy(&mut world, &specs);
    assert_eq!(nodes(&world, &["a", "b", "backup"]), [2; 3]);
    assert!(world.volume("x").supersedes(epoch));
}

#[test]
fn a_deployment_can_change_the_constraints_of_all_members() {
    let specs = |node| ["db", "web"].map(|name| bound(node, member(name, 1, &["data"])));
    let mut world = deployed(&specs(1));
    deploy(&mut world, &specs(3)[..]);
    assert_eq!(nodes(&world, &["db", "web"]), [3; 2]);
}

#[test]
fn a_member_with_a_contradictory_constraint_stops_no_other() {
    let mut world = deployed(&[bound(1, member("db", 1, &["data"]))]);
    let mut foreign = bound(2, member("reader", 1, &["data:ro"]));
    foreign.labels.insert(STACK_LABEL.into(), "other".into());
    foreign.extensions.group_node = Some(node_id(2));
    assert_eq!(forecast(&world, &[foreign.clone()])[0].services, ["reader"]);

    world.create(foreign);
    world.update("db", |spec| spec.task.force_update += 1);
    finish(&mut world);
    assert_eq!(world.running("db"), [1]);
    assert!(world.reason("reader").contains("constraints"));
}

#[test]
fn names_and_host_paths_do_not_link_stacks() {
    let mut world = deployed(&[member("db", 1, &["/srv"]), bound(1, member("web", 1, &[]))]);
    let mut foreign = beside("web", bound(3, member("foreign", 1, &["/srv"])));
    foreign.labels.insert(STACK_LABEL.into(), "other".into());
    deploy(&mut world, &[foreign]);
    assert_eq!(nodes(&world, &["db", "web", "foreign"]), [1, 1, 3]);
}

#[test]
fn linked_services_without_data_gather_and_leave_a_lost_node_together() {
    let mut specs = vec![member("web", 3, &[])];
    let mut world = deployed(&specs);
    specs.push(beside("web", member("proxy", 1, &[])));
    deploy(&mut world, &specs);
    assert_eq!(nodes(&world, &["web", "proxy"]), [1; 4]);

    world.set_state(1, NodeState::Down);
    world.set_state(1, NodeState::Ready);
    assert_eq!(nodes(&world, &["web", "proxy"]), [2; 4]);
}

#[test]
fn a_host_path_pins_its_group_even_after_the_services_were_removed() {
    let specs = [
        member("backup", 1, &["/srv:ro"]),
        member("db", 1, &["/srv/db", "data"]),
    ];
    let mut world = deployed(&specs);
    assert!(matches!(
        request_move(&mut world, "data", 2),
        Err(VolumeError::Pinned { .. })
    ));
    world.set_availability(1, Availability::Drain);
    assert!(
        world
            .reason("backup")
            .contains("host path /srv/db is on node-1, which is drained")
    );

    remove(&mut world, "db");
    remove(&mut world, "backup");
    world.change_leader();
    world.create(member("renamed", 1, &["/srv/db"]));
    assert!(world.reason("renamed").contains("is drained"));
    world.set_availability(1, Availability::Active);
    assert_eq!(world.running("renamed"), [1]);
}

#[test]
fn only_a_constraint_that_names_a_node_leaves_a_host_path_behind() {
    let db = || member("db", 1, &["/srv/db", "data"]);
    let mut world = deployed(&[db()]);
    let mut elsewhere = db();
    elsewhere.task.placement.constraints = vec!["node.hostname!=node-1".into()];
    assert!(forecast(&world, &[elsewhere])[0].problem.is_some());

    deploy(&mut world, &[bound(3, db())]);
    deploy(&mut world, &[db()]);
    assert_eq!((world.running("db"), world.home("data")), (vec![3], 3));
}

#[test]
fn the_tasks_of_split_data_stay_on_their_nodes() {
    for source in ["data", "/srv"] {
        let (mut world, mut web) = (World::current(), member("web", 3, &[source]));
        create_ungrouped(&mut world, web.clone());
        for node in 1..=3 {
            world.store(node, "data", Some(0));
        }

        web.task.force_update += 1;
        assert!(
            forecast(&world, &[web.clone()])[0]
                .warning
                .as_ref()
                .unwrap()
                .contains("separate")
        );
        deploy(&mut world, &[web, member("worker", 1, &[source])]);
        assert_eq!(
            (world.running("web"), world.state.volumes().count()),
            (vec![1, 2, 3], 0)
        );

        world.set_availability(2, Availability::Drain);
        assert_eq!(world.running("web"), [1, 3]);
        world.set_availability(2, Availability::Active);
        assert_eq!(world.running("web"), [1, 2, 3]);
    }
}

#[test]
fn no_copy_is_picked_among_several_unused_ones() {
    let (mut world, db) = (World::current(), member("db", 1, &["data"]));
    world.store(2, "data", Some(0));
    world.store(3, "data", Some(0));
    assert!(
        forecast(&world, std::slice::from_ref(&db))[0]
            .problem
            .is_some()
    );
    world.create(db);
    assert!(world.reason("db").contains("shoal volume merge data"));
}

#[test]
fn a_reader_leaves_its_empty_copy() {
    let specs = [
        member("nginx", 1, &["data:ro"]),
        member("web", 1, &["data"]),
    ];
    let mut world = World::current();
    for spec in specs.clone() {
        create_ungrouped(&mut world, spec);
    }
    world.edit_copy(1, "data", |copy| copy.is_empty = true);
    assert_eq!(nodes(&world, &["nginx", "web"]), [1, 2]);

    deploy(&mut world, &specs);
    assert_eq!(nodes(&world, &["nginx", "web"]), [2, 2]);
}

#[test]
fn a_group_waits_for_its_lost_home_until_the_volume_is_released() {
    let mut world = deployed(&[member("db", 1, &["data"]), member("web", 2, &["data:ro"])]);
    world.set_state(1, NodeState::Down);
    assert!(world.reason("db").contains("shoal volume release data"));
    release(&mut world).unwrap();
    assert_eq!(nodes(&world, &["db", "web"]), [2; 3]);
}

#[test]
fn the_policy_applies_to_a_group_that_cannot_leave_a_drained_node() {
    for (policy, reason) in [(Follow, "disk full"), (Stay, "policy is stay")] {
        let mut db = member("db", 1, &["data"]);
        db.extensions.volume_policy = Some(policy);
        let mut world = deployed(&[db]);
        world.set_availability(1, Availability::Drain);
        for _ in 0..3 {
            world.wait(10);
            world.fail_transfers();
        }

        let actual = world.reason("db");
        assert!(actual.contains(reason), "{actual}");
    }
}

#[test]
fn a_split_host_path_is_a_problem_until_its_writers_name_a_node() {
    let (mut world, web) = (World::current(), || member("web", 2, &["/srv"]));
    create_ungrouped(&mut world, web());
    deploy(&mut world, &[web()]);
    assert!(problems(&world).contains("/srv has separate files on node-1, node-2"));

    deploy(&mut world, &[bound(2, web())]);
    assert_eq!(
        (world.running("web"), problems(&world).contains("/srv")),
        (vec![2, 2], false)
    );
}

#[test]
fn a_drain_that_a_host_path_blocks_is_a_problem() {
    let mut web = member("web", 2, &["/srv"]);
    web.update.order = UpdateOrder::StartFirst;
    let mut world = deployed(&[web]);
    world.set_availability(1, Availability::Drain);
    assert!(problems(&world).contains("a task of web: its host path /srv is on node-1"));
}

#[test]
fn a_waiting_task_does_not_start_elsewhere_when_its_service_drops_the_host_path() {
    let mut world = deployed(&[member("web", 3, &["/srv"])]);
    world.set_availability(1, Availability::Drain);
    deploy(&mut world, &[member("web", 3, &[])]);

    let mut moved = world
        .state
        .tasks()
        .filter(|t| t.node.is_some_and(|node| node != node_id(1)));
    assert!(moved.all(|task| task.spec.container.mounts.is_empty()));
    assert_eq!(world.running("web").len(), 3);
}

#[test]
fn a_single_writer_of_a_host_path_updates_stop_first() {
    let mut db = member("db", 1, &["/srv"]);
    db.update.order = UpdateOrder::StartFirst;
    let world = deployed(&[db]);
    let service = world.state.service_named("db").unwrap();
    assert_eq!(update_order(&world.state, service), UpdateOrder::StopFirst);
}

#[test]
fn reported_files_attract_a_group_and_are_a_problem_once_it_leaves() {
    let (mut world, db) = (World::current(), || member("db", 1, &["/srv"]));
    world.describe(3, |node| {
        node.extensions
            .host_paths
            .insert(("app".into(), "/srv".into()));
    });
    deploy(&mut world, &[db()]);
    assert_eq!(world.running("db"), [3]);

    deploy(&mut world, &[bound(1, db())]);
    assert!(problems(&world).contains("earlier files are on node-3"));
}

#[test]
fn a_drain_waits_for_a_task_that_is_never_restarted_and_then_replaces_it() {
    let mut once = member("once", 1, &["data"]);
    once.task.restart.condition = RestartCondition::None;
    let mut world = deployed(&[once]);
    world.set_availability(1, Availability::Drain);
    world.finish_moves();
    assert_eq!(world.running("once"), [1]);

    world.wait(120);
    world.finish_moves();
    assert_eq!(world.running("once"), [2]);
}

fn foreign(mut spec: ServiceSpec) -> ServiceSpec {
    spec.task.placement.platforms = vec![shoal_types::spec::Platform {
        architecture: "s390x".into(),
        os: "linux".into(),
    }];
    spec
}

#[test]
fn a_waiting_group_names_the_platform_that_no_node_has() {
    let mut world = World::current();
    world.create(foreign(member("db", 1, &["data"])));
    finish(&mut world);

    let status = &world.state.tasks().next().unwrap().status;
    assert!(
        status.err.contains("db needs the platform linux/s390x"),
        "{status:?}"
    );
}

#[test]
fn a_dry_run_places_every_replica() {
    let world = World::current();
    let mut many = member("many", 100, &[]);
    many.task.placement.max_replicas_per_node = 1;
    let mut labelled = member("labelled", 1, &[]);
    labelled.task.placement.constraints = vec!["node.labels.disk==ssd".into()];
    let specs = [
        many,
        labelled,
        foreign(member("web", 1, &[])),
        foreign(member("idle", 0, &[])),
    ];

    let (mut run, names) = (
        DryRun::new(&world.state),
        specs.clone().map(|spec| spec.name),
    );
    for spec in specs {
        run.create_service(spec).unwrap();
    }
    let labels = [(
        node_id(1).to_string(),
        [("disk".into(), "ssd".into())].into(),
    )];
    let placed = run.placements(&names, &labels.into());

    assert_eq!(placed["labelled"], Ok(vec![node_id(1)]));
    assert!(
        placed["many"]
            .as_ref()
            .unwrap_err()
            .contains("max replicas")
    );
    assert!(placed["web"].as_ref().unwrap_err().contains("linux/s390x"));
    assert!(!placed.contains_key("idle"));
}
