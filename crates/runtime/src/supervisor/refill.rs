//! Creates, hands out and removes the sandboxes of the [`super::pool`].

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use rustix::event::epoll;
use rustix::fs::MemfdFlags;

use super::container::{self, Container, Stage};
use super::directories::{self, SandboxData};
use super::log::note;
use super::pool::{RETRY, SETTLE, to_mount};
use super::remap;
use super::sandbox::{SANDBOX_PREFIX, Sandbox};
use super::server::{Server, Source};
use super::spawn::failed;
use crate::child::{self, SandboxSetup, WARM};
use crate::paths::ContainerPaths;
use crate::plan::{Plan, Shape};
use crate::process_info;
use crate::protocol::Failure;
use crate::sys::process::{Cloned, clone_child};

impl Server {
    /// Delays refilling the pool, because a client is waiting for a reply or soon will be.
    pub(super) fn postpone_pool(&mut self) {
        self.pool.settled = Some(Instant::now() + SETTLE);
        self.pool.urgent_below = 0;
    }

    /// Allows refilling the pool up to `count`, because the client of container `key` is unlikely to be waiting for the
    /// supervisor. During a burst of starts, a sandbox would only take CPU time from the other containers.
    pub(super) fn allow_pool(&mut self, key: u64, count: usize) {
        let is_busy = |(other, container): (&u64, &Container)| {
            *other != key && matches!(container.stage, Stage::Creating | Stage::Starting)
        };
        if !self.containers.iter().any(is_busy) {
            self.pool.urgent_below = count;
        }
    }

    /// Takes a sandbox for the container of `plan`, if one is available.
    pub(super) fn take_sandbox(&mut self, plan: &Plan) -> Option<Sandbox> {
        if !self.pool.ask(plan, Instant::now()) {
            return None;
        }
        loop {
            let ready = || {
                let sandboxes = self.pool.sandboxes.iter();
                sandboxes.filter(|(_, sandbox)| sandbox.ready)
            };
            let mut of_image = ready().filter(|(_, sandbox)| sandbox.lower == to_mount(plan));
            let key = *of_image.next().or_else(|| ready().next())?.0;
            let sandbox = self.pool.sandboxes.remove(&key)?;
            for fd in [&sandbox.pidfd, &sandbox.report] {
                let _ = epoll::delete(&self.epoll, fd);
            }
            if !sandbox.has_ended() {
                return Some(sandbox);
            }
            sandbox.destroy();
        }
    }

    /// Handles a sandbox becoming ready or exiting.
    pub(super) fn sandbox_event(&mut self, key: u64) {
        let Some(sandbox) = self.pool.sandboxes.get_mut(&key) else {
            return;
        };
        let mut message = [0; 4096];
        let count = rustix::io::read(&sandbox.report, &mut message).unwrap_or(0);
        if message[..count] == [WARM] {
            sandbox.ready = true;
            return;
        }
        if count == 0 && !sandbox.has_ended() {
            return;
        }
        let reason = serde_json::from_slice::<child::ChildFailure>(&message[..count]);
        let reason = reason.map_or_else(
            |_| "its process exited".to_owned(),
            |failure| failure.message,
        );
        note(&format!("discarding sandbox {}: {reason}", sandbox.name));
        if let Some(sandbox) = self.pool.sandboxes.remove(&key) {
            sandbox.destroy();
        }
        self.pool.not_before = Some(Instant::now() + RETRY);
    }

    /// How long until [`Self::maintain_pool`] has work to do, or `None` if only an event can cause any.
    pub(super) fn pool_timeout(&self) -> Option<Duration> {
        if self.stopping || self.upgrade.is_some() {
            return None;
        }
        let now = Instant::now();
        let due = self.pool.due(now)?;
        Some(due.saturating_duration_since(now))
    }

    /// Creates or removes one sandbox, if that is due.
    pub(super) fn maintain_pool(&mut self) {
        let now = Instant::now();
        let due = self.pool_timeout();
        if due != Some(Duration::ZERO) {
            return;
        }
        let wanted = self.pool.demand.wanted(now);
        if self.pool.sandboxes.len() > wanted {
            if let Some((_, sandbox)) = self.pool.sandboxes.pop_first() {
                sandbox.destroy();
            }
        } else if self.pool.sandboxes.len() < wanted
            && let Err(failure) = self.add_sandbox()
        {
            note(&format!("failed to create a sandbox: {failure:?}"));
            self.pool.not_before = Some(now + RETRY);
        }
    }

    fn add_sandbox(&mut self) -> Result<(), Failure> {
        let Some(shape) = self.pool.shape.clone() else {
            return Ok(());
        };
        let uuid = fs::read_to_string("/proc/sys/kernel/random/uuid")
            .map_err(step("generate a sandbox name"))?;
        let name = format!("{SANDBOX_PREFIX}{}", uuid.trim());
        let paths = self.paths.sandbox(&name);
        let sandbox = self
            .make_sandbox(name.clone(), &paths, &shape)
            .inspect_err(|_| {
                directories::remove(&paths, &self.cgroups.of(&name));
            })?;
        let key = self.next_key;
        self.next_key += 1;
        for fd in [&sandbox.pidfd, &sandbox.report] {
            if let Err(error) = Source::Sandbox(key).watch(&self.epoll, fd) {
                sandbox.destroy();
                return Err(step("watch the sandbox")(error));
            }
        }
        self.pool.sandboxes.insert(key, sandbox);
        Ok(())
    }

    fn make_sandbox(
        &mut self,
        name: String,
        paths: &ContainerPaths,
        shape: &Shape,
    ) -> Result<Sandbox, Failure> {
        directories::make_bundle(paths)?;
        fs::write(paths.group_name(), &name).map_err(step("write the sandbox's name"))?;
        let cgroup = self.cgroups.make(&name, Vec::new(), &shape.device_rules)?;
        let report = container::open_reader(&paths.report_fifo())
            .map_err(step("open the sandbox's report FIFO"))?;
        let host = fs::File::open("/proc/self/ns/mnt")
            .map_err(step("open the supervisor's mount namespace"))?;
        let plan = rustix::fs::memfd_create("plan", MemfdFlags::CLOEXEC)
            .map_err(|errno| step("create the sandbox's plan file")(errno.into()))?;
        let (wake, woken) = UnixStream::pair().map_err(step("create a socket"))?;
        let directory = cgroup.open_v2()?;
        let data = SandboxData::make(paths)?;
        let lower = self.pool.lower.clone();
        let (cloned, users) = remap::clone_with(&shape.namespaces, &|flags| {
            let cloned = clone_child(flags, directory.as_ref().map(AsFd::as_fd));
            cloned.map_err(step("clone the sandbox's process"))
        })?;
        let Cloned::Parent { pid, pidfd } = cloned else {
            child::wait(SandboxSetup {
                shape,
                lower: &lower,
                paths,
                cgroup: &cgroup,
                descriptors: &self.open_files,
                host: host.into(),
                plan: plan.into(),
                wake: woken,
                users,
            })
        };
        Ok(Sandbox {
            start_time: process_info::start_time(pid).unwrap_or(0),
            name,
            paths: paths.clone(),
            cgroup,
            pid,
            pidfd,
            report,
            plan: plan.into(),
            wake,
            data: Some(data),
            lower,
            ready: false,
        })
    }

    /// Removes all sandboxes.
    pub(super) fn destroy_pool(&mut self) {
        for (_, sandbox) in std::mem::take(&mut self.pool.sandboxes) {
            sandbox.destroy();
        }
    }
}

fn step(what: &'static str) -> impl FnOnce(io::Error) -> Failure {
    move |error| failed(what, error)
}
