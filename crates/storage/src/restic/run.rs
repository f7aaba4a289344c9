//! Runs restic once: relays its output, and stops it if it makes no progress.

use std::{
    fs, io,
    path::PathBuf,
    process::ExitStatus,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rustix::thread::CapabilitySet;
use serde::Deserialize;
use shoal_types::{
    object::Sensitive,
    wire::backup::{Failure, FailureKind},
};
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, BufReader},
    process::{ChildStderr, ChildStdout},
    time,
};

use super::{
    DATA, Restic,
    cache::CACHE,
    failure::{classify, explain, local, stalled},
    sandbox::Process,
    supplement, target,
};
use crate::capabilities::RESTORE_FILES;

/// The time without progress after which restic is stopped, before and after it has transferred
/// `WORKING_BYTES`. restic itself retries some requests for 15 minutes, and never times others out.
const START_TIMEOUT: Duration = Duration::from_mins(1);
const STALL_TIMEOUT: Duration = Duration::from_mins(5);
const WORKING_BYTES: u64 = 1 << 20;
/// Less traffic than this is not progress, because retries and locks cause some too.
const PROGRESS_BYTES: u64 = 64 << 10;
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The time that an interrupted restic has to remove its lock.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// restic is stopped at this many retries of errors that waiting does not fix.
const RETRY_LIMIT: u32 = 3;
const OUTPUT_LIMIT: usize = 64 << 20;
const ERRORS_LIMIT: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Call {
    pub(super) args: Vec<String>,
    /// The command locks or changes the repository.
    pub(super) writes: bool,
    /// The directory to mount at [`DATA`]. Only a restore can write to it.
    pub(super) data: Option<PathBuf>,
    /// The content of the file `/second-password`.
    pub(super) second_password: Sensitive,
    /// The path and the content of a file to back up.
    pub(super) archive: Option<(&'static str, Vec<u8>)>,
    /// The files to mount in `/blobs/sha256`.
    pub(super) blobs: Vec<PathBuf>,
}

impl Call {
    pub(super) fn reading(args: &[&str]) -> Self {
        let args = args.iter().copied().chain(["--no-lock"]);
        Self {
            args: args.map(str::to_owned).collect(),
            ..Self::default()
        }
    }

    pub(super) fn writing(args: &[&str]) -> Self {
        Self {
            args: args.iter().copied().map(str::to_owned).collect(),
            writes: true,
            ..Self::default()
        }
    }

    fn capabilities(&self) -> CapabilitySet {
        // A directory target may belong to another user.
        let access = CapabilitySet::DAC_OVERRIDE | CapabilitySet::FOWNER;
        match self.data {
            None => access,
            Some(_) if self.is("restore") => RESTORE_FILES,
            // Without this capability, the kernel hides the extended attributes `trusted.*`.
            Some(_) => access | CapabilitySet::SYS_ADMIN,
        }
    }

    fn takes_lock(&self) -> bool {
        self.writes && !self.is("init") && !self.is("unlock")
    }

    fn is(&self, command: &str) -> bool {
        self.command() == command
    }

    fn command(&self) -> &str {
        self.args.first().map_or("", String::as_str)
    }
}

/// The output of a command that has exited with 0.
#[derive(Default)]
pub(super) struct Output {
    /// Standard output, without status lines.
    pub(super) text: String,
    pub(super) errors: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    message_type: String,
    files_done: u64,
    bytes_done: u64,
}

#[derive(Default)]
struct Counters {
    /// The length of the status lines, which restic also prints while it is stuck.
    printed: AtomicU64,
    files: AtomicU64,
    traffic: AtomicU64,
}

impl Restic {
    pub(super) async fn run(&self, call: &Call) -> Result<Output, Failure> {
        let piped = self.pipe(call, None::<tokio::io::Sink>);
        Box::pin(piped).await
    }

    /// Runs a command. A `sink` gets its standard output.
    pub(super) async fn pipe(
        &self,
        call: &Call,
        sink: Option<impl AsyncWrite + Unpin + Send>,
    ) -> Result<Output, Failure> {
        let mut process = self.start(call).await?;
        // No command reads its input.
        process.stdin = None;
        let child = &mut process.child;
        let pid = child.id().expect("the child has not been awaited");
        let mut stdout = child.stdout.take().expect("the output is piped");
        let mut stderr = child.stderr.take().expect("the output is piped");
        self.limit(pid)
            .map_err(|error| local("limit restic's resources", &error))?;

        if call.takes_lock() {
            self.lock_owners.lock().insert(pid);
        }

        let (mut output, counters) = (Output::default(), Counters::default());
        let (text, errors) = (&mut output.text, &mut output.errors);
        let read = async {
            let result = match sink {
                Some(sink) => relay(&mut stdout, sink).await,
                None => self.read_output(&mut stdout, text, &counters).await,
            };
            result.map_err(|error| local("read restic's output", &error))
        };
        let read_errors = self.read_errors(&mut stderr, errors, &counters);
        let finish = async {
            tokio::try_join!(read, read_errors)?;
            let status = child.wait().await;
            status.map_err(|error| local("wait for restic", &error))
        };
        let result: Result<ExitStatus, Failure> = tokio::select! {
            result = finish => result,
            limit = self.watch(pid, call, &counters) => {
                Err(stalled(&self.repository, call.command(), limit, errors))
            }
        };

        // A backup is killed at once, so that it cannot save a partial snapshot. Its lock does not
        // exclude other backups.
        if result.is_err() && call.writes && !call.is("backup") {
            let _ = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGINT);
            let _ = time::timeout(STOP_TIMEOUT, process.child.wait()).await;
        }
        // A process that waits for a lost file server may not end.
        let _ = time::timeout(STOP_TIMEOUT, process.close()).await;

        // restic removes its own lock when it exits, and an unreachable target cannot be unlocked.
        let needs_unlock = match &result {
            Ok(status) => status.code().is_none(),
            Err(failure) => failure.kind != FailureKind::Unreachable,
        };
        if !needs_unlock {
            self.lock_owners.lock().remove(&pid);
        }

        let status = result?;
        match status.code() {
            Some(0) => Ok(output),
            Some(_) => Err(explain(
                &self.repository,
                &format!("{status}\n{}", output.errors),
            )),
            None => Err(Failure::other(format!(
                "restic was killed ({status}); check whether the node has enough memory"
            ))),
        }
    }

    async fn start(&self, call: &Call) -> Result<Process, Failure> {
        let mut sandbox = target::sandbox(&self.repository, call.writes)?;
        sandbox.args.extend_from_slice(&call.args);
        sandbox.archive.clone_from(&call.archive);
        sandbox.blobs.clone_from(&call.blobs);
        sandbox.binds.push((self.program.clone(), "/restic", false));
        sandbox.binds.push((self.scratch.clone(), "/scratch", true));
        if let Some(data) = &call.data {
            sandbox.binds.push((data.clone(), DATA, call.is("restore")));
            let beside = (
                self.supplements(),
                supplement::DIRECTORY,
                call.is("restore"),
            );
            sandbox.binds.push(beside);
        }
        sandbox.files.extend([
            ("/password", self.repository.password.0.clone()),
            ("/second-password", call.second_password.0.clone()),
        ]);
        let settings = [
            ("RESTIC_PASSWORD_FILE", "/password"),
            ("RESTIC_CACHE_DIR", "/scratch"),
            ("RESTIC_PROGRESS_FPS", "1"),
            ("TMPDIR", "/scratch"),
            ("HOME", "/"),
            ("TZ", "UTC"),
        ];
        sandbox
            .env
            .extend(settings.map(|(name, value)| (name, value.to_owned())));
        sandbox.env.extend_from_slice(&self.proxies);
        let key = CACHE.lock().key(&self.repository);
        sandbox.env.extend(key.map(|key| ("RESTIC_KEY_HINT", key)));
        // restic's memory grows with the number of CPUs that it uses.
        let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(4));
        sandbox.env.push(("GOMAXPROCS", cpus.to_string()));

        let spawned = sandbox.spawn("/restic", self.scratch.join("root"), call.capabilities());
        let spawned = time::timeout(START_TIMEOUT, spawned).await;
        let spawned = spawned
            .map_err(|_elapsed| stalled(&self.repository, call.command(), START_TIMEOUT, ""))?;
        spawned.map_err(|error| local("start restic", &error))
    }

    fn limit(&self, pid: u32) -> io::Result<()> {
        // restic would inherit the daemon's protection. The write fails if it has already exited.
        let _ = fs::write(format!("/proc/{pid}/oom_score_adj"), "500");

        for cgroup in &self.cgroups {
            match fs::write(cgroup.join("cgroup.procs"), pid.to_string()) {
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                result => result?,
            }
        }
        Ok(())
    }

    async fn read_output(
        &self,
        stdout: &mut ChildStdout,
        text: &mut String,
        counters: &Counters,
    ) -> io::Result<()> {
        let mut reader = BufReader::new(stdout);
        while let Some(line) = read_line(&mut reader, OUTPUT_LIMIT).await? {
            counters.printed.fetch_add(line.len() as u64, Relaxed);
            let status: Status = serde_json::from_str(&line).unwrap_or_default();

            if status.message_type == "status" {
                counters.files.store(status.files_done, Relaxed);
                self.progress
                    .send_modify(|now| now.bytes = status.bytes_done);
            } else if text.len() + line.len() < OUTPUT_LIMIT {
                text.push_str(&line);
            } else {
                return Err(io::Error::other("it is longer than 64 MiB"));
            }
        }
        Ok(())
    }

    /// Collects the error output. Fails as soon as it shows that the command cannot succeed.
    async fn read_errors(
        &self,
        stderr: &mut ChildStderr,
        errors: &mut String,
        counters: &Counters,
    ) -> Result<(), Failure> {
        let (mut reader, mut retries) = (BufReader::new(stderr), 0);
        while let Ok(Some(line)) = read_line(&mut reader, ERRORS_LIMIT).await {
            // The first lines show the cause, and the last ones the result.
            if errors.len() > ERRORS_LIMIT && !line.trim().is_empty() {
                errors.truncate(errors.floor_char_boundary(ERRORS_LIMIT / 2));
                errors.push('\n');
            }
            errors.push_str(&line);

            if line.contains("retrying after") {
                retries += u32::from(match classify(&line).0 {
                    FailureKind::Full | FailureKind::Denied | FailureKind::Damaged => true,
                    FailureKind::Unreachable => counters.traffic.load(Relaxed) < WORKING_BYTES,
                    _ => line.contains("<config/"),
                });
            }
            // restic would skip a file that it cannot read, and still save a snapshot.
            if retries >= RETRY_LIMIT || line.contains(r#""message_type":"error""#) {
                return Err(explain(&self.repository, errors));
            }
        }
        Ok(())
    }

    /// Returns the exceeded timeout when the process has stalled. Most commands of restic 0.14 report
    /// no progress, so this counts the bytes that the process reads and writes.
    async fn watch(&self, pid: u32, call: &Call, counters: &Counters) -> Duration {
        let (mut last_traffic, mut last_files, mut idle) = (0, 0, Duration::ZERO);
        loop {
            time::sleep(WATCH_INTERVAL).await;
            let Some((read, written)) = transferred(pid) else {
                continue;
            };
            if call.is("restore") {
                self.progress
                    .send_modify(|now| now.bytes = written.min(now.total_bytes));
            }

            let traffic = (read + written).saturating_sub(counters.printed.load(Relaxed));
            counters.traffic.store(traffic, Relaxed);
            let files = counters.files.load(Relaxed);
            if traffic >= last_traffic + PROGRESS_BYTES || files != last_files {
                (last_traffic, last_files, idle) = (traffic, files, Duration::ZERO);
            } else if !is_runnable(pid) {
                // On a busy node, deriving the key alone can take a minute.
                idle += WATCH_INTERVAL;
            }

            let limit = if traffic < WORKING_BYTES {
                START_TIMEOUT
            } else {
                STALL_TIMEOUT
            };
            if idle > limit {
                return limit;
            }
        }
    }
}

