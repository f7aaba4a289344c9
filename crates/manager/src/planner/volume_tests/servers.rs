//! A well-known database runs once on a directory.

use std::sync::Arc;

use shoal_types::{
    object::Task,
    spec::{Bind, MountKind, ServiceSpec},
};

use super::*;

/// The kinds of storage that the tasks of one node share.
const STORAGES: [fn(&mut MountKind); 3] = [|_| {}, host_path, nfs];

fn host_path(kind: &mut MountKind) {
    *kind = MountKind::Bind(Bind {
        source: "/srv/db".into(),
        propagation: String::new(),
        non_recursive: false,
        create_mountpoint: true,
    });
}

fn nfs(kind: &mut MountKind) {
    if let MountKind::Volume { driver_options, .. } = kind {
        let options = [("type", "nfs"), ("o", "addr=nas"), ("device", ":/db")];
        *driver_options = options
            .map(|(key, value)| (key.into(), value.into()))
            .into();
    }
}

fn postgres(name: &str, storage: fn(&mut MountKind)) -> ServiceSpec {
    let mut db = unset(name, &["data"]);
    db.task.placement.constraints = on_node(1);
    let container = &mut db.task.container;
    "postgres:15".clone_into(&mut container.image);
    container.mounts[0].target = "/var/lib/postgresql/data".into();
    storage(&mut container.mounts[0].kind);
    db
}

fn scale(world: &mut World, name: &str, replicas: u64) {
    world.update(name, |db| db.mode = ServiceMode::Replicated { replicas });
}

fn running(world: &World) -> Vec<Arc<Task>> {
    let tasks = world.state.tasks().cloned();
    tasks
        .filter(|task| task.status.state == TaskState::Running)
        .collect()
}

#[test]
fn a_second_replica_waits_until_the_label_allows_it() {
    for storage in STORAGES {
        let mut world = World::current();
        world.create(postgres("db", storage));
        scale(&mut world, "db", 2);
        assert_eq!(world.running("db"), [1]);
        let names_the_label = |task: &Arc<Task>| task.status.err.contains("shoal.writers=many");
        assert!(world.state.tasks().any(names_the_label));

        world.update("db", |db| {
            db.labels
                .insert(ServiceSpec::WRITERS_LABEL.into(), "many".into());
        });
        assert_eq!(world.running("db"), [1, 1]);

        // A pair that already runs is not stopped.
        world.update("db", |db| db.labels.clear());
        assert_eq!(world.running("db"), [1, 1]);
    }
}

#[test]
fn only_one_of_the_replicas_that_are_created_together_starts() {
    for storage in STORAGES {
        let (mut world, mut db) = (World::current(), postgres("db", storage));
        db.mode = ServiceMode::Replicated { replicas: 3 };
        world.create(db);
        assert_eq!(world.running("db"), [1]);
    }
}

#[test]
fn a_second_service_does_not_take_the_files_while_the_first_restarts() {
    for storage in STORAGES {
        let mut world = World::current();
        world.create(postgres("db", storage));
        world.create(postgres("second", storage));
        assert!(world.reason("second").contains("which db uses"));

        world.report(&running(&world)[0], TaskState::Failed);
        world.settle();
        world.update("db", |db| db.task.force_update += 1);
        assert_eq!(
            [world.running("db"), world.running("second")],
            [vec![1], vec![]]
        );

        scale(&mut world, "db", 0);
        assert_eq!(world.running("second"), [1]);
    }
}

#[test]
fn one_server_of_a_pair_returns_after_both_have_ended() {
    let (mut world, mut db) = (World::current(), postgres("db", host_path));
    db.mode = ServiceMode::Replicated { replicas: 2 };
    db.labels
        .insert(ServiceSpec::WRITERS_LABEL.into(), "many".into());
    world.create(db);
    world.update("db", |db| db.labels.clear());

    for task in running(&world) {
        world.report(&task, TaskState::Failed);
    }
    world.settle();
    assert_eq!(world.running("db"), [1]);
}

#[test]
fn a_successor_waits_for_its_predecessor_in_any_order_and_without_a_timeout() {
    for storage in STORAGES {
        let (mut world, mut db) = (World::current(), postgres("db", storage));
        db.update.order = UpdateOrder::StartFirst;
        world.create(db.clone());
        let old = running(&world)[0].id;

        let service = world.state.service_named("db").unwrap();
        let (id, version) = (service.id, service.meta.version);
        db.task.force_update += 1;
        let spec = Box::new(db);
        world.commit(vec![Change::UpdateServiceSpec { id, version, spec }]);
        world.plan();
        let new = Arc::clone(world.state.tasks().find(|task| task.id != old).unwrap());
        world.report(&new, TaskState::Ready);
        for _ in 0..3 {
            world.pass_time(3600);
            world.plan();
        }
        assert_eq!(
            world.state.task(&new.id).unwrap().desired,
            shoal_types::Desired::Ready
        );

        world.settle();
        assert_eq!(running(&world)[0].id, new.id);
    }
}

#[test]
fn a_server_on_a_file_server_is_replaced_only_after_its_node_was_removed() {
    let (mut world, mut db) = (World::current(), postgres("db", nfs));
    db.task.placement.constraints.clear();
    world.create(db);
    world.set_state(1, NodeState::Down);
    world.wait(48 * 3600);
    assert!(world.reason("db").contains("shoal node rm --force node-1"));

    world.commit(vec![Change::RemoveNode { id: node_id(1) }]);
    world.settle();
    assert_eq!(world.running("db"), [2]);
}

#[test]
fn the_single_replica_of_a_project_on_a_file_server_waits_for_its_lost_node() {
    type Edit = fn(&mut ServiceSpec);
    let edits: [(Edit, usize); 4] = [
        (|_| {}, 0),
        (|app| app.extensions.compose = false, 1),
        (|app| app.task.container.mounts[0].read_only = true, 1),
        (
            |app| {
                let key = ServiceSpec::WRITERS_LABEL.to_owned();
                app.labels.insert(key, "many".to_owned());
            },
            1,
        ),
    ];
    for (edit, running) in edits {
        let (mut world, mut app) = (World::current(), world::unset("app", &["media"]));
        app.extensions.compose = true;
        nfs(&mut app.task.container.mounts[0].kind);
        edit(&mut app);
        world.create(app);

        let node = world.running("app")[0];
        world.set_state(node, NodeState::Down);
        world.wait(48 * 3600);
        assert_eq!(world.running("app").len(), running);

        world.commit(vec![Change::RemoveNode { id: node_id(node) }]);
        world.settle();
        assert_eq!(world.running("app").len(), 1);
    }
}

#[test]
fn clients_and_servers_with_their_own_directories_are_not_held() {
    let edits: [fn(&mut ServiceSpec); 3] = [
        |db| db.task.container.args = vec!["pg_dump".into()],
        |db| db.task.container.env = vec!["PGDATA=/var/lib/postgresql/data/{{.Task.Slot}}".into()],
        |db| db.task.container.mounts[0].read_only = true,
    ];
    for edit in edits {
        let (mut world, mut db) = (World::current(), postgres("db", host_path));
        db.mode = ServiceMode::Replicated { replicas: 2 };
        edit(&mut db);
        world.create(db);
        assert_eq!(world.running("db"), [1, 1]);
    }
}
