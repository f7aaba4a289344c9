//! Cgroups at a path that the caller of the OCI runtime chooses, relative to the root of each hierarchy.

use std::collections::HashMap;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use super::error::CgroupError;
use super::group::{Cgroup, make_dir};
use super::host::CgroupHost;
use crate::plan::{DeviceRule, Limits};

impl CgroupHost {
    /// Splits `path` into its parent and its last component. Returns a `CgroupHost` that creates groups below that parent, and
    /// the last component.
    pub(crate) fn of_path(path: &str) -> Result<(Self, String), CgroupError> {
        // Cache the hierarchies, because one command needs them several times and listing mounts is slow.
        static TREES: OnceLock<CgroupHost> = OnceLock::new();
        let path = path.trim_matches('/');
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let trees = if let Some(trees) = TREES.get() {
            trees
        } else {
            let found = Self::find("")?;
            TREES.get_or_init(|| found)
        };
        let host = Self {
            parent: parent.to_owned(),
            owns_parent: false,
            v2: trees.v2.clone(),
            v1: trees.v1.clone(),
            programs: HashMap::new(),
        };
        Ok((host, name.to_owned()))
    }

    /// Creates the container's ancestors in the v2 hierarchy, and enables their controllers where permitted. A missing
    /// controller is reported when a limit that needs it is written.
    pub(crate) fn prepare_v2(&self) -> Result<(), CgroupError> {
        if let Some((root, controllers)) = &self.v2 {
            let usable = ["memory", "cpu", "pids", "cpuset", "io"];
            let wanted = usable.iter().filter(|name| self.v2_has(name));
            let wanted: Vec<String> = wanted.map(|name| format!("+{name}")).collect();
            let mut group = root.clone();
            for part in Path::new(&self.parent) {
                if !controllers.is_empty() {
                    let _ = fs::write(group.join("cgroup.subtree_control"), wanted.join(" "));
                }
                group.push(part);
                make_dir(&group)?;
            }
            if !controllers.is_empty() {
                let _ = fs::write(group.join("cgroup.subtree_control"), wanted.join(" "));
            }
        }
        Ok(())
    }

    /// On a cgroup v2 host, enables the `hugetlb` controller in the ancestors of the container's group. This is needed because
    /// systemd does not delegate that controller.
    fn enable_huge_pages(&self) {
        let Some((root, _)) = self.v2.as_ref().filter(|_| self.v1.is_empty()) else {
            return;
        };
        let parents: Vec<&Path> = Path::new(&self.parent).ancestors().collect();
        for parent in parents.into_iter().rev() {
            // A failure is reported when the limit is written.
            let _ = fs::write(root.join(parent).join("cgroup.subtree_control"), "+hugetlb");
        }
    }

    /// Creates the container's cgroups with their limits, and changes no other cgroup.
    pub(crate) fn create_at(
        &mut self,
        name: &str,
        limits: &Limits,
        devices: &[DeviceRule],
    ) -> Result<Cgroup, CgroupError> {
        let group = self.make(name, limits.extra_controllers(), devices)?;
        self.change_at(name, &group, limits)?;
        Ok(group)
    }

    /// Changes a container's limits. A limit that is `None` is left unchanged.
    pub(crate) fn change_at(
        &self,
        name: &str,
        group: &Cgroup,
        limits: &Limits,
    ) -> Result<(), CgroupError> {
        if !limits.huge_pages.is_empty() {
            self.enable_huge_pages();
        }
        self.write(group, limits)?;
        self.extend(name, group, limits)
    }
}
