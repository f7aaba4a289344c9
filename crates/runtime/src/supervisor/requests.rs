//! Handles the daemon's requests.

use std::fs;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};

use jiff::Timestamp;
use rustix::fs::{Mode, OFlags};
use rustix::process::pidfd_send_signal;

use super::container::{Container, Stage, Waiter};
use super::log::note;
use super::server::Server;
use super::{adopt, create};
use crate::errors::chain;
use crate::plan::{Layer, Plan, check_id};
use crate::process_info;
use crate::protocol::{Failure, PROTOCOL, Reply, Request};
use crate::sys::process;

impl Server {
    pub(super) fn request(&mut self, asker: Waiter, request: Request) {
        self.postpone_pool();
        match request {
            Request::Hello { exits } => {
                for (id, status) in exits {
                    self.told_status(&id, status);
                }
                self.reply(
                    asker,
                    &Reply::Hello {
                        pid: std::process::id(),
                        protocol: PROTOCOL,
                        build: self.build.clone(),
                        exec: true,
                    },
                    Vec::new(),
                );
            }
            Request::Create(plan) => self.create(asker, &plan),
            Request::Start { id } => self.start(asker, &id),
            Request::Signal { id, signal } => {
                let result = self.signal(&id, signal);
                self.answer(asker, result);
            }
            Request::Kill { id } => {
                let result = self.kill(&id);
                self.answer(asker, result);
            }
            Request::Freeze { id, frozen } => {
                let result = self.freeze(&id, frozen);
                self.answer(asker, result);
            }
            Request::List => {
                let states = self
                    .containers
                    .values()
                    .filter_map(super::container::Container::state);
                let states = Reply::States(states.collect());
                self.reply(asker, &states, Vec::new());
            }
            Request::State { id } => {
                let state = self
                    .key(&id)
                    .ok()
                    .and_then(|key| self.containers[&key].state());
                self.reply(asker, &Reply::State(state), Vec::new());
            }
            Request::Remains => {
                let remains = self.remains();
                let result = remains.map(|ids| (Reply::Ids(ids), Vec::new()));
                self.answer_with(asker, result);
            }
            Request::Wait { id } => self.wait(asker, &id),
            Request::Hold { id } => {
                let result = self.key(&id).and_then(|key| self.held(key));
                let held = |(root, fds)| (Reply::Held { root }, fds);
                self.answer_with(asker, result.map(held));
            }
            Request::Netns { id } => {
                let result = self.key(&id).and_then(|key| self.netns(key));
                self.answer_with(asker, result.map(|fd| (Reply::Descriptors, vec![fd])));
            }
            Request::Root { id } => {
                let result = self.root(&id).map(|root| match root {
                    Some(root) => (Reply::Descriptors, vec![root]),
                    None => (Reply::Done, Vec::new()),
                });
                self.answer_with(asker, result);
            }
            Request::Attach {
                id,
                stdout,
                stderr,
                resumable,
            } => {
                let result = self.attach(&id, [stdout, stderr], resumable);
                self.answer_with(asker, result);
            }
            Request::Delete { id } => self.delete(asker, &id),
            Request::Exec { id, plan } => {
                if let Err(failure) = self.exec(asker, &id, &plan) {
                    self.answer(asker, Err(failure));
                }
            }
            Request::StartSession { id, plan } => {
                if let Err(failure) = self.start_session(asker, &id, &plan) {
                    self.answer(asker, Err(failure));
                }
            }
            Request::WaitForSession(session) => self.wait_for_session(asker, session),
            Request::Upgrade {
                exe,
                adopts_sessions,
            } => {
                use rustix::fs::{Access, access};
                let result = access(&exe, Access::EXEC_OK).map_err(|errno| {
                    Failure::Step(format!("failed to execute {}: {errno}", exe.display()))
                });
                if result.is_ok() {
                    self.upgrade = Some(exe);
                    self.successor_adopts_sessions = adopts_sessions;
                    self.kill_execs(|_| true);
                    self.kill_sessions_for(adopts_sessions);
                }
                self.answer(asker, result);
            }
            Request::Shutdown => {
                let result = match self.containers.len() {
                    0 => Ok(()),
                    count => Err(Failure::State(format!("{count} containers still exist"))),
                };
                self.stopping = result.is_ok();
                self.answer(asker, result);
            }
        }
    }

