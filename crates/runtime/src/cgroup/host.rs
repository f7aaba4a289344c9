//! Finds the host's cgroup hierarchies, and creates the cgroups of containers in them.

use std::collections::HashMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use super::error::{CgroupError, failed};
use super::group::{Cgroup, INNER, make_dir, move_processes, open_dir, pids};
use super::{background, device, write};
use crate::mountinfo;
use crate::plan::{DeviceRule, Limits};
use crate::sys::bpf;

/// How long a v2 group may take to become empty before enabling its controllers fails.
const VACATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The v1 controllers that every container requires. Other hierarchies are skipped if they are read-only.
const REQUIRED: [&str; 4] = ["memory", "cpu", "cpuacct", "pids"];

/// All known v1 hierarchies. Programs need some of them even if no limit is set there: a JVM ignores its limits without
/// `cpuset`, dockerd needs `devices`, and systemd needs `name=systemd`.
///
/// On a host without cgroup v2, the first hierarchy in this list tracks a container's processes, so it must accept processes
/// without any setup.
const CONTROLLERS: [&str; 15] = [
    "pids",
    "memory",
    "cpu",
    "cpuacct",
    "blkio",
    "cpuset",
    "devices",
    "freezer",
    "hugetlb",
    "misc",
    "name=systemd",
    "net_cls",
    "net_prio",
    "perf_event",
    "rdma",
];

/// The host's cgroup hierarchies (trees) that are visible to this process.
pub(crate) struct CgroupHost {
    pub(super) parent: String,
    /// Whether the parent group holds only this supervisor's containers, so that its settings may be changed.
    pub(super) owns_parent: bool,
    /// Where the v2 tree is mounted, and the controllers it offers.
    pub(super) v2: Option<(PathBuf, Vec<String>)>,
    /// The mount point of each v1 controller. Two controllers may share a mount point.
    pub(super) v1: HashMap<String, PathBuf>,
    /// A cache of eBPF device filters, keyed by their rules.
    pub(super) programs: HashMap<Vec<DeviceRule>, OwnedFd>,
}

/// A container's groups, of which only the v2 one exists yet.
pub(crate) struct PartialCgroup<'a> {
    pub(crate) all: Cgroup,
    devices: &'a [DeviceRule],
    /// Whether the device rules are enforced without the v1 controller.
    devices_done: bool,
    has_custom_path: bool,
}

impl CgroupHost {
    /// Finds the host's cgroup hierarchies, and creates the parent group for containers.
    pub(crate) fn detect(parent: &str) -> Result<Self, CgroupError> {
        let host = Self::find(parent)?;
        host.make_parent(Path::new(parent))?;
        Ok(Self {
            owns_parent: true,
            ..host
        })
    }

    /// Finds the cgroup hierarchies in `/proc/self/mountinfo`. Each mount point is treated as the root of its hierarchy, so
    /// inside a container or cgroup namespace, groups are created below the visible root.
    pub(crate) fn find(parent: &str) -> Result<Self, CgroupError> {
        let path = Path::new("/proc/self/mountinfo");
        let text = fs::read(path).map_err(failed("read", path))?;
        let (v2, v1) = visible_mounts(&text);
        let v2 = match v2 {
            None => None,
            Some(root) => {
                let file = root.join("cgroup.controllers");
                let names = fs::read_to_string(&file).map_err(failed("read", &file))?;
                Some((root, names.split_whitespace().map(str::to_owned).collect()))
            }
        };
        if v2.is_none() && v1.is_empty() {
            let source =
                io::Error::new(io::ErrorKind::NotFound, "no cgroup file system is mounted");
            return Err(failed("find", Path::new("/sys/fs/cgroup"))(source));
        }
        Ok(Self {
            parent: parent.to_owned(),
            owns_parent: false,
            v2,
            v1,
            programs: HashMap::new(),
        })
    }

