//! Tests of the assignments that nodes receive.

use shoal_raft_store::{Change, Command, State};
use shoal_types::{
    ConfigId, Desired, NodeCause, SecretId, TaskState, TaskStatus, Timestamp, Version,
    object::{Config, File, NetworkAttachment, NodeState, NodeStatus, Secret},
    spec::{EndpointMode, FileReference, NetworkAttachmentSpec, ServiceMode},
    wire::NetworkService,
};

use super::{
    assignments::{assignments, empty_assignments},
    networks::{is_backend, network_assignment},
};
use crate::testing;

fn apply(state: &mut State, change: Change) {
    let command = Command {
        at: Timestamp::EPOCH,
        changes: vec![change],
    };
    let version = Version(state.version().0 + 1);
    state.apply(version, &command).unwrap();
}

fn reference<Id>(id: Id) -> FileReference<Id> {
    FileReference {
        id,
        name: "file".to_owned(),
        target: "file".to_owned(),
        uid: "0".to_owned(),
        gid: "0".to_owned(),
        mode: 0o444,
    }
}

fn secret(n: u8) -> SecretId {
    SecretId::from_random([n; 17])
}

fn config(n: u8) -> ConfigId {
    ConfigId::from_random([n; 17])
}

/// Nodes 1 to 3. A task on each of the first two uses the secret and the config of the node's number;
/// those with number 3 nobody uses.
fn state() -> State {
    let mut state = State::default();
    for change in testing::cluster_changes() {
        apply(&mut state, change);
    }
    for n in 1..=3 {
        apply(&mut state, Change::CreateNode(Box::new(testing::node(n))));
    }
    for n in 1..=3 {
        let data = vec![n];
        let of_secret = Secret::new(secret(n), format!("secret-{n}"), File::new(data.clone()));
        let of_config = Config::new(config(n), format!("config-{n}"), File::new(data));
        apply(&mut state, Change::create_named(of_secret));
        apply(&mut state, Change::create_named(of_config));
    }
    for n in 1..=2 {
        let mode = ServiceMode::Replicated { replicas: 1 };
        let mut spec = testing::service_spec(&format!("service-{n}"), mode);
        let mut container = spec.task.container.clone();
        let number = u8::try_from(n).unwrap();
        container.secrets = vec![reference(secret(number))];
        container.configs = vec![reference(config(number))];
        let mut of_task = testing::task_spec();
        of_task.container = container;
        spec.task = of_task.clone().into();
        let id = testing::service_id(n);
        let spec = Box::new(spec);
        apply(&mut state, Change::CreateService { id, spec });
        let mut task = testing::task(n, n);
        task.spec = of_task.into();
        task.spec_version = state.service(&id).unwrap().meta.version;
        task.node = Some(testing::node_id(n));
        task.status.state = TaskState::Running;
        apply(&mut state, Change::CreateTask(Box::new(task)));
    }
    state
}

fn files(state: &State, node: u32) -> (Vec<SecretId>, Vec<ConfigId>) {
    let set = assignments(state, testing::node_id(node));
    (
        set.secrets.iter().map(|secret| secret.id).collect(),
        set.configs.iter().map(|config| config.id).collect(),
    )
}

#[test]
fn a_node_is_given_the_secrets_and_configs_of_its_own_tasks_while_they_are_to_run() {
    let mut state = state();
    assert_eq!(files(&state, 1), (vec![secret(1)], vec![config(1)]));
    assert_eq!(files(&state, 2), (vec![secret(2)], vec![config(2)]));
    assert_eq!(files(&state, 3), (vec![], vec![]));
    let stop = Change::SetTaskDesired {
        id: testing::task_id(1),
        desired: Desired::Shutdown,
    };
    apply(&mut state, stop);
    assert_eq!(files(&state, 1), (vec![], vec![]));
}

#[test]
fn a_node_that_was_removed_is_to_run_nothing_at_a_newer_generation() {
    let mut state = state();
    let node = testing::node_id(1);
    let before = assignments(&state, node);
    assert_eq!(before.tasks.len(), 1);
    apply(&mut state, Change::RemoveNode { id: node });
    let after = empty_assignments(&state);
    assert!(after.generation > before.generation);
    assert!(after.tasks.is_empty() && after.networks.is_empty() && after.secrets.is_empty());
}

