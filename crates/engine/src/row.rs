//! The rows of the container table, and queries for standalone and managed containers.

use std::sync::Arc;

use shoal_types::ContainerId;

use crate::{
    owner::Owner,
    standalone::entry::Entry,
    table::{Key, Table},
};

#[derive(Clone)]
pub(crate) enum Row {
    /// A container with a record on this node.
    Standalone(Arc<Entry>),
    Managed(Arc<dyn Owner>),
}

impl Row {
    fn entry(&self) -> Option<&Arc<Entry>> {
        match self {
            Self::Standalone(entry) => Some(entry),
            Self::Managed(_) => None,
        }
    }
}

impl Table<Row> {
    /// Copies all rows, so that their owners can be called while the table is unlocked.
    pub(crate) fn all(&self) -> Vec<(ContainerId, Row)> {
        self.rows().map(|(id, row)| (id, row.clone())).collect()
    }

    /// Copies the rows that match `reference`. Only managed containers can match by stem (the name without its last component).
    pub(crate) fn candidates(&self, reference: &str, key: Key) -> Vec<(ContainerId, Row)> {
        let rows = self.matching(reference, key).into_iter();
        let rows = rows.filter(|(_, row)| key != Key::Stem || row.entry().is_none());
        rows.map(|(id, row)| (id, row.clone())).collect()
    }

    /// Returns the standalone containers that match.
    pub(crate) fn standalone(&self, reference: &str, key: Key) -> std::vec::IntoIter<&Arc<Entry>> {
        let rows = self.matching(reference, key).into_iter();
        let entries: Vec<_> = rows.filter_map(|(_, row)| row.entry()).collect();
        entries.into_iter()
    }

    /// Returns a standalone container.
    pub(crate) fn get(&self, id: &ContainerId) -> Option<&Arc<Entry>> {
        self.row(id)?.entry()
    }

    /// Returns all standalone containers.
    pub(crate) fn values(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.rows().filter_map(|(_, row)| row.entry())
    }
}
