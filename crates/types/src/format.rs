//! Versions of the stored and transmitted encoding.
//!
//! bincode writes fields without names, so the [`Format`] of a value determines which fields it has. A value is written
//! in the oldest format that can hold it, so older releases can read it until a newer feature is used.
//!
//! Formats 1 to 5 are released and frozen. Format 6 adds [extension fields](crate::extension), which are tagged, so later
//! fields need no further format. They need a [`FeatureLevel`] instead, if every node must act on them.
//!
//! Only `transport::codec` selects a format. Every other serializer sees all fields.

mod legacy;

use std::{cell::Cell, fmt, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The layout of encoded fields. Each format has all fields of the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Format 1 before `Cluster::heartbeat_period` was added to it. It is read, but never written.
    #[default]
    First = 0,
    One = 1,
    Two = 2,
    Three = 3,
    /// The newest format of release 0.1.0.
    Four = 4,
    /// The newest format of release 0.2.0.
    Five = 5,
    /// Adds extension fields and generic changes of named objects.
    Six = 6,
}

impl Format {
    pub const NEWEST: Self = Self::Six;

    /// Returns the format whose values start with `byte`.
    pub fn from_byte(byte: u8) -> Option<Self> {
        use Format::{Five, Four, One, Six, Three, Two};
        [One, Two, Three, Four, Five, Six]
            .into_iter()
            .find(|format| *format as u8 == byte)
    }
}

/// A set of features that all nodes must support before one of them is used. Each level includes the lower ones.
///
/// Every node reports the level that it supports. The cluster's level rises with the first write that needs a higher
/// one, and never falls. Until then, nodes can be downgraded.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// Releases up to 0.2.0, which report no level.
    pub const BASE: Self = Self(0);
    /// Nodes read [`Format::Six`], and preserve extension fields that they do not know.
    pub const EXTENSIONS: Self = Self(1);
    /// Nodes handle volume claims, cluster images, schedules and replaced configs.
    pub const DATA: Self = Self(2);
    /// Nodes run the router, and handle routes, readiness probes and certificates.
    pub const ROUTES: Self = Self(3);
    /// Nodes handle IPv6 overlays, node-local network drivers, named generic resources and root rotation.
    pub const NETWORKS: Self = Self(4);
    /// Nodes report usage, enforce access tokens, and handle alerts and autoscaling.
    pub const OPERATIONS: Self = Self(5);
    /// Nodes handle services with Compose's behaviour, volume groups and stored deployments.
    pub const PROJECTS: Self = Self(6);
    /// Nodes handle the router's proxy settings, device requests, and an encrypted `ingress` network.
    pub const HOSTING: Self = Self(7);
    /// Nodes handle backups, and the snapshots and replicas of protected volumes.
    pub const STORAGE: Self = Self(8);
    /// Nodes handle one-off tasks, stored variables, previews, maintenance pages and kept logs.
    pub const WORKFLOWS: Self = Self(9);
    /// Nodes pass anonymous volumes to a renamed service, and keep writes to shipped files.
    pub const CHANGES: Self = Self(10);
    /// Nodes send snapshots to each other.
    pub const LIFECYCLE: Self = Self(11);
    /// Nodes enforce the guards that protect data and credentials by default.
    pub const GUARDS: Self = Self(12);
    /// The highest level that this build supports.
    pub const CURRENT: Self = Self::GUARDS;
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The oldest format and the lowest feature level that can represent a value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Requirements {
    pub format: Format,
    pub level: FeatureLevel,
}

thread_local! {
    /// The format of the value that this thread is encoding or decoding.
    static CURRENT: Cell<Format> = const { Cell::new(Format::NEWEST) };
    /// The requirements of the fields visited so far.
    static REQUIRED: Cell<Requirements> = const {
        Cell::new(Requirements { format: Format::First, level: FeatureLevel::BASE })
    };
}

/// Runs `work`, which encodes or decodes one value in `format`, and returns the requirements of the fields it visited.
///
/// If encoding requires a newer format than `format`, the output is incomplete. Calls may be nested.
pub fn scoped<T>(format: Format, work: impl FnOnce() -> T) -> (T, Requirements) {
    struct Restore(Format, Requirements);
    impl Drop for Restore {
        fn drop(&mut self) {
            CURRENT.set(self.0);
            REQUIRED.set(self.1);
        }
    }
    let _restore = Restore(CURRENT.replace(format), REQUIRED.take());
    let result = work();
    (result, REQUIRED.get())
}

fn require_format(format: Format) {
    let mut required = REQUIRED.get();
    required.format = required.format.max(format);
    if format >= Format::Six {
        required.level = required.level.max(FeatureLevel::EXTENSIONS);
    }
    REQUIRED.set(required);
}

/// Records that the value being encoded may be stored only in a cluster whose nodes all support `level`.
pub(crate) fn require_level(level: FeatureLevel) {
    let mut required = REQUIRED.get();
    required.level = required.level.max(level);
    REQUIRED.set(required);
}

/// Serializes a field of an enum variant that formats before [`Format::Six`] do not have.
pub fn variant_since_6<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_format(Format::Six);
    value.serialize(serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::DATA`].
pub fn variant_since_data<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::DATA);
    variant_since_6(value, serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::ROUTES`].
pub fn variant_since_routes<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::ROUTES);
    variant_since_6(value, serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::NETWORKS`].
pub fn variant_since_networks<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::NETWORKS);
    variant_since_6(value, serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::OPERATIONS`].
pub fn variant_since_operations<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::OPERATIONS);
    variant_since_6(value, serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::PROJECTS`].
pub fn variant_since_projects<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::PROJECTS);
    variant_since_6(value, serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::HOSTING`].
pub fn variant_since_hosting<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::HOSTING);
    variant_since_6(value, serializer)
}

/// Like [`variant_since_6`], for a variant that needs [`FeatureLevel::STORAGE`].
pub fn variant_since_storage<T: Serialize, S: Serializer>(
    value: &T,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    require_level(FeatureLevel::STORAGE);
    variant_since_6(value, serializer)
}

macro_rules! since {
    ($($name:ident => $format:ident),+ $(,)?) => {$(
        /// For `#[serde(with)]` on a field that this format added. In older formats the field takes no bytes and has
        /// its default value.
        pub(crate) mod $name {
            use super::{CURRENT, Deserialize, Deserializer, Format, Serialize, Serializer};

            pub(crate) fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
            where
                T: Serialize + Default + PartialEq,
                S: Serializer,
            {
                if *value != T::default() {
                    super::require_format(Format::$format);
                }
                if CURRENT.get() >= Format::$format {
                    value.serialize(serializer)
                } else {
                    serializer.serialize_unit()
                }
            }

            pub(crate) fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
            where
                T: Deserialize<'de> + Default,
                D: Deserializer<'de>,
            {
                if CURRENT.get() >= Format::$format {
                    T::deserialize(deserializer)
                } else {
                    Ok(T::default())
                }
            }
        }
    )+};
}

since! {
    since_2 => Two,
    since_3 => Three,
    since_4 => Four,
    since_5 => Five,
    since_6 => Six,
}

/// Deserializes `Cluster::heartbeat_period`, which was always five seconds in [`Format::First`].
pub(crate) fn heartbeat_period<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Duration, D::Error> {
    if CURRENT.get() == Format::First {
        return Ok(Duration::from_secs(5));
    }
    require_format(Format::One);
    Duration::deserialize(deserializer)
}
