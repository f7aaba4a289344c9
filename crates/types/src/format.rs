//! Versions of the stored and transmitted encoding.
//!
//! bincode writes fields without names, so the [`Format`] of a value determines which fields it has.
//! Values are written in [`Format::NEWEST`]. The earlier formats are read, because stored data of
//! every release must open.
//!
//! Format 6 has [extension fields](crate::extension), which are tagged, so later fields need no
//! further format. They need a [`FeatureLevel`] instead, if every node must act on them.
//!
//! Only `transport::codec` selects a format. Every other serializer sees all fields.

mod legacy;

use std::{cell::Cell, time::Duration};

use derive_more::Display;
use serde::{Deserialize, Deserializer, Serialize};

/// The layout of encoded fields. Each format has all fields of the earlier ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Format {
    /// Format 1 before `Cluster::heartbeat_period` was added to it.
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
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    Display,
)]
pub struct FeatureLevel(pub u16);

impl FeatureLevel {
    /// The level of [the oldest supported release](crate::release::FLOOR). A node below it can
    /// neither join nor connect, so no other code asks about a lower level.
    pub const FLOOR: Self = Self(12);
    /// An agent accepts [changes of its peers](crate::wire::PeerChanges) instead of their whole list.
    pub const PEER_CHANGES: Self = Self(13);
    /// The highest level that this build supports.
    pub const CURRENT: Self = Self::PEER_CHANGES;
}

thread_local! {
    /// The format of the value that this thread is encoding or decoding.
    static CURRENT: Cell<Format> = const { Cell::new(Format::NEWEST) };
    /// The highest level that the fields encoded so far need.
    static REQUIRED: Cell<FeatureLevel> = const { Cell::new(FeatureLevel(0)) };
}

/// Runs `work`, which encodes or decodes one value in `format`, and returns the feature level that
/// the encoded fields need. Calls may be nested.
pub fn scoped<T>(format: Format, work: impl FnOnce() -> T) -> (T, FeatureLevel) {
    struct Restore(Format, FeatureLevel);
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

/// Records that the value being encoded may be stored only in a cluster whose nodes all support `level`.
pub(crate) fn require_level(level: FeatureLevel) {
    REQUIRED.set(REQUIRED.get().max(level));
}

macro_rules! since {
    ($($name:ident => $format:ident),+ $(,)?) => {$(
        /// For `#[serde(deserialize_with)]` on a field that this format added. In older formats the
        /// field takes no bytes and has its default value.
        pub(crate) fn $name<'de, T, D>(deserializer: D) -> Result<T, D::Error>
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
    Duration::deserialize(deserializer)
}