    /// Creates the v2 parent group for containers, and enables the required controllers in that group and its ancestors.
    fn make_parent(&self, path: &Path) -> Result<(), CgroupError> {
        let Some((root, controllers)) = &self.v2 else {
            return Ok(());
        };
        let mut groups = vec![root.clone()];
        for name in path {
            groups.push(groups[groups.len() - 1].join(name));
        }
        make_dirs(&root.join(path))?;
        let is_ours = path == Path::new(&self.parent);
        let wanted: Vec<String> = ["memory", "cpu", "pids", "cpuset", "io"]
            .iter()
            .filter(|name| controllers.iter().any(|known| known == *name))
            .map(|name| format!("+{name}"))
            .collect();
        if wanted.is_empty() {
            return Ok(());
        }
        for group in &groups {
            let file = group.join("cgroup.subtree_control");
            let result = fs::write(&file, wanted.join(" "));
            match result {
                // cgroup v2 cannot delegate controllers from a group that has processes. Inside a container, the visible root
                // is such a group.
                Err(error) if error.raw_os_error() == Some(libc::EBUSY) && is_ours => {
                    vacate_and_enable(group, &wanted.join(" "))?;
                }
                Err(error) if error.raw_os_error() == Some(libc::EBUSY) => {
                    let text = "the cgroup contains processes; choose an empty cgroup";
                    let error = io::Error::new(error.kind(), text);
                    return Err(failed("create a child of", group)(error));
                }
                other => other.map_err(failed("enable controllers in", &file))?,
            }
        }
        Ok(())
    }

    /// Returns the path of a named group, relative to the root of a tree.
    fn relative_path(&self, name: &str) -> PathBuf {
        match name.strip_prefix('/') {
            Some(path) => path.into(),
            None => Path::new(&self.parent).join(name),
        }
    }

    /// Returns the cgroup name of a container that an external runtime runs. The name is its path from the root of each
    /// hierarchy.
    pub(crate) fn name_of_inner(&self, name: &str) -> String {
        let path = Path::new("/").join(self.relative_path(name)).join(INNER);
        path.to_string_lossy().into_owned()
    }

    /// Returns the direct child of the parent group that equals or contains the given group. Returns `None` if the given
    /// group is outside the parent group.
    pub(crate) fn leftover(&self, name: &str) -> Option<String> {
        let relative_path = self.relative_path(name);
        let below = relative_path.strip_prefix(&self.parent).ok()?;
        Some(below.iter().next()?.to_str()?.to_owned())
    }

    /// Returns the groups of the container `id`. They need not exist.
    pub(crate) fn of(&self, id: &str) -> Cgroup {
        let relative_path = self.relative_path(id);
        let below = |root: &Path| root.join(&relative_path);
        let mut v1: Vec<(String, PathBuf)> = Vec::new();
        for controller in CONTROLLERS {
            let Some(root) = self.v1.get(controller) else {
                continue;
            };
            let path = below(root);
            match v1.iter_mut().find(|(_, known)| *known == path) {
                Some((names, _)) => {
                    names.push(',');
                    names.push_str(controller);
                }
                None => v1.push((controller.to_owned(), path)),
            }
        }
        Cgroup {
            v2: self.v2.as_ref().map(|(root, _)| below(root)),
            v1,
        }
    }

    /// Looks up a container's groups again, because an update of its limits may have created more of them. Returns `None` if
    /// there can be no others.
    pub(crate) fn again(&self, group: &Cgroup) -> Option<Cgroup> {
        // Only v1 groups can be added later, so there is nothing to look up on a host without cgroup v1.
        if self.v1.is_empty() {
            return None;
        }
        let path = group.paths().next()?;
        let v2 = self.v2.iter().map(|(root, _)| root);
        let mut roots = v2.chain(self.v1.values());
        let relative_path = roots.find_map(|root| path.strip_prefix(root).ok())?;
        let all = self.of(&format!("/{}", relative_path.to_str()?));
        (all.v1.len() > group.v1.len()).then(|| all.existing())
    }

    pub(crate) fn v2_has(&self, controller: &str) -> bool {
        self.v2
            .as_ref()
            .is_some_and(|(_, names)| names.iter().any(|name| name == controller))
    }

