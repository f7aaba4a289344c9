//! The resources that a project has used in some period.

use serde::{Deserialize, Serialize};

use crate::shelf::{Retention, Sum};

/// Hours are kept for two months, so that the last calendar month is exact in any time zone.
pub const RETENTION: Retention = Retention {
    fine: 3600,
    fine_age: 63 * 86_400,
    coarse: 86_400,
    age: 400 * 86_400,
    max_bytes: 64 << 20,
};

/// Further gaps of a project extend its last one.
const MAX_GAPS: usize = 100;

/// The names in the files are short, because a year has hundreds of thousands of rows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Usage {
    /// The times of the first and the last measurement. They are 0 if there is none.
    #[serde(rename = "f")]
    pub first: u64,
    #[serde(rename = "l")]
    pub last: u64,
    #[serde(rename = "c")]
    pub cpu_micros: u64,
    /// The working set of the containers, integrated over time.
    #[serde(rename = "m")]
    pub memory_kib_seconds: u64,
    /// The size of the volumes, integrated over time.
    #[serde(rename = "d")]
    pub disk_kib_seconds: u64,
    /// The size of the files in each volume's newest backup, integrated over time.
    #[serde(rename = "b")]
    pub backup_kib_seconds: u64,
    #[serde(rename = "r")]
    pub received_bytes: u64,
    #[serde(rename = "s")]
    pub sent_bytes: u64,
    #[serde(rename = "q")]
    pub requests: u64,
    #[serde(rename = "g", skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
}

/// A time in which a node has not measured the project.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Gap {
    pub from: u64,
    pub to: u64,
    /// The node's host name.
    pub node: String,
}

impl Sum for Usage {
    fn absorb(&mut self, other: Self) {
        if self.first == 0 || (1..self.first).contains(&other.first) {
            self.first = other.first;
        }
        self.last = self.last.max(other.last);
        for (own, other) in [
            (&mut self.cpu_micros, other.cpu_micros),
            (&mut self.memory_kib_seconds, other.memory_kib_seconds),
            (&mut self.disk_kib_seconds, other.disk_kib_seconds),
            (&mut self.backup_kib_seconds, other.backup_kib_seconds),
            (&mut self.received_bytes, other.received_bytes),
            (&mut self.sent_bytes, other.sent_bytes),
            (&mut self.requests, other.requests),
        ] {
            *own = own.saturating_add(other);
        }

        for gap in other.gaps {
            let is_full = self.gaps.len() >= MAX_GAPS;
            let mut earlier = self.gaps.iter_mut().rev();
            match earlier.find(|own| is_full && own.node == gap.node) {
                Some(own) => (own.from, own.to) = (own.from.min(gap.from), own.to.max(gap.to)),
                None => self.gaps.push(gap),
            }
        }
    }
}
