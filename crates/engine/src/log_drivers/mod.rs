//! Forwards container output to log servers and log plugins.
//!
//! The output is read from the node's log files. As a result, `logs` works with every driver, and containers never block on a
//! server. Each container's position is saved, so lines written while the server or the daemon was down are sent later. If the
//! daemon is killed, up to one second of lines is sent twice.

mod fifo;
mod format;
mod link;
mod origin;
mod plugins;

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::Arc, time::Duration};

use futures_util::StreamExt as _;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_backoff::Backoff;
use shoal_runtime::{LogError, LogLine, LogOptions, Runtime};
use shoal_types::{
    ContainerId,
    spec::{LogAddress, LogDestination, LogDriver, names_driver},
    text::error_chain,
};
use tokio::{
    sync::watch,
    time::{self, Instant},
};
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

pub(crate) use self::fifo::{LogPlugin, PIPES_IN_PLUGIN};
use self::{
    fifo::Fifo,
    format::{Batch, Unfinished},
    link::Connection,
    origin::Origin,
    plugins::LogPlugins,
};
pub use self::{origin::LogSource, plugins::LogPluginReport};
use crate::json_file::{self, RecordError};

const JOURNAL: &str = "/run/systemd/journal/socket";
/// The maximum number of lines to read, and of bytes to send, at once. A batch must be small enough to cross a slow connection
/// within the timeout.
const BATCH_LINES: usize = 256;
const BATCH_BYTES: usize = 64 << 10;
/// The timeout for a server's response.
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
const FIRST_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// The minimum interval between log messages about an unreliable server.
const WARN_INTERVAL: Duration = Duration::from_mins(1);
/// The interval at which a container's position is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the removal of a container waits for its last lines to be sent, and how long sending continues in the background.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const LINGER_TIMEOUT: Duration = Duration::from_mins(1);

/// The saved forwarding state of one container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobState {
    pub(crate) driver: LogDriver,
    pub(crate) origin: Origin,
    /// The timestamp of the last line that was sent.
    pub(crate) sent: Option<Timestamp>,
}

/// The input of a forwarding job.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Control {
    /// The number of times the container was started.
    starts: u64,
    removed: bool,
}

/// The status of a forwarding job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// All output has been sent. The value is the number of container starts that this covers.
    Done(u64),
    Busy,
    /// The server cannot be reached.
    Failing,
}

struct Job {
    control: watch::Sender<Control>,
    progress: watch::Receiver<Progress>,
    state: Arc<Mutex<JobState>>,
    _task: AbortOnDropHandle<()>,
}

struct Inner {
    runtime: Runtime,
    hostname: String,
    dir: PathBuf,
    jobs: Mutex<BTreeMap<ContainerId, Job>>,
    plugins: LogPlugins,
}

/// Runs a forwarding job for each container. Clones share the same jobs.
#[derive(Clone)]
pub(crate) struct Forwarding {
    inner: Arc<Inner>,
}

impl Forwarding {
    /// Resumes the jobs that a previous daemon saved.
    pub(crate) fn open(dir: PathBuf, runtime: Runtime, hostname: String) -> io::Result<Self> {
        let forwarding = Self {
            inner: Arc::new(Inner {
                runtime,
                hostname,
                dir,
                jobs: Mutex::default(),
                plugins: LogPlugins::default(),
            }),
        };
        let entries = match fs::read_dir(&forwarding.inner.dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(forwarding),
            entries => entries?,
        };
        for entry in entries {
            let path = entry?.path();
            let id = path.file_name().and_then(|name| name.to_str());
            let Some(id) = id.and_then(|id| id.parse::<ContainerId>().ok()) else {
                continue;
            };
            match json_file::read::<JobState>(&path) {
                Ok(Some(state)) => forwarding.spawn_job(id, state, 1),
                Ok(None) => {}
                Err(error) => {
                    let error = error_chain(&error);
                    warn!(container.id = %id, error, "failed to load the container's log forwarding state; its output is no longer forwarded");
                }
            }
        }
        Ok(forwarding)
    }

