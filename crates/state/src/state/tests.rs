use std::{collections::BTreeMap, net::Ipv4Addr};

use proptest::prelude::*;
use shoal_types::{
    ClusterId, ConfigId, Desired, SecretId, TaskState, TaskStatus, Timestamp,
    format::FeatureLevel,
    object::{
        Config, Endpoint, File, Meta, NetworkAttachment, NodeDescription, NodeState, NodeStatus,
        Secret, Trust, UpdateState, UpdateStatus, VirtualIp, kind,
    },
    spec::{
        Availability, ContainerSpec, EndpointMode, EndpointSpec, FileReference,
        NetworkAttachmentSpec, NetworkSpec, NodeSpec, PortConfig, PublishMode, Role, Route,
        STACK_LABEL, ServiceMode, ServiceSpec, TaskSpec,
    },
};

use super::*;
use crate::{Change, Command, Rejection};

macro_rules! ids {
    ($($name:ident => $kind:ident),+ $(,)?) => {$(
        fn $name(number: u64) -> $kind {
            let mut bytes = [0; 17];
            bytes[9..].copy_from_slice(&number.to_be_bytes());
            $kind::from_random(bytes)
        }
    )+};
}

ids! {
    config_id => ConfigId,
    network_id => NetworkId,
    node_id => NodeId,
    secret_id => SecretId,
    service_id => ServiceId,
    task_id => TaskId,
}

const NETWORK_BASE: [u8; 2] = [10, 0];

fn spec(name: u64, network: Option<u64>, secret: Option<u64>) -> ServiceSpec {
    let mut container = ContainerSpec::new("shoal/hello");
    container.secrets.extend(secret.map(|secret| FileReference {
        id: secret_id(secret),
        name: format!("name-{secret}"),
        target: "s".to_owned(),
        uid: "0".to_owned(),
        gid: "0".to_owned(),
        mode: 0o444,
    }));
    let networks = network.map(|network| NetworkAttachmentSpec {
        network: network_id(network),
        aliases: Vec::new(),
    });
    let task = TaskSpec {
        networks: networks.into_iter().collect(),
        ..TaskSpec::new(container)
    };
    let mode = if name == 3 {
        ServiceMode::Global
    } else {
        ServiceMode::Replicated { replicas: 1 }
    };
    ServiceSpec {
        endpoint: EndpointSpec {
            ports: match name {
                1 | 2 => endpoint(&[], &[81]).ports,
                _ => Vec::new(),
            },
            ..EndpointSpec::default()
        },
        ..ServiceSpec::new(format!("Name-{name}"), task, mode)
    }
}

fn node(id: u64) -> Node {
    Node {
        id: node_id(id),
        meta: Meta::default(),
        spec: NodeSpec {
            name: String::new(),
            labels: BTreeMap::new(),
            role: Role::Worker,
            availability: Availability::Active,
        },
        description: NodeDescription::default(),
        status: status_of_node(NodeState::Ready),
        manager: None,
        containers: Vec::new(),
        extensions: Default::default(),
    }
}

fn status_of_node(state: NodeState) -> NodeStatus {
    NodeStatus {
        state,
        message: String::new(),
        addr: String::new(),
        since: Timestamp(0),
    }
}

fn network(id: u64, name: u64, subnet: u8) -> Network {
    let [a, b] = NETWORK_BASE;
    let gateway = Ipv4Addr::new(a, b, subnet, 1);
    Network {
        id: network_id(id),
        meta: Meta::default(),
        spec: NetworkSpec {
            name: format!("Name-{name}"),
            ..NetworkSpec::default()
        },
        subnet: shoal_types::spec::Ipv4Net::containing(gateway, 24).expect("24 is a prefix"),
        gateway,
        vni: 4096 + u32::from(subnet),
        predefined: id == 3,
    }
}

fn addr(host: u8) -> Ipv4Addr {
    let [a, b] = NETWORK_BASE;
    Ipv4Addr::new(a, b, 0, host)
}

