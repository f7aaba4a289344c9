//! The table of the node's containers, indexed by ID and by name.

use std::collections::{BTreeMap, BTreeSet};

use shoal_types::ContainerId;

/// A way in which a reference can identify a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Key {
    Id,
    /// The name, with or without a leading slash.
    Name,
    /// The name without its last component, such as `web.1` for `web.1.x7k2`.
    Stem,
    IdPrefix,
}

impl Key {
    /// All keys, in the order in which Docker tries them.
    pub(crate) const ALL: [Self; 4] = [Self::Id, Self::Name, Self::Stem, Self::IdPrefix];
}

/// Rows by container ID. A lookup visits only the rows that match.
pub(crate) struct Table<T> {
    /// The key is the ID as a string, because `ContainerId` does not sort lexicographically and prefixes need that order.
    rows: BTreeMap<String, (ContainerId, String, T)>,
    /// Names are not unique: a standalone container may have the name of a managed one.
    names: BTreeSet<(String, ContainerId)>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self {
            rows: BTreeMap::new(),
            names: BTreeSet::new(),
        }
    }
}

impl<T> Table<T> {
    pub(crate) fn insert(&mut self, id: ContainerId, name: String, row: T) {
        self.remove(&id);
        self.names.insert((name.clone(), id));
        self.rows.insert(id.to_string(), (id, name, row));
    }

    pub(crate) fn remove(&mut self, id: &ContainerId) -> Option<T> {
        let (_, name, row) = self.rows.remove(id.as_str())?;
        self.names.remove(&(name, *id));
        Some(row)
    }

    pub(crate) fn rename(&mut self, id: ContainerId, name: &str) {
        let current = self.rows.get(id.as_str());
        if current.is_some_and(|(_, old, _)| old != name)
            && let Some(row) = self.remove(&id)
        {
            self.insert(id, name.to_owned(), row);
        }
    }

    pub(crate) fn row(&self, id: &ContainerId) -> Option<&T> {
        self.rows.get(id.as_str()).map(|(.., row)| row)
    }

    /// Returns all rows, ordered by ID.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (ContainerId, &T)> {
        self.rows.values().map(|(id, _, row)| (*id, row))
    }

    /// Returns the rows that `reference` identifies by `key`.
    pub(crate) fn matching(&self, reference: &str, key: Key) -> Vec<(ContainerId, &T)> {
        let name = reference.strip_prefix('/').unwrap_or(reference);
        let ids: Vec<ContainerId> = match key {
            Key::Id => reference.parse().into_iter().collect(),
            Key::Name => {
                let found = self.names_from(name).take_while(|(other, _)| other == name);
                found.map(|(_, id)| *id).collect()
            }
            Key::Stem => {
                let stem = format!("{name}.");
                let found = self.names_from(&stem);
                let found = found.map_while(|(name, id)| Some((name.strip_prefix(&stem)?, *id)));
                let found = found.filter(|(last, _)| !last.contains('.'));
                found.map(|(_, id)| id).collect()
            }
            Key::IdPrefix if reference.is_empty() => Vec::new(),
            Key::IdPrefix => {
                let found = self.rows.range(reference.to_owned()..);
                let found = found.take_while(|(id, _)| id.starts_with(reference));
                found.map(|(_, (id, ..))| *id).collect()
            }
        };
        let with_row = |id| Some((id, self.row(&id)?));
        ids.into_iter().filter_map(with_row).collect()
    }

    fn names_from(
        &self,
        name: &str,
    ) -> std::collections::btree_set::Range<'_, (String, ContainerId)> {
        let lowest = ContainerId::from_random([0; 32]);
        self.names.range((name.to_owned(), lowest)..)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// IDs that share prefixes of up to two digits.
    fn id() -> impl Strategy<Value = ContainerId> {
        let first = prop::sample::select(vec![0x00, 0x0a, 0xa0, 0xaa]);
        (first, 0..2u8).prop_map(|(first, rest)| {
            let mut bytes = [rest; 32];
            bytes[0] = first;
            ContainerId::from_random(bytes)
        })
    }

    fn matches(id: ContainerId, name: &str, reference: &str, key: Key) -> bool {
        let bare = reference.strip_prefix('/').unwrap_or(reference);
        match key {
            Key::Id => id.as_str() == reference,
            Key::Name => name == bare,
            Key::Stem => name.rsplit_once('.').is_some_and(|(stem, _)| stem == bare),
            Key::IdPrefix => !reference.is_empty() && id.as_str().starts_with(reference),
        }
    }

    proptest! {
        #[test]
        fn lookups_agree_with_a_scan_after_any_changes(
            changes in prop::collection::vec((0..4u8, id(), "[a0.-]{1,4}"), 0..30),
            reference in prop_oneof!["/?[a0.]{0,3}", id().prop_map(|id| id.to_string())],
        ) {
            let (mut table, mut model) = (Table::default(), BTreeMap::new());
            for (change, id, name) in changes {
                match change {
                    0 => prop_assert_eq!(table.remove(&id).is_some(), model.remove(&id).is_some()),
                    1 => {
                        table.rename(id, &name);
                        model.entry(id).and_modify(|old| *old = name);
                    }
                    _ => {
                        table.insert(id, name.clone(), ());
                        model.insert(id, name);
                    }
                }
            }
            prop_assert_eq!(table.names.len(), model.len());
            for key in Key::ALL {
                let found = table.matching(&reference, key).into_iter().map(|(id, ())| id);
                let scanned = model.iter().filter(|(id, name)| matches(**id, name, &reference, key));
                let scanned: BTreeSet<_> = scanned.map(|(id, _)| *id).collect();
                prop_assert_eq!(found.collect::<BTreeSet<_>>(), scanned, "{:?}", key);
            }
        }
    }
}
