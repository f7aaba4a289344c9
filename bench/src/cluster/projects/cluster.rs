//! Three managers and their projects.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::{limits, options::Row, project::Project};
use crate::{
    cluster::{Plan, machines::Machines, node::Side},
    process,
    swarm::daemon::text,
};

pub(super) const NODES: usize = 3;

/// Lets a daemon tell a reboot from its own restart.
const NEW_BOOT_ID: &str = "cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
";

#[derive(Debug)]
pub(super) struct Cluster<'a> {
    pub(super) plan: &'a Plan,
    pub(super) dir: PathBuf,
    pub(super) machines: Machines,
    pub(super) version: String,
    pub(super) projects: Vec<Project>,
    /// The CPU time per idle second, once it has been measured.
    pub(super) idle_rate: Option<f64>,
}

impl<'a> Cluster<'a> {
    /// Forms a cluster without projects or images.
    pub(super) async fn form(plan: &'a Plan, side: &Side, dir: &Path) -> Result<Self> {
        let machines = managers(plan, side, dir).await?;
        let version = machines.engine(0).get("/version").await?;
        Ok(Self {
            plan,
            dir: dir.to_owned(),
            machines,
            version: text(&version["Version"]).to_owned(),
            projects: Vec::new(),
            idle_rate: None,
        })
    }

    /// Destroys the nodes with their data, and forms an empty swarm at the same addresses.
    pub(super) async fn replace_nodes(&mut self) -> Result<()> {
        self.machines.nodes.clear();
        self.machines = managers(self.plan, &self.machines.side, &self.dir.join("new")).await?;
        Ok(())
    }

    pub(super) fn is_shoal(&self) -> bool {
        self.machines.side.is_shoal()
    }

    /// Returns the processes of all nodes, except those in containers.
    pub(super) fn processes(&mut self) -> Result<Vec<u32>> {
        let mut all = Vec::new();
        for node in &mut self.machines.nodes {
            all.extend(process::in_namespace_of(node.sandbox()?.init())?);
        }
        Ok(all)
    }

    pub(super) fn print_logs(&mut self) {
        for (number, node) in (1..).zip(&mut self.machines.nodes) {
            if let Ok(sandbox) = node.sandbox() {
                eprintln!("bench: log of node{number}:\n{}", sandbox.log_lines(30));
            }
        }
    }
}

async fn managers(plan: &Plan, side: &Side, dir: &Path) -> Result<Machines> {
    let mut setup = NEW_BOOT_ID.to_owned();
    if side.is_shoal() && plan.projects.wants(Row::Throttled) {
        setup.push_str(&limits::setup_script(&plan.cgroup));
    }
    Machines::managers_with_setup(side, dir, NODES, &setup).await
}
