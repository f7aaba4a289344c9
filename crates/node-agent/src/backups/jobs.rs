//! Keeps jobs running between two leaders, so that an election does not restart a long upload.

use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use shoal_types::wire::backup::{Action, Failure, Outcome, Progress, Request};
use tokio::{sync::watch, time};
use tracing::Instrument as _;

/// How long a job continues without a stream. Jobs other than backups may have been cancelled.
const BACKUP_GRACE: Duration = Duration::from_mins(5);
/// A new leader captures a project again if it has changed, and that upload waits for this one.
const UPLOAD_GRACE: Duration = Duration::from_mins(1);
const OTHER_GRACE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

type Finished = Result<Outcome, Failure>;

/// The jobs that have a run ID, until their result is reported or they are abandoned.
pub(super) struct Jobs(Mutex<Vec<Entry>>);

/// An entry outlasts its job, so it must not have the request's credentials.
struct Entry {
    /// The SHA-256 of the request.
    digest: [u8; 32],
    /// The volumes of an upload.
    uploaded: Vec<String>,
    is_backup: bool,
    progress: watch::Receiver<Progress>,
    /// Each attached stream has a receiver.
    result: watch::Sender<Option<Finished>>,
}

/// A stream's view of a job.
pub(super) struct Job {
    progress: watch::Receiver<Progress>,
    result: watch::Receiver<Option<Finished>>,
}

impl Job {
    pub(super) fn progress(&self) -> Progress {
        self.progress.borrow().clone()
    }

    /// Waits for the result. This is cancel-safe.
    pub(super) async fn result(&mut self) -> Finished {
        let finished = self.result.wait_for(Option::is_some).await;
        let result = finished.ok().and_then(|result| (*result).clone());
        result.unwrap_or_else(|| Err(Failure::other("the node has abandoned the job")))
    }
}

impl Jobs {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    /// Returns the job of an equal request, or else runs the one that `start` returns.
    pub(super) fn attach(
        &'static self,
        request: &Request,
        start: impl FnOnce(watch::Sender<Progress>) -> BoxFuture<'static, Finished>,
    ) -> Job {
        let text = serde_json::to_vec(request).expect("a request has no map");
        let digest: [u8; 32] = Sha256::digest(text).into();
        let mut entries = self.0.lock();
        if let Some(entry) = entries.iter().find(|entry| entry.digest == digest) {
            let (progress, result) = (entry.progress.clone(), entry.result.subscribe());
            return Job { progress, result };
        }

        // The result of an upload remains until the next one of its volumes, because a new leader
        // needs it for as long as the project's other homes are uploading.
        let uploaded: Vec<String> = match &request.action {
            Action::Upload { volumes, .. } => {
                volumes.iter().map(|own| own.volume.clone()).collect()
            }
            _ => Vec::new(),
        };
        let is_upload = !uploaded.is_empty();
        entries.retain(|entry| entry.uploaded.iter().all(|old| !uploaded.contains(old)));

        let (reporter, progress) = watch::channel(Progress::default());
        let (finished, result) = watch::channel(None);
        let grace = match request.action {
            _ if request.run.is_empty() => Duration::ZERO,
            Action::Backup { .. } => BACKUP_GRACE,
            Action::Upload { .. } => UPLOAD_GRACE,
            _ => OTHER_GRACE,
        };
        if !grace.is_zero() {
            entries.push(Entry {
                digest,
                uploaded,
                is_backup: matches!(
                    request.action,
                    Action::Backup { .. } | Action::Upload { .. }
                ),
                progress: progress.clone(),
                result: finished.clone(),
            });
        }

        let mut work = tokio::spawn(start(reporter).in_current_span());
        tokio::spawn(async move {
            tokio::select! {
                joined = &mut work => {
                    finished.send_replace(Some(joined.map_err(super::failed).flatten()));
                    if is_upload {
                        return;
                    }
                    abandoned(&finished, grace).await;
                }
                () = abandoned(&finished, grace) => work.abort(),
            }
            self.0
                .lock()
                .retain(|entry| !entry.result.same_channel(&finished));
        });
        Job { progress, result }
    }

    /// Forgets a finished job, so that a retry of its request runs again. A backup's result
    /// remains, because the leader may fail before it commits it. A retry has another run ID.
    pub(super) fn reported(&self, job: &Job) {
        self.0
            .lock()
            .retain(|entry| entry.is_backup || !entry.progress.same_channel(&job.progress));
    }
}

/// Returns when no stream has been attached for `grace`.
async fn abandoned(result: &watch::Sender<Option<Finished>>, grace: Duration) {
    loop {
        result.closed().await;

        let attached = async {
            while result.is_closed() {
                time::sleep(POLL_INTERVAL).await;
            }
        };
        if time::timeout(grace, attached).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_types::wire::backup::Target;
    use tokio::sync::oneshot;

    use super::*;

    /// The sender finishes the job. It is closed if this call's work is not running.
    fn attach(jobs: &'static Jobs, run: &str) -> (Job, oneshot::Sender<Finished>) {
        let (run, target) = (run.to_owned(), Target::default());
        let request = Request {
            run,
            action: Action::Prepare { target },
        };

        let (finish, result) = oneshot::channel::<Finished>();
        (
            jobs.attach(&request, |_| Box::pin(async { result.await.unwrap() })),
            finish,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_stream_gets_the_result_once() {
        static JOBS: Jobs = Jobs::new();
        let (job, finish) = attach(&JOBS, "1");
        drop(job);
        time::sleep(OTHER_GRACE / 2).await;
        finish.send(Err(Failure::other("first"))).unwrap();
        time::sleep(OTHER_GRACE / 2).await;

        let (mut job, second) = attach(&JOBS, "1");
        assert!(second.is_closed());
        assert_eq!(job.result().await, Err(Failure::other("first")));

        JOBS.reported(&job);
        assert!(!attach(&JOBS, "1").1.is_closed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_reported_backup_is_not_taken_again() {
        static JOBS: Jobs = Jobs::new();
        let request = Request {
            run: "1".to_owned(),
            action: Action::Backup {
                cluster: shoal_types::ClusterId::from_random([1; 17]),
                volumes: Vec::new(),
            },
        };

        for result in [Ok(Outcome::default()), Err(Failure::other("repeated"))] {
            let mut job = JOBS.attach(&request, |_| Box::pin(std::future::ready(result)));
            assert_eq!(job.result().await, Ok(Outcome::default()));
            JOBS.reported(&job);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_without_a_stream_is_cancelled() {
        static JOBS: Jobs = Jobs::new();
        for (run, grace) in [("", Duration::ZERO), ("1", OTHER_GRACE)] {
            let (job, finish) = attach(&JOBS, run);
            time::sleep(BACKUP_GRACE).await;
            assert!(!finish.is_closed());

            drop(job);
            time::sleep(grace + POLL_INTERVAL).await;
            assert!(finish.is_closed());
            assert!(JOBS.0.lock().is_empty());
        }
    }
}