    /// Changes the limits of a container's groups. A limit that is `None` is left unchanged.
    pub(crate) fn update(
        &self,
        name: &str,
        group: &Cgroup,
        limits: &Limits,
    ) -> Result<(), CgroupError> {
        self.limit(group, limits)?;
        self.extend(name, group, limits)
    }

    /// Creates the groups that a container lacks. Releases up to 0.2.0 created `cpuset` and `blkio` groups only on demand.
    pub(super) fn extend(
        &self,
        name: &str,
        group: &Cgroup,
        limits: &Limits,
    ) -> Result<(), CgroupError> {
        for (controllers, path) in self.of(name).v1 {
            let has = |wanted: &&str| controllers.split(',').any(|name| name == *wanted);
            if path.is_dir() || !limits.extra_controllers().iter().any(has) {
                continue;
            }
            make_dirs(&path)?;
            for controller in controllers.split(',') {
                if controller == "cpuset" {
                    write::fill_cpuset(&path)?;
                }
                write::v1(controller, &path, limits)?;
            }
            move_processes(group, &path)?;
        }
        Ok(())
    }

    /// Creates groups without limits. It fails if a `needed` controller is mounted read-only.
    pub(crate) fn make(
        &mut self,
        name: &str,
        needed: Vec<&str>,
        devices: &[DeviceRule],
    ) -> Result<Cgroup, CgroupError> {
        let partial = self.make_v2(name, devices)?;
        self.make_v1(partial, needed)
    }

