//! Deletes the replicas of a removed stack, with all their snapshots.

use std::{collections::BTreeMap, fs};

use shoal_types::{
    object::{PurgeReport, PurgeRequest, PurgeVerdict},
    text::error_chain,
};
use tokio_util::sync::CancellationToken;

use super::replica::LABELS;
use crate::volumes::{VolumeError, Volumes, protected::entries};

impl Volumes {
    pub(crate) fn purge_replicas(&self, request: &PurgeRequest, report: &mut PurgeReport) {
        for name in self.replica_names() {
            match request.judge(&name, &self.replica_labels(&name)) {
                PurgeVerdict::Unrelated => {}
                PurgeVerdict::Keep(cause) => {
                    drop(report.kept.insert(name, cause.message().to_owned()));
                }
                PurgeVerdict::Delete if report.kept.contains_key(&name) => {}
                PurgeVerdict::Delete => match self.purge_replica(&name) {
                    Ok(()) => report.removed.extend([name]),
                    Err(error) => report.error = Some(error_chain(&error)),
                },
            }
        }
    }

    /// Returns no labels if the image is unreadable.
    fn replica_labels(&self, name: &str) -> BTreeMap<String, String> {
        let _changing = self.changing.lock();
        let replica = self.replica_at(name);
        let read = self
            .mount_top(&replica)
            .and_then(|()| fs::read(replica.top().join(LABELS)));
        serde_json::from_slice(&read.unwrap_or_default()).unwrap_or_default()
    }

    fn purge_replica(&self, name: &str) -> Result<(), VolumeError> {
        let ended = CancellationToken::new();
        let _job = self.replica_jobs.take_over(name, &ended);
        ended.cancel();

        let _changing = self.changing.lock();
        if !self.dir.join(name).exists() {
            for (_, path) in entries(&self.restores_of(name)).unwrap_or_default() {
                self.discard(&self.move_to_trash(&path)?);
            }
        }
        let replica = self.replica_at(name);
        if replica.directory().exists() {
            self.discard(&self.move_to_trash(replica.directory())?);
        }
        self.notify(name);
        Ok(())
    }
}
