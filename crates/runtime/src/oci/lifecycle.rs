//! Starts, signals, pauses, updates and deletes a created container.

use std::io::Read;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use oci_spec::runtime::LinuxResources;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::error::{BundleError, Context};
use super::parent::{await_end, failure_message};
use super::record::{BundleStatus, Containers, Record};
use super::{hooks, properties, systemd};
use crate::cgroup::{Cgroup, Statistics, with_current};
use crate::plan;

/// How long processes may take to freeze.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);

/// The parent cgroup of containers whose spec names no cgroup.
pub(super) const CGROUPS: &str = "shoal-oci";

/// How long the cgroups of an exited container may stay busy.
const CGROUP_TIMEOUT: Duration = Duration::from_secs(5);

impl Containers {
    /// Starts the command of a created container, and waits until it runs.
    pub fn start(&self, id: &str) -> Result<(), BundleError> {
        let (state_dir, record, _lock) = self.lock(id)?;
        let refused = |text: &str| Err(BundleError::State(text.to_owned()));
        match record.status(&state_dir) {
            BundleStatus::Created => {}
            BundleStatus::Creating => {
                return refused("cannot start a container that is being created");
            }
            BundleStatus::Running | BundleStatus::Paused => {
                return refused("cannot start an already running container");
            }
            BundleStatus::Stopped => return refused("cannot start a container that has stopped"),
        }
        let what = "start the container";
        // Open the FIFO without blocking, because the container's process may just have been killed and would never open the
        // other end.
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let report = rustix::fs::open(state_dir.report(), flags, Mode::empty()).context(what)?;
        std::io::Write::write_all(&mut state_dir.open_start().context(what)?, &[0])
            .context(what)?;
        rustix::fs::fcntl_setfl(&report, OFlags::empty()).context(what)?;
        let mut text = Vec::new();
        std::fs::File::from(report)
            .read_to_end(&mut text)
            .context(what)?;
        if !text.is_empty() {
            return Err(BundleError::Process(failure_message(&text)));
        }
        let list = record.hooks.poststart().as_deref().unwrap_or_default();
        let pid = record.process.map_or(0, |process| process.pid);
        hooks::run("poststart", list, &record.hook_state("running").of(pid))?;
        Ok(())
    }

    /// Sends a signal to the container's first process, or to all of its processes if `all` is set.
    pub fn kill(&self, id: &str, signal: Signal, all: bool) -> Result<(), BundleError> {
        let (state_dir, record) = self.find(id)?;
        // In a shared pid namespace, the other processes do not exit with the first one.
        let all = all || (signal == Signal::KILL && !record.own_pids);
        if all {
            let (_, group) = record.groups()?;
            return kill_all(&group, signal);
        }
        let is_over = || BundleError::State("container not running".to_owned());
        if record.status(&state_dir) == BundleStatus::Stopped {
            return Err(is_over());
        }
        let process = record.process.ok_or_else(is_over)?;
        let pidfd = open_process(process.pid)?;
        // The PID may have been reused before it was opened.
        if !process.is_alive() {
            return Err(is_over());
        }
        pidfd_send_signal(pidfd.as_fd(), signal).context("signal the container")
    }

    /// Removes a container that is not running. With `force`, it also removes a running container and ignores a missing
    /// one.
    pub fn delete(&self, id: &str, force: bool) -> Result<(), BundleError> {
        if force {
            // Kill the container before taking its lock, because the current holder of the lock may be waiting for the
            // container to exit.
            match self.find(id) {
                Ok((_, record)) => drop(record.groups()?.1.kill()),
                Err(BundleError::Missing) => {}
                Err(error) => return Err(error),
            }
        }
        let (state_dir, record, _lock) = match self.lock(id) {
            Err(BundleError::Missing) if force => return Ok(()),
            other => other?,
        };
        let status = record.status(&state_dir);
        let is_needed = !matches!(status, BundleStatus::Created | BundleStatus::Stopped);
        if is_needed && !force {
            let text = format!("cannot delete container {id} that is not stopped: {status}");
            return Err(BundleError::State(text));
        }
        clear(&record)?;
        let ended = poststop(&record);
        state_dir.remove()?;
        ended
    }

    /// Freezes all processes of a container.
    pub fn pause(&self, id: &str) -> Result<(), BundleError> {
        let (state_dir, record, _lock) = self.lock(id)?;
        match record.status(&state_dir) {
            BundleStatus::Created | BundleStatus::Running => freeze(&record, true),
            status => Err(BundleError::State(format!(
                "container not running or created: {status}"
            ))),
        }
    }