    /// The first half of [`Self::make`], after which a process can be cloned into the v2 group.
    pub(crate) fn make_v2<'a>(
        &mut self,
        name: &str,
        devices: &'a [DeviceRule],
    ) -> Result<PartialCgroup<'a>, CgroupError> {
        // Device rules need the host's privileges. Without those, a container cannot create device
        // nodes either, so it reaches only the devices that are mounted into it.
        let devices = if crate::is_in_user_namespace() {
            &[]
        } else {
            devices
        };

        let all = self.of(name);
        if let Some(parent) = self.relative_path(name).parent()
            && parent != Path::new(&self.parent)
        {
            self.make_parent(parent)?;
        }
        if let Some(v2) = &all.v2 {
            make_dir(v2)?;
        }
        let devices_done = match &all.v2 {
            Some(v2) if !devices.is_empty() => self.attach_devices(v2, devices)?,
            _ => devices.is_empty(),
        };
        Ok(PartialCgroup {
            all,
            devices,
            devices_done,
            has_custom_path: name.contains('/'),
        })
    }

    /// The second half of [`Self::make`].
    pub(crate) fn make_v1(
        &self,
        partial: PartialCgroup<'_>,
        mut needed: Vec<&str>,
    ) -> Result<Cgroup, CgroupError> {
        let PartialCgroup {
            all,
            devices,
            devices_done,
            has_custom_path,
        } = partial;
        needed.extend(REQUIRED);
        if !devices_done {
            needed.push("devices");
        }

        let is_default_parent = self.owns_parent && !has_custom_path;
        let mut v1 = Vec::new();
        for (controllers, path) in all.v1 {
            let has = |wanted: &str| controllers.split(',').any(|name| name == wanted);
            match make_dirs(&path) {
                Err(error) if error.is_read_only() && !needed.iter().copied().any(has) => continue,
                other => other?,
            }
            if has("cpuset") && write::fill_cpuset(&path)? && is_default_parent {
                // Let the kernel fill the next groups, which is much faster. If this fails, they are filled as this one was.
                let _ = fs::write(path.with_file_name("cgroup.clone_children"), "1");
            }
            // If an eBPF program filters devices, the v1 rules are written only so that `devices.list` is accurate.
            if has("devices") && (!devices_done || device::is_allow_list(devices)) {
                device::write_v1(&path, devices)?;
            }
            v1.push((controllers, path));
        }
        Ok(Cgroup { v2: all.v2, v1 })
    }

    /// Writes the limits of a container into its groups.
    pub(crate) fn limit(&self, group: &Cgroup, limits: &Limits) -> Result<(), CgroupError> {
        self.write(group, limits)?;
        let parent = group.v2.as_deref().and_then(Path::parent);
        // Memory protection is not configured on a parent cgroup that the user chose.
        if let Some(parent) = parent.filter(|parent| parent.ends_with(&self.parent))
            && limits.memory_reservation.is_some()
            && self.v2_has("memory")
        {
            write::protect_below(parent)?;
        }
        Ok(())
    }

    /// Writes the limits without changing any parent group.
    pub(super) fn write(&self, group: &Cgroup, limits: &Limits) -> Result<(), CgroupError> {
        if let Some(v2) = &group.v2 {
            write::v2(v2, limits, |controller| self.v2_has(controller))?;
        }
        for (controllers, path) in &group.v1 {
            for controller in controllers.split(',') {
                write::v1(controller, path, limits)?;
            }
        }
        write::huge_pages(group, limits)
    }

    /// Attaches an eBPF device filter to the group. Returns `false` if the kernel does not support such filters, in which case
    /// the v1 `devices` controller must be used.
    fn attach_devices(&mut self, group: &Path, rules: &[DeviceRule]) -> Result<bool, CgroupError> {
        if !self.programs.contains_key(rules) {
            match bpf::load_device_program(&device::program(rules)) {
                Ok(program) => drop(self.programs.insert(rules.to_vec(), program)),
                Err(_) if self.v1.contains_key("devices") => return Ok(false),
                Err(error) => return Err(failed("load the device program for", group)(error)),
            }
        }
        let program = &self.programs[rules];
        let directory = open_dir(group)?;
        bpf::attach_device_program(directory.as_fd(), program.as_fd())
            .map_err(failed("attach the device program to", group))?;
        Ok(true)
    }

    /// Returns the IDs of all cgroups below the parent group, including those that a killed supervisor left behind.
    pub(crate) fn leftovers(&self) -> Vec<String> {
        let v2 = self.v2.as_ref().map(|(root, _)| root);
        let mut ids: Vec<String> = v2
            .into_iter()
            .chain(self.v1.values())
            .filter_map(|root| fs::read_dir(root.join(&self.parent)).ok())
            .flatten()
            .flatten()
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            .filter_map(|entry| entry.file_name().into_string().ok())
            .filter(|name| name != background::NAME)
            .collect();
        ids.sort();
        ids.dedup();
        ids
    }

    /// Removes the parent groups, except those that still contain a container.
    pub(crate) fn remove_parent(&self) {
        let v2 = self.v2.as_ref().map(|(root, _)| root);
        for root in v2.into_iter().chain(self.v1.values()) {
            // EBUSY and ENOENT are expected: the group is in use or does not exist.
            let _ = fs::remove_dir(root.join(&self.parent).join(background::NAME));
            let _ = fs::remove_dir(root.join(&self.parent));
        }
    }
}

/// Creates a group and its ancestors.
fn make_dirs(path: &Path) -> Result<(), CgroupError> {
    fs::create_dir_all(path).map_err(failed("create", path))
}

/// Moves the processes out of a group, and enables `controllers` for its children.
///
/// One attempt is not enough: the kernel does not move a thread that is exiting, and a process can fork after the list was read.
fn vacate_and_enable(group: &Path, controllers: &str) -> Result<(), CgroupError> {
    let file = group.join("cgroup.subtree_control");
    let deadline = Instant::now() + VACATE_TIMEOUT;

    loop {
        move_processes_to_leaf(group)?;
        match fs::write(&file, controllers) {
            Err(error)
                if error.raw_os_error() == Some(libc::EBUSY) && Instant::now() < deadline =>
            {
                thread::sleep(Duration::from_millis(10));
            }
            result => return result.map_err(failed("enable controllers in", &file)),
        }
    }
}

