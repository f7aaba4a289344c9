//! Host paths in backups, and the data that backups omit.

use std::fs;

use cluster_tests::{
    Host,
    line::{contains_all, create, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

use super::backups::{host_with_data, init_line};

pub(super) const PROJECT: &str = "
name: shop
services:
  db:
    image: busybox:1
    command: sleep 1000
    restart: always
    stop_grace_period: 0s
    healthcheck: {test: 'true', interval: 200ms}
    volumes: ['./data:/data', './src:/src']
    deploy: {update_config: {monitor: 200ms}}
";

/// Returns the name of the only saved directory.
fn directory(host: &Host) -> String {
    let list = || shoal(host, "volume ls --quiet --filter name=host-path");
    wait_for("the directory's volume", list, |names| {
        names.lines().count() == 1
    });
    list().trim().to_owned()
}

#[test]
fn the_data_directory_of_a_project_is_saved_and_restored_without_its_source_code() {
    let host = &Host::local();
    load_busybox(host);
    let write =
        |path: &str, text: &str| fs::write(host.path(&format!("app/{path}")), text).unwrap();
    let read = |path: &str| fs::read_to_string(host.path(&format!("app/{path}"))).unwrap();
    for path in ["target", "app/src"] {
        fs::create_dir_all(host.path(path)).unwrap();
    }
    write("compose.yaml", PROJECT);
    write("src/main.py", "first");
    shoal(host, &init_line(host, "key"));

    let plan = shoal(
        host,
        &format!("deploy --yes --file {}", host.path("app/compose.yaml")),
    );
    contains_all(
        &plan,
        &[
            "app/data in backups",
            "app/src of service shop_db is a host path",
        ],
    );
    let name = directory(host);
    refused(&try_shoal(host, &format!("volume rm {name}")), "in use");
    write("data/rows", "saved");
    shoal(host, &format!("backup run {name}"));
    contains_all(
        &shoal(host, "events --since 1h --until 0s --filter event=pause"),
        &["shop_db"],
    );

    write("data/rows", "later");
    write("src/main.py", "second");
    let output = shoal(host, &format!("volume restore {name} --from latest"));
    contains_all(&output, &[&host.path("app/data"), "restart: shop_db"]);
    assert_eq!(
        [read("data/rows"), read("src/main.py")],
        ["saved", "second"]
    );

    let snapshot = output.split_whitespace().last().unwrap();
    shoal(host, &format!("volume restore {name} --from {snapshot}"));
    let mounted = try_shoal(host, &format!("run --rm -v {name}:/data busybox:1 true"));
    contains_all(&mounted.stderr, &["is reserved"]);
    shoal(host, "stack rm --volumes --yes shop");
    assert_eq!(read("data/rows"), "later");
}

#[test]
fn unsaved_data_is_a_problem_until_it_is_included_or_excluded() {
    let host = &host_with_data("");
    create(
        host,
        "--name cache --mount dst=/cache",
        "touch /cache/a; sleep 3600 & wait",
    );
    shoal(
        host,
        "run --name alone -v notes:/notes busybox:1 touch /notes/a",
    );
    let tasks = || shoal(host, "service ps --quiet db cache");
    let before = tasks();
    shoal(host, &init_line(host, "key"));

    let status = || try_shoal(host, "status").stdout;
    wait_for("the problems", status, |text| {
        [
            "uploads of service db",
            "anonymous volume of service cache",
            "notes of container alone",
        ]
        .iter()
        .all(|part| text.contains(part))
    });

    shoal(host, "backup exclude cache alone data");
    shoal(host, &format!("backup include {}", host.path("uploads")));
    wait_for("no problems", status, |text| text.contains("No problems"));
    let listed = shoal(host, "backup ls --format {{.Name}}={{.Schedule}}");
    contains_all(
        &listed,
        &["data=off", &format!("{}=daily", directory(host))],
    );
    assert_eq!(tasks(), before);
}
