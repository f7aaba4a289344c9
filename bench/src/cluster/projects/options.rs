//! The command-line options of the case.

use std::time::Duration;

use clap::{Args, ValueEnum, value_parser};

/// A measurement. They run in this order, which has the disruptive ones last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Row {
    /// The first backup of all projects, compared with the baseline.
    FirstBackup,
    /// A later backup of all projects, compared with restic.
    LaterBackup,
    /// The bytes that a cluster backup without changes reads.
    ClusterBackup,
    /// Idle CPU and memory, compared with Swarm.
    Idle,
    /// The web page's overview.
    Overview,
    /// The CPU time of one changed deployment.
    Change,
    /// A site's latency during a build, a rehearsal and a backup.
    Latency,
    /// Deployments and backups on nodes that have a quarter of a core, and pause.
    Throttled,
    /// All nodes lose power, compared with Swarm.
    Power,
    /// A recovery on new nodes, compared with the baseline.
    Recovery,
}

#[derive(Debug, Clone, Args)]
#[group(id = "projects")]
#[command(next_help_heading = "With --case projects")]
pub(crate) struct Options {
    /// Measure only these rows.
    #[arg(long, value_enum, value_delimiter = ',')]
    rows: Vec<Row>,
    /// The numbers of projects.
    #[arg(long, value_delimiter = ',', default_value = "10,100")]
    #[arg(value_parser = value_parser!(u16).range(2..=1000))]
    pub(super) sizes: Vec<u16>,
    /// The duration of the deployments on throttled nodes.
    #[arg(long, default_value_t = 600)]
    pub(super) throttled_seconds: u64,
    /// Do not compare with Swarm.
    #[arg(long)]
    pub(super) no_swarm: bool,
    /// Stop waiting for a peer once it has taken N times Shoal's time.
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(super) cut_off: Option<u32>,
    /// The time after which a command, a backup of all projects or a wait for the sites fails.
    #[arg(long, default_value_t = 3600)]
    timeout_seconds: u64,
}

impl Options {
    pub(super) fn wants(&self, row: Row) -> bool {
        use Row::{ClusterBackup, Latency, LaterBackup, Recovery, Throttled};

        let needs_backups = |row: &Row| {
            matches!(
                row,
                LaterBackup | ClusterBackup | Latency | Throttled | Recovery
            )
        };
        let is_needed = row == Row::FirstBackup && self.rows.iter().any(needs_backups);
        self.rows.is_empty() || self.rows.contains(&row) || is_needed
    }

    /// Returns the selected rows and those that they need, in the order in which they run.
    pub(super) fn rows(&self) -> Vec<Row> {
        let all = Row::value_variants().iter().copied();
        all.filter(|row| self.wants(*row)).collect()
    }

    pub(super) fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_seconds)
    }
}
