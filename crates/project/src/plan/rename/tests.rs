use serde_json::json;
use shoal_api_types::wire::{BackupOverview, Service};
use shoal_compose::{Sources, load_project};
use shoal_types::object::project::{Held, Hold, LeftData, RenamePhase as Phase};

use super::{backup_rules, facts::Facts};
use crate::tests::typed;

fn facts(files: &str) -> Facts {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("compose.yaml");
    std::fs::write(&file, format!("services: {{db: {{image: x}}}}\n{files}")).unwrap();
    let sources = Sources::files(vec![file.to_string_lossy().into_owned()]);

    let mut facts = Facts::default();
    for (side, name) in [(&mut facts.old, "a"), (&mut facts.new, "b")] {
        side.name = name.to_owned();
        side.files = load_project(&sources, Some(name)).unwrap().project;
    }
    facts.old.existing.services = vec![service("a", None)];
    facts.volumes = typed(json!([{"Name": "a_data", "Status": "ready", "Copies": [{}]}]));
    facts
}

fn service(stack: &str, hold: Option<&Hold>) -> Service {
    let mut service: Service = typed(json!({"Spec": {
        "Name": format!("{stack}_db"),
        "Mode": {"Replicated": {"Replicas": 1}},
        "TaskTemplate": {"ContainerSpec": {"Mounts": [{"Type": "volume", "Source": "a_data"}]}},
    }}));
    (service.held, service.hold) = (hold.map(|_| Held::Withdrawn), hold.cloned());
    service
}

#[test]
fn a_volume_gets_the_name_that_the_next_deployment_uses() {
    for (volume, expected) in [
        ("{}", Some("b_data")),
        ("{name: a_data}", None),
        ("{name: '${COMPOSE_PROJECT_NAME}_data'}", Some("b_data")),
    ] {
        let names = facts(&format!("volumes: {{data: {volume}}}")).names();
        assert_eq!(names.volume("a_data").as_deref(), expected);
    }
}

#[test]
fn the_new_names_get_exactly_the_backup_rules_of_the_old_ones() {
    let facts = facts("volumes: {data: }");
    let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
    for (included, excluded, expected) in [
        ("", "volume:other /srv", vec![]),
        ("", "volume:a_data", vec![(Some(false), "volume:b_data")]),
        ("", "volume:a_data volume:b_data", vec![]),
        ("", "stack:b", vec![(None, "stack:b")]),
        (
            "service:a_db",
            "stack:a service:b_db",
            vec![(Some(false), "stack:b"), (Some(true), "service:b_db")],
        ),
    ] {
        let rules = BackupOverview {
            included: words(included),
            excluded: words(excluded),
            ..BackupOverview::default()
        };
        let changes = backup_rules::changes(&facts, &rules).into_iter();
        let changes: Vec<_> = changes.map(|own| (own.include, own.names)).collect();
        let expected = expected.into_iter();
        let expected: Vec<_> = expected.map(|(rule, name)| (rule, words(name))).collect();
        assert_eq!(changes, expected, "{included}; {excluded}");
    }
}

#[test]
fn the_plan_says_that_image_updates_pause() {
    for (recipe, pauses) in [(json!({}), false), (json!({"Updates": {}}), true)] {
        let mut facts = facts("");
        facts.old.recipe = Some(typed(recipe));
        let lines = facts.lines(&facts.names());
        assert_eq!(lines.concat().contains("x-updates"), pauses);
    }
}

#[test]
fn what_cannot_be_carried_is_refused() {
    for (files, expected) in [
        ("volumes: {data: {driver: cloud}}", "name: a_data"),
        (
            "networks: {n: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}",
            "subnet",
        ),
    ] {
        let facts = facts(files);
        assert!(
            facts
                .obstacles(&facts.names())
                .pop_first()
                .unwrap()
                .contains(expected)
        );
    }

    let mut facts = facts("");
    facts.others.push(service("backup", None));
    assert!(
        facts
            .obstacles(&facts.names())
            .pop_first()
            .unwrap()
            .contains("backup_db uses")
    );
}

#[test]
fn a_copy_is_used_only_if_the_old_project_has_not_run_since() {
    let [copying, copied, cancelling] =
        [Phase::Copying, Phase::Copied, Phase::Cancelling].map(|phase| facts("").hold(phase));
    let renamed = |to: &str, data| Hold::Renamed {
        to: to.to_owned(),
        data,
    };
    let (finished, undone) = (
        renamed("b", LeftData::Earlier),
        renamed("a", LeftData::Later),
    );
    for (old, new, continues) in [
        (Some(&copying), Some(&copying), true),
        (Some(&copied), Some(&copied), true),
        (Some(&finished), None, true),
        (Some(&cancelling), Some(&cancelling), false),
        (None, Some(&copying), false),
        (None, Some(&undone), false),
        (None, None, false),
    ] {
        let mut facts = facts("");
        facts.old.existing.services = vec![service("a", old)];
        facts.new.existing.services = vec![service("b", new)];
        facts
            .volumes
            .push(typed(json!({"Name": "b_data", "Copies": [{}]})));
        assert_eq!(
            facts.obstacles(&facts.names()).is_empty(),
            continues,
            "{old:?} {new:?}"
        );
    }
}

#[test]
fn a_client_on_a_shared_network_is_found_whatever_its_variable_is_called() {
    let mut facts = facts("");
    let client: Service = typed(json!({"Spec": {"Name": "c_web", "TaskTemplate": {
        "ContainerSpec": {"Env": ["API=a_db:80"]},
        "Networks": [{"Target": "shared"}],
    }}}));
    facts.others.push(client.clone());
    assert!(facts.obstacles(&facts.names()).is_empty());

    facts.old.existing.services[0].spec.task_template.networks = client.spec.task_template.networks;
    assert!(
        facts
            .obstacles(&facts.names())
            .pop_first()
            .unwrap()
            .contains("c_web connects to a_db")
    );
}