fn attachments(wanted: &[(u64, u8)]) -> Vec<NetworkAttachment> {
    let attachment = |&(network, host): &(u64, u8)| NetworkAttachment {
        network: network_id(network),
        addr: addr(host),
        aliases: Vec::new(),
    };
    wanted.iter().map(attachment).collect()
}

fn endpoint(vips: &[(u64, u8)], ports: &[u16]) -> Endpoint {
    let vip = |&(network, host): &(u64, u8)| VirtualIp {
        network: network_id(network),
        addr: addr(host),
    };
    let port = |&published: &u16| PortConfig {
        name: String::new(),
        protocol: Protocol::Tcp,
        target: 80,
        published,
        mode: PublishMode::Ingress,
    };
    Endpoint {
        mode: EndpointMode::Vip,
        ports: ports.iter().map(port).collect(),
        virtual_ips: vips.iter().map(vip).collect(),
    }
}

fn task(id: u64, service: u64, spec_version: Version, wanted: &[(u64, u8)]) -> Task {
    Task {
        service_name: format!("Name-{service}"),
        spec_version,
        attachments: attachments(wanted),
        ..Task::new(
            task_id(id),
            service_id(service),
            spec(service, None, None).task,
        )
    }
}

fn secret(id: u64, name: u64) -> Secret {
    Secret::new(secret_id(id), format!("name-{name}"), File::default())
}

fn config(id: u64, name: u64) -> Config {
    Config::new(config_id(id), format!("name-{name}"), File::default())
}

fn update_status() -> UpdateStatus {
    UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: Timestamp(0),
        completed_at: None,
        message: String::new(),
    }
}

/// A change before it is known which versions are current.
#[derive(Debug, Clone)]
enum Wish {
    Plain(Change),
    /// Names the version the object has, so that it is in sequence.
    Current(Change),
    Task {
        id: u64,
        service: u64,
        wanted: Vec<(u64, u8)>,
    },
}

impl Wish {
    fn change(self, state: &State) -> Change {
        let spec_version = |id: &ServiceId| {
            let service = state.service(id);
            service.map_or(Version(0), |service| service.spec_version)
        };
        match self {
            Self::Plain(change) => change,
            Self::Task {
                id,
                service,
                wanted,
            } => {
                let version = spec_version(&service_id(service));
                Change::CreateTask(Box::new(task(id, service, version, &wanted)))
            }
            Self::Current(mut change) => {
                match &mut change {
                    Change::UpdateServiceSpec { id, version, .. }
                    | Change::RollbackService { id, version, .. } => {
                        *version = state.service(id).map_or(*version, |s| s.meta.version);
                    }
                    Change::SetServiceEndpoint {
                        id,
                        spec_version: version,
                        ..
                    } => *version = spec_version(id),
                    Change::UpdateSecretLabels { id, version, .. } => {
                        *version = state.get(*id).map_or(*version, |s| s.meta.version);
                    }
                    Change::UpdateNamed { version, object } => {
                        let stored = state.get::<kind::Config>(object.id().into());
                        *version = stored.map_or(*version, |config| config.meta.version);
                    }
                    _ => {}
                }
                change
            }
        }
    }
}

fn task_state() -> impl Strategy<Value = TaskState> {
    use TaskState::*;
    prop::sample::select(vec![
        New, Pending, Assigned, Preparing, Running, Complete, Shutdown, Failed, Orphaned,
    ])
}

