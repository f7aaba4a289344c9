use serde_json::{Value, json};
use shoal_api_types::convert::options;

use super::*;
use crate::{model::step::Content, tests::typed};

const DETACHED: Mode = Mode::Stack { detach: true };

/// Returns a Compose service, with the top-level `fields` replaced.
fn service(name: &str, fields: Value) -> DesiredService {
    let mut spec = json!({
        "Name": name,
        "Labels": {options::COMPOSE: "true"},
        "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
    });
    spec.as_object_mut()
        .unwrap()
        .extend(fields.as_object().unwrap().clone());
    DesiredService {
        spec: typed(spec),
        ..DesiredService::default()
    }
}

fn stored(services: &[DesiredService]) -> Existing {
    let services = services
        .iter()
        .map(|service| typed(json!({"Spec": service.spec})));
    Existing {
        services: services.collect(),
        ..Existing::default()
    }
}

fn lines(old: Option<Value>, new: Value, mode: Mode) -> Vec<String> {
    let existing = stored(old.map(|old| service("web", old)).as_slice());
    let desired = Desired {
        services: vec![service("web", new)],
        ..Desired::default()
    };
    plan(&desired, &existing, mode, false).lines()
}

#[test]
fn the_plan_lists_changes_in_the_order_of_execution_without_values_of_variables() {
    let web = |env: &str| {
        service(
            "web",
            json!({"TaskTemplate": {"ContainerSpec": {"Image": "x", "Env": [env, "B=1"]}}}),
        )
    };
    let existing = stored(&[web("A=secret"), service("old", json!({}))]);
    let desired = |env| Desired {
        networks: typed(json!([{"Name": "net"}])),
        services: vec![web(env)],
        ..Desired::default()
    };

    assert_eq!(
        plan(&desired("A=other"), &existing, DETACHED, true).lines(),
        [
            "Remove service old",
            "Create network net",
            "Update service web",
            "  environment: A"
        ]
    );
    assert_eq!(
        plan(&desired("A=secret"), &existing, DETACHED, false).lines(),
        [
            "Create network net",
            "Keep service old, which is not in the Compose files (--prune removes it)"
        ]
    );
}

#[test]
fn a_job_runs_with_each_deployment() {
    let job = json!({"Mode": {"GlobalJob": {}}});
    for mode in [DETACHED, Mode::Project] {
        assert_eq!(
            lines(Some(job.clone()), job.clone(), mode),
            ["Run job web again"]
        );
    }
}

#[test]
fn the_plan_names_each_port_that_opens() {
    let redis = json!({"TargetPort": 6379, "PublishedPort": 6379});
    let dns = json!({"TargetPort": 53, "Protocol": "udp", "PublishMode": "host"});
    let one = json!({"EndpointSpec": {"Ports": [redis]}});
    assert_eq!(
        lines(None, one.clone(), Mode::Project),
        ["Create service web", "  opens port 6379/tcp on every node"]
    );

    let mut updated = lines(
        Some(one),
        json!({"EndpointSpec": {"Ports": [redis, dns]}}),
        Mode::Project,
    );
    updated.retain(|line| line.contains("opens"));
    assert_eq!(
        updated,
        ["  opens a free port for 53/udp on the nodes of its tasks"]
    );
}

#[test]
fn the_plan_explains_the_compose_label() {
    assert_eq!(
        lines(Some(json!({"Labels": {}})), json!({}), Mode::Project),
        [
            "Update service web",
            "  switches to Compose's rules for volumes and names"
        ]
    );
}

#[test]
fn an_initializer_is_deployed_before_anything_waits_for_the_health_of_its_database() {
    let dependant = |name, condition| DesiredService {
        depends_on: vec![Dependency {
            service: "db".to_owned(),
            condition,
            is_required: true,
        }],
        ..service(name, json!({}))
    };
    let mut services = vec![
        service("db", json!({})),
        dependant("app", Condition::Healthy),
        dependant("setup", Condition::Started),
    ];
    initializers_first(&mut services);
    let mut desired = Desired {
        services,
        ..Desired::default()
    };
    let outline = |desired: &Desired, existing: &Existing, mode| {
        let steps = plan(desired, existing, mode, false).steps.into_iter();
        let words = steps.filter_map(|step| match step {
            Step::Submit(submission) => Some(submission.spec.name),
            Step::Await(name, until) if name == "db" => Some(format!("{until:?}")),
            _ => None,
        });
        words.collect::<Vec<_>>().join(" ")
    };

    let (empty, older) = (
        Existing::default(),
        stored(&[service("setup", json!({"Labels": {}}))]),
    );
    for (existing, mode, expected) in [
        (&empty, Mode::Project, "db Started setup Healthy app Ready"),
        (&older, Mode::Project, "db WarmedUp setup Healthy app Ready"),
        (&empty, Mode::Stack { detach: false }, "db setup Ready app"),
        (&empty, DETACHED, "db setup app"),
    ] {
        assert_eq!(outline(&desired, existing, mode), expected);
    }

    // Beside a node of release 0.3.0, a task is unreachable until it is healthy.
    desired.services[1].spec.labels.clear();
    assert_eq!(
        outline(&desired, &empty, Mode::Project),
        "db Healthy setup app Ready"
    );
}

