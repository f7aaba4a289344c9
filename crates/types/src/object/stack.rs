//! The expiry of a stack, and its removal with its volumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{KeptCause, NodeId, Timestamp, spec::stack_of};

/// A countdown, which leaders advance by their monotonic clocks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Expiry {
    pub lifetime: Duration,
    pub remaining: Duration,
    /// When `remaining` was stored. It is only displayed.
    pub counted_at: Timestamp,
    /// The volumes that a stack of this name used before it had an expiry.
    pub earlier_volumes: BTreeSet<String>,
    /// Backups omit the stack unless a user includes it. Previews of release 0.4.0 lack this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_backups: bool,
}

impl Expiry {
    pub const MIN: Duration = Duration::from_secs(1);
    pub const MAX: Duration = Duration::from_hours(365 * 24);
}

/// The progress of a removal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackRemoval {
    /// Identifies the removal. Logs from before this time belong to the removed stack.
    pub started_at: Timestamp,
    pub data: StackData,
    /// Some services are still kept for the running tasks that depend on them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_services: bool,
    /// 0 while the tasks stop. It rises whenever all nodes must be asked again.
    pub sweep: u32,
    /// The nodes that have not completed this sweep, each with its last error or an empty string.
    pub pending: BTreeMap<NodeId, String>,
    /// The nodes that are known to have volumes of the stack.
    pub holders: BTreeSet<NodeId>,
    /// The kinds and names of the removed objects, such as `volume shop_data`.
    pub removed: BTreeSet<String>,
    /// The objects that stay, each with the reason.
    pub kept: BTreeMap<String, String>,
    pub is_finished: bool,
    /// Why the leader has removed a fork before its expiry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

/// What the specs of a stack said about its data on the nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StackData {
    /// The volumes that the stack's services declared as their own.
    pub declared: BTreeSet<String>,
    /// Those that belong to the stack even without its label, such as imported ones.
    pub adopted: BTreeSet<String>,
    /// The names or templates of the volumes that it declared as external.
    pub external: BTreeSet<String>,
    /// The IDs of the images that it used. A deploy token can name any ID.
    pub images: BTreeSet<String>,
    /// The stack is a fork, so all of its named volumes have its prefix.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_fork: bool,
    /// The stack is a fork from before a restore of the managers. A later stack may have its name,
    /// so only copied volumes are deleted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restored_fork: bool,
}

/// Asks a node to delete the volumes, logs and images of a stack.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRequest {
    pub stack: String,
    /// Identifies one sweep of one removal. A node completes it only once.
    pub key: u64,
    #[serde(with = "super::deployment::as_json")]
    pub data: StackData,
    /// The names or templates of the volumes that other services mount.
    pub shared: BTreeSet<String>,
}

/// A node's answer to a [`PurgeRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeReport {
    pub removed: BTreeSet<String>,
    /// The volumes that stay, each with the reason.
    pub kept: BTreeMap<String, String>,
    /// Set if the request must be repeated.
    pub error: Option<String>,
}

/// The decision about one copy of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeVerdict {
    Unrelated,
    Keep(KeptCause),
    Delete,
}

impl PurgeRequest {
    /// Decides about the copy of the volume `name` that has these labels.
    pub fn judge(&self, name: &str, labels: &BTreeMap<String, String>) -> PurgeVerdict {
        // An earlier stack with the fork's name may have left the label.
        let has_prefix = name.starts_with(&format!("{}_", self.stack));
        if self.data.is_fork && !has_prefix && !labels.contains_key("com.docker.volume.anonymous") {
            return PurgeVerdict::Unrelated;
        }

        let is_own = match stack_of(labels) {
            Some(stack) => stack == self.stack,
            None => self.data.adopted.contains(name),
        };

        // The plan cannot see labels, so it has listed such a volume for deletion.
        let only_has_prefix = stack_of(labels).is_none() && has_prefix;

        let is_copy = labels.contains_key(super::Fork::COPY_LABEL);
        if is_own && self.data.is_restored_fork && !is_copy {
            PurgeVerdict::Keep(KeptCause::Successor)
        } else if is_own {
            self.obstacle(name)
                .map_or(PurgeVerdict::Delete, PurgeVerdict::Keep)
        } else if self.data.declared.contains(name) || only_has_prefix {
            PurgeVerdict::Keep(KeptCause::Foreign)
        } else {
            PurgeVerdict::Unrelated
        }
    }

    /// Returns why the volume stays even if the stack created it.
    pub fn obstacle(&self, name: &str) -> Option<KeptCause> {
        let selects = |entry: &String| match entry.split_once("{{") {
            Some((prefix, _)) => !prefix.is_empty() && name.starts_with(prefix),
            None => entry == name,
        };

        if self.data.external.iter().any(selects) {
            return Some(KeptCause::External);
        }
        self.shared.iter().any(selects).then_some(KeptCause::Shared)
    }
}

/// The ports on which a manager accepts access tokens.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApiListeners {
    /// The port of `--api-addr`, or 0.
    pub configured: u16,
    /// The cluster's setting that the manager has acted on, or 0.
    pub port: u16,
    /// Why it does not listen on `port`, or empty.
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::STACK_LABEL;

    #[test]
    fn only_unshared_volumes_of_the_stack_are_deleted() {
        let set = |names: &str| names.split(' ').map(str::to_owned).collect();
        let request = PurgeRequest {
            stack: "a".to_owned(),
            key: 0,
            data: StackData {
                declared: set("a_imported a_found"),
                adopted: set("a_imported"),
                external: set("a_external"),
                ..StackData::default()
            },
            shared: set("a_shared a_slot-{{.Task.Slot}} {{.Node.ID}}"),
        };

        let restored = request.judge("a_restored", &BTreeMap::new());
        assert!(matches!(restored, PurgeVerdict::Keep(_)));

        for (name, owner, is_deleted) in [
            ("a_data", Some("a"), true),
            ("named", Some("a"), true),
            ("a_imported", None, true),
            ("a_imported", Some("b"), false),
            ("a_found", None, false),
            ("a_x_data", Some("a_x"), false),
            ("a_external", Some("a"), false),
            ("a_shared", Some("a"), false),
            ("a_slot-7", Some("a"), false),
        ] {
            let label = owner.map(|owner| (STACK_LABEL.to_owned(), owner.to_owned()));
            let verdict = request.judge(name, &label.into_iter().collect());
            assert_eq!(
                verdict == PurgeVerdict::Delete,
                is_deleted,
                "{name} {owner:?}"
            );
        }
    }
}
