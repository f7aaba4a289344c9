//! Protects the images in the node's assignments from pruning, and reports the node's copies of cluster images.

use std::{collections::BTreeMap, sync::Arc};

use shoal_types::{
    Generation,
    image::{CopyStatus, ImageRole, digest_of},
    wire::Assignments,
};

use super::Inner;

impl Inner {
    /// Calls [`Self::report_images`] whenever its result may have changed.
    pub(super) async fn track_images(self: Arc<Self>) {
        let mut assignments = self.assignments.subscribe();
        let mut stored = self.engine.images().watch();
        let mut failed = self.failed_copies.subscribe();
        loop {
            let (reported, was_from_manager) = self.context.newest();
            self.report_images();
            loop {
                // Cancel-safe. The senders live as long as `self`.
                tokio::select! {
                    _ = assignments.changed() => {}
                    _ = stored.changed() => break,
                    _ = failed.changed() => break,
                }
                // Each image costs a lookup, and most sets change none of them.
                let (set, _) = self.context.newest();
                let was_provisional = !was_from_manager || reported.generation == Generation(0);
                if was_provisional || set.extensions.images != reported.extensions.images {
                    break;
                }
                self.report_task_volumes(&set);
            }
        }
    }

    /// Tells the engine which images to keep, and the managers which cluster images this node has.
    pub(super) fn report_images(&self) {
        let has_set = self.assignments.borrow().is_some();
        let (set, from_manager) = self.context.newest();
        let roles = &set.extensions.images;
        let references = roles.keys().cloned().collect();
        self.engine.keep_images(references, has_set && from_manager);
        let copies = roles.iter().filter_map(|(reference, role)| {
            let id = digest_of(reference).filter(|_| *role >= ImageRole::Report)?;
            let store = self.engine.images();
            let has_failed = self.failed_copies.borrow().contains(reference);
            let status = match store.is_intact(id) {
                Some(false) => CopyStatus::Damaged,
                Some(true) => CopyStatus::Present,
                None if *role == ImageRole::Copy && has_failed => CopyStatus::Failed,
                None => return None,
            };
            Some((id.to_owned(), status))
        });
        let copies: BTreeMap<String, CopyStatus> = copies.collect();
        self.describe(|node| &mut node.extensions.images, copies);
        self.report_task_volumes(&set);
    }

    /// Images declare volumes, so this also changes when an image arrives.
    fn report_task_volumes(&self, set: &Assignments) {
        let services = crate::task::mounts::services_with_task_volumes(&self.engine, &set.tasks);
        self.describe(|node| &mut node.extensions.task_volumes, services);
    }
}