#[test]
fn only_shoal_deploy_starts_a_stopped_service_again() {
    for (condition, running, runs) in [
        ("none", 0, true),
        ("on-failure", 0, true),
        ("none", 1, false),
        ("any", 0, false),
    ] {
        let task =
            json!({"ContainerSpec": {"Image": "x"}, "RestartPolicy": {"Condition": condition}});
        let desired = Desired {
            services: vec![service("seed", json!({"TaskTemplate": task}))],
            ..Desired::default()
        };
        let mut existing = stored(&desired.services);
        existing.services[0].service_status =
            typed(json!({"RunningTasks": running, "DesiredTasks": 1}));

        let lines = |mode| plan(&desired, &existing, mode, false).lines();
        assert_eq!(
            lines(Mode::Project),
            runs.then_some("Run seed again").as_slice()
        );
        assert!(lines(DETACHED).is_empty());
    }
}

#[test]
fn renaming_a_database_without_prune_causes_a_warning() {
    let mounts = json!([{"Type": "volume", "Source": "data", "Target": "/d"}]);
    let db = |name| {
        service(
            name,
            json!({"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}}),
        )
    };
    let desired = Desired {
        services: vec![db("pg")],
        ..Desired::default()
    };
    let notes = plan(&desired, &stored(&[db("db")]), Mode::Project, false).notes;
    assert!(notes[1].starts_with("WARNING: db and pg will both write to data"));
}

/// Plans a chain in which each service depends on the one before it, and lists its checks.
fn checks_of_chain(change: impl Fn(&mut Vec<Service>)) -> String {
    let mut services = ["a", "b", "c"].map(|name| service(name, json!({})));
    for (index, dependency) in [(1, "a"), (2, "b")] {
        services[index].depends_on.push(Dependency {
            service: dependency.to_owned(),
            condition: Condition::Healthy,
            is_required: true,
        });
    }
    let mut existing = stored(&services);
    change(&mut existing.services);
    let desired = Desired {
        services: services.into(),
        ..Desired::default()
    };

    let steps = plan(&desired, &existing, Mode::Project, false).steps;
    let words = steps.iter().filter_map(|step| match step {
        Step::Submit(new) => Some(format!("submit {}", new.spec.name)),
        Step::Keep(old) => Some(format!("keep {}", old.spec.name)),
        Step::Await(name, Until::Healthy) => Some(format!("healthy {name}")),
        Step::Await(name, _) => Some(format!("await {name}")),
        _ => None,
    });
    words.collect::<Vec<_>>().join(", ")
}

#[test]
fn unchanged_services_are_checked_together() {
    assert_eq!(
        checks_of_chain(|_| {}),
        "keep a, keep b, keep c, healthy a, healthy b, await a, await b, await c"
    );
}

#[test]
fn unchanged_services_are_checked_after_the_rollouts_before_them() {
    assert_eq!(
        checks_of_chain(|services| drop(services.remove(1))),
        "keep a, healthy a, submit b, healthy b, await a, await b, keep c, await c"
    );

    let interrupted = || Some(typed(json!({"State": "updating"})));
    assert_eq!(
        checks_of_chain(|services| services[0].update_status = interrupted()),
        "keep a, healthy a, keep b, healthy b, await a, keep c, await b, await c"
    );
}

#[test]
fn a_secret_that_was_stored_during_a_build_is_replaced() {
    let with_secrets = |ids: [&str; 2]| Existing {
        secrets: typed(json!([
            {"ID": ids[0], "Spec": {"Name": "same"}},
            {"ID": ids[1], "Spec": {"Name": "changed"}},
        ])),
        ..Existing::default()
    };
    let mut existing = with_secrets(["1", "2"]);

    existing.refresh(with_secrets(["1", "3"]));

    let content = |name| existing.content(DataKind::Secret, name);
    assert_eq!(content("same"), Content::Same("1".to_owned()));
    assert_eq!(content("changed"), Content::Replaced);
}

#[test]
fn only_a_migration_waits_for_the_monitors_of_its_dependencies() {
    let after = |name, fields, dependency: &str| DesiredService {
        depends_on: vec![Dependency {
            service: dependency.to_owned(),
            condition: Condition::Healthy,
            is_required: true,
        }],
        ..service(name, fields)
    };
    let desired = Desired {
        services: vec![
            service("db", json!({})),
            after("pool", json!({}), "db"),
            after("migrate", json!({"Mode": {"GlobalJob": {}}}), "pool"),
        ],
        ..Desired::default()
    };

    let steps = plan(&desired, &Existing::default(), Mode::Project, false).steps;
    let words = steps.iter().filter_map(|step| match step {
        Step::Submit(new) => Some(new.spec.name.clone()),
        Step::Await(name, until) => Some(format!("{name}:{until:?}")),
        _ => None,
    });
    assert_eq!(
        words.take(6).collect::<Vec<_>>().join(" "),
        "db db:Healthy pool db:Ready pool:Ready migrate"
    );
}
