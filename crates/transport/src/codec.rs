//! The encoding of stored and transmitted values: a format byte, then the value in `bincode`.
//!
//! A release reads its own format and all earlier ones, and writes only its own. See
//! [`shoal_types::format`]. No other module uses `bincode`.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use serde::{Serialize, de::DeserializeOwned};
use shoal_types::format::{self, FeatureLevel, Format};

/// The size limit of a value. A larger length field means corrupt or malicious input. Snapshots consist of many values.
pub const MAX_ENCODED_BYTES: usize = 64 << 20;

type Config = Configuration<LittleEndian, Varint, Limit<MAX_ENCODED_BYTES>>;

const CONFIG: Config = bincode::config::standard().with_limit::<MAX_ENCODED_BYTES>();

#[derive(Debug, thiserror::Error)]
#[error("failed to encode {kind}")]
pub struct EncodeError {
    kind: &'static str,
    #[source]
    source: bincode::error::EncodeError,
}

#[derive(Debug, thiserror::Error)]
pub enum DecodeError {
    #[error("failed to decode {kind}: the input is empty")]
    Empty { kind: &'static str },
    #[error(
        "failed to decode {kind}: it is written in format {found}, and this release reads formats up to {}; \
         upgrade to the release that wrote the data",
        Format::NEWEST as u8
    )]
    Format { kind: &'static str, found: u8 },
    #[error("failed to decode {kind}")]
    Value {
        kind: &'static str,
        #[source]
        source: bincode::error::DecodeError,
    },
    #[error("failed to decode {kind}: {extra} trailing bytes")]
    Trailing { kind: &'static str, extra: usize },
}

/// Encodes `value`, format byte first.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, EncodeError> {
    // Enough for most values, to avoid reallocation.
    let mut bytes = Vec::with_capacity(512);
    encode_into(value, &mut bytes)?;
    Ok(bytes)
}

/// Appends the encoding of `value` to `bytes`, and returns the feature level that its readers need.
pub fn encode_into<T: Serialize>(
    value: &T,
    bytes: &mut Vec<u8>,
) -> Result<FeatureLevel, EncodeError> {
    bytes.push(Format::NEWEST as u8);
    let write = || bincode::serde::encode_into_std_write(value, bytes, CONFIG);
    let (written, level) = format::scoped(Format::NEWEST, write);
    let kind = std::any::type_name::<T>();
    written.map_err(|source| EncodeError { kind, source })?;
    Ok(level)
}

/// Decodes a value that takes up all of `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    let kind = std::any::type_name::<T>();
    let (&found, body) = bytes.split_first().ok_or(DecodeError::Empty { kind })?;
    let format = Format::from_byte(found).ok_or(DecodeError::Format { kind, found })?;
    let (value, _) = format::scoped(format, || decode_body(kind, body));
    // `Format::First` has the same byte as `Format::One`, and lacks one of its fields.
    if value.is_err() && format == Format::One {
        let (older, _) = format::scoped(Format::First, || decode_body(kind, body));
        return older.or(value);
    }
    value
}

