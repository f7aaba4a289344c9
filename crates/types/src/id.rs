//! Identifiers and counters, one type per kind.

use std::{cmp::Ordering, fmt, marker::PhantomData, str::FromStr};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use sha2::{Digest, Sha256};

/// Length of an object id: 17 random bytes in base 36, as SwarmKit writes them.
const OBJECT_ID_LEN: usize = 25;

/// The text is not a valid id of the expected kind.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a {kind}: expected {expected}")]
pub struct ParseIdError {
    kind: &'static str,
    expected: &'static str,
    text: String,
}

macro_rules! text_impls {
    ($name:ident) => {
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                struct FromText;
                impl de::Visitor<'_> for FromText {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str("an id")
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        text.parse().map_err(E::custom)
                    }
                }
                deserializer.deserialize_str(FromText)
            }
        }
    };
}

macro_rules! object_id {
    ($($(#[$doc:meta])* $name:ident => $kind:literal),+ $(,)?) => {$(
        $(#[$doc])*
        ///
        /// 25 characters of lowercase base 36, unique for the life of the cluster.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Text<OBJECT_ID_LEN>);

        impl $name {
            /// Encodes 17 random bytes in Docker's id format. The caller supplies them, so that every manager that
            /// applies a command sees the same id.
            pub fn from_random(bytes: [u8; 17]) -> Self {
                Self(Text(base36(bytes)))
            }

            pub fn as_str(&self) -> &str {
                self.0.as_str()
            }

            /// The ids that sort before and after every other, for range queries.
            pub const MIN: Self = Self(Text([b'0'; OBJECT_ID_LEN]));
            pub const MAX: Self = Self(Text([b'z'; OBJECT_ID_LEN]));
        }

        impl FromStr for $name {
            type Err = ParseIdError;

            fn from_str(text: &str) -> Result<Self, ParseIdError> {
                let digit = |b: u8| b.is_ascii_digit() || b.is_ascii_lowercase();
                Text::parse(text, digit).map(Self).ok_or_else(|| ParseIdError {
                    kind: $kind,
                    expected: "25 characters of 0-9 and a-z",
                    text: text.to_owned(),
                })
            }
        }

        text_impls!($name);
    )+};
}

/// ASCII text of a fixed length, kept in place so that ids are cheap to copy and compare.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Text<const N: usize>([u8; N]);

impl<const N: usize> Ord for Text<N> {
    /// Compares eight bytes at a time, which is faster than calling `memcmp`. The last chunk comes first, because it
    /// holds the creation version of a task id. Iterator adapters would not be inlined across codegen units.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (ours, our_rest) = self.0.as_chunks();
        let (theirs, their_rest) = other.0.as_chunks();
        for at in (0..ours.len()).rev() {
            if ours[at] != theirs[at] {
                return u64::from_be_bytes(ours[at]).cmp(&u64::from_be_bytes(theirs[at]));
            }
        }
        our_rest.cmp(their_rest)
    }
}

impl<const N: usize> PartialOrd for Text<N> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<const N: usize> Text<N> {
    fn parse(text: &str, allowed: impl Fn(u8) -> bool) -> Option<Self> {
        let bytes: [u8; N] = text.as_bytes().try_into().ok()?;
        bytes
            .iter()
            .all(|&b| b.is_ascii() && allowed(b))
            .then_some(Self(bytes))
    }

    fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("only ASCII is ever put in")
    }
}

object_id! {
    /// A swarm.
    ClusterId => "cluster id",
    /// A machine that joined the swarm.
    NodeId => "node id",
    /// A service.
    ServiceId => "service id",
    /// One attempt to run one replica.
    TaskId => "task id",
    /// A cluster network.
    NetworkId => "network id",
    /// A named object of any kind. [`Id`] is the typed form.
    ObjectId => "valid id",
}

/// The id of a [named object](crate::object::Named) of kind `K`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Id<K>(ObjectId, PhantomData<K>);

impl<K> Id<K> {
    /// See [`ObjectId::from_random`].
    pub fn from_random(bytes: [u8; 17]) -> Self {
        ObjectId::from_random(bytes).into()
    }

    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the id without its kind.
    pub fn erase(self) -> ObjectId {
        self.0
    }
}

impl<K> From<ObjectId> for Id<K> {
    fn from(id: ObjectId) -> Self {
        Self(id, PhantomData)
    }
}

impl<K> FromStr for Id<K> {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        ObjectId::from_str(text).map(Self::from)
    }
}

impl<K> fmt::Display for Id<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl<K> fmt::Debug for Id<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl TaskId {
    /// The digits that hold the version at which the task was created.
    const AGE: std::ops::Range<usize> = 16..24;

    /// Returns the id of a task that is created after the commit `version`.
    ///
    /// Later tasks have greater ids, so changes to recent tasks touch few nodes of a large table. The leading digits,
    /// which users see and type, are random.
    pub fn new(version: Version, bytes: [u8; 17]) -> Self {
        let mut id = Self::from_random(bytes);
        let mut rest = version.0;
        for digit in id.0.0[Self::AGE].iter_mut().rev() {
            *digit = digit_of(rest % 36);
            rest /= 36;
        }
        id
    }

