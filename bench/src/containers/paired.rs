//! Cases that alternate between running daemons in short rounds, so that a change in the machine's speed affects all alike.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};

use super::{
    millis, run, run_and_auto_remove,
    traffic::{self, Bridge},
};
use crate::{
    report::Report,
    stats::{self, Series, Unit},
    swarm::daemon::{Daemon, Tools},
};

/// The minimum time for which one daemon runs containers in a round.
const TURN: Duration = Duration::from_millis(250);

/// The daemons to compare and the number of rounds.
#[derive(Debug)]
pub(crate) struct Plan<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) tools: &'a Tools,
    pub(crate) cgroup: &'a str,
    pub(crate) image: &'a [u8],
    pub(crate) shoal: &'a Path,
    pub(crate) baseline: Option<&'a Path>,
    pub(crate) rounds: usize,
}

/// Compares Shoal with dockerd, with the baseline binary if there is one, and with itself under `--userns-remap`.
pub(crate) async fn measure(plan: &Plan<'_>, report: &mut Report) -> Result<()> {
    let Plan { dir, image, .. } = *plan;
    fs::create_dir(dir)?;
    let mut dockerd = Daemon::dockerd(&dir.join("dockerd"), plan.tools, plan.cgroup, image).await?;
    let peer = format!("dockerd {}", dockerd.version().await?);
    if !report.peers.contains(&peer) {
        report.peers.push(peer);
    }
    let remapped = Daemon::remapped(&dir.join("remap"), plan.shoal, image).await?;
    let shoal = Daemon::shoal(&dir.join("shoal"), plan.shoal, image).await?;
    let mut daemons = vec![remapped, shoal, dockerd];
    if let Some(baseline) = plan.baseline {
        daemons.push(Daemon::shoal(&dir.join("baseline"), baseline, image).await?);
    }

    let mut times = lifecycles(&mut daemons, plan.rounds).await?;
    compare_with_peers(&times[1..], report);
    for series in times.iter_mut().flatten() {
        series.case.push_str(", with --userns-remap");
    }
    report.compare_paired("no remapping", &times[0], &times[1]);

    for bridge in [Bridge::Default, Bridge::UserDefined] {
        let costs = traffic::measure(&mut daemons[1..], bridge, plan.rounds * 2).await;
        compare_with_peers(&costs.context("traffic between two containers")?, report);
    }
    daemons.into_iter().try_for_each(Daemon::end)
}

/// Reports the results of Shoal, dockerd and the optional baseline, given in that order.
fn compare_with_peers(sides: &[Vec<Series>], report: &mut Report) {
    for (name, peer) in ["dockerd", "baseline"].into_iter().zip(&sides[1..]) {
        report.compare_paired(name, &sides[0], peer);
    }
}

/// Returns the lifecycle and start times of each daemon. A sample is the median of one turn.
async fn lifecycles(daemons: &mut [Daemon], rounds: usize) -> Result<Vec<Vec<Series>>> {
    let cases = [
        "API lifecycle: create, start, wait, remove",
        "API start request",
        "API requests of docker run --rm",
    ];
    let empty = cases.map(|case| Series::new(case, Unit::Millis));
    let mut all = vec![empty.to_vec(); daemons.len()];
    for round in 0..rounds {
        for side in stats::order(round, daemons.len()) {
            let daemon = &mut daemons[side];
            // Not measured: the previous daemon may still be cleaning up.
            run(&mut daemon.engine, &daemon.image).await?;
            let [mut whole, mut start, mut removed] = empty.clone();
            let turn = Instant::now();
            while whole.samples.is_empty() || turn.elapsed() < TURN {
                let began = Instant::now();
                let start_time = run(&mut daemon.engine, &daemon.image).await?;
                whole.samples.push(millis(began));
                start.samples.push(start_time);
                let began = Instant::now();
                run_and_auto_remove(&mut daemon.engine, &daemon.image).await?;
                removed.samples.push(millis(began));
            }
            for (series, taken) in all[side].iter_mut().zip([whole, start, removed]) {
                series.samples.extend(stats::median(&taken.samples));
            }
        }
    }
    Ok(all)
}
