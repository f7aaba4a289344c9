//! The volumes and the stateless tasks of many projects spread over the nodes.

use std::sync::Arc;

use shoal_raft_store::Change;
use shoal_types::{
    Desired, Id, TaskState,
    behavior::{Baseline, Behavior, Facts},
    object::{Deployment, DeploymentState, NodeState, Task},
    spec::{Availability, Route, STACK_LABEL, ServiceSpec, UpdateOrder, VolumePolicy},
};

use super::world::{World, number, spec};
use crate::{
    balance::{self, Method},
    planner::Planner,
    testing::node_id,
    usage::{ClusterUsage, NodeReport},
    volumes,
};

fn service(project: u8, role: &str) -> ServiceSpec {
    let volume = format!("p{project}_data");
    let volumes = if role == "db" {
        &[volume.as_str()][..]
    } else {
        &[]
    };
    let mut spec = spec(
        &format!("p{project}_{role}"),
        if role.ends_with('s') { 3 } else { 1 },
        VolumePolicy::Follow,
        volumes,
    );
    spec.labels
        .insert(STACK_LABEL.to_owned(), format!("p{project}"));
    (spec.extensions.compose, spec.update.order) = (true, UpdateOrder::StartFirst);
    if role == "import" {
        spec.task.restart.condition = shoal_types::spec::RestartCondition::OnFailure;
    }
    if role == "web" {
        spec.extensions.routes = vec![Route {
            host: format!("p{project}.test"),
            path: "/".to_owned(),
            port: 80,
            ..Route::default()
        }];
    }
    spec
}

/// Deploys projects. A role in the plural has three replicas. A `cache` is seen to listen, and a
/// `store` to write outside a volume.
fn deploy(world: &mut World, projects: u8, roles: &[&str]) {
    for project in 0..projects {
        let mut facts = Facts::default();
        for role in roles {
            let behavior = Behavior {
                is_running: true,
                listens: Some(*role == "cache"),
                has_local_data: Some(role.starts_with("store")),
                ..Behavior::default()
            };
            facts.services.insert(
                format!("p{project}_{role}"),
                Baseline {
                    behavior,
                    ..Baseline::default()
                },
            );
            world.create(service(project, role));
        }

        let mut record = Deployment::new(
            Id::from_random([project; 17]),
            format!("p{project}.1"),
            DeploymentState::default(),
        );
        record
            .labels
            .insert(STACK_LABEL.to_owned(), format!("p{project}"));
        record.extensions.facts = Some(Box::new(facts));
        world.commit(vec![Change::create_named(record)]);
    }
}

/// Deploys to node 1, and then activates the other nodes.
fn crowded(projects: u8, roles: &[&str]) -> World {
    let mut world = World::current();
    for node in [2, 3] {
        world.set_availability(node, Availability::Drain);
    }
    deploy(&mut world, projects, roles);
    for node in [2, 3] {
        world.set_availability(node, Availability::Active);
    }
    world
}

fn running(world: &World, roles: &[&str]) -> [usize; 3] {
    [1, 2, 3].map(|node| {
        let tasks = world.state.tasks_on(node_id(node));
        tasks
            .filter(|task| {
                task.status.state == TaskState::Running
                    && roles.iter().any(|role| task.service_name.ends_with(role))
            })
            .count()
    })
}

fn rest(world: &mut World) {
    for _ in 0..60 {
        world.wait(10);
    }
}

fn plan(world: &World) -> balance::Plan {
    balance::plan(&world.state, &ClusterUsage::default(), world.now)
}

/// Returns the task of the first move, before its node has reported it.
fn first_move(world: &mut World) -> Arc<Task> {
    world.pass_time(30);
    world.plan();
    let new = world
        .state
        .tasks()
        .find(|task| task.extensions.relieves.is_some());
    Arc::clone(new.expect("a task moves"))
}

#[test]
fn replicas_that_write_outside_volumes_do_not_spread() {
    let mut world = crowded(1, &["stores", "workers"]);
    rest(&mut world);

    assert_eq!(running(&world, &["stores"]), [3, 0, 0]);
    assert_eq!(running(&world, &["workers"]), [1, 1, 1]);
}

#[test]
fn new_projects_spread_by_the_nodes_memory() {
    for (gibibytes, databases) in [([4, 4, 4], [4, 4, 4]), ([2, 16, 6], [1, 8, 3])] {
        let mut world = World::current();
        for (node, size) in (1..).zip(gibibytes) {
            world.describe(node, |d| d.resources.memory_bytes = size << 30);
        }
        deploy(&mut world, 12, &["db", "web", "worker"]);
        rest(&mut world);

        assert_eq!(running(&world, &["db"]), databases);
        assert_eq!(
            running(&world, &["web", "worker"]),
            databases.map(|count| 2 * count)
        );
        assert_eq!(world.state.task_count(), 36, "a task has moved");
    }
}

