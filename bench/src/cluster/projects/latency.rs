//! The latency of one site while the cluster works for other projects.

use std::{cell::Cell, fs, time::Duration};

use anyhow::{Context as _, Result};
use tokio::{time::sleep, try_join};

use super::{backups, cluster::Cluster, figures::Figures, project::Project, sites};
use crate::{
    cluster::machines::IMAGE,
    deadline::Deadline,
    stats::{Series, Unit},
};

/// The requests per second.
const RATE: usize = 50;

/// A build step that uses the CPU and the disk.
const STEP: &str = "head -c 33554432 /dev/urandom | busybox gzip >/output";

pub(super) async fn measure(cluster: &Cluster<'_>, figures: &mut Figures) -> Result<()> {
    let (site, others) = cluster.projects.split_last().context("no project")?;
    let context = cluster.dir.join("build");
    fs::create_dir(&context)?;
    fs::write(
        context.join("Dockerfile"),
        format!("FROM {IMAGE}\nRUN {STEP}\n"),
    )?;

    let rest = async || {
        sleep(Duration::from_secs(1)).await;
        Ok(())
    };
    let quiet = during(cluster, site, rest).await?;
    figures.count("failed requests without other work", quiet.failed);

    let mut backup = vec!["backup", "run", "--quiet"];
    backup.extend(others.iter().take(6).map(|project| project.name.as_str()));
    let rehearsed = &others[0];
    rehearsed.change_source()?;

    for (name, dir, args) in [
        (
            "a build",
            &context,
            vec!["build", "--quiet", "--no-cache", "."],
        ),
        ("a backup", &cluster.dir, backup),
        (
            "a rehearsal",
            &rehearsed.dir,
            vec!["deploy", "--rehearse=only"],
        ),
    ] {
        let busy = during(cluster, site, async || {
            cluster.cli(dir, &args).await.map(drop)
        })
        .await;
        let busy = match busy {
            Ok(busy) => busy,
            // The following rows expect the page of the changed source.
            Err(error) => return cluster.deploy(rehearsed).await.and(Err(error)),
        };

        let case = format!("p99 of a site during {name}");
        figures.add(&case, Unit::Millis, &[busy.p99]);
        figures.add_reference("no other work", &case, Unit::Millis, quiet.p99);
        figures.count(&format!("failed requests during {name}"), busy.failed);
    }

    cluster.deploy(rehearsed).await?;
    sites::check(cluster).await
}

#[derive(Debug)]
struct Responses {
    /// In milliseconds.
    p99: f64,
    failed: usize,
}

/// Requests the page of `site` while `work` is repeated.
async fn during(
    cluster: &Cluster<'_>,
    site: &Project,
    work: impl AsyncFn() -> Result<()>,
) -> Result<Responses> {
    backups::wait_idle(cluster).await?;

    let end = Deadline::after(Duration::from_secs(if cluster.plan.quick { 5 } else { 20 }));
    let is_done = Cell::new(false);
    let load = async {
        while !end.passed() {
            work().await?;
        }
        is_done.set(true);
        anyhow::Ok(())
    };

    let mut times = Series::new("", Unit::Millis);
    let requests = async {
        let mut failed = 0;
        while !is_done.get() {
            failed += one_second(cluster, site, &mut times.samples).await?;
        }
        Ok(failed)
    };

    let ((), failed) = try_join!(load, requests)?;
    let summary = times
        .summary()
        .context("curl sent no request; it must be 7.84 or newer")?;
    eprintln!(
        "bench: {} requests, median {:.1} ms",
        summary.n, summary.median
    );
    Ok(Responses {
        p99: summary.p99,
        failed,
    })
}

/// Adds the latencies of [`RATE`] requests to `times`, and returns the number of wrong pages.
async fn one_second(cluster: &Cluster<'_>, site: &Project, times: &mut Vec<f64>) -> Result<usize> {
    let mut curl = sites::curl(cluster, &[site])?;
    curl.args(["--rate", &format!("{RATE}/s"), "--max-time", "10"])
        .args(["--write-out", "|%{time_total}\x1e"])
        .args(vec![format!("https://{}.test/", site.name); RATE]);
    let output = curl.output().await?.stdout;

    let mut failed = RATE;
    for (index, response) in String::from_utf8_lossy(&output)
        .split_terminator('\x1e')
        .enumerate()
    {
        let (page, total) = response.rsplit_once('|').context("no total time")?;
        failed -= usize::from(page == site.page());

        // The first request opens the connection, which would determine the 99th percentile.
        if index > 0 {
            times.push(total.parse::<f64>()? * 1e3);
        }
    }
    Ok(failed)
}