fn wish() -> impl Strategy<Value = Wish> {
    use Wish::{Current, Plain};
    let id = || 0u64..4;
    let addresses = || prop::collection::vec((0u64..3, 2u8..7), 0..3);
    let some = || prop::option::of(id());
    prop_oneof![
        id().prop_map(|n| Plain(Change::CreateNode(Box::new(node(n))))),
        id().prop_map(|n| Plain(Change::RemoveNode { id: node_id(n) })),
        id().prop_map(|n| Plain(Change::SetNodeStatus {
            id: node_id(n),
            status: status_of_node(NodeState::Down),
        })),
        (id(), id(), 0u8..4).prop_map(|(n, name, net)| Plain(Change::CreateNetwork(Box::new(
            network(n, name, net)
        )))),
        id().prop_map(|n| Plain(Change::RemoveNetwork { id: network_id(n) })),
        (id(), id(), some(), some()).prop_map(|(n, name, net, secret)| Plain(
            Change::CreateService {
                id: service_id(n),
                spec: Box::new(spec(name, net, secret)),
            }
        )),
        (id(), id(), some()).prop_map(|(n, name, net)| Current(Change::UpdateServiceSpec {
            id: service_id(n),
            version: Version(1),
            spec: Box::new(spec(name, net, None)),
        })),
        id().prop_map(|n| Current(Change::RollbackService {
            id: service_id(n),
            version: Version(1),
            update: update_status(),
        })),
        (id(), addresses(), prop::collection::vec(80u16..84, 0..3)).prop_map(|(n, vips, ports)| {
            Current(Change::SetServiceEndpoint {
                id: service_id(n),
                spec_version: Version(0),
                endpoint: Some(endpoint(&vips, &ports)),
                err: String::new(),
            })
        }),
        id().prop_map(|n| Plain(Change::RemoveService { id: service_id(n) })),
        (0u64..8, id(), addresses()).prop_map(|(id, service, wanted)| Wish::Task {
            id,
            service,
            wanted
        }),
        (0u64..8, addresses()).prop_map(|(n, wanted)| Plain(Change::AllocateTask {
            id: task_id(n),
            attachments: attachments(&wanted),
        })),
        (0u64..8, id()).prop_map(|(n, on)| Plain(Change::AssignTask {
            id: task_id(n),
            node: node_id(on),
            generic: Vec::new(),
        })),
        (0u64..8, task_state(), some()).prop_map(|(n, state, reporter)| Plain(
            Change::SetTaskStatus {
                id: task_id(n),
                reporter: reporter.map(node_id),
                status: TaskStatus {
                    state,
                    ..TaskStatus::default()
                },
            }
        )),
        (0u64..8, prop::bool::ANY).prop_map(|(n, stop)| Plain(Change::SetTaskDesired {
            id: task_id(n),
            desired: if stop {
                Desired::Shutdown
            } else {
                Desired::Ready
            },
        })),
        (0u64..8).prop_map(|n| Plain(Change::RemoveTask { id: task_id(n) })),
        (id(), id()).prop_map(|(n, name)| Plain(Change::create_named(secret(n, name)))),
        id().prop_map(|n| Current(Change::UpdateSecretLabels {
            id: secret_id(n),
            version: Version(1),
            labels: vec![("a".to_owned(), "b".to_owned())],
        })),
        id().prop_map(|n| Plain(Change::RemoveSecret { id: secret_id(n) })),
        (id(), id()).prop_map(|(n, name)| Plain(Change::create_named(config(n, name)))),
        (id(), id()).prop_map(|(n, name)| Current(Change::UpdateNamed {
            version: Version(1),
            object: config(n, name).into(),
        })),
        id().prop_map(|n| Plain(Change::RemoveConfig { id: config_id(n) })),
    ]
}

