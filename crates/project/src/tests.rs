use std::{fs, path::Path};

use serde_json::json;
use shoal_api_types::{
    convert::options,
    wire::{Service, ServiceSpec},
};
use shoal_compose as compose;
use shoal_compose::Loaded;

use crate::{
    model::{
        desired::Desired,
        existing::{self, Existing},
        history::{History, Record},
        options::ImageOptions,
        spec,
        stack::Stack,
    },
    translate::{adapt, builds, defaults},
};

pub(crate) const OPTIONS: ImageOptions = ImageOptions {
    no_cache: false,
    pull: false,
    quiet: false,
};

/// Loads a project from the directory `My Shop`. Its Compose file is the first of `files`.
pub(crate) fn load(files: &[(&str, &str)]) -> (tempfile::TempDir, Loaded) {
    let root = tempfile::tempdir().unwrap();
    let directory = root.path().join("My Shop");
    for (name, text) in files {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let sources = compose::Sources::of(&directory.join(files[0].0));
    let mut loaded = compose::load_project(&sources, None).unwrap();
    adapt::services(&mut loaded);
    (root, loaded)
}

pub(crate) fn desired(loaded: &mut Loaded) -> Desired {
    Desired::of(loaded, &Stack("s")).unwrap()
}

pub(crate) fn spec<'a>(desired: &'a Desired, name: &str) -> &'a ServiceSpec {
    let mut specs = desired.services.iter().map(|service| &service.spec);
    specs.find(|spec| spec.name == name).unwrap()
}

#[test]
fn a_file_for_docker_compose_keeps_its_meaning() {
    let (_root, mut loaded) = load(&[
        (
            "compose.yaml",
            r#"
include: [db/compose.yaml]
services:
  web:
    build: {args: {A: "${COMPOSE_PROJECT_NAME}", FROM_FILE: , UNSET_IN_TEST: }, secrets: [token], target: prod}
    ports: ["127.0.0.1:9000:9000", {target: 1, published: 1, host_ip: "::1"}, "8000:8000"]
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate: {image: myshop-web}
secrets: {token: {environment: FROM_FILE}}
"#,
        ),
        (".env", "FROM_FILE=1\n"),
        ("Dockerfile", "FROM scratch"),
        (
            "db/compose.yaml",
            "services: {db: {build: ., container_name: pg}}",
        ),
        ("db/Dockerfile", "FROM scratch"),
    ]);
    assert_eq!(loaded.name, "myshop");
    let builds = builds::requests(&mut loaded, OPTIONS);
    builds::drop_build_secrets(&mut loaded);
    let desired = desired(&mut loaded);
    let [db, web] = &builds[..] else {
        panic!("expected two builds");
    };
    assert_eq!(Path::new(&db.args.path), loaded.directory.join("db"));
    assert_eq!((&*web.image, &*web.args.target), ("myshop-web", "prod"));
    assert_eq!(web.args.build_arg, ["A=myshop", "FROM_FILE=1"]);
    assert_eq!(web.args.secrets["token"], b"1");
    assert!(desired.secrets.is_empty() && desired.must_complete("s_migrate"));

    let ports = spec(&desired, "s_web").ports().iter();
    assert_eq!(
        ports.map(|p| p.published_port).collect::<Vec<_>>(),
        [1, 8000, 9000]
    );
    assert_eq!(
        spec(&desired, "s_db").task_template.networks[0].aliases,
        ["pg", "db"]
    );
    let warnings = loaded.report.warnings();
    assert!(warnings.is_empty(), "{warnings:?}");
}

#[test]
fn all_errors_name_their_line_and_their_fix() {
    let text = "services:
  a: {build: nowhere}
  b: {build: .}
  c: {image: x}
  d: {build: {args: 3}}
  e: {build: {dockerfile_inline: FROM x, secrets: [nothing]}}
";
    let (_root, mut loaded) = load(&[("compose.yaml", text)]);
    builds::requests(&mut loaded, OPTIONS);
    let error = loaded.report.check().unwrap_err().to_string();
    let expected = [
        (":2: services.a.build", "relative to the Compose file"),
        (":3: services.b.build", "set build.dockerfile"),
        (":5: services.d.build.args", "must be a mapping or list"),
        (":6: services.e.build", "top-level secrets"),
    ];
    assert_eq!(error.lines().count(), expected.len(), "{error}");
    for (line, (place, fix)) in error.lines().zip(expected) {
        assert!(line.contains(place) && line.contains(fix), "{line}");
    }
}

