use std::fs;

use serde_json::{from_value, json};
use shoal_api_types::wire::{LostFact, ServiceChecks, ServiceSpec};
use shoal_types::behavior::LossKind;

use super::view::View;
use crate::{model::options::Options, plan::safety, simulation::cluster::Cluster};

/// Deploys each version of `services` in turn. Returns the last one's hazards, or its error.
fn hazards(versions: &[&str], prunes: bool) -> String {
    let (root, mut cluster) = (tempfile::tempdir().unwrap(), Cluster::default());
    let (file, mut found) = (root.path().join("compose.yaml"), Vec::new());
    for services in versions {
        fs::write(&file, format!("{{services: {{{services}}}, volumes: {{va: , vb: }}, secrets: {{users: {{external: true}}}}}}")).unwrap();
        cluster.build += 1;
        let planned = match cluster.plan(
            &file,
            "s",
            &Options {
                prunes,
                ..Options::default()
            },
        ) {
            Ok(planned) => planned,
            Err(error) => return error.to_string(),
        };

        cluster.deploy(&planned);
        cluster.remember(
            &safety::Safety::default().entries(&planned.hazards, &cluster.history.storage),
        );
        found = planned
            .hazards
            .into_iter()
            .map(|hazard| hazard.id)
            .collect();
    }
    found.join(" ")
}

#[test]
fn only_an_older_image_or_another_major_version_of_a_database_is_a_hazard() {
    for (from, to, rest, expected) in [
        ("postgres:15.1", "mirror.test/postgres:15.4", "", ""),
        ("postgres:15.4", "postgres:15.3", "", ""),
        ("postgres:15", "postgres:15-alpine", "", "upgrade"),
        ("postgres:17-bookworm", "postgres:17-trixie", "", "upgrade"),
        (
            "postgres:14-a0.4.2-pgvectors0.2.0",
            "postgres:14-a0.4.3-pgvectors0.2.0",
            "",
            "",
        ),
        (
            "timescaledb:2.21.0-pg17",
            "timescaledb:2.17.2-pg17",
            "",
            "downgrade",
        ),
        ("server:2019-latest", "server:2022-latest", "", "upgrade"),
        ("postgres:15.4", "postgres:15", "", ""),
        ("postgres:15", "postgres:16", "", "upgrade"),
        ("postgres:9.5", "postgres:9.6", "", "upgrade"),
        ("postgres:15", "postgres", "", "upgrade"),
        ("postgres", "postgres", "", "upgrade"),
        ("pgvector:0.8-pg15", "pgvector:0.8-pg16", "", "upgrade"),
        ("mariadb:10.6", "mariadb:10.11", "", "upgrade"),
        ("mariadb:10.11", "mariadb:10.6", "", "downgrade"),
        ("mysql:8", "mariadb:11", "", "upgrade"),
        ("unknown:v1.9", "unknown:v2.0", "", "upgrade"),
        ("redis:7", "redis:7.0", "", "downgrade"),
        ("mysql:8.0", "mysql:8", "", "upgrade"),
        ("app", "app", "", ""),
        ("app:9123456", "app:1234567", "", ""),
        ("app:2025.12", "app:2026.1", "", ""),
        ("app:1", "app:2", "x-routes: ['a.test:80']", ""),
        ("app:2", "app:1", "x-routes: ['a.test:80']", "downgrade"),
    ] {
        let [old, new] =
            [from, to].map(|image| format!("db: {{image: '{image}', volumes: ['va:/d'], {rest}}}"));
        assert_eq!(
            hazards(&[&old, &new], false).split(':').next(),
            Some(expected),
            "{from} -> {to}"
        );
    }
    assert_eq!(
        hazards(&["db: {image: 'redis:8'}", "db: {image: 'redis:7'}"], false),
        ""
    );
}

#[test]
fn the_order_of_deployments_decides_only_between_images_without_a_version() {
    let db = |image| format!("db: {{image: '{image}', volumes: ['va:/d']}}");
    let pinned = |tag, digit: &str| db(format!("db:{tag}@sha256:{}", digit.repeat(64)));
    for (first, second, expected) in [
        ("main", "next", "downgrade:s_db=db:main"),
        ("15", "15-slim", ""),
    ] {
        let (first, second) = (pinned(first, "1"), pinned(second, "2"));
        assert_eq!(hazards(&[&first, &second, &first], false), expected);
    }
}

#[test]
fn a_built_database_has_the_version_of_its_base_image() {
    let [old, new] = [15, 16].map(|major| {
        format!("db: {{build: {{dockerfile_inline: 'FROM postgres:{major}'}}, volumes: ['va:/d']}}")
    });
    assert_eq!(hazards(&[&old, &old], false), "");
    assert_eq!(hazards(&[&old, &new], false), "upgrade:s_db=postgres:16");
}

#[test]
fn detached_data_remembers_the_image_that_last_wrote_it() {
    let db = |version, volume| format!("db: {{image: 'db:{version}', volumes: ['v{volume}:/d']}}");
    assert_eq!(hazards(&[&db(1, "a"), &db(2, "b")], false), "detach:s_va");
    assert_eq!(
        hazards(&[&db(1, "a"), &db(2, "b"), &db(1, "a")], false),
        "detach:s_vb"
    );
    assert_eq!(
        hazards(&[&db(1, "a"), &db(2, "b"), &db(2, "a")], false),
        "detach:s_vb upgrade:s_db=db:2"
    );
}

