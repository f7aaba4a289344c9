//! Serves this node's part of a capture, and keeps the copies that wait for their upload.

use std::{
    collections::BTreeMap,
    io,
    pin::pin,
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use shoal_engine::{Engine, volumes::FixedCopy};
use shoal_transport::{
    session::{self, Receiver, Sender},
    stream::Stream,
};
use shoal_types::wire::{
    SnapshotKind,
    backup::Failure,
    capture::{
        CopySizes, KEEPALIVE_INTERVAL, PREPARE_TIMEOUT, PROCEED_TIMEOUT, Proceed, Report, Request,
    },
};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::{CLOSE_TIMEOUT, actions::check_epoch, blocking, delete, failed};

/// How long a copy waits for its upload, which follows the slowest node's capture.
const LIFETIME: Duration = Duration::from_mins(70);
/// After this time, the next backup of the volume takes a waiting copy's space.
const MIN_LIFETIME: Duration = Duration::from_secs(10);

/// These are temporary files, so a crash deletes them.
static WAITING: Mutex<Vec<Waiting>> = Mutex::new(Vec::new());

/// The captures that may still create volumes, each with its fork.
static FORKING: Mutex<Vec<(String, Weak<CancellationToken>)>> = Mutex::new(Vec::new());

pub(super) struct Waiting {
    pub(super) copy: FixedCopy,
    pub(super) pause: Duration,
    pub(super) epoch: Option<u64>,
    volume: String,
    snapshot: String,
    since: Instant,
}

/// Hands a captured copy over to its upload.
pub(super) fn take(volume: &str, snapshot: &str) -> Option<Waiting> {
    take_all(|waiting| waiting.volume == volume && waiting.snapshot == snapshot).pop()
}

fn take_all(is_selected: impl Fn(&Waiting) -> bool) -> Vec<Waiting> {
    WAITING
        .lock()
        .extract_if(.., |waiting| is_selected(waiting))
        .collect()
}

/// Cancels the captures for the fork `stack`. Returns whether none can create a volume anymore.
pub(crate) fn cancel_fork(stack: &str) -> bool {
    let mut forking = FORKING.lock();
    forking.retain(|(_, token)| token.strong_count() > 0);

    let own = || forking.iter().filter(|(fork, _)| fork == stack);
    own()
        .filter_map(|(_, token)| token.upgrade())
        .for_each(|token| token.cancel());
    own().count() == 0
}

/// Returns how much space the copies of `sources` need.
pub(crate) async fn sizes(engine: &Engine, sources: Vec<String>) -> io::Result<CopySizes> {
    let volumes = engine.volumes().clone();
    let measured = tokio::task::spawn_blocking(move || {
        let size = |source: &String| {
            check_distinct(source, &sources)?;
            volumes
                .copy_size(source)
                .map_err(|error| failed(error).message)
        };
        let stack = |source: &String| {
            let label = volumes
                .get(source)
                .ok()?
                .labels
                .remove(shoal_types::spec::STACK_LABEL)?;
            Some((source.clone(), label))
        };
        CopySizes {
            needed: sources.iter().map(size).collect(),
            stacks: sources.iter().filter_map(stack).collect(),
            spare: volumes.room_for_copies(),
        }
    });
    Ok(measured.await?)
}

/// Fails if a symbolic link leads from the host path `source` into another one. The services would
/// share that data in production, but not in the fork.
fn check_distinct(source: &str, all: &[String]) -> Result<(), String> {
    let resolve = |path: &str| {
        path.starts_with('/')
            .then(|| std::fs::canonicalize(path).ok())?
    };
    let Some(own) = resolve(source) else {
        return Ok(());
    };

    let mut others = all.iter().filter(|other| *other != source);
    match others.find(|other| resolve(other).is_some_and(|root| own.starts_with(root))) {
        Some(other) => Err(format!(
            "it shares its files with {other} through a symbolic link: mount both by their real paths"
        )),
        None => Ok(()),
    }
}

pub(crate) async fn serve(engine: &Engine, request: &Request, stream: Stream) {
    let (reports, orders) = session::open(stream);
    let mut leader = Leader { reports, orders };

    let cancelled = Arc::new(CancellationToken::new());
    if let Some(fork) = &request.fork {
        FORKING
            .lock()
            .push((fork.stack.clone(), Arc::downgrade(&cancelled)));
    }
    let work = Box::pin(capture(engine, request, &mut leader, cancelled.clone()));
    let result = cancelled.run_until_cancelled(work).await;
    cancelled.cancel();
    drop(cancelled);

    let report = result
        .unwrap_or_else(|| Err(abandoned()))
        .unwrap_or_else(|error| {
            warn!(snapshot = request.snapshot, %error, "failed to capture volumes");
            Report::Failed(error.message)
        });
    if leader.send(&report).await.is_ok() {
        // Closing first could discard the answer.
        let _closed = timeout(CLOSE_TIMEOUT, leader.orders.receive()).await;
    }
}

async fn capture(
    engine: &Engine,
    request: &Request,
    leader: &mut Leader,
    cancelled: Arc<CancellationToken>,
) -> Result<Report, Failure> {
    let (mut names, mut volumes) = (Vec::new(), BTreeMap::new());
    for name in request.volumes.keys() {
        match check_source(engine, request, name) {
            Ok(_) => names.push(name.clone()),
            Err(failure) => drop(volumes.insert(name.clone(), Err(failure.message))),
        }
    }

    let abandoned = take_all(|old| {
        SnapshotKind::of(&request.snapshot) != SnapshotKind::Deployment
            && request.fork.is_none()
            && names.contains(&old.volume)
            && (old.snapshot == request.snapshot || old.since.elapsed() > MIN_LIFETIME)
    });
    leader.during(None, delete(abandoned)).await?;
    let prepared = leader
        .during(None, engine.prepare_copies(&names, request.is_alone))
        .await?;
    leader.await_others(PREPARE_TIMEOUT * 2).await?;

    let pause = leader
        .during(None, prepared.pause())
        .await?
        .map_err(failed)?;
    leader.await_others(PROCEED_TIMEOUT).await?;
    let since = pause.as_ref().and_then(|pause| pause.since);
    let copied = leader
        .during(since, prepared.complete(pause))
        .await?
        .map_err(failed)?;

    let (engine, request, pause) = (engine.clone(), request.clone(), copied.pause);
    let kept = blocking(move || {
        for (name, copy) in copied.copies {
            let kept = copy
                .map_err(failed)
                .and_then(|copy| keep(&engine, &request, &name, copy, pause, &cancelled));
            volumes.insert(name, kept.map_err(|failure| failure.message));
        }
        Ok::<_, Failure>(Report::Finished { volumes, pause })
    });
    leader.during(None, kept).await?
}

/// Fails unless the node has the current data, and returns its epoch.
fn check_source(engine: &Engine, request: &Request, name: &str) -> Result<Option<u64>, Failure> {
    let epoch = request.volumes.get(name).copied().flatten();
    // A fork also copies host paths, and volumes with a quota.
    if epoch.is_some() || request.fork.is_none() {
        check_epoch(engine, name, epoch)?;
    }
    Ok(epoch)
}

fn keep(
    engine: &Engine,
    request: &Request,
    name: &str,
    copy: FixedCopy,
    pause: Duration,
    cancelled: &CancellationToken,
) -> Result<(), Failure> {
    // A restore, move or removal may have replaced the volume during the copy.
    let epoch = check_source(engine, request, name)?;

    if let Some(target) = request
        .fork
        .as_ref()
        .and_then(|fork| fork.volumes.get(name))
    {
        return engine
            .volumes()
            .install_copy(name, copy, target, cancelled)
            .map_err(failed);
    }
    if SnapshotKind::of(&request.snapshot) == SnapshotKind::Deployment {
        return engine
            .volumes()
            .keep_copy(name, copy, &request.snapshot)
            .map_err(failed);
    }

    WAITING.lock().push(Waiting {
        copy,
        pause,
        epoch,
        volume: name.to_owned(),
        snapshot: request.snapshot.clone(),
        since: Instant::now(),
    });
    tokio::spawn(async {
        sleep(LIFETIME).await;
        delete(take_all(|waiting| waiting.since.elapsed() >= LIFETIME)).await;
    });
    Ok(())
}

struct Leader {
    reports: Sender<Report, Stream>,
    orders: Receiver<Proceed, Stream>,
}

impl Leader {
    async fn send(&mut self, report: &Report) -> Result<(), Failure> {
        let sent = timeout(CLOSE_TIMEOUT, self.reports.send(report)).await;
        sent.map_err(failed)?.map_err(failed)
    }

    /// Sends keepalives while `work` runs, and cancels it if the leader closes the stream.
    async fn during<T>(
        &mut self,
        paused_since: Option<Instant>,
        work: impl Future<Output = T>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return Ok(result),
                _closed = self.orders.receive() => return Err(abandoned()),
                () = sleep(KEEPALIVE_INTERVAL) => {}
            }
            let pause = paused_since.map(|since| since.elapsed());
            self.send(&Report::Working(pause.unwrap_or_default()))
                .await?;
        }
    }

    async fn await_others(&mut self, limit: Duration) -> Result<(), Failure> {
        self.send(&Report::Ready).await?;
        match timeout(limit, self.orders.receive()).await {
            Ok(Ok(Some(Proceed))) => Ok(()),
            _ => Err(abandoned()),
        }
    }
}

fn abandoned() -> Failure {
    Failure::other("the leader did not continue the capture in time")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_waits_for_the_capture_that_it_has_cancelled() {
        let token = Arc::new(CancellationToken::new());
        FORKING
            .lock()
            .push(("copy".to_owned(), Arc::downgrade(&token)));

        assert!(cancel_fork("other") && !token.is_cancelled());
        assert!(!cancel_fork("copy") && token.is_cancelled());
        drop(token);
        assert!(cancel_fork("copy"));
    }

    #[test]
    fn two_names_of_one_directory_are_not_copied_separately() {
        let root = tempfile::tempdir().unwrap();
        let paths =
            ["data", "current", "other"].map(|name| format!("{}/{name}", root.path().display()));
        let [data, link, other] = &paths;
        std::fs::create_dir(data).unwrap();
        std::fs::create_dir(other).unwrap();
        std::os::unix::fs::symlink(data, link).unwrap();

        assert!(check_distinct(link, &paths).unwrap_err().contains(data));
        check_distinct(other, &paths).unwrap();
        check_distinct(link, &paths[1..]).unwrap();
    }
}