#[test]
fn defaults_fit_each_service_and_never_replace_a_setting() {
    let text = r#"
services:
  web: {image: x, deploy: {replicas: 3}, networks: [default, old]}
  db: {image: x, volumes: ["data:/data"]}
  port: {image: x, ports: [{target: 80, published: 80, mode: host}]}
  once: {image: x, restart: "no"}
  own:
    image: x
    volumes: ["data:/data"]
    deploy:
      labels: {shoal.volumes: any, shoal.restart.max-delay: 9s}
      update_config: {order: start-first, failure_action: pause}
volumes: {data: }
networks: {old: }
"#;
    let (_root, mut loaded) = load(&[("compose.yaml", text)]);
    let mut desired = desired(&mut loaded);
    let existing = Existing {
        networks: typed(json!([{"Name": "s_old"}])),
        ..Existing::default()
    };
    let plain = existing::Cluster {
        has_plain_traffic: true,
        ..existing::Cluster::default()
    };
    let note = defaults::encryption_note(&desired, &existing, plain).unwrap();
    assert!(note.ends_with("no WireGuard: s_default"), "{note}");

    let cluster = existing::Cluster {
        can_encrypt: true,
        ..existing::Cluster::default()
    };
    let applied = defaults::apply(&mut desired, &existing, cluster);
    assert!(applied.contains(&"traffic between nodes is encrypted: s_default".to_owned()));
    let options = desired.networks.iter().map(|network| network.options.len());
    assert_eq!(options.collect::<Vec<_>>(), [1, 0]);
    for (name, expected) in [
        ("s_web", ["start-first", "rollback", "", "1m"]),
        ("s_db", ["stop-first", "rollback", "follow", "1m"]),
        ("s_port", ["stop-first", "rollback", "", "1m"]),
        ("s_once", ["", "", "", ""]),
        ("s_own", ["start-first", "pause", "any", "9s"]),
    ] {
        let spec = spec(&desired, name);
        let update = spec.update_config.clone().unwrap_or_default();
        let label = |key: &str| spec.labels.get(key).map_or("", String::as_str);
        let (volumes, delay) = (label(options::VOLUMES), label(options::RESTART_MAX_DELAY));
        assert_eq!(
            [&*update.order, &*update.failure_action, volumes, delay],
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_rollback_selects_the_deployment_before_the_running_one() {
    let spec =
        |image: &str| json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": image}}});
    let record = |number, image: &str| Record {
        number,
        services: vec![typed(spec(image))],
        ..Record::default()
    };
    let history = History {
        records: vec![record(4, "a"), record(5, "b"), record(6, "c")],
        ..History::default()
    };
    let target = |number, image: &str| {
        let running: Vec<Service> = typed(json!([{"Spec": spec(image)}]));
        history.target(number, &running).map(|record| record.number)
    };
    assert_eq!(target(None, "c").unwrap(), 5);
    assert_eq!(target(None, "interrupted").unwrap(), 6);
    assert_eq!(target(Some(4), "c").unwrap(), 4);
    let error = target(Some(1), "c").unwrap_err().to_string();
    assert!(
        error.contains("no deployment 1") && error.contains("\n  6"),
        "{error}"
    );
}

#[test]
fn a_rollback_removes_only_the_services_that_later_deployments_created() {
    let day = |day: u64| json!(format!("2026-01-0{day}T00:00:00Z"));
    let record = |number, names: &[&str]| Record {
        number,
        created_at: typed(day(2 * number)),
        services: names
            .iter()
            .map(|name| typed(json!({"Name": name})))
            .collect(),
        ..Record::default()
    };
    let history = History {
        records: vec![
            record(1, &["db"]),
            record(2, &["web"]),
            record(3, &["web", "cache"]),
        ],
        ..History::default()
    };
    let removed = [("db", 1), ("web", 3), ("cache", 5), ("manual", 5)].map(|(name, created)| {
        let service: Service = typed(json!({"CreatedAt": day(created), "Spec": {"Name": name}}));
        history.was_added_after(&history.records[1], &service)
    });
    assert_eq!(removed, [false, false, true, false]);
}

#[test]
fn a_service_that_is_never_restarted_is_a_migration_unless_it_serves() {
    let text = "services:
  migrate: {image: x, restart: 'no'}
  job: {image: x, deploy: {mode: replicated-job}}
  routed: {image: x, restart: 'no', x-routes: ['a.test:80']}
  published: {image: x, restart: 'no', ports: ['81:80']}
  worker: {image: x}
";
    let (_root, mut loaded) = load(&[("compose.yaml", text)]);
    let desired = desired(&mut loaded);
    let names = ["s_migrate", "s_job", "s_routed", "s_published", "s_worker"];
    let once = names.map(|name| spec::runs_once(spec(&desired, name)));
    assert_eq!(once, [true, true, false, false, false]);
}

#[test]
fn ignored_values_get_a_warning() {
    let base = "services: {b: {build: {target: t}, environment: {SHOAL_UNSET: x}, \
                depends_on: {db: {condition: service_healthy}}}}";
    for (keys, expected) in [
        ("build: .", None),
        ("depends_on: 5", Some("must be a list of services")),
        (
            "depends_on: {db: {required: maybe}}",
            Some("required a boolean"),
        ),
        ("pull_policy: [1]", Some("must be a string")),
    ] {
        let text = format!(
            "services: {{db: {{image: x}}, a: {{extends: {{file: sub/b.yaml, service: b}}, {keys}}}}}"
        );

        let (_root, loaded) = load(&[("compose.yaml", &text), ("sub/b.yaml", base)]);

        let warnings = loaded.report.warnings().join("\n");
        match expected {
            Some(text) => assert!(warnings.contains(text), "{keys}: {warnings}"),
            None => assert_eq!(warnings, ""),
        }
    }
}

/// Converts a JSON fixture to an API type.
pub(crate) fn typed<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    shoal_api_types::wire::json::from_value(value).unwrap()
}