#[test]
fn data_is_detached_when_its_last_writer_goes() {
    let (db, backup) = (
        "db: {image: db, volumes: ['va:/d']}",
        "backup: {image: tar, volumes: ['va:/all:ro', '/var/run/docker.sock:/s']}",
    );
    let both = format!("{db}, {backup}");
    assert_eq!(hazards(&[&both, db], true), "");
    assert_eq!(hazards(&[db, "renamed: {image: db}"], false), "detach:s_va");
    assert_eq!(hazards(&[&both, backup], false), "");
    assert_eq!(hazards(&[&both, backup], true), "detach:s_va");
    assert_eq!(
        hazards(
            &[
                &both,
                &both.replace("image: db", "image: db, profiles: [data]")
            ],
            true
        ),
        ""
    );
    assert_eq!(
        hazards(&[db, &db.replace(']', ", 'vb:/d/base']")], false),
        "detach:s_va"
    );
}

#[test]
fn another_program_gets_the_data_of_a_forgotten_service_only_with_prune() {
    let versions = [
        "db: {image: db, volumes: ['va:/d']}",
        "new: {image: db, command: fast, volumes: ['va:/d']}",
    ];
    assert!(hazards(&versions, false).contains("If s_new replaces it, pass --prune"));
    assert_eq!(hazards(&versions, true), "");
}

#[test]
fn a_copied_database_with_other_options_is_a_second_writer() {
    let db = "db: {image: 'db:1', volumes: ['va:/d']}";
    let both = format!("{db}, copy: {{image: 'db:1', command: fast, volumes: ['va:/d']}}");
    assert_eq!(hazards(&[db, &both], false), "writers:s_va");
}

#[test]
fn only_the_older_of_two_secrets_is_a_hazard() {
    let [old, new] =
        ["a", "b"].map(|value| format!("web: {{image: app, environment: [API_KEY={value}]}}"));
    assert_eq!(hazards(&[&old, &new, &old], false), "secret:API_KEY");
    assert_eq!(hazards(&[&old, &new, &old, &new], false), "");
}

#[test]
fn an_option_can_hide_the_data() {
    let db = |options| {
        format!(
            "db: {{image: 'redis:7', command: 'redis-server {options}', volumes: ['va:/data']}}"
        )
    };
    for (options, expected) in [
        ("--appendonly yes", "detach:s_va"),
        ("--dir /tmp", "detach:s_va"),
        ("--dbfilename cache.rdb", "detach:s_va"),
        ("--save \"\"", "detach:s_va"),
        ("--dbfilename dump.rdb --appendfilename unused", ""),
        ("--dir=/data --save 1 1", ""),
    ] {
        assert_eq!(
            hazards(&[&db(""), &db(options)], false),
            expected,
            "{options}"
        );
    }

    let (plain, appending) = (db(""), db("--appendonly yes"));
    assert_eq!(hazards(&[&appending, &plain], false), "");
    assert_eq!(hazards(&[&plain, &appending, &plain], false), "detach:s_va");
}

#[test]
fn a_login_must_not_disappear_from_any_address() {
    for (from, to, expected) in [
        ("'a.test:80,auth=users'", "'a.test:80'", "expose:a.test"),
        ("'a.test:80,auth=users'", "'b.test:80'", "expose:b.test"),
        ("'a.test:80,auth=users'", "'b.test:80,auth=users'", ""),
        (
            "'a.test:80,auth=users'",
            "'a.test:80,auth=users', 'a.test/api:80'",
            "expose:a.test/api",
        ),
        (
            "'a.test:80', 'a.test/admin:80,auth=users'",
            "'a.test:80'",
            "expose:a.test/admin",
        ),
        (
            "'a.test:80', 'a.test/admin:80,auth=users'",
            "'b.test:80'",
            "expose:b.test",
        ),
        (
            "'a.test:80', 'a.test/admin:80,auth=users'",
            "'b.test:80', 'b.test/admin:80,auth=users'",
            "",
        ),
        (
            "'a.test:80,allow=10.0.0.0/8'",
            "'a.test:80,allow=0.0.0.0/0'",
            "expose:a.test",
        ),
        (
            "'a.test/x:80,auth=users'",
            "'a.test/y:80'",
            "expose:a.test/y",
        ),
        ("'a.test:80,auth=users'", "", "lost:s_web:visitors"),
    ] {
        let [old, new] =
            [from, to].map(|routes| format!("web: {{image: app, x-routes: [{routes}]}}"));
        assert_eq!(hazards(&[&old, &new], false), expected, "{from} -> {to}");
    }
}

