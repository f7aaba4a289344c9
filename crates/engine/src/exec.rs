//! Runs additional processes in containers (`docker exec`), including those of tasks.

pub(crate) mod table;

use std::{sync::Arc, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use shoal_runtime::{
    ExecError, ExecStart, ExecStreams, ExecTerminal, OperationError, Phase, TerminalSize,
};
use shoal_types::{ContainerId, text::error_chain};
use tokio::{io::BufReader, time};

use self::table::{Exec, ExecState};
use crate::{
    engine::Engine,
    error::EngineError,
    events::{EventKind, Subject},
    snapshot::Snapshot,
    standalone::Status,
};

/// How long the exit code of a process is kept.
const RETENTION: Duration = Duration::from_mins(5);
/// How long an exec waits for a container that a snapshot, a backup or a commit has paused.
const HOLD_TIMEOUT: Duration = Duration::from_secs(30);
const HOLD_RETRY: Duration = Duration::from_millis(20);

/// Discards a terminal's output until its process exits.
async fn discard(terminal: ExecTerminal) {
    let mut sink = tokio::io::sink();
    let mut shown = BufReader::new(terminal);
    // Reading a closed terminal returns an error.
    drop(tokio::io::copy_buf(&mut shown, &mut sink).await);
}

impl Engine {
    /// Inspects a container, but first waits for the end of a pause that the engine has caused.
    pub async fn inspect_for_exec(&self, reference: &str) -> Result<Snapshot, EngineError> {
        let mut wait = HoldWait::start();
        loop {
            let container = self.inspect(reference).await?;
            if container.status() != Status::Paused || !wait.retry(self, container.id()).await {
                return Ok(container);
            }
        }
    }

    /// Creates an exec instance and returns its id.
    pub fn create_exec(
        &self,
        subject: Subject,
        start: ExecStart,
        detach_keys: String,
    ) -> Result<String, EngineError> {
        if start.args.first().is_none_or(String::is_empty) {
            return Err(EngineError::Invalid("No exec command specified".to_owned()));
        }
        // Half of the id comes from the container's id, so that any manager can route requests to the right node.
        let random = ContainerId::from_random(rand::random());
        let id = [&subject.id, &random].map(|id| &id.as_str()[..32]).concat();
        let command = start.args.join(" ");
        let state = ExecState {
            id: id.clone(),
            container: subject.id,
            start,
            detach_keys,
            pid: 0,
            is_running: false,
            code: None,
        };
        let exec = Exec {
            state,
            subject: Arc::new(subject),
            running: None,
            is_reported: false,
            is_orphan: false,
        };
        let subject = exec.subject.clone();
        self.inner.execs.lock().insert(id.clone(), exec);
        let exec = id.clone();
        let created = EventKind::ExecCreated { exec, command };
        self.events().emit_now(subject, created);
        Ok(id)
    }

    /// Starts the process and returns its streams. Without streams, it runs detached.
    pub async fn start_exec(
        &self,
        id: &str,
        size: Option<TerminalSize>,
        is_detached: bool,
    ) -> Result<ExecStreams, EngineError> {
        let (mut start, subject) = {
            let execs = self.inner.execs.lock();
            let exec = execs.get(id).filter(|exec| !exec.is_orphan);
            let exec = exec.ok_or_else(|| no_such(id))?;
            if exec.state.is_running || exec.state.code.is_some() {
                let text = format!("exec command {id} has already run");
                return Err(EngineError::Conflict(text));
            }
            (exec.state.start.clone(), exec.subject.clone())
        };
        start.size = size.or(start.size);
        if is_detached {
            (start.stdin, start.stdout, start.stderr) = (false, false, false);
        }
        let command = start.args.join(" ");
        let failed = |message, code| {
            self.ended(id, code);
            Err(EngineError::Start { message, code })
        };

        let mut wait = HoldWait::start();
        let started = loop {
            let started = self
                .runtime()
                .start_exec(subject.id.as_str(), start.clone())
                .await;
            let is_refused = matches!(started, Err(ExecError::Operation(OperationError::State(_))));
            if !is_refused || !wait.retry(self, subject.id).await {
                break started;
            }
        };
        let mut running = match started {
            Ok(started) => started,
            Err(ExecError::Start { message, exit_code }) => return failed(message, exit_code),
            Err(ExecError::Invalid(message)) => return failed(message.to_owned(), 128),
            Err(error) => {
                // A container that has exited may not be deleted yet.
                let state = self.runtime().state(subject.id.as_str()).await;
                let phase = state.map(|state| state.map(|state| state.phase));
                if !matches!(phase, Ok(None | Some(Phase::Exited(_)))) {
                    return Err(EngineError::Conflict(error_chain(&error)));
                }

                let text = format!("No such exec instance: {id}: its container has stopped");
                return Err(EngineError::Missing(text));
            }
        };
        let mut streams = std::mem::take(&mut running.streams);
        if is_detached && let ExecStreams::Terminal(terminal) = std::mem::take(&mut streams) {
            // Without a reader, the process would block once the terminal's buffer is full. It ends with the daemon, which holds
            // the terminal.
            tokio::spawn(discard(terminal));
        }
        let running = Arc::new(running);
        if let Some(exec) = self.inner.execs.lock().get_mut(id) {
            (exec.state.pid, exec.state.is_running) = (running.pid, true);
            exec.running = Some(running.clone());
        }
        let exec = id.to_owned();
        let started = EventKind::ExecStarted { exec, command };
        self.events().emit_now(subject.clone(), started);
        let (engine, exec) = (self.clone(), id.to_owned());
        tokio::spawn(async move {
            // An error means that the process was killed when the supervisor was replaced.
            let code = running.wait().await.unwrap_or(137);
            engine.ended(&exec, code);
            let died = EventKind::ExecDied { exec, code };
            engine.events().emit_now(subject, died);
        });
        Ok(streams)
    }

    fn ended(&self, id: &str, code: i32) {
        if let Some(exec) = self.inner.execs.lock().get_mut(id) {
            (exec.state.is_running, exec.state.code) = (false, Some(code));
            exec.running = None;
        }
        self.inner.exec_ended.notify_waiters();
        let (engine, id) = (self.clone(), id.to_owned());
        tokio::spawn(async move {
            time::sleep(RETENTION).await;
            engine.inner.execs.lock().remove(&id);
        });
    }

    /// Waits until the process has ended and its exit code is known.
    pub async fn wait_exec(&self, id: &str) {
        loop {
            let ended = self.inner.exec_ended.notified();
            if !self.exec(id).is_ok_and(|exec| exec.is_running) {
                return;
            }
            ended.await;
        }
    }

    pub fn exec(&self, id: &str) -> Result<ExecState, EngineError> {
        let execs = self.inner.execs.lock();
        let exec = execs.get(id).ok_or_else(|| no_such(id))?;
        Ok(exec.state.clone())
    }

    /// Reports that the client of an exec has typed the detach keys.
    pub fn report_exec_detach(&self, id: &str) {
        let subject = self.inner.execs.lock().get(id).map(|e| e.subject.clone());
        if let Some(subject) = subject {
            let exec = id.to_owned();
            self.events()
                .emit_now(subject, EventKind::ExecDetached { exec });
        }
    }

    /// Returns the state for a client. An exec whose container was removed reports its exit code once.
    pub fn inspect_exec(&self, id: &str) -> Result<ExecState, EngineError> {
        let mut execs = self.inner.execs.lock();
        let exec = execs.get_mut(id).ok_or_else(|| no_such(id))?;
        let state = exec.state.clone();
        exec.is_reported = state.code.is_some();
        if exec.is_reported && exec.is_orphan {
            execs.remove(id);
        }
        Ok(state)
    }

    /// Sends SIGHUP to the process, as a terminal does when its connection is lost.
    pub fn hang_up_exec(&self, id: &str) {
        let running = self.exec(id).ok().filter(|exec| exec.is_running);
        if let Some(Ok(pid @ 1..)) = running.map(|exec| i32::try_from(exec.pid)) {
            // The process may just have ended.
            let _ = kill(Pid::from_raw(pid), Signal::SIGHUP);
        }
    }

    pub fn resize_exec(&self, id: &str, size: TerminalSize) -> Result<(), EngineError> {
        let execs = self.inner.execs.lock();
        let exec = execs.get(id).ok_or_else(|| no_such(id))?;
        let Some(running) = &exec.running else {
            return Err(EngineError::Conflict(format!("exec {id} is not running")));
        };
        running.resize(size).map_err(EngineError::failed)
    }

    /// Returns the ids of a container's exec instances that have not exited.
    pub fn execs_of(&self, container: ContainerId) -> Vec<String> {
        let execs = self.inner.execs.lock();
        let is_match = |state: &ExecState| state.container == container && state.code.is_none();
        let of = execs.values().filter(|exec| is_match(&exec.state));
        of.map(|exec| exec.state.id.clone()).collect()
    }
}

/// Waits while the engine holds a container paused, as replication does every few seconds.
struct HoldWait {
    deadline: time::Instant,
    was_held: bool,
}

impl HoldWait {
    fn start() -> Self {
        Self {
            deadline: time::Instant::now() + HOLD_TIMEOUT,
            was_held: true,
        }
    }

    /// Returns whether to try again. A hold may have ended since the last attempt, so one more
    /// attempt follows after the container is seen without a hold.
    async fn retry(&mut self, engine: &Engine, id: ContainerId) -> bool {
        let is_held = engine.inner.records.held().contains(&id);
        let was_held = std::mem::replace(&mut self.was_held, is_held);
        time::sleep(HOLD_RETRY).await;
        (is_held || was_held) && time::Instant::now() < self.deadline
    }
}

fn no_such(id: &str) -> EngineError {
    EngineError::Missing(format!("No such exec instance: {id}"))
}
