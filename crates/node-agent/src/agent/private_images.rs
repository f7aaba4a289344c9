//! Reports the private images that this node has for each service, and gets those that it must
//! keep while their credentials are still valid.

use std::{collections::BTreeSet, fs, path::PathBuf, sync::Arc, time::Duration};

use serde_json::json;
use shoal_backoff::Backoff;
use shoal_engine::image::{
    ProgressSink, RegistryAuth,
    peer::{PeerError, is_shareable},
};
use shoal_types::{
    image::{ImageUse, PrivateImage},
    text::error_chain,
};
use tokio::{sync::watch, task::JoinHandle, time::timeout};
use tracing::warn;

use super::{Inner, report_file};

/// The delay after a failed copy doubles from the minimum to the maximum. It is long, because
/// registries lock accounts after many failed logins.
const MIN_RETRY: Duration = Duration::from_secs(10);
const MAX_RETRY: Duration = Duration::from_hours(1);

type Grants = BTreeSet<ImageUse>;

struct Tracker {
    agent: Arc<Inner>,
    /// The grants that the node reports, and those of copies that have just arrived.
    grants: watch::Sender<Grants>,
}

/// Reports the grants in `file` at once, because no other node may know them, and keeps them up to
/// date.
pub(super) fn track(agent: Arc<Inner>, file: PathBuf) -> JoinHandle<()> {
    let stored: Grants =
        serde_json::from_slice(&fs::read(&file).unwrap_or_default()).unwrap_or_default();
    agent.describe(|node| &mut node.extensions.private_images, stored.clone());

    let grants = watch::Sender::new(stored);
    let tracker = Tracker { agent, grants };
    tokio::spawn(async move {
        tokio::join!(tracker.report(file), tracker.copy_missing());
    })
}

impl Tracker {
    async fn report(&self, file: PathBuf) {
        let mut stored = self.grants.borrow().clone();
        loop {
            self.wait_until(|| self.current() != stored).await;
            stored = self.current();
            self.grants.send_replace(stored.clone());
            report_file::store(file.clone(), json!(stored)).await;
            self.agent
                .describe(|node| &mut node.extensions.private_images, stored.clone());
        }
    }

    /// Returns the grants that are still assigned, and whose images the node has.
    fn current(&self) -> Grants {
        let has_set = self.agent.assignments.borrow().is_some();
        let (set, from_manager) = self.agent.context.newest();
        let mut grants = self.grants.borrow().clone();
        if has_set && from_manager {
            let assigned = set.extensions.private_images.iter();
            let granted = assigned.filter(|image| image.is_granted || grants.contains(&image.used));
            grants = granted.map(|image| image.used.clone()).collect();
        }

        grants.retain(|used| self.agent.engine.images().get(&used.image).is_ok());
        grants
    }

    /// Returns the copies that the node must get. An image without a login is public, so nodes can
    /// pull it at any time.
    fn missing(&self) -> Vec<PrivateImage> {
        let (grants, (set, _)) = (self.current(), self.agent.context.newest());
        let has_login = |auth: &str| matches!(RegistryAuth::from_header(auth), Ok(Some(_)));
        let missing = set.extensions.private_images.iter().filter(|image| {
            !grants.contains(&image.used)
                && image.copy_with.as_deref().is_some_and(has_login)
                && is_shareable(&image.used.image)
        });
        missing.cloned().collect()
    }

    /// Gets the missing copies one at a time, which leaves bandwidth for the images of tasks.
    async fn copy_missing(&self) {
        let mut failed = Vec::<PrivateImage>::new();
        let mut backoff = Backoff::new(MIN_RETRY, MAX_RETRY);
        loop {
            let missing = self.missing();
            failed.retain(|image| missing.contains(image));
            if let Some(image) = missing.iter().find(|image| !failed.contains(*image)) {
                self.copy(image).await;
                // After a success, it is no longer missing and leaves the list again.
                failed.push(image.clone());
                continue;
            }

            let changed = self.wait_until(|| self.missing() != missing);
            if failed.is_empty() {
                backoff.reset();
                changed.await;
            } else if timeout(backoff.peek(), changed).await.is_err() {
                backoff.advance();
                failed.clear();
            }
        }
    }

    /// Gets one copy. It is cancelled if the copy is no longer needed.
    async fn copy(&self, image: &PrivateImage) {
        let is_obsolete = || self.missing().iter().all(|other| other.used != image.used);
        let fetched = tokio::select! {
            biased;
            fetched = self.fetch(image) => fetched,
            () = self.wait_until(is_obsolete) => return,
        };

        if let Err(error) = fetched {
            let (image, error) = (image.used.image.as_str(), error_chain(&error));
            warn!(image, error, "failed to copy a private image");
        } else {
            self.grants
                .send_if_modified(|grants| grants.insert(image.used.clone()));
        }
    }

    /// Other nodes are asked only for a granted image. They might serve it because of another
    /// service, which would not prove that this one may use it.
    async fn fetch(&self, image: &PrivateImage) -> Result<(), PeerError> {
        let (name, peers) = (image.used.image.as_str(), &self.agent.context.images);
        if image.is_granted
            && Box::pin(peers.fetch(name, ProgressSink::default()))
                .await
                .is_ok()
        {
            return Ok(());
        }

        let auth = image.copy_with.clone().unwrap_or_default();
        self.agent.image_server.prefetch(name, auth).await
    }

    /// Checks `condition` whenever the assignments, the stored images or the grants change.
    async fn wait_until(&self, condition: impl Fn() -> bool) {
        let mut assignments = self.agent.assignments.subscribe();
        let mut images = self.agent.engine.images().watch();
        let mut grants = self.grants.subscribe();
        while !condition() {
            // Cancel-safe. The senders live as long as `self`.
            tokio::select! {
                _ = assignments.changed() => {}
                _ = images.changed() => {}
                _ = grants.changed() => {}
            }
        }
    }
}
