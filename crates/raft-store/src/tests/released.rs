//! The bytes that release 0.2.0 writes to its log, its snapshots and its agents.
//!
//! Each sample is spelled out field by field. It must decode, and survive the current format.

use serde::{Serialize, de::DeserializeOwned};
use shoal_transport::codec;
use shoal_types::{
    TunnelKey,
    format::FeatureLevel,
    object::Node,
    spec::ServiceSpec,
    wire::{AgentMessage, ManagerMessage},
};

use crate::{Command, StoredObject};

/// One field of a sample, in bincode's encoding.
trait Field {
    fn encoded(&self) -> Vec<u8>;
}

impl Field for u8 {
    fn encoded(&self) -> Vec<u8> {
        vec![*self]
    }
}

impl Field for &str {
    fn encoded(&self) -> Vec<u8> {
        let length = u8::try_from(self.len()).expect("sample texts are short");
        [&[length], self.as_bytes()].concat()
    }
}

impl Field for Vec<u8> {
    fn encoded(&self) -> Vec<u8> {
        self.clone()
    }
}

macro_rules! bytes {
    ($($field:expr),* $(,)?) => { [$(Field::encoded(&$field)),*].concat() };
}

const ID: &str = "0123456789abcdefghijklmno";
const HEX: &str = "a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5";
const CLIENT_DIFF: &str = r#"{"EndpointSpec":null}"#;

fn zeros(count: usize) -> Vec<u8> {
    vec![0; count]
}

/// Returns `fields` if `format` is at least `first`, and no bytes otherwise.
fn since(first: u8, format: u8, fields: Vec<u8>) -> Vec<u8> {
    if format >= first { fields } else { Vec::new() }
}

/// The id, version, creation time and update time of an object.
fn header() -> Vec<u8> {
    bytes![ID, 9, 2, 4]
}

fn cluster(format: u8) -> Vec<u8> {
    let settings = bytes!["default", 0, 10, 0, 24, 251, 0xb5, 0x12];
    let snapshots = since(5, format, bytes![9, 2, 3, 0]);
    bytes![header(), settings, zeros(37), 7, 5, 0, snapshots]
}

fn description(format: u8) -> Vec<u8> {
    let machine = bytes!["host", "x86_64", "linux", zeros(3), "0.2.0", 0];
    let plugins = bytes![2, "Volume", "local", "Tunnel", HEX];
    let data_addr = bytes![1, 0, 192, 0, 2, 1];
    bytes![machine, plugins, data_addr, since(5, format, zeros(1))]
}

fn node_status() -> Vec<u8> {
    bytes![2, "", "192.0.2.1", 2]
}

fn node_containers() -> Vec<u8> {
    bytes![1, HEX, 1, "net", 0, 0, 0, ID, 10, 0, 0, 3]
}

fn node(format: u8) -> Vec<u8> {
    let spec = bytes!["", 0, 1, 0];
    let status = bytes![node_status(), 1, 7, "192.0.2.1:2377"];
    let containers = since(5, format, node_containers());
    bytes![header(), spec, description(format), status, containers]
}

fn task_spec(format: u8) -> Vec<u8> {
    let container = bytes!["image", zeros(13), 10, 0, zeros(18)];
    let restart = bytes![2, 5, zeros(4)];
    // No log driver, not in the host's network, and a swappiness of 60.
    let later = since(5, format, bytes![0, 0, 0, 1, 60]);
    bytes![container, zeros(8), restart, zeros(5), 3, later]
}

fn service_spec(format: u8) -> Vec<u8> {
    let labels = bytes![3, "a", "1", "shoal.wording", CLIENT_DIFF, "z", "2"];
    let update = bytes![1, 0, 0, 0, 5, 0, zeros(4), 0];
    bytes!["web", labels, task_spec(format), 0, 3, update, update, 0, 0]
}

fn service(format: u8) -> Vec<u8> {
    let previous = bytes![1, service_spec(format), 8];
    bytes![header(), service_spec(format), 9, previous, 0, 0, ""]
}

fn task_status() -> Vec<u8> {
    bytes![7, 2, "started", zeros(3)]
}

fn task(format: u8) -> Vec<u8> {
    let origin = bytes![ID, "web", 0, 1, task_spec(format), 1, "a", "1", 9];
    let attachments = bytes![1, ID, 10, 0, 0, 2, 0];
    let progress = bytes![1, ID, 1, task_status(), attachments];
    bytes![header(), origin, progress, zeros(4)]
}

fn network(format: u8) -> Vec<u8> {
    let spec = bytes!["net", 0, "overlay", 0, 0, 1, 0, zeros(3)];
    let ipam_options = since(5, format, bytes![1, 0, 0]);
    let addresses = bytes![10, 0, 0, 0, 24, 10, 0, 0, 1];
    bytes![header(), spec, ipam_options, addresses, 251, 0, 0x10, 0]
}

/// A secret or a config. It is a template in the formats that can say so.
fn file(format: u8) -> Vec<u8> {
    let templated = since(3, format, bytes![1]);
    bytes![header(), "name", 1, "a", "1", "data", templated]
}

