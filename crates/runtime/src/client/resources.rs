//! The resource usage and limits of containers. The client accesses the cgroups instead of the supervisor, because
//! accounting and reclaiming memory can be slow.

use std::path::PathBuf;

use oci_spec::runtime::LinuxResources;
use tokio::task::spawn_blocking;

use super::error::OperationError;
use super::executor::join;
use super::runtime::Runtime;
use crate::cgroup::{Allowance, Cgroup, CgroupError, CgroupHost, Detail, Footprint, Statistics};
use crate::errors::chain;
use crate::paths::ContainerPaths;
use crate::state::Phase;

impl Runtime {
    /// Returns the host pids of the container's processes.
    pub async fn processes(&self, id: &str) -> Result<Vec<u32>, OperationError> {
        let work = |_: &CgroupHost, _: &str, group: &Cgroup| Ok(group.processes());
        let mut processes = self.with_groups(id, work).await?;
        // The keeper is in the container's cgroup but outside the container.
        if let Some(keeper) = keeper(&self.inner.paths.container(id)) {
            processes.remove(&keeper);
        }
        Ok(processes.into_iter().collect())
    }

    /// Whether all processes of a paused container have completed their system calls.
    pub async fn is_frozen(&self, id: &str) -> Result<bool, OperationError> {
        let work = |_: &CgroupHost, _: &str, group: &Cgroup| Ok(group.is_fully_frozen());
        self.with_groups(id, work).await
    }

    /// Returns the container's resource usage from its cgroups.
    pub async fn statistics(&self, id: &str) -> Result<Statistics, OperationError> {
        let work = |_: &CgroupHost, _: &str, group: &Cgroup| Ok(Statistics::of(group));
        self.with_groups(id, work).await
    }

    /// Reads the usage of many containers, in their order. This blocks. The values of a container that has exited are 0.
    pub fn read_statistics(
        &self,
        ids: &[&str],
        detail: Detail,
    ) -> Result<Vec<Statistics>, OperationError> {
        let host = self.cgroup_host();
        let host = host.map_err(|error| OperationError::Step(chain(&error)))?;
        let read = |id: &&str| {
            let group = host.of(&self.inner.paths.container(id).group());
            match detail {
                Detail::Full => Statistics::of(&group),
                Detail::Brief => Statistics::brief(&group),
            }
        };
        Ok(ids.iter().map(read).collect())
    }

    /// Reads what a container uses, or zeros if that is unknown. This blocks.
    pub fn footprint(&self, id: &str) -> Footprint {
        let name = self.inner.paths.container(id).group();
        let host = self.cgroup_host();
        host.map(|host| host.of(&name).footprint())
            .unwrap_or_default()
    }

    /// Lowers the allowance of the `machine` to that of the containers' cgroups. This blocks.
    pub fn allowance(&self, machine: Allowance) -> Allowance {
        // Without cgroups, only the machine limits the containers.
        let host = self.cgroup_host();
        host.map_or(machine, |host| host.restrict(machine))
    }

    /// Changes a container's limits (`linux.resources` of the OCI spec) until it exits. A limit that is `None` is left
    /// unchanged.
    pub async fn update(&self, id: &str, resources: &LinuxResources) -> Result<(), OperationError> {
        let limits = crate::plan::change(resources)
            .map_err(|error| OperationError::Step(error.to_string()))?;
        let work =
            move |host: &CgroupHost, name: &str, group: &Cgroup| host.update(name, group, &limits);
        self.with_groups(id, work).await
    }

    /// Creates the cgroups for low-priority programs, which share `memory` bytes. This blocks.
    pub fn background_cgroups(&self, memory: u64) -> Result<Vec<PathBuf>, OperationError> {
        if self.is_fake() {
            return Ok(Vec::new());
        }

        let host = CgroupHost::detect(&self.inner.config.cgroup_parent);
        let created = host.and_then(|host| host.background(memory));
        created.map_err(|error| OperationError::Step(chain(&error)))
    }

    /// Returns the cgroup hierarchies. The first call blocks.
    fn cgroup_host(&self) -> Result<&CgroupHost, CgroupError> {
        if let Some(host) = self.inner.cgroups.get() {
            return Ok(host);
        }

        let host = CgroupHost::find(&self.inner.config.cgroup_parent)?;
        Ok(self.inner.cgroups.get_or_init(|| host))
    }

    /// Runs `work` on the cgroups of a container that has not exited.
    async fn with_groups<T: Send + 'static>(
        &self,
        id: &str,
        work: impl FnOnce(&CgroupHost, &str, &Cgroup) -> Result<T, CgroupError> + Send + 'static,
    ) -> Result<T, OperationError> {
        self.check_running(id).await?;
        let own = self.inner.paths.container(id);
        let runtime = self.clone();
        let work = move || {
            let host = runtime.cgroup_host()?;
            let name = own.group();
            work(host, &name, &host.of(&name).existing())
        };
        match join(spawn_blocking(work)).await {
            Ok(value) => Ok(value),
            Err(error) => {
                // It may have ended meanwhile.
                self.check_running(id).await?;
                Err(OperationError::Step(chain(&error)))
            }
        }
    }

    async fn check_running(&self, id: &str) -> Result<(), OperationError> {
        match self.state(id).await? {
            None => Err(OperationError::NotFound(id.to_owned())),
            Some(state) if matches!(state.phase, Phase::Exited(_)) => Err(OperationError::State(
                "the container is not running".to_owned(),
            )),
            Some(_) => Ok(()),
        }
    }
}

/// Returns the keeper process of an external runtime's container.
fn keeper(own: &ContainerPaths) -> Option<u32> {
    let record: serde_json::Value =
        serde_json::from_slice(&std::fs::read(own.record()).ok()?).ok()?;
    let pid = record["pid"].as_u64().filter(|_| record["kept"] == true)?;
    u32::try_from(pid).ok()
}
