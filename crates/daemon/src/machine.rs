//! What the machine is, for `info` and `version`.

use std::{collections::BTreeMap, fs, path::Path, sync::Arc};

use futures_util::Stream;
use nix::sys::utsname::uname;
use parking_lot::{Mutex, MutexGuard};
use shoal_engine::{clock, container::apparmor, runtime::LimitSupport};
use shoal_engine_api::engine::{Limits, LocalEvent, NodeInfo};
use shoal_types::object::NodeDescription;
use tokio::sync::broadcast;

use super::{config::Config, directories::Directories};

/// Facts about the machine and the daemon's current settings. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    info: Arc<Mutex<NodeInfo>>,
    reloads: broadcast::Sender<LocalEvent>,
}

impl Machine {
    /// `open` are the warnings about addresses that the API listens on.
    pub(crate) fn read(
        dirs: &Directories,
        config: &Config,
        description: &NodeDescription,
        open: Vec<String>,
    ) -> Self {
        let release = os_release(&fs::read_to_string("/etc/os-release").unwrap_or_default());
        let field = |key: &str| release.get(key).cloned().unwrap_or_default();
        let (kernel, machine) = uname().map_or_else(
            |_| (String::new(), std::env::consts::ARCH.to_owned()),
            |name| {
                let text = |text: &std::ffi::OsStr| text.to_string_lossy().into_owned();
                (text(name.release()), text(name.machine()))
            },
        );
        let shown = config.registries.proxies.masked();
        let limits = LimitSupport::of_kernel();
        let info = NodeInfo {
            id: dirs.instance.clone(),
            hostname: description.hostname.clone(),
            kernel_version: kernel,
            operating_system: field("PRETTY_NAME"),
            os_version: field("VERSION_ID"),
            machine,
            cpus: description.resources.nano_cpus / 1_000_000_000,
            memory_bytes: description.resources.memory_bytes,
            cgroup_version: if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
                2
            } else {
                1
            },
            cgroup_driver: "cgroupfs".to_owned(),
            data_root: dirs.data.to_string_lossy().into_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            commit: config.commit.to_owned(),
            build_time: String::new(),
            rustc_version: String::new(),
            log_driver: config.log_driver.name.clone(),
            proxies: [shown.http, shown.https, shown.no_proxy],
            address_pools: config.networks.pools.clone(),
            seccomp_profile: config.seccomp_profile.clone(),
            no_new_privileges: config.containers.no_new_privileges,
            cdi_dirs: config.containers.cdi_dirs.clone(),
            generic_resources: description.resources.generic.clone(),
            limits: Limits {
                memory: limits.memory,
                swap: limits.swap,
                cpu_quota: limits.cpu_quota,
                cpu_shares: limits.cpu_shares,
                cpuset: limits.cpuset,
                pids: limits.pids,
            },
            warnings: [warnings(limits), open].concat(),
            ..NodeInfo::default()
        };
        let machine = Self {
            info: Arc::new(Mutex::new(info)),
            reloads: broadcast::Sender::new(16),
        };
        machine.show(config);
        machine
    }

    /// Returns the current state; other programs may switch forwarding.
    pub(crate) fn info(&self) -> NodeInfo {
        NodeInfo {
            ipv4_forwarding: forwarding(),
            ..self.lock().clone()
        }
    }

    /// Shows reloaded settings in `info`, and emits the daemon's `reload` event.
    pub(crate) fn reloaded(&self, config: &Config) {
        self.show(config);
        let info = self.info();
        let labels = info
            .labels
            .iter()
            .map(|(key, value)| format!("{key}={value}"));
        let list = |items: Vec<String>| serde_json::Value::from(items).to_string();
        let attributes = [
            ("name", info.hostname),
            ("debug", info.debug.to_string()),
            ("labels", list(labels.collect())),
            ("insecure-registries", list(info.insecure_registries)),
            ("registry-mirrors", list(info.registry_mirrors)),
        ];
        // Fails only when nothing listens.
        let _ = self.reloads.send(LocalEvent {
            at: clock::now(),
            kind: "daemon",
            action: "reload".to_owned(),
            id: info.id,
            attributes: attributes
                .map(|(key, value)| (key.to_owned(), value))
                .into(),
        });
    }

    pub(crate) fn events(&self) -> impl Stream<Item = LocalEvent> + use<> {
        futures_util::stream::unfold(self.reloads.subscribe(), |mut reloads| async {
            loop {
                match reloads.recv().await {
                    Ok(event) => return Some((event, reloads)),
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return None,
                }
            }
        })
    }

    /// Copies the settings that a reload can change.
    fn show(&self, config: &Config) {
        let mut info = self.lock();
        let runtimes = &config.containers.runtimes;
        let programs = runtimes.others.iter();
        info.runtimes = programs
            .map(|(name, path)| (name.clone(), path.display().to_string()))
            .collect();
        info.default_runtime.clone_from(&runtimes.default);
        info.labels.clone_from(&config.labels);
        info.debug = config.logging.debug;
        info.insecure_registries
            .clone_from(&config.registries.insecure);
        let mirrors = config.registries.mirrors.iter();
        info.registry_mirrors = mirrors.map(|url| masked(url)).collect();
        info.host_cgroupns = config.containers.host_cgroupns;
    }

    fn lock(&self) -> MutexGuard<'_, NodeInfo> {
        self.info.lock()
    }
}

/// Docker's words for what the kernel cannot do, and what is otherwise than there.
fn warnings(limits: LimitSupport) -> Vec<String> {
    let lacking = [
        (limits.memory, "memory limit"),
        (limits.swap, "swap limit"),
        (limits.cpu_quota, "cpu cfs quota"),
        (limits.cpu_quota, "cpu cfs period"),
        (limits.cpu_shares, "cpu shares"),
        (limits.cpuset, "cpuset"),
        (limits.pids, "pids limit"),
    ];
    let lacking = lacking.into_iter().filter(|(is_there, _)| !is_there);
    let profile = "containers have no AppArmor profile: apparmor_parser is not installed";
    lacking
        .map(|(_, what)| format!("WARNING: No {what} support"))
        .chain(apparmor::is_lacking().then(|| format!("WARNING: {profile}")))
        .collect()
}

/// Hides the credentials in a URL.
fn masked(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else {
        return url.to_owned();
    };
    let scheme = before.find("://").map_or("", |at| &before[..at + 3]);
    format!("{scheme}xxxxx:xxxxx@{host}")
}

fn forwarding() -> bool {
    fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|text| text.trim() == "1")
}

/// os-release(5): `KEY=value` lines, values perhaps in quotes.
fn os_release(text: &str) -> BTreeMap<String, String> {
    let lines = text.lines().filter_map(|line| line.split_once('='));
    lines
        .map(|(key, value)| {
            (
                key.trim().to_owned(),
                value.trim().trim_matches('"').to_owned(),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_masked() {
        assert_eq!(
            masked("http://me:p@ss@proxy:3128"),
            "http://xxxxx:xxxxx@proxy:3128"
        );
        assert_eq!(masked("me:pass@proxy"), "xxxxx:xxxxx@proxy");
        assert_eq!(masked("http://proxy"), "http://proxy");
    }

    #[test]
    fn os_release_values_lose_their_quotes() {
        let release = os_release("NAME=Debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n# x\n");
        assert_eq!(release["PRETTY_NAME"], "Debian GNU/Linux 12");
        assert_eq!(release["NAME"], "Debian");
    }
}