    /// Returns the id of the task's container. It is derived from the task's id, so that an agent without saved state finds
    /// the container again and cannot create a second one. An upgraded agent does the same, so the derivation must not change.
    pub fn container(&self) -> ContainerId {
        let digest = Sha256::new_with_prefix("shoal task ").chain_update(self.as_str());
        ContainerId::from_random(digest.finalize().into())
    }

    /// Calls [`Self::new`] until the task's container has an id that works as a hostname.
    pub fn generate(version: Version, mut random: impl FnMut() -> [u8; 17]) -> Self {
        loop {
            let id = Self::new(version, random());
            if !id.container().is_numeric() {
                return id;
            }
        }
    }
}

impl NetworkId {
    /// The id that requests use for the host network, which is not an object of the cluster.
    pub const HOST: Self = Self(Text(*b"hostnetworkofeverynode000"));
}

/// A container on one node: 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ContainerId(Text<64>);

impl ContainerId {
    /// Returns a task id that represents this standalone container in network endpoints. No task has this id.
    pub fn as_task(&self) -> TaskId {
        let mut bytes = [0; 17];
        bytes.copy_from_slice(&self.as_str().as_bytes()[..17]);
        TaskId::from_random(bytes)
    }

    /// Returns a random id that works as a hostname.
    pub fn generate(mut random: impl FnMut() -> [u8; 32]) -> Self {
        loop {
            let id = Self::from_random(random());
            if !id.is_numeric() {
                return id;
            }
        }
    }

    /// Whether the short id has only decimal digits, as one in 280 does. Resolvers parse such a hostname as an IP address
    /// instead of looking it up.
    fn is_numeric(&self) -> bool {
        self.short().bytes().all(|byte| byte.is_ascii_digit())
    }

    /// Encodes 32 random bytes in Docker's id format.
    pub fn from_random(bytes: [u8; 32]) -> Self {
        let mut text = [0; 64];
        hex::encode_to_slice(bytes, &mut text).expect("32 bytes are 64 digits");
        Self(Text(text))
    }

    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// The first twelve digits, as Docker prints an id and names a host.
    pub fn short(&self) -> &str {
        &self.as_str()[..12]
    }
}

impl FromStr for ContainerId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let digit = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        Text::parse(text, digit)
            .map(Self)
            .ok_or_else(|| ParseIdError {
                kind: "container id",
                expected: "64 hexadecimal digits",
                text: text.to_owned(),
            })
    }
}

text_impls!(ContainerId);

