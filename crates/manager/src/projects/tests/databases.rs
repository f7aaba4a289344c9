use std::collections::BTreeMap;

use shoal_types::{
    database::BASE_LABEL,
    spec::{Mount, MountKind, ServiceSpec},
};

use super::World;

/// Runs PostgreSQL's image with `volume` as its data, and with a volume that all services share.
fn postgres(spec: &mut ServiceSpec, volume: &str, command: &str) {
    let container = &mut spec.task.container;
    container.image = "mirror.example:5000/postgres:15@sha256:1".to_owned();
    container.command.clear();
    container.args = command.split_terminator('|').map(str::to_owned).collect();
    for (name, target) in [
        (volume, "/var/lib/postgresql/data"),
        ("archive", "/archive"),
    ] {
        let kind = MountKind::Volume {
            name: name.to_owned(),
            no_copy: false,
            labels: BTreeMap::new(),
            driver_options: BTreeMap::new(),
            subpath: String::new(),
        };
        container.mounts.push(Mount {
            kind,
            target: target.into(),
            read_only: false,
        });
    }
}

#[test]
fn replicas_of_a_database_need_their_own_volumes() {
    for (volume, command) in [
        ("data", Some("shoal service scale shop_db=1")),
        ("data-{{.Task.Slot}}", None),
        ("", None),
    ] {
        let mut world = World::new();
        world.service("shop_db", 2, |spec| postgres(spec, volume, ""));
        assert_eq!(world.remedies(0), command.as_slice(), "{volume}");
    }
}

#[test]
fn only_a_second_server_on_the_same_files_is_reported() {
    let is_reported = |volume, command, edit: fn(&mut ServiceSpec)| {
        let mut world = World::new();
        world.service("infra_db", 1, |spec| postgres(spec, "data", ""));
        world.service("shop_second", 1, |spec| {
            postgres(spec, volume, command);
            edit(spec);
        });
        world.remedies(0) == ["shoal service scale shop_second=0"]
    };

    for (command, expected) in [
        ("", true),
        ("-c|fsync=on", true),
        ("docker-entrypoint.sh|postgres", true),
        ("sh|-ec|prepare && exec postgres", true),
        ("postgres|-D|/var/lib/postgresql/data/", true),
        ("postgres|-D|/var/lib/postgresql/data/other", false),
        (
            "sh|-c|while :; do pg_dump -U postgres; sleep 1d; done",
            false,
        ),
        ("pg_basebackup|-h|postgres", false),
        ("/backup.sh", false),
    ] {
        assert_eq!(is_reported("data", command, |_| {}), expected, "{command}");
    }

    assert!(!is_reported("other", "", |_| {}));
    assert!(!is_reported("data", "", |spec| spec
        .task
        .container
        .mounts[0]
        .read_only = true));
    assert!(!is_reported("data", "", |spec| spec
        .task
        .container
        .env
        .push("PGDATA=/tmp".into())));
    assert!(!is_reported("data", "", |spec| spec
        .labels
        .extend([(BASE_LABEL.into(), "postgres:15".into())])));
}
