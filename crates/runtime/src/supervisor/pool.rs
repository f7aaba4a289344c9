//! The pool of sandboxes. Its size follows recent demand, and it is refilled while the supervisor is idle.
//!
//! All sandboxes have the shape that was most recently requested repeatedly. A container is created without a sandbox if its
//! shape differs or none is ready. A sandbox exits with the supervisor that created it, and the next supervisor cleans it
//! up. Renaming its bundle transfers it to a container.

use std::collections::{BTreeMap, VecDeque};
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
use super::sandbox::{SANDBOX_PREFIX, Sandbox};
use super::server::{Server, Source};
use super::spawn::failed;
use crate::child::{self, SandboxSetup, WARM};
use crate::paths::ContainerPaths;
use crate::plan::{Layer, Plan, Shape};
use crate::process_info;
use crate::protocol::Failure;
use crate::sys::process::{Cloned, clone_child};

/// The maximum number of sandboxes. Each uses about 0.7 MB, mostly kernel memory.
const CAPACITY: usize = 16;
/// Below this count, a sandbox is created as soon as a container starts. It is more than one because creating a sandbox
/// takes about as long as a short-lived container runs.
const RESERVE: usize = 4;
/// How long a request counts as recent.
const WINDOW: Duration = Duration::from_mins(5);
/// How long the supervisor must be idle before it creates a sandbox while others are left. Creating one blocks
/// requests for about a millisecond.
const SETTLE: Duration = Duration::from_millis(10);
/// The delay after a sandbox could not be created.
const RETRY: Duration = Duration::from_mins(1);
/// The number of consecutive requests for another shape that changes the pool's shape.
const OTHERS: u32 = 3;

/// The recent requests for containers.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The request times, oldest first; at most [`CAPACITY`].
    requests: VecDeque<Instant>,
}

impl Demand {
    fn add(&mut self, now: Instant) {
        if self.requests.len() == CAPACITY {
            self.requests.pop_front();
        }
        self.requests.push_back(now);
    }

    /// How many sandboxes there should be.
    fn wanted(&self, now: Instant) -> usize {
        let recent = |at: &&Instant| now.saturating_duration_since(**at) < WINDOW;
        self.requests.iter().filter(recent).count()
    }

    /// Returns when the demand will next drop by one.
    fn next_change(&self, now: Instant) -> Option<Instant> {
        let ends = self.requests.iter().map(|at| *at + WINDOW);
        ends.filter(|end| *end > now).min()
    }
}

#[derive(Default)]
pub(super) struct Pool {
    shape: Option<Shape>,
    /// The most recently requested layers.
    lower: Vec<String>,
    /// Requests in a row for a shape that is not the pool's.
    others: u32,
    demand: Demand,
    /// By number: the oldest first.
    sandboxes: BTreeMap<u64, Sandbox>,
    /// When the supervisor will count as idle.
    settled: Option<Instant>,
    /// The latest request started a container, and no other one was being created or started.
    starting: bool,
    /// No sandbox is created before this time, because the last attempt failed.
    not_before: Option<Instant>,
}

/// Returns the layers that a sandbox mounts in advance for such a plan. There are none if the layer is kept: the container
/// could not use a volatile mount, and removing a non-volatile one would block on the disk.
fn to_mount(plan: &Plan) -> &[String] {
    match plan.layer {
        Layer::Volatile => &plan.rootfs.lower,
        Layer::Kept => &[],
    }
}

impl Pool {
    /// Records a request, and returns whether a sandbox may match it.
    fn ask(&mut self, plan: &Plan, now: Instant) -> bool {
        let Some(shape) = Shape::of(plan) else {
            return false;
        };
        if self.shape.as_ref() == Some(&shape) {
            self.others = 0;
            self.demand.add(now);
            self.lower = to_mount(plan).to_vec();
            return true;
        }
        self.others += 1;
        if self.shape.is_none() || self.others >= OTHERS || self.demand.wanted(now) == 0 {
            self.shape = Some(shape);
            self.others = 0;
            self.demand = Demand::default();
            self.demand.add(now);
            self.lower = to_mount(plan).to_vec();
            // The existing sandboxes have the old shape.
            for (_, sandbox) in std::mem::take(&mut self.sandboxes) {
                sandbox.destroy();
            }
        }
        false
    }