/// No address or port has two owners, and nothing but the tables decides who owns it.
fn check(state: &State) {
    for task in state.tasks() {
        let scanned = state.tasks_of(task.service);
        let scanned = scanned.filter(|other| other.slot == task.slot);
        assert!(scanned.eq(state.tasks_in_slot(task.service, &task.slot)));
    }

    let mut addresses = BTreeMap::new();
    let mut ports = BTreeMap::new();
    for service in state.services() {
        if let Some(endpoint) = &service.endpoint {
            for vip in &endpoint.virtual_ips {
                let owner = AddressOwner::Service(service.id);
                let other = addresses.insert((vip.network, vip.addr), owner);
                assert!(other.is_none_or(|other| other == owner), "{vip:?}");
            }
        }
        let given = service.endpoint.iter().flat_map(|e| &e.ports);
        for port in given.chain(&service.spec.endpoint.ports) {
            let other = ports.insert((port.protocol, port.published), service.id);
            assert!(other.is_none_or(|other| other == service.id), "{port:?}");
        }
    }
    for task in state.tasks().filter(|t| !t.status.state.is_terminal()) {
        for at in &task.attachments {
            let owner = AddressOwner::Task(task.id);
            let other = addresses.insert((at.network, at.addr), owner);
            assert!(other.is_none_or(|other| other == owner), "{at:?}");
            assert!(state.network(&at.network).is_some());
        }
    }
    assert!(
        state.addresses.iter().map(|(k, v)| (*k, *v)).eq(addresses),
        "the index of addresses"
    );
    assert!(state.ports.iter().map(|(k, v)| (*k, *v)).eq(ports));
    assert_eq!(state.service_names.len(), state.services.len());
    assert_eq!(state.named_ids.len(), state.named.len());
    assert_eq!(state.network_names.len(), state.networks.len());
    for service in state.services() {
        assert_eq!(
            state.service_named(&service.spec.name).map(|s| s.id),
            Some(service.id)
        );
    }
    let restored = State::restore(state.version(), state.objects()).with_clock(state.clock());
    assert_eq!(restored, *state, "a state is what its objects make of it");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn any_sequence_of_commands_keeps_the_state_consistent(
        commands in prop::collection::vec(prop::collection::vec(wish(), 1..4), 1..60),
    ) {
        let mut state = State::default();
        for (version, wishes) in (1..).map(Version).zip(commands) {
            let before = state.clone();
            let changes = wishes.into_iter().map(|wish| wish.change(&before)).collect();
            let command = Command { at: Timestamp(0), changes };
            let mut twin = before.clone();
            let result = state.apply(version, &command);
            prop_assert_eq!(&twin.apply(version, &command), &result, "apply is a function");
            prop_assert_eq!(&twin, &state);
            prop_assert_eq!(state.version(), version);
            match result {
                Err(_rejection) => {
                    let mut same = before.clone();
                    same.skip_to(version);
                    prop_assert_eq!(&state, &same, "a rejected command changes nothing");
                }
                Ok((applied, changes)) => {
                    prop_assert_eq!(applied.version, version);
                    let mut replayed = before.clone();
                    replayed.skip_to(version);
                    for change in &changes {
                        replayed.set(change);
                    }
                    prop_assert_eq!(&replayed, &state, "the changes are all that changed");
                }
            }
            for task in before.tasks() {
                if let Some(after) = state.task(&task.id).filter(|t| t.meta.created_at == task.meta.created_at && t.service == task.service) {
                    let recreated = after.meta.version == version && after.status == TaskStatus::default();
                    prop_assert!(recreated || after.status.state >= task.status.state);
                    prop_assert!(recreated || after.desired >= task.desired);
                }
            }
            check(&state);
        }
    }
}

fn apply(state: &mut State, change: Change) -> Result<(), Rejection> {
    let version = Version(state.version().0 + 1);
    let command = Command {
        at: Timestamp(0),
        changes: vec![change],
    };
    state.apply(version, &command).map(drop)
}

#[test]
fn a_secret_under_another_name_does_not_replace_the_one_of_its_id() {
    let mut state = State::default();
    apply(&mut state, Change::create_named(secret(1, 1))).expect("the first");
    let refused = apply(&mut state, Change::create_named(secret(1, 2)));
    let kind = Kind::Secret;
    let id = secret_id(1).to_string();
    assert_eq!(refused, Err(Rejection::Exists { kind, id }));
    check(&state);
}