    /// Forwards the container's output as `state` describes, from its next start on. Lines that were already sent are not repeated.
    pub(crate) fn assign(&self, id: ContainerId, mut state: JobState) -> Result<(), RecordError> {
        let before = self.inner.jobs.lock().get(&id).map(|job| job.state.clone());
        if let Some(before) = before.map(|state| state.lock().clone()) {
            state.sent = before.sent;
            state.origin.created = before.origin.created;
            if state == before {
                // The settings are unchanged, so keep the existing job. It may still be sending lines from the previous run.
                return Ok(());
            }
        }
        self.inner.save(&id, &state)?;
        self.spawn_job(id, state, 0);
        Ok(())
    }

    pub(crate) fn plugins(&self) -> &LogPlugins {
        &self.inner.plugins
    }

    /// Returns the name of a container that runs with the plugin `name`, or has output left for it.
    pub(crate) fn user_of(&self, name: &str) -> Option<String> {
        self.inner.jobs.lock().values().find_map(|job| {
            let (state, is_done) = (
                job.state.lock(),
                matches!(*job.progress.borrow(), Progress::Done(_)),
            );
            (!is_done && names_driver(&state.driver.name, name)).then(|| state.origin.name.clone())
        })
    }

    /// Stops forwarding the container's output.
    pub(crate) fn stop(&self, id: &ContainerId) {
        if let Some(job) = self.inner.jobs.lock().remove(id) {
            self.inner.forget(id, &job);
        }
    }

    pub(crate) fn started(&self, id: &ContainerId) {
        if let Some(job) = self.inner.jobs.lock().get(id) {
            job.control.send_modify(|control| control.starts += 1);
        }
    }

    /// Waits briefly for the last lines of an exited container, before its log files are deleted.
    pub(crate) async fn removed(&self, id: &ContainerId) {
        let Some(job) = self.inner.jobs.lock().remove(id) else {
            return;
        };
        self.inner.forget(id, &job);
        let starts = job.control.borrow().starts;
        let mut progress = job.progress.clone();
        let is_over = |progress: &Progress| match progress {
            Progress::Done(seen) => *seen == starts,
            Progress::Busy => false,
            Progress::Failing => true,
        };
        let over = time::timeout(DRAIN_TIMEOUT, progress.wait_for(is_over)).await;
        let is_done = over.is_ok_and(|progress| {
            progress.is_ok_and(|progress| matches!(*progress, Progress::Done(_)))
        });
        if !is_done {
            // The job has the files open, so it can finish in the background.
            tokio::spawn(async move {
                let done = |progress: &Progress| matches!(progress, Progress::Done(_));
                drop(time::timeout(LINGER_TIMEOUT, progress.wait_for(done)).await);
                drop(job);
            });
        }
    }

    /// Drops the jobs of containers that no longer exist. A job is left behind if the daemon is killed while it removes
    /// the container.
    pub(crate) fn keep(&self, is_wanted: &impl Fn(&ContainerId) -> bool) {
        self.inner.jobs.lock().retain(|id, job| {
            let is_wanted = is_wanted(id);
            if !is_wanted {
                self.inner.forget(id, job);
            }
            is_wanted
        });
    }

    /// Stops all jobs and saves their positions.
    pub(crate) fn close(&self) {
        for (id, job) in std::mem::take(&mut *self.inner.jobs.lock()) {
            let state = job.state.lock().clone();
            drop(job);
            if let Err(error) = self.inner.save(&id, &state) {
                warn!(container.id = %id, error = error_chain(&error), "failed to save the log forwarding position; some lines will be sent twice");
            }
        }
    }

