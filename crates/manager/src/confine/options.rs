//! Checks the container options of a service.

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    spec::{ContainerOptions, NetworkMode},
};

use super::rules::{Checked, Confinement};

/// Returns the API's field for an option. Clients derive the key of the Compose file from it.
macro_rules! field {
    ($key:literal) => {
        concat!("Labels.shoal.container.", $key)
    };
}

/// The CPU weight of a container that sets none.
const DEFAULT_CPU_SHARES: u32 = 1024;

impl Confinement<'_> {
    pub(super) fn options(self, state: &State, options: &ContainerOptions) -> Checked {
        let ContainerOptions {
            network_mode,
            // The port itself needs an exception.
            port_addresses: _,
            // Only the container resolves these names, and only within its networks.
            links: _,
            domainname: _,
            devices,
            privileged,
            host_pid,
            host_ipc,
            host_uts,
            host_cgroup,
            host_userns,
            apparmor,
            runtime,
            cpuset: _,
            cpu_shares,
            cpu_period: _,
            cpu_quota: _,
        } = options;

        for (is_set, field, action) in [
            (
                *privileged,
                field!("privileged"),
                "run a privileged container",
            ),
            (*host_pid, field!("pid"), "use the host's PID namespace"),
            (*host_ipc, field!("ipc"), "use the host's IPC namespace"),
            (*host_uts, field!("uts"), "use the host's UTS namespace"),
            (
                *host_cgroup,
                field!("cgroup"),
                "use the host's cgroup namespace",
            ),
            (
                *host_userns,
                field!("userns_mode"),
                "use the host's user namespace",
            ),
            (!runtime.is_empty(), field!("runtime"), "choose the runtime"),
        ] {
            if is_set {
                return Err(self.refusal(
                    field,
                    action,
                    "remove that setting, or deploy as an administrator",
                ));
            }
        }

        for device in devices {
            self.require(
                &Allow::Device(device.source().to_owned()),
                field!("devices"),
                "use a device",
            )?;
        }
        if !apparmor.is_empty() {
            self.require(
                &Allow::SecurityOpt,
                field!("apparmor"),
                "change the AppArmor profile",
            )?;
        }
        if *cpu_shares > DEFAULT_CPU_SHARES {
            self.require(
                &Allow::capability("SYS_NICE"),
                field!("cpu_shares"),
                "raise the CPU weight",
            )?;
        }

        match network_mode {
            Some(NetworkMode::Service(name)) => self.network_owner(state, name),
            Some(NetworkMode::Isolated) | None => Ok(()),
        }
    }

    /// A container reaches everything that the owner of its network namespace reaches, and an
    /// administrator may have given the owner more than the token has.
    fn network_owner(self, state: &State, name: &str) -> Checked {
        let owner = state.service_named(name);
        let owner = owner.filter(|owner| {
            self.owns(&owner.spec.labels)
                && owner.spec.task.extensions.options.network_owner().is_none()
        });
        let Some(owner) = owner else {
            let action = format_args!("share the network of service {name}");
            return Err(self.refusal(
                field!("network_mode"),
                action,
                "name a service of the stack that has its own network",
            ));
        };

        // The tasks of an earlier spec may still run, or return with an automatic rollback.
        let tasks = state
            .tasks_of(owner.id)
            .filter(|task| !task.status.state.is_terminal());
        let previous = owner.previous.iter().map(|previous| &previous.spec.task);
        let specs = tasks
            .map(|task| &task.spec)
            .chain(previous)
            .chain([&owner.spec.task]);
        specs
            .filter(|spec| spec.extensions.options.network_owner().is_none())
            .try_for_each(|spec| self.task(state, spec))
    }
}