#[test]
fn a_service_is_refused_that_names_a_taken_port_or_a_secret_that_is_gone() {
    let mut state = State::default();
    let create = |id, name, secret| Change::CreateService {
        id: service_id(id),
        spec: Box::new(spec(name, None, secret)),
    };
    apply(&mut state, create(1, 1, None)).expect("the first");
    let refused = apply(&mut state, create(2, 2, None));
    assert!(
        matches!(refused, Err(Rejection::PortTaken { port: 81, service, .. }) if service == service_id(1)),
        "named is taken, before it was given: {refused:?}"
    );
    let refused = apply(&mut state, create(2, 0, Some(1)));
    let not_found = |kind| {
        Err(Rejection::NotFound {
            kind,
            id: "name-1".to_owned(),
        })
    };
    assert_eq!(refused, not_found(Kind::Secret));
    let update = |version, name| Change::UpdateServiceSpec {
        id: service_id(1),
        version,
        spec: Box::new(spec(name, None, None)),
    };
    let version = state
        .service(&service_id(1))
        .expect("it is there")
        .meta
        .version;
    apply(&mut state, update(version, 0)).expect("the port is given up");
    apply(&mut state, create(2, 2, None)).expect("the port is free");
    let rollback = Change::RollbackService {
        id: service_id(1),
        version: state
            .service(&service_id(1))
            .expect("it is there")
            .meta
            .version,
        update: update_status(),
    };
    let refused = apply(&mut state, rollback);
    assert!(
        matches!(refused, Err(Rejection::PortTaken { .. })),
        "{refused:?}"
    );
    check(&state);
}

#[test]
fn what_the_swarm_notes_does_not_refuse_a_users_write() {
    let mut state = State::default();
    apply(&mut state, Change::CreateNode(Box::new(node(1)))).expect("new");
    let read = state.node(&node_id(1)).expect("new").meta.version;
    let down = Change::SetNodeStatus {
        id: node_id(1),
        status: status_of_node(NodeState::Down),
    };
    apply(&mut state, down).expect("it is there");
    let update = |availability| Change::UpdateNodeSpec {
        id: node_id(1),
        version: read,
        spec: NodeSpec {
            availability,
            ..node(1).spec
        },
    };
    apply(&mut state, update(Availability::Drain)).expect("the spec is as it was read");
    let refused = apply(&mut state, update(Availability::Pause));
    assert!(matches!(refused, Err(Rejection::OutOfSequence { .. })));

    let create = Change::CreateService {
        id: service_id(1),
        spec: Box::new(spec(1, None, None)),
    };
    apply(&mut state, create).expect("new");
    let read = state.service(&service_id(1)).expect("new").spec_version;
    let given = Change::SetServiceEndpoint {
        id: service_id(1),
        spec_version: read,
        endpoint: Some(endpoint(&[], &[90])),
        err: String::new(),
    };
    apply(&mut state, given).expect("the port is free");
    let update = |name| Change::UpdateServiceSpec {
        id: service_id(1),
        version: read,
        spec: Box::new(spec(name, None, None)),
    };
    apply(&mut state, update(2)).expect("the spec is as it was read");
    let refused = apply(&mut state, update(4));
    assert!(matches!(refused, Err(Rejection::OutOfSequence { .. })));
}

#[test]
fn an_update_of_the_cluster_undoes_no_revocation_that_came_after_it_was_read() {
    let mut state = State::default();
    let cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    apply(&mut state, Change::CreateCluster(Box::new(cluster))).expect("the first");
    apply(&mut state, Change::CreateNode(Box::new(node(1)))).expect("new");
    let mut read = (**state.cluster().expect("it was made")).clone();
    apply(&mut state, Change::RemoveNode { id: node_id(1) }).expect("it is there");
    read.task_history_limit = 7;
    let update = Change::UpdateCluster {
        version: read.meta.version,
        cluster: Box::new(read),
    };
    apply(&mut state, update).expect("nobody else changed a setting");
    let cluster = state.cluster().expect("it stays");
    let revoked = cluster.trust.revoked.iter().map(|revoked| revoked.node);
    assert!(cluster.task_history_limit == 7 && revoked.eq([node_id(1)]));
}

