//! Describes this machine to the managers.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use shoal_engine::{Machine, runtime::is_in_user_namespace};
use shoal_types::{
    extension::NodeDescriptionExtensions,
    format::FeatureLevel,
    object::{NodeDescription, NodeResources},
    spec::{GenericResource, LogDriver, Platform},
};

/// Reads the hostname, the available CPUs and the memory. Labels and generic resources come from the configuration.
pub fn describe(
    labels: BTreeMap<String, String>,
    generic: Vec<GenericResource>,
) -> NodeDescription {
    let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let mut extensions = NodeDescriptionExtensions::default();
    extensions.feature_level = FeatureLevel::CURRENT;
    extensions.missing_programs = missing_programs();
    extensions.missing_kernel_feature = missing_kernel_feature();
    extensions.is_unprivileged = is_in_user_namespace();
    NodeDescription {
        hostname: nix::unistd::gethostname().map_or_else(
            |_| "localhost".to_owned(),
            |name| name.to_string_lossy().into_owned(),
        ),
        platform: Platform {
            architecture: std::env::consts::ARCH.to_owned(),
            os: "linux".to_owned(),
        },
        resources: NodeResources {
            nano_cpus: u64::try_from(cpus).unwrap_or(1) * 1_000_000_000,
            memory_bytes: Machine::read().memory_total,
            generic,
        },
        containers: Vec::new(),
        engine_version: env!("CARGO_PKG_VERSION").to_owned(),
        engine_labels: labels,
        plugins: {
            let others = [
                ("Network", "bridge"),
                ("Network", "host"),
                ("Network", "overlay"),
                ("Volume", "local"),
            ];
            let logs = LogDriver::NAMES.map(|name| ("Log", name));
            let all = logs.into_iter().chain(others);
            all.map(|(kind, name)| (kind.to_owned(), name.to_owned()))
                .collect()
        },
        data_addr: None,
        extensions,
    }
}

/// Returns the storage programs that are not installed. A node that cannot mount btrfs reports
/// that program too, so that leaders of all releases keep replicas away from it.
pub(crate) fn missing_programs() -> BTreeSet<String> {
    let cannot_mount = is_in_user_namespace() || missing_kernel_feature().is_some();
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    [("btrfs", "btrfs"), ("btrfs", "mkfs.btrfs")]
        .into_iter()
        .filter(|(_, file)| !std::env::split_paths(&path).any(|dir| dir.join(file).is_file()))
        .map(|(name, _)| name.to_owned())
        .chain((!shoal_storage::restic::is_available()).then(|| "restic".to_owned()))
        .chain(cannot_mount.then(|| "btrfs".to_owned()))
        .collect()
}

/// Returns what the kernel evidently lacks for the images of volumes. It loads no module.
pub(crate) fn missing_kernel_feature() -> Option<String> {
    kernel_gap(Path::new("/")).map(str::to_owned)
}

/// Returns once the kernel lacks nothing. The user who has repaired it is about to deploy again.
pub(crate) async fn kernel_repaired() {
    loop {
        tokio::time::sleep(Duration::from_secs(5)).await;
        if missing_kernel_feature().is_none() {
            return;
        }
    }
}

fn kernel_gap(root: &Path) -> Option<&'static str> {
    /// The device number 10:237.
    const LOOP_CONTROL: u64 = 0x0aed;

    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
    let release = read("proc/sys/kernel/osrelease");
    let modules = root.join("lib/modules").join(release.trim());

    // A container does not see the modules that its host can load, so it needs their list as proof.
    let lacks_btrfs = !read("proc/filesystems").contains("btrfs")
        && !modules.join("kernel/fs/btrfs").exists()
        && fs::read_to_string(modules.join("modules.dep"))
            .is_ok_and(|all| !all.contains("btrfs.ko"));
    if lacks_btrfs {
        return Some("btrfs");
    }

    let has_loop = fs::metadata(root.join("dev/loop-control"))
        .is_ok_and(|device| device.rdev() == LOOP_CONTROL);
    (!has_loop).then_some("loop devices")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn btrfs_is_missing_only_if_the_list_of_modules_lacks_it() {
        let root = tempfile::tempdir().unwrap();
        let modules = root.path().join("lib/modules");
        fs::create_dir_all(&modules).unwrap();
        assert_eq!(kernel_gap(root.path()), Some("loop devices"));

        for (list, gap) in [("xfs.ko:", "btrfs"), ("extra/btrfs.ko.xz:", "loop devices")] {
            fs::write(modules.join("modules.dep"), list).unwrap();
            assert_eq!(kernel_gap(root.path()), Some(gap));
        }
    }

    #[test]
    fn memory_is_read_from_meminfo() {
        let here = describe(BTreeMap::new(), Vec::new());
        assert!(here.resources.memory_bytes > 0 && here.resources.nano_cpus >= 1_000_000_000);
    }
}
