use serde_json::json;
use shoal_api_types::wire::{Node, NodeState};

use super::{
    plan::{LABEL, View, check, check_alone, check_recovered, effects},
    server::candidates,
};
use crate::json::typed;

/// Returns the nodes `n0`, `n1`…: `M` is a manager, `m` an unreachable one, and `W` a worker.
fn nodes(roles: &str) -> Vec<Node> {
    let node = |(index, role)| {
        let (role, status) = match role {
            'M' => ("manager", json!({"Reachability": "reachable"})),
            'm' => ("manager", json!({"Reachability": "unreachable"})),
            _ => ("worker", json!(null)),
        };
        let name = format!("n{index}");
        typed(json!({
            "ID": name, "Description": {"Hostname": name}, "Spec": {"Role": role},
            "Status": {"State": "ready", "Addr": "10.0.0.1"}, "ManagerStatus": status,
        }))
    };
    roles.chars().enumerate().map(node).collect()
}

fn view(roles: &str) -> View {
    let service = |name| {
        let status = json!({"RunningTasks": 1, "DesiredTasks": 1});
        typed(json!({"ID": name, "Spec": {"Name": name}, "ServiceStatus": status}))
    };
    let task = |(service, node)| {
        let status = json!({"State": "running", "ContainerStatus": {"ContainerID": service}});
        typed(json!({"ServiceID": service, "NodeID": node, "Status": status}))
    };
    let tasks = [("db", "n0"), ("worker", "n0"), ("web", "n0"), ("web", "n1")];
    View {
        nodes: nodes(roles),
        services: ["db", "worker", "web"].map(service).into(),
        tasks: tasks.map(task).into(),
        volumes: typed(json!([{
            "Name": "data", "Home": {"ID": "n0"}, "Services": ["db"],
            "Replicas": [{"State": "eligible"}],
        }])),
        problems: Vec::new(),
    }
}

#[test]
fn a_reboot_that_loses_the_quorum_needs_force() {
    for roles in ["M", "WM", "MMM", "mMM", "WMMm", "MMMMm"] {
        assert_eq!(check(&view(roles), "n0", false), Ok(()), "{roles}");
    }

    for (roles, fix) in [
        ("MW", "Promote"),
        ("MM", "Promote"),
        ("MMm", "Repair the manager n2"),
        ("MMMm", "Repair the manager n3"),
        ("MMMmm", "Repair the manager n3"),
    ] {
        let error = check(&view(roles), "n0", false).unwrap_err();
        assert!(error.contains(fix), "{roles}: {error}");
        assert_eq!(check(&view(roles), "n0", true), Ok(()));
    }
}

#[test]
fn an_unfinished_reboot_blocks_other_nodes() {
    let mut view = view("MMM");
    view.nodes[1]
        .spec
        .labels
        .insert(LABEL.into(), "boot".into());

    assert_eq!(check_alone(&view, "n1"), Ok(()));
    assert!(check_alone(&view, "n0").unwrap_err().contains("of n1"));
}

#[test]
fn the_plan_names_the_interrupted_services() {
    assert_eq!(
        effects(&view("MMM"), "n0"),
        [
            "db waits for the node, which has its volume data",
            "worker is interrupted, because it runs on no other node"
        ]
    );
    assert!(effects(&view("MMM"), "n1").is_empty());
}

#[test]
fn only_new_faults_delay_the_next_reboot() {
    type Fault = fn(&mut View);
    let faults: [(&str, Fault); 4] = [
        ("n1 is not ready", |view| {
            view.nodes[1].status.state = NodeState::Down;
        }),
        ("db lacks tasks", |view| {
            view.services[0].service_status = typed(json!({"DesiredTasks": 1}));
        }),
        ("replicas of data", |view| view.volumes[0].replicas.clear()),
        ("web: fails", |view| {
            view.problems =
                typed(json!([{"Severity": "critical", "Object": "web", "Message": "fails"}]));
        }),
    ];
    let (healthy, containers) = (view("MMM"), ["db", "worker", "web"]);

    for (expected, fault) in faults {
        let mut faulty = healthy.clone();
        fault(&mut faulty);

        let error = check_recovered(&healthy, &faulty, "n0", &containers).unwrap_err();
        assert!(error.contains(expected), "{error}");
        assert_eq!(check_recovered(&faulty, &faulty, "n0", &containers), Ok(()));
    }
}

#[test]
fn tasks_of_the_previous_boot_do_not_count() {
    let error = check_recovered(&view("M"), &view("M"), "n0", &["db"]).unwrap_err();
    assert_eq!(error, "the node has not reported its tasks");
}

#[test]
fn a_host_name_cannot_inject_ssh_options() {
    let mut node = nodes("W").remove(0);
    node.description.hostname = "-oProxyCommand=true".into();

    let found = candidates(&["admin@a:2222".parse().unwrap()], &node);
    let found: Vec<String> = found.iter().map(ToString::to_string).collect();
    assert_eq!(found, ["ssh://admin@a:2222", "ssh://admin@10.0.0.1:2222"]);
}