#[test]
fn an_endpoint_that_comes_with_a_service_is_kept_only_if_all_of_it_is_free() {
    let mut state = State::default();
    let create = |id, port| Change::CreateServiceWith {
        id: service_id(id),
        spec: Box::new(spec(id + 3, None, None)),
        endpoint: Box::new(endpoint(&[], &[port])),
    };
    apply(&mut state, create(1, 90)).expect("new");
    apply(&mut state, create(2, 90)).expect("the endpoint is no reason to refuse it");
    let given = |n| state.service(&service_id(n)).expect("new").endpoint.clone();
    assert_eq!(given(1), Some(endpoint(&[], &[90])));
    assert_eq!(given(2), None);
    check(&state);
}

#[test]
fn times_do_not_go_back_when_a_leader_s_clock_does() {
    let mut state = State::default();
    for (version, at) in [(1, 100), (2, 40), (3, 101)] {
        let change = Change::CreateNode(Box::new(node(version)));
        let command = Command {
            at: Timestamp(at),
            changes: vec![change],
        };
        state.apply(Version(version), &command).expect("new");
    }
    let created = |n| {
        state
            .node(&node_id(n))
            .expect("it is there")
            .meta
            .created_at
    };
    assert_eq!([1, 2, 3].map(created), [100, 100, 101].map(Timestamp));
    assert_eq!(state.clock(), Timestamp(101));
}

#[test]
fn network_identifiers_are_unique_and_there_is_one_ingress_network() {
    let mut state = State::default();
    let create = |id: u64, subnet, vni, ingress| {
        let mut network = network(id, id, subnet);
        network.vni = vni;
        network.spec.ingress = ingress;
        Change::CreateNetwork(Box::new(network))
    };
    apply(&mut state, create(0, 0, 5000, true)).expect("the first");
    let refused = apply(&mut state, create(1, 1, 5000, false));
    assert!(
        matches!(refused, Err(Rejection::VniTaken { vni: 5000, .. })),
        "{refused:?}"
    );
    let refused = apply(&mut state, create(1, 1, 5001, true));
    let id = network_id(0);
    assert_eq!(refused, Err(Rejection::IngressExists { id }));
    apply(&mut state, create(1, 1, 5001, false)).expect("nothing in common");
}

#[test]
fn a_rollback_to_a_name_that_is_taken_by_now_is_refused() {
    let mut state = State::default();
    let create = |id, name| Change::CreateService {
        id: service_id(id),
        spec: Box::new(spec(name, None, None)),
    };
    apply(&mut state, create(1, 0)).expect("the first");
    let rename = Change::UpdateServiceSpec {
        id: service_id(1),
        version: Version(1),
        spec: Box::new(spec(1, None, None)),
    };
    apply(&mut state, rename).expect("the name is free");
    apply(&mut state, create(2, 0)).expect("the name is free again");
    let rollback = Change::RollbackService {
        id: service_id(1),
        version: Version(2),
        update: update_status(),
    };
    let refused = apply(&mut state, rollback);
    assert!(
        matches!(refused, Err(Rejection::NameTaken { .. })),
        "{refused:?}"
    );
    check(&state);
}

/// A task with an address in network 1, on node 1.
fn with_a_task_in_a_network() -> State {
    let mut state = State::default();
    apply(&mut state, Change::CreateNode(Box::new(node(1)))).expect("new");
    apply(
        &mut state,
        Change::CreateNetwork(Box::new(network(1, 1, 0))),
    )
    .expect("new");
    let service = Change::CreateService {
        id: service_id(1),
        spec: Box::new(spec(1, Some(1), None)),
    };
    apply(&mut state, service).expect("new");
    let version = state.version();
    apply(
        &mut state,
        Change::CreateTask(Box::new(task(1, 1, version, &[(1, 5)]))),
    )
    .expect("new");
    let assign = Change::AssignTask {
        id: task_id(1),
        node: node_id(1),
        generic: Vec::new(),
    };
    apply(&mut state, assign).expect("both are there");
    assert!(state.address_owner(network_id(1), addr(5)).is_some());
    state
}