    /// Returns when the pool next needs work that no event will trigger.
    fn due(&self, now: Instant) -> Option<Instant> {
        let wanted = self.demand.wanted(now);
        match self.sandboxes.len() {
            count if count > wanted => Some(now),
            // Create one sandbox at a time.
            _ if self.sandboxes.values().any(|sandbox| !sandbox.ready) => None,
            // Requests may never pause, and a request that finds no sandbox has to wait for the
            // full setup.
            count if count < wanted.min(RESERVE) && self.starting => {
                Some(self.not_before.unwrap_or(now))
            }
            count if count < wanted => Some(self.not_before.max(self.settled).unwrap_or(now)),
            _ => self.demand.next_change(now),
        }
    }
}

impl Server {
    /// Delays refilling the pool, because a client is waiting for a reply or soon will be.
    pub(super) fn postpone_pool(&mut self) {
        self.pool.settled = Some(Instant::now() + SETTLE);
        self.pool.starting = false;
    }

    /// Allows refilling the pool while container `key` starts, because its client is then less likely to be waiting for the
    /// supervisor. During a burst of starts, a sandbox would only take CPU time from the other containers.
    pub(super) fn allow_pool(&mut self, key: u64) {
        let is_busy = |(other, container): (&u64, &Container)| {
            *other != key && matches!(container.stage, Stage::Creating | Stage::Starting)
        };
        self.pool.starting = !self.containers.iter().any(is_busy);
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
        let flags = shape.namespaces.clone_flags;
        let lower = self.pool.lower.clone();
        let cloned = clone_child(flags, directory.as_ref().map(AsFd::as_fd));
        let Cloned::Parent { pid, pidfd } = cloned.map_err(step("clone the sandbox's process"))?
        else {
            child::wait(SandboxSetup {
                shape,
                lower: &lower,
                paths,
                cgroup: &cgroup,
                descriptors: &self.open_files,
                host: host.into(),
                plan: plan.into(),
                wake: woken,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_many_are_wanted_as_were_lately_asked_for() {
        let start = Instant::now();
        let mut demand = Demand::default();
        assert_eq!(demand.wanted(start), 0);
        assert_eq!(demand.next_change(start), None);
        let later = start + WINDOW / 2;
        demand.add(start);
        demand.add(later);
        assert_eq!(demand.wanted(later), 2);
        assert_eq!(demand.next_change(later), Some(start + WINDOW));
        assert_eq!(demand.wanted(start + WINDOW), 1);
        assert_eq!(demand.wanted(later + WINDOW), 0);
        assert_eq!(demand.next_change(later + WINDOW), None);
    }

    #[test]
    fn a_pool_that_is_nearly_empty_waits_for_the_next_start_only() {
        let now = Instant::now();
        let settled = now + SETTLE;
        let mut pool = Pool {
            settled: Some(settled),
            ..Pool::default()
        };
        assert_eq!(pool.due(now), None);
        pool.demand.add(now);
        assert_eq!(pool.due(now), Some(settled));
        pool.starting = true;
        assert_eq!(pool.due(now), Some(now));
        pool.not_before = Some(now + RETRY);
        assert_eq!(pool.due(now), Some(now + RETRY));
    }

    #[test]
    fn however_many_are_asked_for_the_number_is_bounded() {
        let start = Instant::now();
        let mut demand = Demand::default();
        for _ in 0..CAPACITY * 3 {
            demand.add(start);
        }
        assert_eq!(demand.wanted(start), CAPACITY);
    }
}
