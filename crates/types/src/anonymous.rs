//! The names of the volumes that keep a Compose service's anonymous volumes between its tasks.
//!
//! All anonymous volumes of one slot are directories in a single volume, which is named
//! `SERVICE.anonymous-ID.SLOT.GENERATION`. A task that inherits none starts a new generation, so
//! data that was left behind is never overwritten or used again.

use std::collections::BTreeMap;

pub use crate::labels::INHERITED_LABEL;
use crate::{
    ServiceId, Timestamp,
    object::{Service, Task, TaskSlot},
};

const MARK: &str = ".anonymous-";
/// The length of the end of a service's ID that the names contain.
pub(crate) const ID_DIGITS: usize = 6;

/// Returns the start of the names of a service's volumes. As in Compose, a service that is removed
/// and created again gets new ones.
pub fn service_prefix(name: &str, id: ServiceId) -> String {
    let id = id.as_str();
    format!("{name}{MARK}{}.", &id[id.len() - ID_DIGITS..])
}

/// Returns the [`service_prefix`] that `name` starts with.
pub fn prefix_in(name: &str) -> Option<&str> {
    let prefix = name.get(..name.find(MARK)? + MARK.len() + ID_DIGITS + 1)?;
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (prefix.ends_with('.') && prefix.chars().all(is_valid)).then_some(prefix)
}

/// Returns the prefix that a service with these labels uses instead of its own.
pub fn inherited_prefix(labels: &BTreeMap<String, String>) -> Option<String> {
    prefix_in(labels.get(INHERITED_LABEL)?).map(str::to_owned)
}

/// Returns the directory of a slot's volume for the anonymous volume at `target`. `digest` is the
/// SHA-256 of `target` in hexadecimal. Stored data depends on this name.
pub fn part(target: &str, digest: &str) -> String {
    let words = target.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    format!("{:.100}-{digest:.12}", words.trim_matches('-'))
}

/// Returns whether the [`part`] with this name is mounted where programs keep what they can rebuild.
pub fn is_cache(part: &str) -> bool {
    let target = part
        .rsplit_once('-')
        .map_or(part, |(target, _digest)| target);
    matches!(target, "run" | "var-run")
        || target.starts_with("var-cache-")
        || target.ends_with("node-modules")
        || matches!(target.rsplit('-').next(), Some("cache" | "tmp"))
}

/// Returns the creation time of the volume `name`, if it has the anonymous volumes of a slot.
pub fn generation(name: &str) -> Option<Timestamp> {
    let (prefix, digits) = name.rsplit_once('.')?;
    let time = i64::from_str_radix(digits, 16).ok()?;
    prefix.contains(MARK).then_some(Timestamp(time))
}

impl Service {
    /// Returns the start of the names of the volumes of all slots.
    pub fn anonymous_prefix(&self) -> String {
        inherited_prefix(&self.spec.labels)
            .unwrap_or_else(|| service_prefix(&self.spec.name, self.id))
    }
}

impl Task {
    /// Returns the start of the names of all generations of the task's slot.
    pub fn anonymous_prefix(&self) -> String {
        let service = inherited_prefix(&self.service_labels)
            .unwrap_or_else(|| service_prefix(&self.service_name, self.service));
        match self.slot {
            TaskSlot::Slot(slot) => format!("{service}{}.", slot.0),
            TaskSlot::Node(node) => format!("{service}{node}."),
        }
    }

    /// Returns the name of the volume for the anonymous volumes of an assigned task, if they outlive
    /// the task. The volume exists only if the task has any.
    pub fn anonymous_volume(&self) -> Option<String> {
        if !self.extensions.keeps_anonymous || self.node.is_none() {
            return None;
        }

        let prefix = self.anonymous_prefix();
        let generation = self.extensions.anonymous_generation;
        let mut claims = self.extensions.volumes.iter();
        Some(
            match (
                claims.find(|claim| claim.name.starts_with(&prefix)),
                &self.slot,
            ) {
                (Some(claim), _) => claim.name.clone(),
                (None, TaskSlot::Slot(_)) => format!(
                    "{prefix}{:016x}",
                    generation.unwrap_or(self.meta.created_at).0
                ),
                // A global task never changes its node.
                (None, TaskSlot::Node(_)) => format!("{prefix}0"),
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_usual_paths_of_caches_count_as_such() {
        for (target, expected) in [
            ("/var/cache/nginx", true),
            ("/app/node_modules", true),
            ("/run", true),
            ("/app/.cache", true),
            ("/srv/tmp-uploads", false),
            ("/var/www/html", false),
            ("/var/lib/kafka/logs", false),
            ("/var/lib/memcached", false),
        ] {
            assert_eq!(
                is_cache(&part(target, "0123456789abcdef")),
                expected,
                "{target}"
            );
        }
    }
}
