//! Many complete projects on three managers. The selected rows share one cluster for each size
//! and side.

mod backups;
mod client;
mod cluster;
mod cost;
mod figures;
mod latency;
mod limits;
mod options;
mod page;
mod placement;
mod populate;
mod power;
mod project;
mod recovery;
mod sites;
mod throttled;

use anyhow::Result;
use cluster::Cluster;
use figures::Figures;
use futures_util::FutureExt as _;
pub(crate) use options::Options;
use options::Row;

use super::{Plan, node::Side};
use crate::report::Report;

pub(super) async fn measure(plan: &Plan, side: &Side, report: &mut Report) -> Result<()> {
    let mut sizes = Vec::new();
    for size in &plan.projects.sizes {
        // Shoal runs first, because its times limit those of the peers.
        let mut ours = Figures::new("shoal", *size);
        one_side(plan, side, &plan.projects.rows(), &mut ours, report).await;

        for (name, side, rows) in peers(plan) {
            let mut theirs = ours.for_peer(name, plan.projects.cut_off);
            one_side(plan, &side, &rows, &mut theirs, report).await;
            ours.add_peer(theirs);
        }

        ours.report(report);
        sizes.push(ours);
    }

    if let [first, .., last] = &sizes[..] {
        report.appendix.push(last.growth_from(first));
    }
    Ok(())
}

/// Returns the peers that need a cluster, each with its rows.
fn peers(plan: &Plan) -> Vec<(&'static str, Side, Vec<Row>)> {
    let mut peers = Vec::new();
    if let Some(program) = plan.baseline.clone() {
        peers.push((
            "baseline",
            Side::Shoal { program },
            vec![Row::FirstBackup, Row::Recovery],
        ));
    }
    if !plan.projects.no_swarm {
        let side = Side::Dockerd {
            tools: plan.tools.clone(),
            cgroup: plan.cgroup.clone(),
        };
        peers.push(("dockerd", side, vec![Row::Idle, Row::Power]));
    }

    peers.retain_mut(|(_, _, rows)| {
        rows.retain(|row| plan.projects.wants(*row));
        !rows.is_empty()
    });
    peers
}

/// Measures `rows` on a new cluster. Failures become notes in the report.
async fn one_side(
    plan: &Plan,
    side: &Side,
    rows: &[Row],
    figures: &mut Figures,
    report: &mut Report,
) {
    let dir = plan.dir.join(format!("{}-{}", figures.side, figures.size));
    let mut cluster = match Cluster::form(plan, side, &dir).await {
        Ok(cluster) => cluster,
        Err(error) => return report.note(format!("{figures}: {error:#}")),
    };
    let version = format!("{} {}", figures.side, cluster.version);
    if figures.side != "shoal" && !report.peers.contains(&version) {
        report.peers.push(version);
    }

    if let Err(error) = populate::run(&mut cluster, figures).await {
        cluster.print_logs();
        return report.note(format!("{figures}: set-up: {error:#}"));
    }

    for row in rows {
        if let Err(error) = one_row(*row, &mut cluster, figures).await {
            cluster.print_logs();
            report.note(format!("{figures}: {row:?}: {error:#}"));
        }
    }
}

async fn one_row(row: Row, cluster: &mut Cluster<'_>, figures: &mut Figures) -> Result<()> {
    eprintln!("bench: {figures}: {row:?}");
    let measurement = match row {
        Row::FirstBackup => backups::first(cluster, figures).boxed_local(),
        Row::LaterBackup => backups::later(cluster, figures).boxed_local(),
        Row::ClusterBackup => backups::unchanged(cluster, figures).boxed_local(),
        Row::Idle => cost::idle(cluster, figures).boxed_local(),
        Row::Overview => page::overview(cluster, figures).boxed_local(),
        Row::Change => cost::change(cluster, figures).boxed_local(),
        Row::Latency => latency::measure(cluster, figures).boxed_local(),
        Row::Throttled => throttled::measure(cluster, figures).boxed_local(),
        Row::Power => power::measure(cluster, figures).boxed_local(),
        Row::Recovery => recovery::measure(cluster, figures).boxed_local(),
    };
    measurement.await
}