fn decode_body<T: DeserializeOwned>(kind: &'static str, body: &[u8]) -> Result<T, DecodeError> {
    let (value, read) = bincode::serde::decode_from_slice(body, CONFIG)
        .map_err(|source| DecodeError::Value { kind, source })?;
    match body.len() - read {
        0 => Ok(value),
        extra => Err(DecodeError::Trailing { kind, extra }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use std::{net::Ipv4Addr, time::Duration};

    use shoal_types::{
        ClusterId, NodeId, TaskId, TaskState, TaskStatus, Timestamp,
        object::{Cluster, Meta, SnapshotSettings, Trust, UnlockKey},
        spec::{ContainerSpec, LogDriver, MountKind, Swap, TaskSpec},
        wire::{AgentMessage, Farewell, ManagerMessage, NetworkEndpoint, Purpose},
    };

    use super::*;

    const ONE: u8 = 1;
    const TWO: u8 = 2;
    const THREE: u8 = 3;
    const FOUR: u8 = 4;
    const FIVE: u8 = 5;
    const SIX: u8 = 6;

    /// Checks that `stored`, as an earlier release wrote it, still decodes to `value`, and that the
    /// value survives the current format.
    #[track_caller]
    fn assert_reads<T>(stored: &[u8], value: &T)
    where
        T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug,
    {
        assert_eq!(decode::<T>(stored).expect("decodes"), *value);
        let current = encode(value).expect("encodes");
        assert_eq!(current[0], SIX);
        assert_eq!(decode::<T>(&current).expect("decodes"), *value);
    }

    #[test]
    fn the_encoding_of_a_task_status_report_does_not_change() {
        let status = TaskStatus {
            state: TaskState::Running,
            at: Timestamp(1),
            message: "started".into(),
            ..TaskStatus::default()
        };
        let message = AgentMessage::Status(vec![(TaskId::from_random([0; 17]), status)]);
        let mut golden = vec![1, 2, 1, 25];
        golden.extend([b'0'; 25]);
        golden.extend([7, 2, 7]);
        golden.extend(b"started");
        golden.extend([0, 0, 0]);
        assert_reads(&golden, &message);
    }

    #[test]
    fn the_encoding_of_subnets_does_not_change() {
        use shoal_types::spec::{Ipv4Net, Ipv6Net};

        let v4: Ipv4Net = "10.1.2.0/24".parse().unwrap();
        let v6: Ipv6Net = "fd01::/64".parse().unwrap();
        let golden = [&[ONE, 10, 1, 2, 0, 24, 0xfd, 1][..], &[0; 14], &[64]].concat();
        assert_reads(&golden, &(v4, v6));
        assert!(decode::<Ipv4Net>(&[ONE, 10, 1, 2, 0, 33]).is_err());
    }

    #[test]
    fn the_wire_format_of_node_shutdown_messages_is_stable() {
        assert_eq!(encode(&Purpose::Farewell).expect("encodes"), [SIX, 7]);
        let all = [Farewell::Restart, Farewell::Shutdown, Farewell::Leave];
        let bytes = all.map(|farewell| encode(&farewell).expect("encodes"));
        assert_eq!(bytes, [[SIX, 0], [SIX, 1], [SIX, 2]]);
    }

    fn task(log_driver: Option<LogDriver>) -> TaskSpec {
        TaskSpec {
            force_update: 3,
            log_driver,
            ..TaskSpec::new(ContainerSpec::new("i"))
        }
    }

    /// The encoding of a task that has only an image, without the format byte.
    fn golden_task() -> Vec<u8> {
        let mut golden = vec![1, b'i'];
        golden.extend([0; 13]);
        // The last zero above is the stop signal. A grace period of ten seconds follows.
        golden.extend([10, 0]);
        golden.extend([0; 18]);
        // No limits, a restart delay of five seconds, no placement, no networks, and update counter
        // 3.
        golden.extend([0; 8]);
        golden.extend([2, 5, 0, 0, 0, 0]);
        golden.extend([0; 5]);
        golden.push(3);
        golden
    }

    #[test]
    fn a_basic_task_spec_of_format_version_1_is_read() {
        let golden = [vec![ONE], golden_task()].concat();
        let plain = task(None);
        assert_reads(&golden, &plain);
    }

    #[test]
    fn the_binary_encoding_of_log_driver_settings_does_not_change() {
        let driver = LogDriver {
            name: "none".to_owned(),
            options: [("a".to_owned(), "b".to_owned())].into(),
        };
        let task = task(Some(driver));
        let added = [&[1, 4], &b"none"[..], &[1, 1, b'a', 1, b'b']].concat();
        let golden = [vec![TWO], golden_task(), added].concat();
        assert_reads(&golden, &task);
    }

    #[test]
    fn a_task_with_host_networking_has_a_stable_binary_encoding() {
        let task = TaskSpec {
            host_network: true,
            ..task(None)
        };
        // No log driver, followed by the new field.
        let golden = [vec![THREE], golden_task(), vec![0, 1]].concat();
        assert_reads(&golden, &task);
    }

    #[test]
    fn the_encoding_of_swap_settings_does_not_change() {
        let task = TaskSpec {
            swap: Swap {
                bytes: Some(-1),
                swappiness: Some(60),
            },
            ..task(None)
        };
        // No log driver and no host network, followed by the new fields.
        let golden = [vec![FIVE], golden_task(), vec![0, 0, 1, 1, 1, 60]].concat();
        assert_reads(&golden, &task);
    }

    #[test]
    fn the_binary_encoding_of_a_volume_subpath_does_not_change() {
        let mut volume = MountKind::Volume {
            name: "v".to_owned(),
            no_copy: false,
            labels: [].into(),
            driver_options: [].into(),
            subpath: String::new(),
        };
        let plain = [1, 1, b'v', 0, 0, 0];
        let golden = [&[ONE], &plain[..]].concat();
        assert_reads(&golden, &volume);
        if let MountKind::Volume { subpath, .. } = &mut volume {
            "s".clone_into(subpath);
        }
        let golden = [&[FIVE], &plain[..], &[1, b's']].concat();
        assert_reads(&golden, &volume);
    }

    #[test]
    fn the_binary_encoding_of_an_image_mount_does_not_change() {
        let mount = MountKind::Image {
            image: "i".to_owned(),
            subpath: "s".to_owned(),
        };
        let golden = [FIVE, 3, 1, b'i', 1, b's'];
        assert_reads(&golden, &mount);
    }

    #[test]
    fn the_binary_encoding_of_a_network_endpoint_does_not_change() {
        let mut endpoint = NetworkEndpoint {
            addr: Ipv4Addr::new(10, 0, 1, 5),
            task: TaskId::from_random([0; 17]),
            name: "w".to_owned(),
            node: NodeId::from_random([0; 17]),
            hostname: String::new(),
        };
        let id = [&[25], &[b'0'; 25][..]].concat();
        let plain = [&[10, 0, 1, 5], &id[..], &[1, b'w'], &id].concat();
        let golden = [&[ONE], &plain[..]].concat();
        assert_reads(&golden, &endpoint);
        endpoint.hostname = "h".to_owned();
        let golden = [&[FOUR], &plain[..], &[1, b'h']].concat();
        assert_reads(&golden, &endpoint);
    }

    fn cluster(heartbeat_period: Duration) -> Cluster {
        Cluster {
            id: ClusterId::from_random([0; 17]),
            meta: Meta::default(),
            name: "default".to_owned(),
            labels: [].into(),
            task_history_limit: 5,
            address_pools: Vec::new(),
            subnet_prefix: 24,
            data_path_port: 4789,
            trust: Trust::default(),
            epoch: 7,
            heartbeat_period,
            snapshots: SnapshotSettings::default(),
            unlock_key: None,
            extensions: Default::default(),
        }
    }

    /// The encoding of a cluster from before the heartbeat field, without the format byte.
    fn golden_cluster() -> Vec<u8> {
        let mut golden = vec![25];
        golden.extend([b'0'; 25]);
        golden.extend([0, 0, 0, 7]);
        golden.extend(b"default");
        golden.extend([0, 10, 0, 24, 251, 0xb5, 0x12]);
        golden.extend([0; 2 + 32 + 2 + 1]);
        golden.push(7);
        golden
    }

    #[test]
    fn the_decoder_uses_a_default_for_a_missing_heartbeat_period() {
        let period = Duration::from_millis(2500);
        let golden = [vec![ONE], golden_cluster(), vec![2, 252]].concat();
        let golden = [golden, 500_000_000_u32.to_le_bytes().to_vec()].concat();
        assert_reads(&golden, &cluster(period));

        let older = [vec![ONE], golden_cluster()].concat();
        let read = decode::<Cluster>(&older).expect("decodes");
        assert_eq!(read, cluster(Cluster::HEARTBEAT_PERIOD));
        // It also decodes when more data follows.
        let many = [vec![ONE, 2], golden_cluster(), golden_cluster()].concat();
        let read = decode::<Vec<Cluster>>(&many).expect("decodes");
        assert_eq!(read, vec![cluster(Cluster::HEARTBEAT_PERIOD); 2]);
        assert!(decode::<Cluster>(&older[..older.len() - 1]).is_err());
    }

    #[test]
    fn the_encoding_of_cluster_settings_does_not_change() {
        let cluster = Cluster {
            snapshots: SnapshotSettings {
                interval: 9,
                older: 2,
                for_slow_followers: 3,
            },
            unlock_key: Some(UnlockKey([6; 32])),
            ..cluster(Duration::from_secs(5))
        };
        let golden = [vec![FIVE], golden_cluster(), vec![5, 0, 9, 2, 3, 1]].concat();
        let golden = [golden, vec![6; 32]].concat();
        assert_reads(&golden, &cluster);
    }

    fn encode_with_level<T: Serialize>(value: &T) -> (Vec<u8>, FeatureLevel) {
        let mut bytes = Vec::new();
        let level = encode_into(value, &mut bytes).expect("encodes");
        (bytes, level)
    }

    #[test]
    fn an_object_with_extension_fields_is_encoded_in_format_version_6() {
        let mut cluster = cluster(Duration::from_secs(5));
        cluster.extensions.feature_level = FeatureLevel(7);
        let fields = vec![5, 0, 0, 0, 0, 0, 1, 1, 1, b'7'];
        let golden = [vec![SIX], golden_cluster(), fields].concat();
        assert_eq!(decode::<Cluster>(&golden).expect("decodes"), cluster);
        assert_eq!(
            encode_with_level(&cluster),
            (golden, FeatureLevel::default())
        );
    }

    #[test]
    fn an_unknown_extension_field_survives_decoding_and_reencoding() {
        let bytes = |force_update| {
            let mut task = golden_task();
            *task.last_mut().expect("not empty") = force_update;
            let unknown = vec![1, 200, 2, b'4', b'2'];
            [vec![SIX], task, vec![0; 4], unknown].concat()
        };
        let mut task: TaskSpec = decode(&bytes(3)).expect("decodes");
        task.force_update = 4;
        assert_eq!(encode(&task).expect("encodes"), bytes(4));
    }

    #[test]
    fn decoding_fails_on_an_unknown_format_version() {
        let error = decode::<u32>(&[9, 1]).expect_err("format 9 is unknown");
        assert!(
            matches!(error, DecodeError::Format { found: 9, .. }),
            "{error}"
        );
        assert!(matches!(decode::<u32>(&[]), Err(DecodeError::Empty { .. })));
        assert!(matches!(
            decode::<u8>(&[ONE, 1, 2]),
            Err(DecodeError::Trailing { extra: 1, .. })
        ));
    }

    #[test]
    fn the_decoder_refuses_an_oversized_length_prefix_before_allocating_memory() {
        // A string of 2^60 bytes: format, varint marker for u64, length.
        let mut bytes = vec![ONE, 253];
        bytes.extend((1u64 << 60).to_le_bytes());
        assert!(matches!(
            decode::<String>(&bytes),
            Err(DecodeError::Value { .. })
        ));
    }

    proptest! {
        #[test]
        fn the_message_decoder_does_not_panic_on_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            for format in [FIVE, SIX] {
                let framed = [&[format], &bytes[..]].concat();
                let _ = decode::<AgentMessage>(&framed);
                let _ = decode::<ManagerMessage>(&framed);
            }
        }
    }
}