    /// The ids of state directories that belong to no container.
    fn remains(&self) -> Result<Vec<String>, Failure> {
        let states = self.paths.states();
        let failed = |error| Failure::Step(format!("failed to read {}: {error}", states.display()));
        let mut ids = Vec::new();
        for entry in fs::read_dir(&states).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            let id = name.into_string().unwrap_or_default();
            let known = self.by_id.contains_key(&id) || self.postponed.contains(&id);
            if check_id(&id).is_ok() && !known {
                ids.push(id);
            }
        }
        ids.sort();
        Ok(ids)
    }

    fn answer(&mut self, asker: Waiter, result: Result<(), Failure>) {
        self.answer_with(asker, result.map(|()| (Reply::Done, Vec::new())));
    }

    fn answer_with(&mut self, asker: Waiter, result: Result<(Reply, Vec<OwnedFd>), Failure>) {
        match result {
            Ok((reply, fds)) => self.reply(asker, &reply, fds),
            Err(failure) => self.reply(asker, &Reply::Failed(failure), Vec::new()),
        }
    }

    pub(super) fn key(&self, id: &str) -> Result<u64, Failure> {
        self.by_id.get(id).copied().ok_or(Failure::NotFound)
    }

    fn create(&mut self, asker: Waiter, plan: &Plan) {
        if let Ok(key) = self.key(&plan.id) {
            let container = self
                .containers
                .get_mut(&key)
                .expect("both maps name the same containers");
            return match container.stage {
                Stage::Creating => container.creating.push(asker),
                Stage::Exited => {
                    let failure = Failure::State("the container has already exited".to_owned());
                    self.answer(asker, Err(failure));
                }
                _ => self.reply_created(asker, key),
            };
        }
        self.postponed.remove(&plan.id);
        let sandbox = match plan.other {
            None => self.take_sandbox(plan),
            Some(_) => None,
        };
        let (cgroups, descriptors) = (&mut self.cgroups, &self.open_files);
        let made = create::make(plan, &self.paths, cgroups, descriptors, sandbox);
        match made {
            Err(failure) => self.answer(asker, Err(failure)),
            Ok(mut container) => {
                container.creating.push(asker);
                if let Err(rejected) = self.insert(container) {
                    // Out of descriptors or memory. The container cannot be monitored without events.
                    let error = &rejected.error;
                    note(&format!("failed to watch container {}: {error}", plan.id));
                    let failure = Failure::Step(format!("failed to watch the container: {error}"));
                    create::abandon(&rejected.container);
                    self.answer(asker, Err(failure));
                }
            }
        }
    }

    /// Replies to a create request with the pid and the descriptors that the daemon holds.
    pub(super) fn reply_created(&mut self, asker: Waiter, key: u64) {
        let result = self.held(key).and_then(|(root, mut fds)| {
            fds.push(self.netns(key)?);
            let (pid, _) = self.containers[&key].record.first_process();
            Ok((Reply::Created { pid, root }, fds))
        });
        self.answer_with(asker, result);
    }

    /// Returns the container's descriptors that the daemon holds, and whether they include its
    /// root.
    fn held(&self, key: u64) -> Result<(bool, Vec<OwnedFd>), Failure> {
        let container = &self.containers[&key];
        let all = [&container.pidfd, &container.fifos[0], &container.fifos[1]];
        let mut fds = Vec::new();
        for fd in all.into_iter().flatten() {
            let copy = fd.try_clone().map_err(|error| {
                Failure::Step(format!("failed to duplicate a file descriptor: {error}"))
            })?;
            fds.push(copy);
        }
        if container.pidfd.is_none() {
            return Err(Failure::State("the container has exited".to_owned()));
        }
        let root = container.record.layer == Layer::Kept;
        if root {
            fds.insert(1, open_root(container)?);
        }
        Ok((root, fds))
    }

    fn netns(&self, key: u64) -> Result<OwnedFd, Failure> {
        let container = &self.containers[&key];
        if container.pidfd.is_none() {
            return Err(Failure::State("the container has exited".to_owned()));
        }
        if container.record.kept && container.record.first.is_none() {
            // Its keeper is in the host's network namespace.
            let text = "the container is still being created".to_owned();
            return Err(Failure::State(text));
        }
        let (pid, start_time) = container.record.first_process();
        let path = format!("/proc/{pid}/ns/net");
        let file = fs::File::open(&path)
            .map_err(|error| Failure::Step(format!("failed to open {path}: {error}")))?;
        if process_info::start_time(pid) != Some(start_time) {
            return Err(Failure::State("the container has exited".to_owned()));
        }
        Ok(file.into())
    }

    fn root(&self, id: &str) -> Result<Option<OwnedFd>, Failure> {
        let container = self.key(id).ok().map(|key| &self.containers[&key]);
        let Some(container) = container.filter(|container| container.stage != Stage::Exited) else {
            return Ok(None);
        };
        if container.stage == Stage::Creating {
            let text = "the container is still being created".to_owned();
            return Err(Failure::State(text));
        }
        open_root(container).map(Some)
    }

    fn start(&mut self, asker: Waiter, id: &str) {
        let key = match self.key(id) {
            Ok(key) => key,
            Err(failure) => return self.answer(asker, Err(failure)),
        };
        let container = self
            .containers
            .get_mut(&key)
            .expect("both maps name the same containers");
        match container.stage {
            Stage::Creating => {
                let failure = Failure::State("the container is still being created".to_owned());
                self.answer(asker, Err(failure));
            }
            Stage::Created => {
                container.stage = Stage::Starting;
                container.starting.push(asker);
                container.record.started_at = Some(Timestamp::now());
                if let Err(error) = container.save() {
                    note(&format!(
                        "failed to save the record of container {id}: {error}"
                    ));
                }
                self.release(key);
                self.allow_pool();
            }
            Stage::Starting => container.starting.push(asker),
            Stage::Running => {
                let started = container
                    .started()
                    .expect("a running container was started");
                self.reply(asker, &Reply::Started(started), Vec::new());
            }
            Stage::Exited => {
                // The request is a retry after a lost reply, so repeat the original result.
                let exit = container.record.exit.clone();
                let result = match (
                    exit.and_then(|exit| exit.reason.map(|reason| (reason, exit.code))),
                    container.started(),
                ) {
                    (Some((message, exit_code)), _) => Err(Failure::Start { message, exit_code }),
                    (None, Some(started)) => Ok((Reply::Started(started), Vec::new())),
                    (None, None) => Err(Failure::State(
                        "the container exited before it was started".to_owned(),
                    )),
                };
                self.answer_with(asker, result);
            }
        }
    }

    /// Tells a created container to execute its command.
    pub(super) fn release(&mut self, key: u64) {
        let Some(container) = self.containers.get(&key) else {
            return;
        };
        // Opened read-write, so that it neither blocks nor fails if the process has died. Its exit then
        // completes the request.
        let result = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .open(container.paths.start_fifo())
            .and_then(|mut fifo| fifo.write_all(&[1]));
        if let Err(error) = result {
            note(&format!(
                "failed to start container {}: {error}",
                container.record.id
            ));
        }
    }

    fn signal(&mut self, id: &str, signal: i32) -> Result<(), Failure> {
        let first = self.containers[&self.key(id)?].first_process()?;
        let Some(signal) = process::signal(signal) else {
            return Err(Failure::Step(format!("signal {signal} cannot be sent")));
        };
        pidfd_send_signal(first.as_fd(), signal).map_err(|errno| match errno {
            // The process has exited, but the event has not arrived yet.
            rustix::io::Errno::SRCH => Failure::State("the container is not running".to_owned()),
            errno => Failure::Step(format!("failed to send the signal: {errno}")),
        })
    }

    fn kill(&mut self, id: &str) -> Result<(), Failure> {
        let container = &self.containers[&self.key(id)?];
        if container.stage == Stage::Exited {
            return Ok(());
        }
        container
            .cgroup
            .kill()
            .map_err(|error| Failure::Step(chain(&error)))
    }

    fn freeze(&mut self, id: &str, frozen: bool) -> Result<(), Failure> {
        let key = self.key(id)?;
        let container = self
            .containers
            .get_mut(&key)
            .expect("both maps name the same containers");
        if container.stage == Stage::Exited {
            return Err(Failure::State("the container is not running".to_owned()));
        }
        container
            .cgroup
            .freeze(frozen)
            .map_err(|error| Failure::Step(chain(&error)))?;
        container.paused = frozen;
        Ok(())
    }

    fn wait(&mut self, asker: Waiter, id: &str) {
        let key = match self.key(id) {
            Ok(key) => key,
            Err(failure) => return self.answer(asker, Err(failure)),
        };
        let container = self
            .containers
            .get_mut(&key)
            .expect("both maps name the same containers");
        match &container.record.exit {
            Some(status) => {
                let reply = Reply::Exited(status.clone());
                self.reply(asker, &reply, Vec::new());
            }
            None => container.waiting.push(asker),
        }
    }

    /// Kills and removes a container that could not be adopted.
    fn delete_unadopted(&mut self, id: &str) -> Result<(), Failure> {
        if !self.postponed.contains(id) {
            return Ok(());
        }
        let errors = adopt::discard(id, &self.paths, &self.cgroups);
        if errors.is_empty() {
            self.postponed.remove(id);
            Ok(())
        } else {
            Err(Failure::Step(errors.join("; ")))
        }
    }

    /// Kills a container, and replies once it is removed. An unknown id counts as already deleted.
    fn delete(&mut self, asker: Waiter, id: &str) {
        let Ok(key) = self.key(id) else {
            let result = self.delete_unadopted(id);
            return self.answer(asker, result);
        };
        let container = self
            .containers
            .get_mut(&key)
            .expect("both maps name the same containers");
        container.deleting.push(asker);
        if container.stage != Stage::Exited
            && let Err(error) = container.cgroup.kill()
        {
            note(&chain(&error));
        }
        self.delete_if_asked(key);
    }
}

/// The root directory of a container's first process.
fn open_root(container: &Container) -> Result<OwnedFd, Failure> {
    let (pid, start_time) = container.record.first_process();
    let path = format!("/proc/{pid}/root");
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(&path, flags, Mode::empty());
    // Checked after opening the root, so that the result applies to the process that owns it.
    if process_info::start_time(pid) != Some(start_time) {
        return Err(Failure::State("the container has exited".to_owned()));
    }
    root.map_err(|errno| Failure::Step(format!("failed to open {path}: {errno}")))
}