/// Moves a group's processes into a child group, because a group that has processes cannot delegate controllers. An init system
/// inside a container has to do the same.
fn move_processes_to_leaf(group: &Path) -> Result<(), CgroupError> {
    let leaf = group.join("shoal-host");
    make_dir(&leaf)?;
    let file = leaf.join("cgroup.procs");
    for pid in pids(group) {
        // Ignore errors, because exited processes (`ESRCH`) and kernel threads (`EINVAL`) do not prevent delegation.
        let _ = fs::write(&file, pid.as_raw_nonzero().to_string());
    }
    Ok(())
}

/// Like [`parse_mounts`], but omits the hierarchies that another mount hides. A user namespace
/// cannot unmount the host's hierarchies, so it covers them.
pub(super) fn visible_mounts(text: &[u8]) -> (Option<PathBuf>, HashMap<String, PathBuf>) {
    let (mut v2, mut v1) = parse_mounts(text);
    if crate::is_in_user_namespace() {
        v2 = v2.filter(|root| root.exists());
        v1.retain(|_, root| root.exists());
    }
    (v2, v1)
}

/// Parses mountinfo text (proc(5)). Returns the v2 mount point and the mount point of each v1 controller.
fn parse_mounts(text: &[u8]) -> (Option<PathBuf>, HashMap<String, PathBuf>) {
    let (mut v2, mut v1) = (None, HashMap::new());
    for mount in mountinfo::parse(text) {
        match mount.kind {
            b"cgroup2" if v2.is_none() => v2 = Some(mount.target),
            b"cgroup" => {
                let options = String::from_utf8_lossy(mount.options);
                for controller in options.split(',').filter(|word| CONTROLLERS.contains(word)) {
                    v1.entry(controller.to_owned())
                        .or_insert_with(|| mount.target.clone());
                }
            }
            _ => {}
        }
    }
    (v2, v1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hybrid_and_unified_cgroup_layouts_are_recognised_in_mountinfo() {
        let hybrid = b"\
34 31 8:1 / /media/caf\xe9 rw - vfat /dev/sda1 rw\n\
35 31 0:29 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory\n\
36 31 0:30 / /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
40 31 0:37 / /sys/fs/cgroup/systemd rw,relatime - cgroup cgroup rw,name=systemd\n\
41 31 0:38 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw\n";
        let (v2, v1) = parse_mounts(hybrid);
        assert_eq!(v2.as_deref(), Some(Path::new("/sys/fs/cgroup/unified")));
        assert_eq!(v1.len(), 4);
        assert_eq!(v1["cpuacct"], Path::new("/sys/fs/cgroup/cpu,cpuacct"));
        let (v2, v1) =
            parse_mounts(b"30 23 0:26 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw\n");
        assert_eq!(v2.as_deref(), Some(Path::new("/sys/fs/cgroup")));
        assert!(v1.is_empty());
    }

    #[test]
    fn cgroup_v1_controllers_that_are_mounted_together_use_one_directory() {
        let v1 = [("cpu", "/c"), ("cpuacct", "/c"), ("pids", "/p")];
        let host = CgroupHost {
            parent: "shoal".to_owned(),
            owns_parent: true,
            v2: None,
            v1: v1
                .map(|(name, path)| (name.to_owned(), PathBuf::from(path)))
                .into(),
            programs: HashMap::new(),
        };
        let names: Vec<String> = host.of("id").v1.into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["pids", "cpu,cpuacct"]);
    }

    #[test]
    fn cgroup_paths_can_be_relative_or_absolute() {
        let host = CgroupHost {
            parent: "shoal".to_owned(),
            owns_parent: true,
            v2: Some(("/two".into(), Vec::new())),
            v1: [("pids".to_owned(), "/one".into())].into(),
            programs: HashMap::new(),
        };
        for (name, relative_path, leftover) in [
            ("id", "shoal/id", Some("id")),
            ("/web/id", "web/id", None),
            ("/shoal/web/id", "shoal/web/id", Some("web")),
        ] {
            let group = host.of(name);
            assert_eq!(group.v2, Some(Path::new("/two").join(relative_path)));
            assert_eq!(group.v1[0].1, Path::new("/one").join(relative_path));
            assert_eq!(host.leftover(name).as_deref(), leftover);
        }
    }
}
