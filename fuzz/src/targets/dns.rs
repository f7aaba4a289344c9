//! DNS queries from a container that has only an internal network.

#[path = "../../../crates/network/src/dns/answer.rs"]
mod answer;
#[path = "../../../crates/network/src/dns/zone.rs"]
mod zone;

use std::{
    net::Ipv4Addr,
    sync::{Arc, LazyLock},
};

use hickory_proto::{
    op::{Message, MessageType},
    rr::RecordType,
};
use serde_json::json;
use shoal_types::spec::Ipv4Net;

use self::{
    answer::Answer,
    zone::{Client, Zone},
};
use crate::subnet6::{Addresses6, Subnet6};

static ZONES: LazyLock<[Arc<Zone>; 1]> = LazyLock::new(|| {
    let subnet: Ipv4Net = "10.0.1.0/24".parse().unwrap();
    let subnet6 = Subnet6 {
        subnet: "fd00::/64".parse().unwrap(),
        gateway: "fd00::1".parse().unwrap(),
        host_access: false,
        addrs: Addresses6::Offset(subnet),
    };
    let many: Vec<_> = (3..43).map(|host| Ipv4Addr::new(10, 0, 1, host)).collect();

    let contents = json!({
        "settings": {
            "name": "back", "subnet": subnet, "subnet6": subnet6,
            "forwards": false, "is_hidden": true,
        },
        "names": [["web", ["10.0.1.2"]], ["many", many]],
        "group_names": [],
    });
    [Arc::new(Zone::new(
        serde_json::from_value(contents).unwrap(),
    ))]
});

pub fn run(input: &[u8]) {
    for datagram in [true, false] {
        match answer::answer(input, &Client::default(), &*ZONES, datagram) {
            Answer::Message(response) => check(input, &response, datagram),
            Answer::Forward => panic!("a query left an internal network"),
            Answer::Nothing => {}
        }
    }
}

fn check(input: &[u8], output: &[u8], datagram: bool) {
    let response = Message::from_vec(output).unwrap();
    assert_eq!(response.metadata.message_type, MessageType::Response);
    assert_eq!(output[..2], input[..2], "the ID differs");
    assert_eq!(input[2] & 0x80, 0, "a response was answered");

    let Ok(query) = Message::from_vec(input) else {
        assert!(output.len() <= input.len());
        return;
    };
    assert_eq!(response.queries, query.queries);
    assert!(!datagram || output.len() <= query.max_payload().into());

    for record in &response.answers {
        assert_eq!(&record.name, query.queries[0].name());
        if record.record_type() == RecordType::PTR {
            assert!(matches!(record.name.iter().count(), 6 | 34), "{record}");
        }
    }
}
