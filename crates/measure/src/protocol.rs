//! The leader's questions to a node, and their answers. Both travel as JSON.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use serde::{Deserialize, Serialize};

use crate::{
    requests::{Counts, Services},
    shelf::{Name, Sum, Text},
    usage::Usage,
};

/// The newest revision that a ledger has of each node's usage, by the node's ID.
pub type Marks = BTreeMap<String, u64>;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Question {
    /// Returns a [`Batch`] with the usage that follows `marks`. `node` is the ID of the asked node.
    Pull {
        node: String,
        marks: Marks,
        /// Also returns the node's copies of other nodes' usage.
        with_copies: bool,
        /// The node first reads its containers' counters, instead of using the last sample.
        is_fresh: bool,
    },
    /// Stores copies of other nodes' usage, and returns their [`Marks`].
    Push(Vec<Block>),
    /// Returns the [`Totals`] of the node's own usage and of its copies.
    Usage {
        period: Range<u64>,
        project: Option<String>,
    },
    /// Returns the [`Traffic`] that the node's router has served.
    Requests {
        period: Range<u64>,
        project: String,
        /// Empty for all services.
        services: Vec<String>,
        /// The length of each of [`Traffic::points`].
        step: u64,
    },
}

/// One file of a node's usage.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Block {
    /// The ID of the node that has measured it.
    pub node: String,
    pub(crate) name: Name,
    pub(crate) text: Text,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Batch {
    pub blocks: Vec<Block>,
    /// Further blocks did not fit.
    pub has_more: bool,
    /// The marks of the asked node.
    pub marks: Marks,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    pub projects: BTreeMap<String, Usage>,
    /// The end of each copy, by the ID of its node.
    pub ends: BTreeMap<String, End>,
    /// The blocks before this time may have been deleted for their size.
    pub cut_at: Option<u64>,
}

/// The last round that a node is known to have measured.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct End {
    /// The node's host name.
    pub node: String,
    pub at: u64,
    /// The projects that had containers there.
    pub running: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub services: Services,
    /// The sum over all paths, by the start of the step.
    pub points: BTreeMap<u64, Counts>,
    /// The blocks before this time may have been deleted for their size.
    pub cut_at: Option<u64>,
}

impl Sum for Traffic {
    fn absorb(&mut self, other: Self) {
        self.services.absorb(other.services);
        for (time, counts) in other.points {
            self.points.entry(time).or_default().add(&counts);
        }
        self.cut_at = self.cut_at.max(other.cut_at);
    }
}