#[test]
fn tasks_spread_again_after_a_rolling_reboot() {
    let mut world = World::current();
    deploy(&mut world, 9, &["db", "web", "worker"]);
    for node in 1..=3 {
        world.set_state(node, NodeState::Down);
        world.set_state(node, NodeState::Ready);
    }
    assert_eq!(running(&world, &["web", "worker"])[2], 0);

    rest(&mut world);
    assert_eq!(running(&world, &["web", "worker"]), [6, 6, 6]);
    assert_eq!(plan(&world).moves, []);
}

#[test]
fn a_single_worker_stops_before_its_successor_starts() {
    let mut world = crowded(3, &["worker"]);
    let new = first_move(&mut world);
    let old = Arc::clone(world.state.task(&new.extensions.relieves.unwrap()).unwrap());
    let desired = |world: &mut World| {
        world.change_leader();
        world.plan();
        world.plan();
        [old.id, new.id].map(|id| world.state.task(&id).unwrap().desired)
    };
    assert_eq!(desired(&mut world), [Desired::Running, Desired::Ready]);

    world.report(&new, TaskState::Ready);
    assert_eq!(desired(&mut world), [Desired::Shutdown, Desired::Ready]);
    world.report(&old, TaskState::Shutdown);
    assert_eq!(desired(&mut world), [Desired::Shutdown, Desired::Running]);

    // After a failure, the worker returns, and no task tries that node again.
    world.report(&new, TaskState::Failed);
    world.plan();
    let mut wanted = world
        .state
        .tasks_of(old.service)
        .filter(|task| task.desired.wants_run());
    assert_eq!(wanted.next().unwrap().node, old.node);
    drop(wanted);

    rest(&mut world);
    let counts = running(&world, &["worker"]);
    assert_eq!(
        (
            counts[number(new.node.unwrap()) as usize - 1],
            counts.iter().sum()
        ),
        (0, 3)
    );
}

#[test]
fn data_and_internal_servers_move_only_on_request() {
    let mut world = crowded(6, &["db", "cache", "store"]);
    rest(&mut world);
    assert_eq!(running(&world, &[""]), [18, 0, 0]);

    for planned in plan(&world).moves {
        let (state, to) = (&world.state, planned.to);
        let changes = match planned.method {
            Method::Restart(task) => {
                Planner::requested_move(state, (task, to), world.now, &mut rand::rng()).unwrap()
            }
            Method::Volumes(names) => {
                volumes::move_volume(state, &names[0], to, Id::from_random([0; 17]), world.now)
                    .unwrap()
            }
            Method::Automatic(_) => panic!("{planned:?}"),
        };
        world.commit(changes);
        world.settle();
        world.finish_moves();
    }

    assert_eq!(
        ["db", "cache", "store"].map(|role| running(&world, &[role])),
        [[2, 2, 2], [0, 3, 3], [6, 0, 0]]
    );
    assert_eq!(plan(&world).moves, []);
}

#[test]
fn a_fuller_disk_gets_fewer_volumes() {
    let (world, mut usage) = (crowded(12, &["db"]), ClusterUsage::default());
    for (node, used) in [(1, 10), (2, 70), (3, 95)] {
        let mut report = NodeReport::default();
        report.usage.machine.disk_total_bytes = 100 << 30;
        report.usage.machine.disk_used_bytes = used << 30;
        usage.insert(node_id(node), report);
    }

    let plan = balance::plan(&world.state, &usage, world.now);
    assert_eq!(
        [1, 2, 3].map(|node| plan.nodes[&node_id(node)][1].volumes),
        [8, 4, 0]
    );
}

#[test]
fn plain_services_and_those_that_opt_out_stay() {
    let mut world = World::current();
    world.set_availability(3, Availability::Drain);
    for project in 0..12 {
        let mut web = service(project, "web");
        if project < 6 {
            web.extensions.compose = false;
        } else {
            web.labels
                .insert(ServiceSpec::REBALANCE_LABEL.to_owned(), "false".to_owned());
        }
        world.create(web);
    }

    world.set_availability(3, Availability::Active);
    rest(&mut world);
    assert_eq!(
        (running(&world, &["web"]), plan(&world).moves),
        ([6, 6, 0], vec![])
    );
}

#[test]
fn neither_a_long_command_nor_an_unobserved_service_moves_by_itself() {
    let mut world = crowded(3, &["import"]);
    for node in [2, 3] {
        world.set_availability(node, Availability::Pause);
    }
    for project in 0..3 {
        world.create(service(project, "web"));
    }
    for node in [2, 3] {
        world.set_availability(node, Availability::Active);
    }

    rest(&mut world);
    assert_eq!(running(&world, &[""]), [6, 0, 0]);
}