    fn spawn_job(&self, id: ContainerId, state: JobState, starts: u64) {
        // The driver was validated when the container was created.
        let Ok(Some(destination)) = state.driver.destination() else {
            return;
        };
        let control = watch::Sender::new(Control {
            starts,
            removed: false,
        });
        let (progress, seen) = watch::channel(Progress::Done(0));
        let state = Arc::new(Mutex::new(state));
        let forwarder = Forwarder {
            inner: self.inner.clone(),
            id,
            destination,
            state: state.clone(),
            control: control.subscribe(),
            progress,
            link: None,
            unfinished: Unfinished::default(),
            saved: Instant::now(),
            warned_at: None,
        };
        let job = Job {
            control,
            progress: seen,
            state,
            _task: AbortOnDropHandle::new(tokio::spawn(forwarder.run())),
        };
        self.inner.jobs.lock().insert(id, job);
    }
}

impl Inner {
    fn path(&self, id: &ContainerId) -> PathBuf {
        self.dir.join(id.as_str())
    }

    /// Marks the job as removed, so that it stops saving its state, and then deletes that state.
    fn forget(&self, id: &ContainerId, job: &Job) {
        job.control.send_modify(|control| control.removed = true);
        let _no_write = job.state.lock();
        if let Err(error) = fs::remove_file(self.path(id))
            && error.kind() != io::ErrorKind::NotFound
        {
            warn!(container.id = %id, %error, "failed to remove the container's log forwarding state");
        }
    }

    fn save(&self, id: &ContainerId, state: &JobState) -> Result<(), RecordError> {
        let made = fs::create_dir_all(&self.dir);
        made.map_err(json_file::failed("create", &self.dir))?;
        json_file::write(&self.path(id), state)
    }
}

/// Selects the lines after the timestamp `sent`.
fn after(sent: Option<Timestamp>, now: Timestamp) -> LogOptions {
    let next = |sent: Timestamp| sent.saturating_add(SignedDuration::from_nanos(1)).ok();
    // If the clock was set back, new lines have timestamps before `sent`. In that case, start shortly before the current time.
    let before_now = || now.saturating_sub(SignedDuration::from_secs(2)).ok();
    let since = sent.and_then(|sent| if sent > now { before_now() } else { next(sent) });
    LogOptions {
        follow: true,
        since,
        // Setting `tail` makes the reader search from the end instead of reading the whole log.
        tail: since.map(|_| usize::MAX),
        stdout: true,
        stderr: true,
        ..LogOptions::default()
    }
}

/// Forwards the lines of one container.
struct Forwarder {
    inner: Arc<Inner>,
    id: ContainerId,
    destination: LogDestination,
    state: Arc<Mutex<JobState>>,
    control: watch::Receiver<Control>,
    progress: watch::Sender<Progress>,
    link: Option<Connection>,
    unfinished: Unfinished,
    saved: Instant,
    warned_at: Option<Instant>,
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.inner.plugins.recover(&self.id);
    }
}

impl Forwarder {
    async fn run(mut self) {
        let mut done = 0;
        loop {
            let control = self.control.wait_for(|control| control.starts > done).await;
            let Ok(starts) = control.map(|control| control.starts) else {
                return;
            };
            done = starts;
            self.progress.send_replace(Progress::Busy);
            while let Err(error) = self.forward().await {
                let error = error_chain(&error);
                warn!(container.id = %self.id, error, "failed to read the container's log for forwarding; retrying");
                time::sleep(MAX_BACKOFF).await;
            }
            // A plugin flushes what it holds for the container only when the pipe is released.
            self.link
                .take_if(|link| matches!(link, Connection::Plugin(_)));
            self.unfinished = Unfinished::default();
            self.save(true);
            self.progress.send_replace(Progress::Done(done));
        }
    }