async fn relay(stdout: &mut ChildStdout, mut sink: impl AsyncWrite + Unpin) -> io::Result<()> {
    let mut reader = BufReader::with_capacity(64 << 10, stdout);
    tokio::io::copy_buf(&mut reader, &mut sink).await.map(drop)
}

/// Reads a line, or its first `limit` bytes.
async fn read_line(
    reader: &mut BufReader<impl AsyncRead + Unpin>,
    limit: usize,
) -> io::Result<Option<String>> {
    let mut bytes = Vec::new();
    reader
        .take(limit as u64)
        .read_until(b'\n', &mut bytes)
        .await?;
    Ok((!bytes.is_empty()).then(|| String::from_utf8_lossy(&bytes).into_owned()))
}

/// Returns the bytes that a process has read and written, including those on sockets and pipes.
fn transferred(pid: u32) -> Option<(u64, u64)> {
    let text = fs::read_to_string(format!("/proc/{pid}/io")).ok()?;
    let field = |name: &str| {
        text.lines()
            .find_map(|l| l.strip_prefix(name)?.parse::<u64>().ok())
    };
    field("rchar: ").zip(field("wchar: "))
}

/// Returns whether a thread of the process is using a CPU or waiting for one.
fn is_runnable(pid: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    threads.flatten().flatten().any(|thread| {
        fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") R "))
    })
}
