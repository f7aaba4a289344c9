//! Handles the daemon's requests.

use std::fs;
use std::io::Write;
use std::os::fd::{AsFd, OwnedFd};

use jiff::Timestamp;
use rustix::fs::{Access, Mode, OFlags, access};
use rustix::process::pidfd_send_signal;

use super::container::{Container, Stage, Waiter};
use super::log::note;
use super::pool::RESERVE;
use super::server::{Rejected, Server};
use super::spawn::{confinement, failed};
use super::{adopt, create};
use crate::errors::chain;
use crate::plan::{Layer, Plan, check_id};
use crate::process_info;
use crate::protocol::{Failure, PROTOCOL, Reply, Request};
use crate::state::ExitStatus;
use crate::sys::process;

/// A reply with the descriptors that it carries.
type Answer = (Reply, Vec<OwnedFd>);

impl Server {
    pub(super) fn request(&mut self, waiter: Waiter, request: Request) {
        self.postpone_pool();
        if let Some(result) = self.handle(waiter, request).transpose() {
            self.answer(waiter, result);
        }
    }

    /// Handles a request. Returns `None` if a later event sends the reply.
    fn handle(&mut self, waiter: Waiter, request: Request) -> Result<Option<Answer>, Failure> {
        let reply = match request {
            Request::Hello { exits } => {
                for (id, status) in exits {
                    self.accept_status(&id, status);
                }
                Some(Reply::Hello {
                    pid: std::process::id(),
                    protocol: PROTOCOL,
                    build: self.build.clone(),
                })
            }
            Request::Create(plan) => return self.create(waiter, &plan),
            Request::Start { id } => self.start(waiter, &id)?,
            Request::Signal { id, signal } => {
                self.signal(&id, signal).map(|()| Some(Reply::Done))?
            }
            Request::Kill { id } => self.kill(&id).map(|()| Some(Reply::Done))?,
            Request::Freeze { id, frozen } => {
                self.freeze(&id, frozen).map(|()| Some(Reply::Done))?
            }
            Request::List => {
                let states = self.containers.values().filter_map(Container::state);
                Some(Reply::States(states.collect()))
            }
            Request::State { id } => {
                let key = self.key(&id).ok();
                Some(Reply::State(
                    key.and_then(|key| self.containers[&key].state()),
                ))
            }
            Request::Remains => Some(Reply::Ids(self.remains()?)),
            Request::Wait { id } => self.wait(waiter, &id)?,
            Request::Hold { id } => {
                let (root, fds) = self.held(self.key(&id)?)?;
                return Ok(Some((Reply::Held { root }, fds)));
            }
            Request::Netns { id } => {
                let netns = self.netns(self.key(&id)?)?;
                return Ok(Some((Reply::Descriptors, vec![netns])));
            }
            Request::Root { id } => match self.root(&id)? {
                Some(root) => {
                    let saved = confinement(&self.paths.container(&id)).ok();
                    let remap = saved.and_then(|saved| saved.remap);
                    return Ok(Some((Reply::Root { remap }, vec![root])));
                }
                None => Some(Reply::Done),
            },
            Request::Attach { id, .. } => return self.attach(&id).map(Some),
            Request::Delete { id } => self.delete(waiter, &id)?,
            Request::Exec { id, plan } => self.exec(waiter, &id, &plan).map(|()| None)?,
            Request::StartSession { id, plan } => {
                self.start_session(waiter, &id, &plan).map(|()| None)?
            }
            Request::WaitForSession(session) => self.wait_for_session(waiter, session)?,
            Request::Upgrade { exe, .. } => {
                access(&exe, Access::EXEC_OK)
                    .map_err(|errno| failed(&format!("execute {}", exe.display()), errno))?;
                self.upgrade = Some(exe);
                self.kill_execs(|_| true);
                self.kill_starting_sessions();
                Some(Reply::Done)
            }
            Request::Shutdown => {
                let count = self.containers.len();
                self.stopping = count == 0;
                if !self.stopping {
                    return Err(Failure::State(format!(
                        "cannot stop the supervisor: {count} containers still exist"
                    )));
                }
                Some(Reply::Done)
            }
        };
        Ok(reply.map(|reply| (reply, Vec::new())))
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

    pub(super) fn answer(&mut self, waiter: Waiter, result: Result<Answer, Failure>) {
        match result {
            Ok((reply, fds)) => self.reply(waiter, &reply, fds),
            Err(failure) => self.reply(waiter, &Reply::Failed(failure), Vec::new()),
        }
    }

    pub(super) fn key(&self, id: &str) -> Result<u64, Failure> {
        self.by_id.get(id).copied().ok_or(Failure::NotFound)
    }

    fn create(&mut self, waiter: Waiter, plan: &Plan) -> Result<Option<Answer>, Failure> {
        if let Ok(key) = self.key(&plan.id) {
            let container = self.containers.get_mut(&key).ok_or(Failure::NotFound)?;
            return match container.stage {
                Stage::Creating => {
                    container.creating.push(waiter);
                    Ok(None)
                }
                Stage::Exited => Err(Failure::state("the container has already exited")),
                _ => self.created(key).map(Some),
            };
        }
        self.postponed.remove(&plan.id);
        let sandbox = match plan.other {
            None => self.take_sandbox(plan),
            Some(_) => None,
        };
        let (cgroups, descriptors) = (&mut self.cgroups, &self.open_files);
        let mut container = create::make(plan, &self.paths, cgroups, descriptors, sandbox)?;
        container.creating.push(waiter);
        if let Err(Rejected { container, error }) = self.insert(container) {
            // Out of descriptors or memory. The container cannot be monitored without events.
            note(&format!("failed to watch container {}: {error}", plan.id));
            create::abandon(&container);
            return Err(failed("watch the container", error));
        }
        Ok(None)
    }

    /// Returns the reply to a create request: the pid and the descriptors that the daemon holds.
    pub(super) fn created(&self, key: u64) -> Result<Answer, Failure> {
        let (root, mut fds) = self.held(key)?;
        fds.push(self.netns(key)?);
        let (pid, _) = self.containers[&key].record.first_process();
        Ok((Reply::Created { pid, root }, fds))
    }

    /// Returns the container's descriptors that the daemon holds, and whether they include its
    /// root.
    fn held(&self, key: u64) -> Result<(bool, Vec<OwnedFd>), Failure> {
        let container = &self.containers[&key];
        let all = [&container.pidfd, &container.fifos[0], &container.fifos[1]];
        let mut fds = Vec::new();
        for fd in all.into_iter().flatten() {
            let copy = fd.try_clone();
            fds.push(copy.map_err(|error| failed("duplicate a file descriptor", error))?);
        }
        if container.pidfd.is_none() {
            return Err(Failure::state("the container has exited"));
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
            return Err(Failure::state("the container has exited"));
        }
        if container.record.kept && container.record.first.is_none() {
            // Its keeper is in the host's network namespace.
            return Err(Failure::state("the container is still being created"));
        }
        let (pid, start_time) = container.record.first_process();
        let path = format!("/proc/{pid}/ns/net");
        let file = fs::File::open(&path)
            .map_err(|error| Failure::Step(format!("failed to open {path}: {error}")))?;
        if process_info::start_time(pid) != Some(start_time) {
            return Err(Failure::state("the container has exited"));
        }
        Ok(file.into())
    }

    fn root(&self, id: &str) -> Result<Option<OwnedFd>, Failure> {
        let container = self.key(id).ok().map(|key| &self.containers[&key]);
        let Some(container) = container.filter(|container| container.stage != Stage::Exited) else {
            return Ok(None);
        };
        if container.stage == Stage::Creating {
            return Err(Failure::state("the container is still being created"));
        }
        open_root(container).map(Some)
    }

    fn start(&mut self, waiter: Waiter, id: &str) -> Result<Option<Reply>, Failure> {
        let key = self.key(id)?;
        let container = self.containers.get_mut(&key).ok_or(Failure::NotFound)?;
        match container.stage {
            Stage::Creating => return Err(Failure::state("the container is still being created")),
            Stage::Created => {
                container.stage = Stage::Starting;
                container.starting.push(waiter);
                container.record.started_at = Some(Timestamp::now());
                container.save();
                self.release(key);
                self.allow_pool(key, RESERVE);
            }
            Stage::Starting => container.starting.push(waiter),
            Stage::Running => {
                let started = container
                    .started()
                    .expect("a running container was started");
                return Ok(Some(Reply::Started(started)));
            }
            Stage::Exited => {
                // The request is a retry after a lost reply, so repeat the original result.
                let exit = container.record.exit.clone();
                if let Some(ExitStatus {
                    reason: Some(message),
                    code: exit_code,
                    ..
                }) = exit
                {
                    return Err(Failure::Start { message, exit_code });
                }
                return match container.started() {
                    Some(started) => Ok(Some(Reply::Started(started))),
                    None => Err(Failure::state("the container exited before it was started")),
                };
            }
        }
        Ok(None)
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
            return Err(Failure::Step(format!("invalid signal {signal}")));
        };
        pidfd_send_signal(first.as_fd(), signal).map_err(|errno| match errno {
            // The process has exited, but the event has not arrived yet.
            rustix::io::Errno::SRCH => Failure::state("the container is not running"),
            errno => Failure::Step(format!("failed to send the signal: {errno}")),
        })
    }