#[test]
fn tasks_of_a_removed_node_are_orphaned_and_give_their_addresses_back() {
    let mut state = with_a_task_in_a_network();
    apply(&mut state, Change::RemoveNode { id: node_id(1) }).expect("it is there");
    let task = state.task(&task_id(1)).expect("it stays");
    assert_eq!(task.status.state, TaskState::Orphaned);
    assert_eq!(state.address_owner(network_id(1), addr(5)), None);
    check(&state);
}

#[test]
fn of_the_predefined_networks_only_ingress_can_be_removed() {
    let mut state = State::default();
    for id in [1, 2] {
        let mut made = network(id, id, u8::try_from(id).expect("small"));
        made.predefined = true;
        made.spec.ingress = id == 2;
        apply(&mut state, Change::CreateNetwork(Box::new(made))).expect("it is new");
    }
    let mut is_kept = |change| {
        let answer = apply(&mut state, change);
        matches!(answer, Err(Rejection::Predefined { .. }))
    };
    for id in [1, 2].map(network_id) {
        assert!(is_kept(Change::RemoveNetwork { id }));
        assert_eq!(is_kept(Change::RemoveIngress { id }), id == network_id(1));
    }
    assert_eq!(state.networks().count(), 1);
}

#[test]
fn a_network_is_removed_from_under_tasks_that_a_lost_node_cannot_stop() {
    let mut state = with_a_task_in_a_network();
    let remove = Change::RemoveNetwork { id: network_id(1) };
    let mut refused = |change: Change| {
        apply(&mut state, change).expect("it is there");
        let answer = apply(&mut state, remove.clone());
        matches!(answer, Err(Rejection::InUse { .. }))
    };
    let status = NodeStatus {
        state: NodeState::Down,
        ..node(1).status
    };
    assert!(refused(Change::SetNodeStatus {
        id: node_id(1),
        status
    }));
    refused(Change::RemoveService { id: service_id(1) });
    let stop = Change::SetTaskDesired {
        id: task_id(1),
        desired: Desired::Remove,
    };
    assert!(!refused(stop));
    let task = state.task(&task_id(1)).expect("it stays");
    assert!(task.attachments.is_empty());
    check(&state);
}

#[test]
fn the_generic_changes_of_named_objects_have_the_same_effect_as_the_released_ones() {
    let mut labelled = secret(1, 1);
    labelled.labels.insert("a".to_owned(), "b".to_owned());
    let (version, object) = (Version(1), AnyNamed::from(labelled));
    let (kind, id) = (object.kind(), object.id());
    let steps = [
        (
            Change::CreateSecret(Box::new(secret(1, 1))),
            Change::create_named(secret(1, 1)),
        ),
        (
            Change::update_named(version, object.clone()),
            Change::UpdateNamed { version, object },
        ),
        (
            Change::RemoveSecret { id: id.into() },
            Change::remove_named(kind, id),
        ),
    ];
    let (mut first, mut second) = (State::default(), State::default());
    for (released, generic) in steps {
        assert_ne!(released, generic);
        apply(&mut first, released).expect("the released change applies");
        apply(&mut second, generic).expect("the generic change applies");
        assert_eq!(first, second);
    }
}

#[test]
fn ids_and_names_of_named_objects_are_separate_for_each_kind() {
    let mut state = State::default();
    apply(&mut state, Change::create_named(secret(1, 1))).expect("new");
    apply(&mut state, Change::create_named(config(1, 1))).expect("of another kind");
    let refused = apply(&mut state, Change::create_named(config(2, 1)));
    assert_eq!(refused, Err(Rejection::name_taken(Kind::Config, "name-1")));
    let create = Change::CreateService {
        id: service_id(1),
        spec: Box::new(spec(0, None, Some(1))),
    };
    apply(&mut state, create).expect("the secret exists");

    let remove = |kind| Change::remove_named(kind, secret_id(1).erase());
    let refused = apply(&mut state, remove(Kind::Secret));
    assert!(matches!(refused, Err(Rejection::InUse { .. })));
    apply(&mut state, remove(Kind::Config)).expect("the service uses only the secret");
    assert_eq!(state.list::<kind::Config>().count(), 0);
    let found = state.get_by_name::<kind::Secret>("NAME-1");
    assert_eq!(found.map(|secret| secret.id), Some(secret_id(1)));
}

