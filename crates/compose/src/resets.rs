//! Values that replace inherited ones instead of being merged with them, across files and through `extends`.

use super::{
    field::Field,
    node::{Data, Entry, Node},
};

/// The service keys that an empty string or zero resets in Compose, but not in `docker stack`.
const RESET_IF_EMPTY: [&str; 14] = [
    "cpuset",
    "domainname",
    "hostname",
    "ipc",
    "mem_limit",
    "mem_reservation",
    "memswap_limit",
    "network_mode",
    "oom_score_adj",
    "pid",
    "pids_limit",
    "stop_signal",
    "user",
    "working_dir",
];

/// The paths of the values that are not merged.
#[derive(Debug, Default)]
pub(super) struct Resets(Vec<Vec<String>>);

impl Resets {
    /// Collects the paths from a file, and removes the values that only reset.
    pub(super) fn take(root: &mut Node) -> Self {
        let mut resets = Self::default();
        resets.find(root, &mut Vec::new());
        resets
    }

    /// Adds the keys in [`RESET_IF_EMPTY`] that a file sets to an empty string or zero.
    pub(super) fn add_empty_values(&mut self, root: &Node) {
        for service in root.get("services").map_or(&[][..], Node::entries) {
            for entry in service.value.entries() {
                let is_empty = entry.value.data == Data::Int(0)
                    || matches!(entry.value.as_text(), Some("" | "0"));
                if is_empty && RESET_IF_EMPTY.contains(&entry.key.as_str()) {
                    self.0.push(vec![
                        "services".to_owned(),
                        service.key.clone(),
                        entry.key.clone(),
                    ]);
                }
            }
        }
    }

    fn find(&mut self, node: &mut Node, path: &mut Vec<String>) {
        let is_reset = |node: &Node| node.tag.as_deref() == Some("!reset");
        match &mut node.data {
            Data::List(items) => items.retain(|item| !is_reset(item)),
            Data::Map(entries) => entries.retain_mut(|entry| {
                path.push(entry.key.clone());
                if is_reset(&entry.value) || replaces(entry, path) {
                    self.0.push(path.clone());
                }
                self.find(&mut entry.value, path);
                path.pop();
                !is_reset(&entry.value)
            }),
            _ => {}
        }
    }

    /// Clears these paths in `base`, before the value at `place` is merged into it.
    pub(super) fn clear(&self, location: &[&str], base: &mut impl Field) {
        for path in &self.0 {
            if path.len() > location.len() && path[..location.len()] == *location {
                base.clear(&path[location.len()..]);
            }
        }
    }
}

/// `false` and an empty command must override, although they equal the field's default.
fn replaces(entry: &Entry, path: &[String]) -> bool {
    let is_command = matches!(entry.key.as_str(), "command" | "entrypoint") && path.len() == 3;
    is_command
        || entry.value.tag.as_deref() == Some("!override")
        || matches!(bool::read(&entry.value), Ok(false))
}
