//! Measures the overview of the web page.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{cluster::Cluster, figures::Figures};
use crate::{cluster::millis, stats::Unit};

/// The only request that the page sends for that view.
const OVERVIEW: &str = "/swarm/overview?tables=stacks,services,problems,nodes&limit=10&details=1";
const REQUESTS: usize = 200;

pub(super) async fn overview(cluster: &Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let mut times = Vec::new();
    for _ in 0..REQUESTS {
        let started = Instant::now();
        let overview: Value = cluster.get(OVERVIEW).await?;
        times.push(millis(started.elapsed()));
        ensure!(
            overview["Total"] == cluster.projects.len(),
            "the overview lacks projects"
        );
    }

    figures.add("overview of the web page", Unit::Millis, &times);
    Ok(())
}