#[test]
fn the_feature_level_rises_only_when_all_nodes_support_it_and_then_excludes_older_nodes() {
    let level = FeatureLevel::CURRENT;
    let too_old = |id| Rejection::NodeTooOld {
        node: node_id(id),
        hostname: String::new(),
        required: level,
    };
    let mut state = State::default();
    let mut cluster = Cluster::new(ClusterId::from_random([1; 17]), Trust::default());
    apply(&mut state, Change::CreateCluster(Box::new(cluster.clone()))).expect("the first");
    apply(&mut state, Change::CreateNode(Box::new(node(1)))).expect("new");
    let raise = Change::RaiseFeatureLevel(level);
    assert_eq!(state.admit(FeatureLevel::default()), Ok(None));
    assert_eq!(state.admit(level), Err(too_old(1)));
    assert_eq!(apply(&mut state, raise.clone()), Err(too_old(1)));

    let mut description = Box::<NodeDescription>::default();
    description.extensions.feature_level = level;
    let id = node_id(1);
    apply(&mut state, Change::SetNodeDescription { id, description }).expect("it exists");
    assert_eq!(
        state.feature_level(),
        FeatureLevel::default(),
        "still unused"
    );
    assert_eq!(state.admit(level), Ok(Some(raise.clone())));
    apply(&mut state, raise).expect("all nodes support it");
    assert_eq!(state.admit(level), Ok(None));

    cluster.task_history_limit = 7;
    let update = Change::UpdateCluster {
        version: Version(1),
        cluster: Box::new(cluster),
    };
    apply(&mut state, update).expect("raising the level keeps the version");
    assert_eq!(state.feature_level(), level);
    let refused = apply(&mut state, Change::CreateNode(Box::new(node(2))));
    assert_eq!(refused, Err(too_old(2)));
    check(&state);
}

#[test]
fn routes_and_stacks_are_indexed_through_updates_and_removals() {
    let with = |name, stack: &str, hosts: &[&str]| {
        let mut spec = Box::new(spec(name, None, None));
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        let route = |host| Route::parse("", &format!("{host}:80")).expect("a valid route");
        spec.extensions.routes = hosts.iter().map(route).collect();
        spec
    };
    let create = |id, spec| Change::CreateService {
        id: service_id(id),
        spec,
    };
    let mut state = State::default();
    let first = with(0, "shop", &["a.test", "*.b.test"]);
    apply(&mut state, create(1, first)).expect("the first service");

    for (host, is_taken) in [
        ("a.test", true),
        ("*.test", true),
        ("x.y.b.test", true),
        ("b.test", false),
        ("x.a.test", false),
    ] {
        let checked = state.check_routes(None, &with(1, "blog", &[host]));
        assert_eq!(checked.is_err(), is_taken, "{host}");
    }

    let update = Change::UpdateServiceSpec {
        id: service_id(1),
        version: Version(1),
        spec: with(0, "blog", &["c.test", "a.test", "d.test"]),
    };
    apply(&mut state, update).expect("the hosts are free");
    let hosts = state.routes_of_host("a.test").map(|(_, route)| &route.host);
    assert!(hosts.eq(["a.test"]));
    assert_eq!(state.route_count(), 3);
    let sizes = ["blog", "shop"].map(|stack| state.services_in_stack(stack).count());
    assert_eq!(sizes, [1, 0]);

    apply(&mut state, Change::RemoveService { id: service_id(1) }).expect("it exists");
    assert_eq!(state.route_count(), 0);
    assert_eq!(state.services_in_stack("blog").count(), 0);
}
