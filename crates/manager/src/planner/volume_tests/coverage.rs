//! Written data is saved, excluded, or listed as unsaved.

use shoal_raft_store::Change;
use shoal_types::{
    Id,
    coverage::{Selector, WrittenMount},
    host_path::DATA_PATHS_LABEL,
    object::{BackupConfig, BackupSettings, NodeState, Sensitive},
    spec::{
        Bind, Mount, MountKind, Retention, STACK_LABEL, ServiceMode, ServiceSpec,
        VolumePolicy::{Any, Follow},
    },
    wire::backup::Target,
};

use super::{
    operations::{answer, restore},
    request_move,
    world::{World, spec},
};
use crate::{
    backup_notes,
    coverage::{request::set_rules, rules::excludes},
    data_without_backup,
    projects::stacks::{Lifetime, LifetimeRequest, renew},
    volumes::{VolumeError, sets},
};

fn with_backups() -> World {
    let settings = BackupSettings {
        target: Target {
            address: "/mnt/backups".to_owned(),
            ..Target::default()
        },
        key: Sensitive("0".repeat(64)),
        keep: Retention::default(),
        is_enabled: true,
    };
    let mut world = World::current();
    world.commit(vec![Change::create_named(BackupConfig::new(
        Id::from_random([9; 17]),
        "default",
        settings,
    ))]);
    world
}

/// Returns a service of the stack `app`, whose project has its data in `/srv/data`.
fn service(name: &str, volumes: &[&str], paths: &[&str]) -> ServiceSpec {
    let mut spec = spec(name, 1, Follow, volumes);
    spec.labels.insert(STACK_LABEL.to_owned(), "app".to_owned());
    spec.labels
        .insert(DATA_PATHS_LABEL.to_owned(), r#"["/srv/data"]"#.to_owned());
    spec.task
        .container
        .mounts
        .extend(paths.iter().map(|path| Mount {
            kind: MountKind::Bind(Bind {
                source: path.into(),
                propagation: String::new(),
                non_recursive: false,
                create_mountpoint: true,
            }),
            target: path.into(),
            read_only: false,
        }));
    spec
}

fn set(world: &mut World, name: &str, is_included: Option<bool>) {
    world.commit(vec![
        set_rules(&world.state, &[name.to_owned()], is_included).unwrap(),
    ]);
    world.settle();
}

fn saved(world: &World) -> Vec<String> {
    let names = sets::of_project(&world.state, "app").into_iter();
    names
        .filter(|name| !excludes(&world.state, world.state.volume(name).unwrap()))
        .collect()
}

#[test]
fn a_host_path_is_saved_excluded_or_listed_even_while_its_service_is_stopped() {
    let mut world = with_backups();
    world.create(service(
        "app_db",
        &[],
        &["/srv/data", "/srv/data/wal", "/srv/media", "/run/a.sock"],
    ));
    let unsaved = ["/srv/media of service app_db is a host path"];
    assert_eq!(data_without_backup(&world.state), unsaved);
    assert!(
        backup_notes(&world.state, &["app_db".to_owned()])
            .iter()
            .any(|note| note.contains(unsaved[0]))
    );
    assert_eq!(saved(&world).len(), 1);

    set(&mut world, "/srv/media/", Some(true));
    assert_eq!((saved(&world).len(), world.state.tasks().count()), (2, 1));
    world.update("app_db", |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 0 }
    });
    set(&mut world, "/srv", Some(false));
    assert!(matches!(&saved(&world)[..], [name] if name.starts_with("app_media.")));
    assert!(data_without_backup(&world.state).is_empty());

    set(&mut world, "/srv/media", None);
    set(&mut world, "/srv", None);
    assert!(data_without_backup(&world.state).contains(&unsaved[0].to_owned()));
}

#[test]
fn each_node_of_a_global_service_has_its_own_directory() {
    let mut world = with_backups();
    world.create(ServiceSpec {
        mode: ServiceMode::Global,
        ..service("app_db", &[], &["/srv/data"])
    });
    assert_eq!(saved(&world).len(), 3);

    let name = saved(&world).remove(0);
    restore(&mut world, &name).unwrap();
    answer(&mut world, Ok(()));
    assert_eq!(world.running("app_db").len(), 2);
}