#[test]
fn a_published_port_must_not_bypass_a_new_login() {
    for (port, other, expected) in [
        ("8000:80", "", "expose:s_web:80"),
        ("8000:80", "'a.test:80'", "expose:s_web:80"),
        ("8000:80", "'b.test/api:80'", "expose:s_web:80"),
        ("8000:80", "'b.test:80'", ""),
        ("8000:81", "", ""),
        ("8000:80/udp", "", ""),
        ("127.0.0.1:8000:80", "", ""),
    ] {
        let [old, new] = ["", ",auth=users"].map(|login| {
            format!("web: {{image: app, ports: ['{port}'], x-routes: ['a.test/admin:80{login}', {other}]}}")
        });
        assert_eq!(hazards(&[&old, &new], false), expected, "{new}");
        assert_eq!(hazards(&[&new, &new], false), "", "{new}");
    }
}

#[test]
fn a_variable_must_keep_naming_the_same_files() {
    let web = |(variable, target)| {
        format!("web: {{image: app, environment: [{variable}], volumes: ['va:{target}']}}")
    };
    for (from, to, target, expected) in [
        (
            "FILES=/uploads",
            "FILES=/uploads/new",
            "/uploads",
            "detach:s_va",
        ),
        ("FILES=/uploads", "", "/uploads", "detach:s_va"),
        ("", "UPLOAD_DIR=/srv", "/uploads", "detach:s_va"),
        (
            "DB=/uploads/a.db",
            "DB=/uploads/b.db",
            "/uploads",
            "detach:s_va",
        ),
        ("FILES=/uploads", "MEDIA=/uploads", "/uploads", ""),
        ("FILES=/uploads", "FILES=/srv", "/srv", ""),
        ("", "UPLOAD_DIR=/uploads/", "/uploads", ""),
        ("LOGO=/uploads/a.png", "LOGO=/b.png", "/uploads", ""),
        ("LOG_DIR=/uploads/x", "", "/uploads", ""),
    ] {
        let [old, new] = [(from, "/uploads"), (to, target)].map(web);
        assert_eq!(hazards(&[&old, &new], false), expected, "{from} -> {to}");
    }
}

#[test]
fn a_replaced_path_stays_a_hazard_while_its_node_does_not_answer() {
    let spec = |restarts: u64| -> ServiceSpec {
        let mount = json!({"Type": "bind", "Source": "/srv/data", "Target": "/data"});
        let container = json!({"Image": "app", "Mounts": [mount]});
        let task = json!({"ContainerSpec": container, "ForceUpdate": restarts});
        from_value(json!({"Name": "s_db", "TaskTemplate": task})).unwrap()
    };
    let losses = [LostFact {
        id: "lost:s_db:/data".to_owned(),
        kind: LossKind::Write,
        service: "s_db".to_owned(),
        ..LostFact::default()
    }];

    for (is_unreachable, losses, expected) in [
        (true, &losses[..], "detach:/srv/data"),
        (true, &[], ""),
        (false, &losses, ""),
    ] {
        let view = View {
            before: vec![spec(0)],
            after: vec![spec(1)],
            usage: vec![ServiceChecks {
                name: "s_db".to_owned(),
                is_unreachable,
                ..ServiceChecks::default()
            }],
            losses,
            ..View::default()
        };
        let found: Vec<_> = super::find(&view).into_iter().map(|own| own.id).collect();
        assert_eq!(found.join(" "), expected);
    }
}

#[test]
fn a_database_port_without_an_address_is_a_hazard_when_it_opens() {
    let with = |image: &str, ports: &str| format!("db: {{image: '{image}', ports: [{ports}]}}");
    for (image, ports, expected) in [
        ("postgres:15", "'5432:5432'", "expose:s_db:5432"),
        ("redis:7", "6379", "expose:s_db:6379"),
        ("postgres:15", "'127.0.0.1:5432:5432'", ""),
        ("postgres:15", "'0.0.0.0:5432:5432'", ""),
        ("app", "'5432:5432'", ""),
    ] {
        let (closed, open) = (with(image, ""), with(image, ports));
        assert_eq!(hazards(&[&open], false), expected, "{open}");
        assert_eq!(hazards(&[&closed, &open], false), expected, "{open}");

        let changed = open.replace("ports", "user: other, ports");
        assert_eq!(hazards(&[&open, &changed], false), "", "{open}");
    }
}

#[test]
fn several_database_servers_are_a_hazard_unless_a_label_allows_them() {
    let db = |deploy: &str| {
        format!(
            "db: {{image: 'postgres:15', volumes: ['va:/var/lib/postgresql/data'], deploy: {{{deploy}}}}}"
        )
    };
    for (deploy, expected) in [
        ("replicas: 2", "writers:s_va"),
        ("mode: global", "writers:s_va"),
        (
            "labels: {shoal.autoscale: 'min=1,max=3,cpu=70'}",
            "writers:s_va",
        ),
        ("replicas: 2, labels: {shoal.writers: many}", ""),
        ("mode: global, labels: {shoal.writers: many}", ""),
        (
            "mode: global, placement: {constraints: ['node.hostname == a']}",
            "",
        ),
    ] {
        assert_eq!(hazards(&[&db(deploy)], false), expected, "{deploy}");
        assert_eq!(hazards(&[&db(deploy), &db(deploy)], false), "", "{deploy}");
    }
}