    /// Thaws the processes of a paused container.
    pub fn resume(&self, id: &str) -> Result<(), BundleError> {
        let (state_dir, record, _lock) = self.lock(id)?;
        match record.status(&state_dir) {
            BundleStatus::Paused => freeze(&record, false),
            _ => Err(BundleError::State("container not paused".to_owned())),
        }
    }

    /// Changes a container's limits. A limit that is `None` is left unchanged.
    pub fn update(&self, id: &str, resources: &LinuxResources) -> Result<(), BundleError> {
        let (state_dir, record, _lock) = self.lock(id)?;
        // Callers send the whole `resources` section with each update, so ignore the device rules if they are unchanged.
        let (mut resources, devices) = (resources.clone(), plan::device_rules(resources)?);
        if record
            .devices
            .as_ref()
            .is_none_or(|rules| *rules == devices)
        {
            resources.set_devices(None);
        }
        let limits = plan::change(&resources)?;
        if record.status(&state_dir) == BundleStatus::Stopped {
            return Err(BundleError::State("container not running".to_owned()));
        }
        let (host, group) = record.groups()?;
        let (_, name) = record
            .cgroup
            .rsplit_once('/')
            .unwrap_or(("", &record.cgroup));
        let Some(unit) = &record.unit else {
            return Ok(host.change_at(name, &group, &limits)?);
        };
        // Write the limits directly first, so that the kernel validates them. systemd then writes rounded values, so the exact
        // ones are written again afterwards.
        let limits = with_current(&group, &limits);
        host.change_at(name, &group, &limits)?;
        systemd::set_properties(unit, &properties::of(&limits, &host))?;
        Ok(host.change_at(name, &group, &limits)?)
    }

    /// Returns the host PIDs of a container's processes.
    pub fn processes(&self, id: &str) -> Result<Vec<u32>, BundleError> {
        let (_, record) = self.find(id)?;
        Ok(record.groups()?.1.processes().into_iter().collect())
    }

    /// Returns a container's resource usage.
    pub fn statistics(&self, id: &str) -> Result<Statistics, BundleError> {
        let (state_dir, record) = self.find(id)?;
        if record.status(&state_dir) == BundleStatus::Stopped {
            return Err(BundleError::State("container is not running".to_owned()));
        }
        Ok(Statistics::of(&record.groups()?.1))
    }
}

pub(super) fn open_process(pid: u32) -> Result<std::os::fd::OwnedFd, BundleError> {
    let number = i32::try_from(pid).ok().and_then(Pid::from_raw);
    let number = number.ok_or(BundleError::Missing)?;
    pidfd_open(number, PidfdFlags::empty()).context(format_args!("open the process {pid}"))
}

fn kill_all(group: &Cgroup, signal: Signal) -> Result<(), BundleError> {
    if signal == Signal::KILL {
        return Ok(group.kill()?);
    }
    for pid in group.processes() {
        // The process may have exited in the meantime.
        if let Ok(pidfd) = open_process(pid) {
            let _ = pidfd_send_signal(pidfd, signal);
        }
    }
    Ok(())
}

fn freeze(record: &Record, frozen: bool) -> Result<(), BundleError> {
    let (_, group) = record.groups()?;
    group.freeze(frozen)?;
    let deadline = Instant::now() + FREEZE_TIMEOUT;
    while frozen && !group.is_fully_frozen() {
        if Instant::now() > deadline {
            group.freeze(false)?;
            let text = "failed to freeze the container: a process is blocked in the kernel";
            return Err(BundleError::State(text.to_owned()));
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

/// Kills all processes of a container and removes its cgroups, even if they were only partly created.
pub(super) fn clear(record: &Record) -> Result<(), BundleError> {
    let (host, group) = record.groups()?;
    group.kill()?;
    if let Some(process) = record.process {
        if process.is_alive() {
            // Kill the process directly too, because it may have left its cgroups or joined them after their processes were
            // killed.
            let killed =
                open_process(process.pid).map(|pidfd| pidfd_send_signal(pidfd, Signal::KILL));
            drop(killed);
        }
        await_end(|| process.is_alive())?;
    }
    group.remove(CGROUP_TIMEOUT)?;
    if record.cgroup.starts_with(CGROUPS) {
        host.remove_parent();
    }
    if let Some(unit) = &record.unit {
        systemd::forget(unit);
    }
    Ok(())
}

pub(super) fn poststop(record: &Record) -> Result<(), BundleError> {
    let list = record.hooks.poststop().as_deref().unwrap_or_default();
    hooks::run("poststop", list, &record.hook_state("stopped").of(0))?;
    Ok(())
}