    /// Runs until the container has exited and all of its lines are sent.
    async fn forward(&mut self) -> Result<(), LogError> {
        let sent = self.state.lock().sent;
        let options = after(sent, Timestamp::now());
        let lines = self.inner.runtime.logs(self.id.as_str(), options);
        let mut batches = std::pin::pin!(lines.ready_chunks(BATCH_LINES));
        while let Some(batch) = batches.next().await {
            let mut lines = Vec::with_capacity(batch.len());
            let mut error = None;
            for line in batch {
                match line {
                    Ok(line) => lines.push(line),
                    Err(found) => error = Some(found),
                }
            }
            let mut bytes = 0;
            let goes_on = |line: &LogLine, _next: &LogLine| {
                bytes += line.bytes.len();
                if bytes >= BATCH_BYTES {
                    bytes = 0;
                }
                bytes > 0
            };
            for part in lines.chunk_by(goes_on) {
                self.deliver(part).await;
                self.state.lock().sent = part.last().map(|line| line.at);
                self.save(false);
            }
            if let Some(error) = error {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Sends a batch, retrying until it succeeds.
    async fn deliver(&mut self, lines: &[LogLine]) {
        let origin = self.state.lock().origin.clone();
        let mut load = format::load(
            &self.destination,
            &origin,
            &self.inner.hostname,
            lines,
            &mut self.unfinished,
        );
        let mut backoff = Backoff::new(FIRST_BACKOFF, MAX_BACKOFF);
        loop {
            let sent = time::timeout(SEND_TIMEOUT, self.send(&mut load)).await;
            let error = match sent {
                Ok(Ok(())) => break,
                // A stalled plugin continues in the same pipe. With a new one, it would read the batch twice.
                Err(_late) if matches!(self.link, Some(Connection::Plugin(_))) => {
                    io::Error::other("it has stopped reading")
                }
                sent => {
                    self.link = None;
                    let error = sent.ok().and_then(Result::err);
                    error.unwrap_or_else(|| io::ErrorKind::TimedOut.into())
                }
            };
            if let LogDestination::Plugin(_) = self.destination {
                let state = self.state.lock().clone();
                self.inner.plugins.fail(self.id, &state, &error.to_string());
            }
            self.progress.send_replace(Progress::Failing);
            if self.warned_at.is_none_or(|at| at.elapsed() > WARN_INTERVAL) {
                self.warned_at = Some(Instant::now());
                warn!(container.id = %self.id, container.name = origin.name, %error, "failed to reach the log server; logs are kept on this node until the server is reachable");
            }
            if self.link.is_none() {
                time::sleep(backoff.next_delay()).await;
            }
        }
        self.inner.plugins.recover(&self.id);
        self.progress.send_replace(Progress::Busy);
    }

    async fn send(&mut self, load: &mut Batch) -> io::Result<()> {
        if let Some(link) = &mut self.link {
            return link.send(load).await;
        }
        let link = match &self.destination {
            LogDestination::Plugin(name) => {
                let plugin = self.inner.plugins.find(name);
                let plugin = plugin.ok_or_else(|| io::Error::other("it is not enabled"))?;
                let state = self.state.lock().clone();
                Connection::Plugin(Fifo::open(plugin, &state).await?)
            }
            LogDestination::Journald => {
                Connection::open(&LogAddress::Unixgram(JOURNAL.into())).await?
            }
            LogDestination::Syslog { to, .. }
            | LogDestination::Gelf { to, .. }
            | LogDestination::Fluentd { to, .. } => Connection::open(to).await?,
        };
        self.link.insert(link).send(load).await
    }

    fn save(&mut self, now: bool) {
        if !now && self.saved.elapsed() < SAVE_INTERVAL {
            return;
        }
        self.saved = Instant::now();
        let state = self.state.lock();
        // The state of a removed container must not be written again.
        if self.control.borrow().removed {
            return;
        }
        if let Err(error) = self.inner.save(&self.id, &state) {
            warn!(container.id = %self.id, error = error_chain(&error), "failed to save the log forwarding position");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reading_goes_on_after_the_last_line_that_has_gone() {
        let at = |text: &str| text.parse::<Timestamp>().unwrap();
        let now = at("2026-01-01T00:01:00Z");
        let all = after(None, now);
        assert_eq!((all.since, all.tail), (None, None));
        let next = after(Some(at("2026-01-01T00:00:00.5Z")), now);
        assert_eq!(next.since, Some(at("2026-01-01T00:00:00.500000001Z")));
        assert_eq!(next.tail, Some(usize::MAX));
        let set_back = after(Some(at("2026-01-01T05:00:00Z")), now);
        assert_eq!(set_back.since, Some(at("2026-01-01T00:00:58Z")));
    }
}