#[test]
fn a_directory_never_moves_and_its_restore_holds_its_task() {
    let mut world = with_backups();
    world.create(service("app_db", &[], &["/srv/data"]));
    let name = saved(&world).remove(0);
    let home = world.home(&name);
    assert!(matches!(
        request_move(&mut world, &name, home % 3 + 1),
        Err(VolumeError::Pinned { .. })
    ));

    restore(&mut world, &name).unwrap();
    answer(&mut world, Ok(()));
    assert!(world.reason("app_db").ends_with("is being restored"));
    answer(&mut world, Ok(()));
    assert_eq!(
        (world.running("app_db"), saved(&world)),
        (vec![home], vec![name])
    );
}

#[test]
fn copies_without_a_home_and_the_data_of_containers_are_listed() {
    let mut world = with_backups();
    world.create(spec("web", 2, Any, &["cache"]));
    world.edit_copy(1, "cache", |copy| copy.has_task_data = true);
    world.describe(2, |node| {
        let owner = Selector::Container("old".to_owned());
        node.extensions
            .written_mounts
            .insert(WrittenMount { owner, data: None });
    });
    assert_eq!(
        data_without_backup(&world.state),
        [
            "an anonymous volume of container old has no home",
            "cache of service web has no home"
        ]
    );

    set(&mut world, "old", Some(false));
    set(&mut world, "web", Some(false));
    assert!(data_without_backup(&world.state).is_empty());
}

#[test]
fn a_new_preview_is_excluded_but_not_the_volumes_that_it_borrows() {
    let mut world = with_backups();
    let request = LifetimeRequest {
        wanted: Lifetime::Limited(std::time::Duration::from_hours(1)),
        limit: None,
    };
    world.commit(renew(&world.state, "app", request, world.now).unwrap());
    world.create(service(
        "app_db",
        &["app_rows", "shop_rows"],
        &["/srv/data"],
    ));
    assert_eq!(saved(&world), ["shop_rows"]);
    assert!(data_without_backup(&world.state).is_empty());

    set(&mut world, "app", Some(true));
    assert_eq!(saved(&world).len(), 3);
}

#[test]
fn a_rule_that_is_ambiguous_or_would_have_no_effect_is_refused() {
    let mut world = with_backups();
    world.create(service(
        "app_db",
        &["app_db"],
        &["/srv/data", "/mnt", "/proc"],
    ));
    for (name, message) in [
        ("app_db", "volume:app_db or service:app_db"),
        ("./data", "must be absolute"),
        ("/srv/data/part", "whole source"),
        ("/mnt", "backup target"),
        ("/proc", "no service mounts"),
    ] {
        let error = set_rules(&world.state, &[name.to_owned()], Some(true)).unwrap_err();
        assert!(error.to_string().contains(message), "{error}");
    }
}

#[test]
fn nested_data_is_neither_excluded_in_vain_nor_replaced_for_another_stack() {
    let mut world = with_backups();
    world.create(service("app_db", &[], &["/srv/data", "/srv/data/wal"]));
    assert!(set_rules(&world.state, &["/srv/data/wal".to_owned()], Some(false)).is_err());

    let mut other = service("other", &[], &["/srv/data/other"]);
    other.labels.clear();
    other.mode = ServiceMode::Global;
    world.create(other);
    let name = saved(&world).remove(0);
    assert!(matches!(
        restore(&mut world, &name),
        Err(VolumeError::ForeignContent { .. })
    ));
}

#[test]
fn a_directory_stays_saved_when_an_outage_takes_its_task_elsewhere() {
    let mut world = with_backups();
    world.create(service("app_db", &[], &["/srv/data"]));
    world.set_state(world.running("app_db")[0], NodeState::Down);
    assert_eq!(saved(&world).len(), 2);
}

#[test]
fn an_included_file_is_listed_instead_of_failing_every_point() {
    let mut world = with_backups();
    world.create(service("app_db", &[], &["/srv/a.yml"]));
    set(&mut world, "/srv", Some(true));
    let name = saved(&world).remove(0);
    world.edit_copy(world.home(&name), &name, |copy| copy.has_options = true);
    world.settle();

    assert!(saved(&world).is_empty());
    assert_eq!(
        data_without_backup(&world.state),
        ["/srv/a.yml of service app_db is a single file"]
    );
}
