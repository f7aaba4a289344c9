//! The cluster's messages and stored values. The first byte selects the type.

#[path = "../../../crates/transport/src/codec.rs"]
mod parser;

use serde::{Serialize, de::DeserializeOwned};
use shoal_state::{Command, StoredObject};
use shoal_types::{spec::ServiceSpec, wire};

pub fn run(input: &[u8]) {
    match input {
        [0, rest @ ..] => round_trip::<wire::Purpose>(rest),
        [1, rest @ ..] => round_trip::<wire::JoinRequest>(rest),
        [2, rest @ ..] => round_trip::<wire::JoinAnswer>(rest),
        [3, rest @ ..] => round_trip::<wire::AgentMessage>(rest),
        [4, rest @ ..] => round_trip::<wire::ManagerMessage>(rest),
        [5, rest @ ..] => round_trip::<wire::MemberRequest>(rest),
        [6, rest @ ..] => round_trip::<wire::ImageRequest>(rest),
        [7, rest @ ..] => round_trip::<wire::LogFrame>(rest),
        [8, rest @ ..] => round_trip::<Command>(rest),
        [9, rest @ ..] => round_trip::<StoredObject>(rest),
        _ => {}
    }
}

fn round_trip<T>(bytes: &[u8])
where
    T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
{
    let Ok(value) = parser::decode::<T>(bytes) else {
        return;
    };
    let encoded = parser::encode(&value).unwrap();
    let decoded: T = parser::decode(&encoded).unwrap();

    // A NaN is not equal to itself. The API removes the reserved label before a spec is stored.
    let shown = format!("{value:?}");
    if !shown.contains("NaN") && !shown.contains(ServiceSpec::RESERVED_LABEL) {
        assert_eq!(decoded, value);
    }
    assert_eq!(parser::encode(&decoded).unwrap(), encoded);
}
