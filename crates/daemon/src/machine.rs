//! Collects the facts and settings that `info` and `version` report.

use std::{collections::BTreeMap, fs, path::Path};

use nix::sys::utsname::uname;
use shoal_engine::{container::apparmor, image::mask_credentials, runtime::LimitSupport};
use shoal_engine_api::NodeInfo;
use shoal_types::object::NodeDescription;

use super::{config::Config, directories::Directories};

/// Reads the machine's facts. `open` holds the warnings about the addresses that the API listens on.
pub(crate) fn read(
    dirs: &Directories,
    config: &Config,
    description: &NodeDescription,
    open: Vec<String>,
) -> NodeInfo {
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
    let mut info = NodeInfo {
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
        data_root: dirs.data.to_string_lossy().into_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        commit: config.commit.to_owned(),
        log_driver: config.log_driver.name.clone(),
        metrics_labels: config.metrics_labels.clone(),
        proxies: [shown.http, shown.https, shown.no_proxy],
        address_pools: config.networks.pools.clone(),
        seccomp_profile: config.seccomp_profile.clone(),
        no_new_privileges: config.containers.no_new_privileges,
        remaps_users: config.containers.remap.is_some(),
        cdi_dirs: config.containers.cdi_dirs.clone(),
        generic_resources: description.resources.generic.clone(),
        limits,
        warnings: [warnings(limits), open].concat(),
        ..NodeInfo::default()
    };
    show(&mut info, config);
    info
}

/// Copies the settings that a reload can change.
pub(crate) fn show(info: &mut NodeInfo, config: &Config) {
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
    info.registry_mirrors = mirrors.map(|url| mask_credentials(url)).collect();
    info.host_cgroupns = config.containers.host_cgroupns;
}

/// Whether the kernel accepts idmapped mounts as the layers of an overlay. Older kernels only report an invalid argument.
pub(crate) fn has_idmapped_layers() -> bool {
    let Ok(name) = uname() else { return true };
    let release = name.release().to_string_lossy();
    let numbers = release
        .split(['.', '-'])
        .map_while(|number| number.parse::<u32>().ok());
    numbers.ge([5, 19])
}

/// Returns the names of the service limits that the kernel cannot enforce.
pub(crate) fn ignored_limits() -> Vec<String> {
    let limits = LimitSupport::of_kernel();
    let all = [
        (limits.memory, "memory"),
        (limits.cpu_quota, "CPU"),
        (limits.pids, "PID"),
    ];
    let ignored = all.into_iter().filter(|(is_supported, _)| !is_supported);
    ignored.map(|(_, name)| name.to_owned()).collect()
}

/// Returns Docker's warnings for missing kernel features, and a warning if AppArmor profiles cannot be loaded.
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
    let lacking = lacking
        .into_iter()
        .filter(|(is_supported, _)| !is_supported);
    let profile = "containers have no AppArmor profile: apparmor_parser is not installed";
    lacking
        .map(|(_, feature)| format!("WARNING: No {feature} support"))
        .chain(apparmor::is_lacking().then(|| format!("WARNING: {profile}")))
        .collect()
}

/// Parses os-release(5): `KEY=value` lines with optional quotes.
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
            mask_credentials("http://me:p@ss@proxy:3128"),
            "http://xxxxx:xxxxx@proxy:3128"
        );
        assert_eq!(mask_credentials("me:pass@proxy"), "xxxxx:xxxxx@proxy");
        assert_eq!(mask_credentials("http://proxy"), "http://proxy");
    }

    #[test]
    fn os_release_values_lose_their_quotes() {
        let release = os_release("NAME=Debian\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n# x\n");
        assert_eq!(release["PRETTY_NAME"], "Debian GNU/Linux 12");
        assert_eq!(release["NAME"], "Debian");
    }
}
