//! Adopts the containers of a dead supervisor, and removes directories and cgroups that belong to no container.
//!
//! A container is removed only if its creation never finished, or if it has exited and its record is unreadable. A live
//! container that cannot be adopted now (no free descriptors, a newer record version) is left alone and retried.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::time::{Duration, Instant};

use super::container::{self, Container, Ending, Record, Stage};
use super::directories;
use super::journal::Output;
use super::sandbox::SANDBOX_PREFIX;
use crate::cgroup::CgroupHost;
use crate::errors::chain;
use crate::paths::Paths;
use crate::process_info::{self, process_of};

/// How long the killed processes of a partly created container may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the killed processes of an exec may take to exit.
const EXEC_TIMEOUT: Duration = Duration::from_millis(200);

/// The result of adoption.
#[derive(Default)]
pub(super) struct Adopted {
    pub(super) containers: Vec<Container>,
    /// The ids of containers that may be running but could not be adopted.
    pub(super) postponed: BTreeSet<String>,
    /// The errors that occurred.
    pub(super) errors: Vec<String>,
}

/// Finds all containers. Removes partly created ones, and resources that belong to no container.
pub(super) fn adopt(paths: &Paths, cgroups: &CgroupHost) -> io::Result<Adopted> {
    let mut found = Adopted::default();
    for entry in fs::read_dir(paths.bundles())? {
        let Ok(id) = entry?.file_name().into_string() else {
            continue;
        };
        match adopt_one(&id, paths, cgroups) {
            Ok(Some(container)) => found.containers.push(container),
            Ok(None) => found.errors.extend(discard(&id, paths, cgroups)),
            Err(error) => {
                found
                    .errors
                    .push(format!("failed to adopt container {id}: {error}"));
                let readable = error.kind() != io::ErrorKind::InvalidData;
                if readable || cgroups.of(&paths.container(&id).group()).is_populated() {
                    found.postponed.insert(id);
                } else {
                    found.errors.extend(discard(&id, paths, cgroups));
                }
            }
        }
    }
    let adopted = found
        .containers
        .iter()
        .map(|container| &container.record.id);
    let known = adopted.chain(&found.postponed);
    let groups = known.filter_map(|id| cgroups.leftover(&paths.container(id).group()));
    let groups: BTreeSet<String> = groups.collect();
    for name in cgroups.leftovers() {
        if !groups.contains(&name) {
            found.errors.extend(discard(&name, paths, cgroups));
        }
    }
    // Remove the bundles of sandboxes. Their cgroups were removed above.
    for entry in fs::read_dir(paths.sandboxes())? {
        fs::remove_dir_all(entry?.path())?;
    }
    // After a reboot, only the state directories of sandboxes remain.
    for entry in fs::read_dir(paths.states())? {
        let entry = entry?;
        if entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(SANDBOX_PREFIX.as_bytes())
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(found)
}

/// Parses a record. An invalid record is an [`io::ErrorKind::InvalidData`] error.
fn parse(bytes: &[u8]) -> io::Result<Record> {
    let record: Record = serde_json::from_slice(bytes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    if record.version > container::RECORD_VERSION {
        let text = format!("its record has the newer version {}", record.version);
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(record)
}

/// Adopts one container. Returns `None` if it never became ready.
pub(super) fn adopt_one(
    id: &str,
    paths: &Paths,
    cgroups: &CgroupHost,
) -> io::Result<Option<Container>> {
    let own = paths.container(id);
    let record: Record = match fs::read(own.record()) {
        Ok(bytes) => parse(&bytes)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if !record.ready && record.exit.is_none() {
        return Ok(None);
    }
    let output = Output::adopt(id, &own, &record.log);
    let cgroup = cgroups.of(&own.group()).existing();
    for exec in cgroup.execs() {
        // No client waits for these execs any more. A busy cgroup is removed later with the
        // container's.
        let _ = exec.kill();
        let _ = exec.remove(EXEC_TIMEOUT);
    }
    let is_child = process_info::parent(record.pid) == Some(std::process::id());
    let mut container = Container::new(own, record, cgroup, output, Stage::Exited);
    container.is_child = is_child;
    container.paused = container.cgroup.is_frozen();
    if container.record.exit.is_some() {
        return Ok(Some(container));
    }
    container.fifos = container::open_outputs(&container.paths)?;
    if let Some(code) = container.record.code {
        container.stage = Stage::Running;
        container.ending = Some(Ending {
            code,
            reason: None,
            since: Instant::now(),
        });
        return Ok(Some(container));
    }
    let record = &container.record;
    container.pidfd = process_of(record.pid, record.start_time, &record.boot_id)?;
    if container.pidfd.is_none() {
        // It exited while no supervisor ran. The daemon may report the status when it connects.
        container.stage = Stage::Running;
        container.lost_since = Some(Instant::now());
        return Ok(Some(container));
    }
    let report = container::open_reader(&container.paths.report_fifo())?;
    let mut buffer = [0; 4096];
    container.stage = match rustix::io::read(&report, &mut buffer) {
        // No writer: the command was executed, or the process is exiting, which its pidfd will
        // report.
        Ok(0) => Stage::Running,
        Ok(count) => {
            container.reported.extend_from_slice(&buffer[..count]);
            Stage::Starting
        }
        Err(rustix::io::Errno::AGAIN) if container.record.started_at.is_some() => Stage::Starting,
        Err(rustix::io::Errno::AGAIN) => Stage::Created,
        Err(error) => return Err(error.into()),
    };
    if container.stage != Stage::Running {
        container.report = Some(report);
    }
    Ok(Some(container))
}

/// Kills the processes and removes the resources of an id that belongs to no container.
pub(super) fn discard(id: &str, paths: &Paths, cgroups: &CgroupHost) -> Vec<String> {
    let own = paths.container(id);
    let cgroup = cgroups.of(&own.group());
    let mut errors = Vec::new();
    if cgroup.v2.as_ref().is_some_and(|path| path.is_dir()) || cgroup.v2.is_none() {
        if let Err(error) = cgroup.kill() {
            errors.push(chain(&error));
        }
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while cgroup.is_populated() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(1));
        }
    }
    // Keep data that existed before the creation began, or that has no record: it may still be
    // needed.
    let record = fs::read(own.record()).ok();
    let record = record.and_then(|bytes| serde_json::from_slice::<Record>(&bytes).ok());
    if record.is_some_and(|record| record.made_state && !record.ready) {
        let _ = crate::remove_tree(&own.state);
    }
    errors.extend(directories::remove(&own, &cgroup));
    errors
}