/// Decodes `sample`, and checks that the current format preserves the value.
#[track_caller]
fn round_trip<T: Serialize + DeserializeOwned>(sample: &[u8]) -> T {
    let value = codec::decode(sample).expect("the sample decodes");
    let current = codec::encode(&value).expect("encodes");
    let read: T = codec::decode(&current).expect("decodes");
    assert_eq!(codec::encode(&read).expect("encodes"), current);
    value
}

#[test]
fn the_encoding_of_objects_in_raft_snapshots_does_not_change() {
    type Sample = fn(u8) -> Vec<u8>;
    let kinds: [(&str, Sample, u8); 7] = [
        ("Cluster", cluster, 5),
        ("Node", node, 5),
        ("Service", service, 5),
        ("Task", task, 5),
        ("Network", network, 5),
        ("Secret", file, 3),
        ("Config", file, 3),
    ];
    for (variant, (kind, sample, newest)) in (0_u8..).zip(kinds) {
        for format in [1, newest] {
            let object: StoredObject = round_trip(&bytes![format, variant, 0, 1, sample(format)]);
            assert!(format!("{object:?}").starts_with(kind), "{object:?}");
        }
    }
}

#[test]
fn the_encoding_of_existing_raft_commands_does_not_change() {
    let update_status = bytes![3, 2, 0, "rollback"];
    let changes = [
        ("CreateCluster", cluster(1)),
        ("UpdateCluster", bytes![9, cluster(1)]),
        ("CreateNode", node(1)),
        ("UpdateNodeSpec", bytes![ID, 9, "", 0, 1, 2]),
        ("SetNodeStatus", bytes![ID, node_status()]),
        ("SetNodeDescription", bytes![ID, description(1)]),
        ("SetNodeManager", bytes![ID, 0]),
        ("RemoveNode", bytes![ID]),
        ("CreateService", bytes![ID, service_spec(1)]),
        ("UpdateServiceSpec", bytes![ID, 9, service_spec(1)]),
        ("RollbackService", bytes![ID, 9, update_status]),
        ("SetServiceEndpoint", bytes![ID, 9, 1, zeros(3), ""]),
        ("SetServiceUpdate", bytes![ID, 9, 1, update_status]),
        ("RemoveService", bytes![ID]),
        ("CreateTask", task(1)),
        ("AllocateTask", bytes![ID, 0]),
        ("AssignTask", bytes![ID, ID, 0]),
        ("ExplainTask", bytes![ID, "no suitable node"]),
        ("SetTaskDesired", bytes![ID, 3]),
        ("SetTaskStatus", bytes![ID, 1, ID, task_status()]),
        ("RemoveTask", bytes![ID]),
        ("CreateNetwork", network(1)),
        ("RemoveNetwork", bytes![ID]),
        ("CreateSecret", file(1)),
        ("UpdateSecretLabels", bytes![ID, 9, 1, "a", "1"]),
        ("RemoveSecret", bytes![ID]),
        ("CreateConfig", file(1)),
        ("UpdateConfigLabels", bytes![ID, 9, 1, "a", "1"]),
        ("RemoveConfig", bytes![ID]),
        ("CreateServiceWith", bytes![ID, service_spec(1), zeros(3)]),
        ("RemoveIngress", bytes![ID]),
        ("SetNodeContainers", bytes![ID, node_containers()]),
    ];
    for (variant, (name, fields)) in (0_u8..).zip(changes) {
        let command: Command = round_trip(&bytes![1, 14, 1, variant, fields]);
        let shown = format!("{:?}", command.changes[0]);
        assert_eq!(shown.split([' ', '(']).next(), Some(name));
    }
}

#[test]
fn the_messages_of_earlier_releases_are_read() {
    round_trip::<AgentMessage>(&bytes![1, 0, ID, description(1)]);
    for format in [1, 5] {
        let files = bytes![1, file(format)];
        let containers = since(5, format, node_containers());
        let set = bytes![9, 1, task(format), 0, files, files, 1, zeros(3), containers];
        round_trip::<ManagerMessage>(&bytes![format, 1, set]);

        let containers = since(5, format, bytes![1, node_containers()]);
        let changes = bytes![8, 9, zeros(4), 1, files, 0, 1, zeros(3), containers];
        round_trip::<ManagerMessage>(&bytes![format, 2, changes]);
    }
}

/// Returns a node that runs release 0.2.0.
pub(super) fn old_node() -> Node {
    round_trip(&bytes![1, node(1)])
}

#[test]
fn node_and_service_settings_from_an_older_release_are_still_readable() {
    let description = old_node().description;
    assert_eq!(description.plugins, [("Volume".into(), "local".into())]);
    let extensions = description.extensions;
    assert_eq!(extensions.tunnel_key, Some(TunnelKey([0xa5; 32])));
    assert_eq!(extensions.feature_level, FeatureLevel::default());

    let spec: ServiceSpec = round_trip(&bytes![1, service_spec(1)]);
    assert!(spec.labels.keys().eq(["a", "z"]));
    assert_eq!(spec.extensions.client_diff.as_deref(), Some(CLIENT_DIFF));
}
