//! Values that replace inherited ones instead of being merged with them, across files and through `extends`.

use super::{
    field::Field,
    node::{Data, Entry, Node},
};

/// The service keys whose single value is added to the inherited ones, or is required.
const NOT_RESET_IF_EMPTY: [&str; 5] = ["build", "dns", "dns_search", "image", "tmpfs"];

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

    /// Adds the values of services that are an empty string or zero, such as `0s`. They equal their
    /// field's default, but replace an inherited value in Compose, unlike in `docker stack`.
    pub(super) fn add_empty_values(&mut self, root: &Node) {
        if let Some(services) = root.get("services") {
            self.find_empty(services, &mut vec!["services".to_owned()]);
        }
    }

    fn find_empty(&mut self, node: &Node, path: &mut Vec<String>) {
        for entry in node.entries() {
            path.push(entry.key.clone());
            let text = entry
                .value
                .printed()
                .filter(|_| entry.value.data != Data::Null);
            let is_empty = text.is_some_and(|text| {
                let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
                text.is_empty() || number.parse() == Ok(0.0)
            });
            if is_empty && !(path.len() == 3 && NOT_RESET_IF_EMPTY.contains(&entry.key.as_str())) {
                self.0.push(path.clone());
            }
            self.find_empty(&entry.value, path);
            path.pop();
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
