//! Limits and pauses whole nodes, including their containers, with cgroup v1 or v2.

use std::{fs, path::Path};

use anyhow::{Context as _, Result};

use super::cluster::NODES;
use crate::cluster::node::Node;

const ROOT: &str = "/sys/fs/cgroup";
/// A quarter of the default period, in microseconds.
const QUOTA: &str = "25000";

fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Returns a script that moves a booting node to its cgroup below `parent`. It mounts that cgroup
/// over the root of the hierarchy, so that the daemon creates its own cgroups inside it.
pub(super) fn setup_script(parent: &str) -> String {
    let hierarchies = if is_unified() { "." } else { "cpu freezer" };
    format!(
        r#"for hierarchy in {hierarchies}; do
    root={ROOT}/$hierarchy
    group=$root/{parent}/$SANDBOX_NAME
    mkdir -p "$group/daemon"
    if [ -e "$root/cgroup.controllers" ]; then
        for level in "$root" "$root/{parent}"; do
            sed 's/[^ ][^ ]*/+&/g' "$level/cgroup.controllers" >"$level/cgroup.subtree_control"
        done
    fi
    echo 0 >"$group/daemon/cgroup.procs"
    mount --bind "$group" "$root"
done"#
    )
}

/// Limits each node to a quarter of a core until it is dropped.
#[derive(Debug)]
pub(super) struct Limits<'a> {
    parent: &'a str,
}

impl<'a> Limits<'a> {
    pub(super) fn apply(parent: &'a str) -> Result<Self> {
        let limits = Self { parent };
        (0..NODES).try_for_each(|node| limits.set_quota(node, Some(QUOTA)))?;
        Ok(limits)
    }

    pub(super) fn set_frozen(&self, node: usize, is_frozen: bool) -> Result<()> {
        let (v1, v2) = if is_frozen {
            ("FROZEN", "1")
        } else {
            ("THAWED", "0")
        };
        if is_unified() {
            self.write(".", node, "cgroup.freeze", v2)
        } else {
            self.write("freezer", node, "freezer.state", v1)
        }
    }

    fn set_quota(&self, node: usize, quota: Option<&str>) -> Result<()> {
        if is_unified() {
            self.write(".", node, "cpu.max", quota.unwrap_or("max"))
        } else {
            self.write("cpu", node, "cpu.cfs_quota_us", quota.unwrap_or("-1"))
        }
    }

    fn write(&self, hierarchy: &str, node: usize, file: &str, value: &str) -> Result<()> {
        let (parent, node) = (self.parent, Node::hostname(node));
        let path = format!("{ROOT}/{hierarchy}/{parent}/{node}/{file}");
        fs::write(&path, value).with_context(|| format!("write {path}"))
    }
}

impl Drop for Limits<'_> {
    fn drop(&mut self) {
        for node in 0..NODES {
            let thawed = self.set_frozen(node, false);
            if let Err(error) = self.set_quota(node, None).and(thawed) {
                eprintln!("bench: failed to lift a node's limits: {error:#}");
            }
        }
    }
}
