//! Build contexts that arrive as the body of `POST /build`, possibly in a separate request from the
//! one that starts the build.

use std::{collections::HashMap, sync::Arc, time::Duration};

use shoal_build::BuildError;
use shoal_engine::Tree;
use tokio::{sync::watch, time};

use crate::grpc::Status;

/// The start of a `context` option that refers to an upload.
pub const UPLOAD_PREFIX: &str = "upload-request";
/// How long a build waits for its upload to start, and how long a finished upload is kept for its
/// build.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The uploaded contexts, keyed by build reference. A value is `None` while its upload is in progress.
type Contexts = HashMap<String, Option<Arc<Tree>>>;

#[derive(Clone, Default)]
pub(super) struct Uploads(watch::Sender<Contexts>);

impl Uploads {
    /// Stores the context that `receiving` returns, for [`Uploads::take`].
    pub(super) async fn store(
        &self,
        reference: &str,
        receiving: impl Future<Output = Result<Tree, BuildError>>,
    ) -> Result<(), BuildError> {
        let set = |tree| {
            self.0
                .send_modify(|all| drop(all.insert(reference.to_owned(), tree)));
        };
        set(None);
        let guard = RemoveOnDrop(self.clone(), reference.to_owned());
        set(Some(Arc::new(receiving.await?)));
        tokio::spawn(async move {
            time::sleep(TIMEOUT).await;
            drop(guard);
        });
        Ok(())
    }

    /// Waits for the uploaded context of a build, then removes and returns it.
    pub(super) async fn take(&self, reference: &str) -> Result<Arc<Tree>, Status> {
        let missing = || Status::unknown("the client did not upload a build context");
        let mut all = self.0.subscribe();
        let started = all.wait_for(|all| all.contains_key(reference));
        time::timeout(TIMEOUT, started)
            .await
            .map_err(|_| missing())?
            .map_err(|_| missing())?;
        let is_finished = |all: &Contexts| !matches!(all.get(reference), Some(None));
        all.wait_for(is_finished).await.map_err(|_| missing())?;
        let mut taken = None;
        self.0
            .send_modify(|all| taken = all.remove(reference).flatten());
        taken.ok_or_else(missing)
    }
}

/// Removes an upload that was interrupted, or that no build used.
struct RemoveOnDrop(Uploads, String);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        let Self(uploads, reference) = self;
        uploads.0.send_modify(|all| drop(all.remove(reference)));
    }
}