#[test]
fn names_stay_a_services_until_its_last_task_has_ended() {
    let mut state = state();
    let network = testing::network_id(3);
    let mode = ServiceMode::Replicated { replicas: 0 };
    let mut spec = testing::service_spec("shop_app", mode);
    spec.endpoint.mode = EndpointMode::DnsRoundRobin;
    let mut of_task = testing::task_spec();
    of_task.networks = vec![NetworkAttachmentSpec {
        network,
        aliases: vec!["app".to_owned()],
    }];
    spec.task = of_task.clone().into();
    let id = testing::service_id(7);
    let spec = Box::new(spec);
    apply(&mut state, Change::CreateService { id, spec });
    let expected = NetworkService {
        id,
        name: "shop_app".to_owned(),
        aliases: vec!["app".to_owned()],
        virtual_ip: None,
        backends: Vec::new(),
        published: Vec::new(),
    };
    let services = |state: &State| {
        let network = state.network(&network).unwrap();
        network_assignment(state, network).services
    };
    assert_eq!(
        services(&state),
        std::slice::from_ref(&expected),
        "without tasks"
    );

    let mut task = testing::task(7, 7);
    task.service_name = "shop_app".to_owned();
    task.spec = of_task.into();
    task.spec_version = state.service(&id).unwrap().meta.version;
    task.node = Some(testing::node_id(1));
    task.status.state = TaskState::Running;
    let addr = [10, 0, 2, 5].into();
    task.attachments = vec![NetworkAttachment {
        network,
        addr,
        aliases: vec!["app".to_owned()],
    }];
    let ended = TaskStatus {
        state: TaskState::Shutdown,
        ..task.status.clone()
    };
    let id_of_task = task.id;
    apply(&mut state, Change::CreateTask(Box::new(task)));
    assert_eq!(services(&state)[0].backends, [addr]);
    apply(&mut state, Change::RemoveService { id });
    let stopping = NetworkService {
        backends: vec![addr],
        ..expected
    };
    assert_eq!(services(&state), [stopping], "while its task stops");
    let change = Change::SetTaskStatus {
        id: id_of_task,
        reporter: None,
        status: ended,
    };
    apply(&mut state, change);
    assert_eq!(services(&state), []);
}

#[test]
fn tasks_of_a_node_that_is_down_take_no_connections() {
    let mut state = state();
    let (task, node) = (testing::task_id(1), testing::node_id(1));
    let serves = |state: &State| is_backend(state, state.task(&task).unwrap(), node);
    assert!(serves(&state));
    let status = NodeStatus {
        state: NodeState::Down,
        ..testing::node(1).status
    };
    apply(&mut state, Change::SetNodeStatus { id: node, status });
    assert!(!serves(&state));
}

#[test]
fn a_task_on_a_node_that_is_down_loses_its_name_once_it_is_told_to_stop() {
    let mut state = state();
    let (network, node) = (testing::network_id(3), testing::node_id(1));
    let mut task = state.task(&testing::task_id(1)).unwrap().as_ref().clone();
    task.id = testing::task_id(7);
    task.attachments = vec![NetworkAttachment {
        network,
        addr: [10, 0, 2, 5].into(),
        aliases: Vec::new(),
    }];
    let id = task.id;
    apply(&mut state, Change::CreateTask(Box::new(task)));
    let has_name_after = |state: &mut State, change| {
        apply(state, change);
        let assignment = network_assignment(state, state.network(&network).unwrap());
        !assignment.endpoints[0].name.is_empty()
    };
    let down = |cause: NodeCause| {
        let status = NodeStatus {
            state: NodeState::Down,
            message: cause.message().into(),
            ..testing::node(1).status
        };
        Change::SetNodeStatus { id: node, status }
    };

    let outage = down(NodeCause::HeartbeatFailure);
    assert!(has_name_after(&mut state, outage), "the task is kept");
    let desired = Desired::Shutdown;
    assert!(!has_name_after(
        &mut state,
        Change::SetTaskDesired { id, desired }
    ));
    assert!(has_name_after(&mut state, down(NodeCause::ShutDown)));
}
