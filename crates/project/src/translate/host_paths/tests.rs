use serde_json::json;

use super::*;
use crate::{model::desired::DesiredService, tests::typed};

fn service(constraints: &[&str]) -> ServiceSpec {
    let mount = json!({"Type": "bind", "Source": "/m", "BindOptions": {"CreateMountpoint": true}});
    let task =
        json!({"ContainerSpec": {"Mounts": [mount]}, "Placement": {"Constraints": constraints}});
    typed(json!({"Name": "web", "TaskTemplate": task}))
}

/// The nodes `a`, `b` and `c` have files (`F`), have none (`-`), do not answer (`?`), or have files
/// and fail the constraints (`X`).
fn verdict(answers: &str) -> DeploymentVerdict {
    let nodes = answers
        .chars()
        .zip('a'..='c')
        .map(|(answer, name)| HostPathNode {
            id: format!("id-{name}"),
            hostname: name.to_string(),
            has_files: (answer != '?').then_some(answer != '-'),
            meets_constraints: answer != 'X',
        });
    let nodes: Vec<_> = nodes.collect();
    typed(json!({"HostPaths": [{"Service": "web", "Path": "/m", "Nodes": nodes}]}))
}

fn deploy(
    constraints: &[&str],
    old: Option<&ServiceSpec>,
    verdict: &DeploymentVerdict,
) -> (ServiceSpec, Outcome) {
    let mut desired = Desired {
        services: vec![DesiredService {
            spec: service(constraints),
            ..DesiredService::default()
        }],
        ..Desired::default()
    };
    let existing = Existing {
        services: old
            .iter()
            .map(|spec| typed(json!({"Spec": spec})))
            .collect(),
        ..Existing::default()
    };
    let outcome = apply(&mut desired, &existing, verdict);
    (desired.services.remove(0).spec, outcome)
}

fn placement(spec: &ServiceSpec) -> String {
    spec.task_template
        .constraints()
        .join(" ")
        .replace("node.hostname", "")
}

#[test]
fn a_new_service_runs_only_where_the_files_are() {
    for (answers, expected, creates, hazards) in [
        ("-F-", "==b", false, 0),
        ("?F-", "==b", false, 0),
        ("XF-", "==b", false, 0),
        ("FF-", "!=c", false, 0),
        ("FF?", "!=c", false, 0),
        ("FFF", "", false, 0),
        ("---", "", true, 0),
        ("--?", "", true, 1),
        ("X--", "", true, 1),
    ] {
        let (spec, outcome) = deploy(&[], None, &verdict(answers));
        assert_eq!(placement(&spec), expected, "{answers}");
        assert_eq!(is_created(&mounts(&spec)[0]), creates, "{answers}");
        assert_eq!(outcome.hazards.len(), hazards, "{answers}");
        assert_eq!(
            deploy(&[], Some(&spec), &verdict(answers)).0,
            spec,
            "{answers}"
        );
    }
}

#[test]
fn the_constraint_lasts_until_the_files_are_known_to_be_elsewhere() {
    let (old, _) = deploy(&[], None, &verdict("--F"));
    for (answers, expected) in [
        ("--?", "==c"),
        ("F-?", "==c"),
        ("--", "==c"),
        ("F-F", "!=b"),
        ("F--", "==a"),
    ] {
        let (spec, outcome) = deploy(&[], Some(&old), &verdict(answers));
        assert_eq!(placement(&spec), expected, "{answers}");
        assert_eq!(outcome.notes[0].contains("move"), expected != "==c");
    }
}

#[test]
fn a_constraint_that_names_a_node_wins() {
    let (old, _) = deploy(&[], None, &verdict("-F"));
    let (spec, outcome) = deploy(&["node.hostname==a"], Some(&old), &verdict("-X"));
    assert_eq!(spec, service(&["node.hostname==a"]));
    assert_eq!(outcome.warnings.len(), 1);
}

#[test]
fn a_group_never_leaves_a_path_that_it_has_written_to() {
    let mut found = verdict("-F");
    found.groups =
        typed(json!([{"Services": ["web"], "NodeID": "id-a", "Paths": [{"Nodes": ["a"]}]}]));
    assert_eq!(deploy(&[], None, &found).1.problems.len(), 1);

    let (spec, outcome) = deploy(&[], Some(&service(&[])), &found);
    assert_eq!((spec, outcome.warnings.len()), (service(&[]), 1));
}

#[test]
fn paths_on_different_nodes_are_refused() {
    let mut found = verdict("F-");
    found.host_paths[0].path.push('2');
    found.host_paths.extend(verdict("-F").host_paths);
    assert!(
        deploy(&[], None, &found).1.problems[0]
            .1
            .contains("/m2 is on a; /m is on b")
    );
}

#[test]
fn nodes_with_one_host_name_are_selected_by_id() {
    let mut found = verdict("F-");
    "A".clone_into(&mut found.host_paths[0].nodes[1].hostname);
    assert_eq!(placement(&deploy(&[], None, &found).0), "node.id == id-a");
}

#[test]
fn a_rollback_keeps_the_current_nodes() {
    let (current, _) = deploy(&[], None, &verdict("-F"));
    for answers in ["--", "F-", "-F"] {
        let (mut recorded, _) = deploy(&[], None, &verdict(answers));
        keep(&mut recorded, &current);
        assert_eq!(recorded, current, "{answers}");
    }
}

#[test]
fn a_volume_that_binds_the_path_keeps_its_nodes() {
    let (current, _) = deploy(&[], None, &verdict("-F"));
    for (flags, expected) in [("bind", "==b"), ("ro,rbind", "==b"), ("addr=nas", "")] {
        let options = json!({"DriverConfig": {"Options": {"o": flags, "device": "/m"}}});
        let mut recorded = service(&[]);
        recorded.container_mut().mounts =
            typed(json!([{"Type": "volume", "Source": "media", "VolumeOptions": options}]));
        keep(&mut recorded, &current);
        assert_eq!(placement(&recorded), expected, "{flags}");
    }
}
