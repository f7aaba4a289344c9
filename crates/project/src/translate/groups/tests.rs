use serde_json::json;
use shoal_api_types::{convert::options, wire::DeployedGroup};

use super::{
    labels::{keep_ungrouped, set_nodes},
    notes::describe,
};
use crate::{
    model::{
        desired::{Desired, DesiredService},
        existing::Existing,
    },
    tests::typed,
};

fn group(holder: &str) -> DeployedGroup {
    typed(json!({
        "Services": ["s_db"], "Node": "two", "NodeID": "2",
        "Volumes": [{"Name": "s_data", "Nodes": [holder]}],
        "Paths": [{"Name": "/srv", "Nodes": [holder]}],
    }))
}

fn project() -> Desired {
    let spec = typed(json!({
        "Name": "s_db",
        "Mode": {"Replicated": {"Replicas": 2}},
        "TaskTemplate": {"ContainerSpec": {"Mounts": [{"Type": "volume", "Source": "s_data"}]}},
    }));
    Desired {
        services: vec![DesiredService {
            spec,
            ..DesiredService::default()
        }],
        ..Desired::default()
    }
}

#[test]
fn the_plan_names_moves_and_files_that_stay_behind() {
    assert_eq!(
        describe(&group("one")),
        [
            "Group on two: s_db",
            "  volume s_data moves from one; its tasks stop for the last pass",
            "  host path /srv keeps the group on this node",
            "  WARNING: the files in /srv on one are not copied",
        ]
    );
}

#[test]
fn the_node_label_changes_only_if_the_group_moves() {
    let existing = Existing {
        services: typed(json!([{"Spec": {"Name": "s_db", "Labels": {options::GROUP_NODE: "1"}}}])),
        ..Existing::default()
    };
    for (holder, expected) in [("two", "1"), ("one", "2")] {
        let mut desired = project();
        set_nodes(&mut desired, &existing, &[group(holder)]);
        assert_eq!(
            desired.services[0].spec.labels[options::GROUP_NODE],
            expected
        );
    }
}

#[test]
fn only_running_services_of_an_earlier_release_may_stay_apart() {
    let refused = [DeployedGroup {
        problem: "no node fits".to_owned(),
        ..group("one")
    }];
    for (name, labels, running, stays_apart) in [
        ("s_db", json!({}), 1, true),
        ("s_db", json!({options::COMPOSE: "false"}), 1, true),
        ("s_db", json!({options::COMPOSE: "true"}), 1, false),
        ("s_db", json!({}), 0, false),
        ("s_other", json!({}), 1, false),
    ] {
        let old = json!({"Spec": {"Name": name, "Labels": labels}, "ServiceStatus": {"RunningTasks": running}});
        let existing = Existing {
            services: vec![typed(old)],
            ..Existing::default()
        };

        let mut desired = project();
        let warnings = keep_ungrouped(&mut desired, &existing, &refused);
        assert_eq!(warnings.len(), usize::from(stays_apart));
        assert_eq!(
            desired.services[0]
                .spec
                .labels
                .contains_key(options::COMPOSE),
            stays_apart
        );
    }
}