macro_rules! counter {
    ($($(#[$doc:meta])* $name:ident($inner:ty)),+ $(,)?) => {$(
        $(#[$doc])*
        #[derive(
            Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )+};
}

counter! {
    /// A manager's identity in the Raft group. Never used twice, even after the node is removed.
    RaftId(u64),
    /// The Raft index of the commit that last wrote an object. A write that names an older one fails.
    Version(u64),
    /// A replica's position in its service, from 1. It outlives the tasks that fill it.
    Slot(u64),
    /// The sequence number of a node's assignment sets. An agent rejects a set older than its current one.
    Generation(u64),
}

impl Generation {
    /// The number of low bits that hold the state's version. The higher bits hold the epoch.
    const VERSION_BITS: u32 = 48;

    /// The epoch takes precedence, because a recovered cluster may restart from an older version.
    pub fn of(epoch: u16, version: Version) -> Self {
        Self(u64::from(epoch) << Self::VERSION_BITS | version.0)
    }

    /// Returns the cluster's epoch, which `swarm init --force-new-cluster` raises.
    pub fn epoch(self) -> u64 {
        self.0 >> Self::VERSION_BITS
    }
}

fn digit_of(value: u64) -> u8 {
    const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
    DIGITS[usize::try_from(value).expect("a digit is small")]
}

/// The value of `bytes` in base 36, padded with zeros to [`OBJECT_ID_LEN`] digits.
fn base36(bytes: [u8; 17]) -> [u8; OBJECT_ID_LEN] {
    /// The number of digits per division. Dividing once per digit would dominate the cost of creating an id.
    const AT_ONCE: usize = 12;
    const GROUP: u128 = 36u128.pow(12);

    let part = |at: usize| {
        let part = bytes[at..at + 8].try_into().expect("a part has 8 bytes");
        u128::from(u64::from_be_bytes(part))
    };
    // 36^25 is just under 2^130; keeping 129 bits makes every value fit.
    let mut parts = [u128::from(bytes[0] & 1), part(1), part(9)];
    let mut digits = [b'0'; OBJECT_ID_LEN];
    for group in digits.rchunks_mut(AT_ONCE) {
        let mut rest = 0;
        for part in &mut parts {
            let value = (rest << 64) | *part;
            *part = value / GROUP;
            rest = value % GROUP;
        }
        let mut rest = u64::try_from(rest).expect("36^12 is less than 2^64");
        for digit in group.iter_mut().rev() {
            *digit = digit_of(rest % 36);
            rest /= 36;
        }
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn object_ids_have_dockers_shape_and_parse_back() {
        for fill in [0u8, 1, 0x7f, 0xff] {
            let id = TaskId::from_random([fill; 17]);
            assert_eq!(id.as_str().len(), OBJECT_ID_LEN);
            assert_eq!(id.as_str().parse::<TaskId>(), Ok(id));
        }
        assert_eq!(TaskId::from_random([0; 17]).as_str(), "0".repeat(25));
        let mut one = [0; 17];
        one[16] = 35;
        assert_eq!(
            TaskId::from_random(one).as_str(),
            format!("{}z", "0".repeat(24))
        );
    }

    #[test]
    fn the_order_of_ids_is_total_and_later_tasks_come_later() {
        let random = |n: u8| [n.wrapping_mul(89); 17];
        let versions = [0, 1, 35, 36, 1 << 20, 36u64.pow(8) - 1];
        let ids: Vec<TaskId> = versions
            .into_iter()
            .flat_map(|version| (1..4).map(move |n| TaskId::new(Version(version), random(n))))
            .collect();
        for (i, a) in ids.iter().enumerate() {
            assert!(TaskId::MIN < *a && *a < TaskId::MAX);
            for (j, b) in ids.iter().enumerate() {
                assert_eq!(a.cmp(b), b.cmp(a).reverse());
                assert_eq!(a == b, i == j);
                if i / 3 < j / 3 {
                    assert!(a < b, "{a} {b}");
                }
            }
        }
        // Every digit counts.
        for at in 0..OBJECT_ID_LEN {
            let mut other = ids[0];
            other.0.0[at] = b'z';
            assert_ne!(ids[0].cmp(&other), Ordering::Equal, "digit {at}");
        }
        let first_digits = |id: &TaskId| id.as_str()[..TaskId::AGE.start].to_owned();
        assert_eq!(
            first_digits(&ids[0]),
            first_digits(&TaskId::from_random(random(1)))
        );
    }

    #[test]
    fn a_task_has_the_same_container_id_as_in_released_versions() {
        let task: TaskId = "nstuxgdlywhok7j8000000bg4".parse().unwrap();
        assert_eq!(
            task.container().as_str(),
            "781870812376dae73043eabaac15f0a9c7c020e3b9533db0bc930811fa78fc29"
        );
    }

    #[test]
    fn a_generated_id_never_gives_a_container_a_numeric_hostname() {
        let has_letter = |id: ContainerId| id.short().contains(char::is_alphabetic);

        let mut inputs = [[0x12; 32], [0xab; 32]].into_iter();
        assert!(has_letter(ContainerId::generate(|| inputs.next().unwrap())));

        let mut inputs = (0u128..).map(|number| {
            let mut bytes = [0; 17];
            bytes[..16].copy_from_slice(&number.to_be_bytes());
            bytes.rotate_left(8);
            bytes
        });
        let mut unchecked = inputs.clone().take(2000);
        assert!(unchecked.any(|bytes| !has_letter(TaskId::new(Version(7), bytes).container())));
        for _ in 0..2000 {
            let task = TaskId::generate(Version(7), || inputs.next().unwrap());
            assert!(has_letter(task.container()), "{task}");
        }
    }

    #[test]
    fn base36_keeps_every_one_of_the_129_bits() {
        let mut high = [0; 17];
        high[0] = 1;
        let mut all = [0xff; 17];
        all[0] = 1;
        let mixed = std::array::from_fn(|n| u8::try_from(n * 15).expect("at most 240"));
        for bytes in [[0; 17], high, all, mixed] {
            let value = base36(bytes)
                .into_iter()
                .map(|b| {
                    u32::from(if b.is_ascii_digit() {
                        b - b'0'
                    } else {
                        b - b'a' + 10
                    })
                })
                .fold([0u8; 17], |mut acc, digit| {
                    let mut carry = digit;
                    for byte in acc.iter_mut().rev() {
                        let v = u32::from(*byte) * 36 + carry;
                        *byte = (v & 0xff) as u8;
                        carry = v >> 8;
                    }
                    assert_eq!(carry, 0);
                    acc
                });
            assert_eq!(value, bytes);
        }
    }

    #[test]
    fn ids_of_another_shape_are_refused() {
        assert!("".parse::<NodeId>().is_err());
        assert!("A123456789012345678901234".parse::<NodeId>().is_err());
        let error = "web".parse::<ServiceId>().unwrap_err();
        assert_eq!(
            error.to_string(),
            "\"web\" is not a service id: expected 25 characters of 0-9 and a-z"
        );
        assert!("g".repeat(64).parse::<ContainerId>().is_err());
        assert!("0a".repeat(32).parse::<ContainerId>().is_ok());
    }
}