    fn kill(&mut self, id: &str) -> Result<(), Failure> {
        let container = &self.containers[&self.key(id)?];
        if container.stage == Stage::Exited {
            return Ok(());
        }
        Ok(container.cgroup.kill()?)
    }

    fn freeze(&mut self, id: &str, frozen: bool) -> Result<(), Failure> {
        let key = self.key(id)?;
        let container = self.containers.get_mut(&key).ok_or(Failure::NotFound)?;
        if container.stage == Stage::Exited {
            return Err(Failure::state("the container is not running"));
        }
        container.cgroup.freeze(frozen)?;
        container.paused = frozen;
        Ok(())
    }

    fn wait(&mut self, waiter: Waiter, id: &str) -> Result<Option<Reply>, Failure> {
        let key = self.key(id)?;
        let container = self.containers.get_mut(&key).ok_or(Failure::NotFound)?;
        let exit = container.record.exit.clone();
        if exit.is_none() {
            container.waiting.push(waiter);
        }
        Ok(exit.map(Reply::Exited))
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
    fn delete(&mut self, waiter: Waiter, id: &str) -> Result<Option<Reply>, Failure> {
        let Ok(key) = self.key(id) else {
            return self.delete_unadopted(id).map(|()| Some(Reply::Done));
        };
        let container = self.containers.get_mut(&key).ok_or(Failure::NotFound)?;
        container.deleting.push(waiter);
        if container.stage != Stage::Exited
            && let Err(error) = container.cgroup.kill()
        {
            note(&chain(&error));
        }
        self.delete_if_asked(key);
        Ok(None)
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
        return Err(Failure::state("the container has exited"));
    }
    root.map_err(|errno| Failure::Step(format!("failed to open {path}: {errno}")))
}
