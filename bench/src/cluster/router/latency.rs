//! The 99th percentile of the latency through the router, nginx and HAProxy, when each may use every CPU.

use std::{fs, thread};

use anyhow::{Context, Result};

use super::{
    HTTPS_HOST, Proxy, Site,
    peers::{Launcher, complete},
};
use crate::{
    cluster::{Plan, node::Side},
    report::Report,
    stats::{Series, Unit, order},
};

const CASE: &str = "router: p99 latency with TLS on all CPUs, 32 clients";
const REQUESTS: u32 = 16_000;

pub(in crate::cluster) async fn measure(
    plan: &Plan,
    side: &Side,
    report: &mut Report,
) -> Result<()> {
    let cpus = thread::available_parallelism()?.get();
    let mut site = Site::start(plan, side, "latency", 1).await?;
    site.router_cpus = format!("0-{}", cpus - 1);
    let mut proxies = vec![site.route("shoal", &[]).await?];

    // The peers run one process for each CPU, and the kernel spreads the connections among them.
    let (namespace, backend) = (site.peer_namespace, site.backend_address);
    let mut servers = Vec::new();
    for (name, port) in [("nginx", 8000), ("haproxy", 8010)] {
        for cpu in 0..cpus {
            servers.push(site.launcher.proxy(name, (namespace, cpu), port, backend)?);
        }
        proxies.push(Proxy::new(name, Vec::new(), namespace, [port, port + 1]));
    }

    // An extra first round warms up the connection pools.
    let mut all = vec![Series::new(CASE, Unit::Millis); proxies.len()];
    for round in 0..=if plan.quick { 5 } else { 15 } {
        for turn in order(round, proxies.len()) {
            let p99 = sample(&site.launcher, &proxies[turn])?;
            all[turn].samples.extend((round > 0).then_some(p99));
        }
    }

    for (peer, series) in proxies.iter().zip(all.chunks(1)).skip(1) {
        report.compare_paired(peer.name, &all[..1], series);
    }
    Ok(())
}

/// Sends the load, and returns the 99th percentile in milliseconds.
fn sample(launcher: &Launcher<'_>, proxy: &Proxy) -> Result<f64> {
    let (port, log) = (proxy.ports[1], launcher.dir.join("latencies"));
    // h2load appends to its log.
    fs::write(&log, "")?;
    let url = format!("https://{HTTPS_HOST}:{port}/");
    let mut command = launcher.h2load(proxy.namespace, port, &url, REQUESTS)?;
    command.args(["--h1", "-c32", "--log-file"]).arg(&log);
    complete(&mut command, REQUESTS).context(proxy.name)?;

    // A line has the start time, the status and the latency in microseconds.
    let mut latencies = Series::new(CASE, Unit::Micros);
    for line in fs::read_to_string(log)?.lines() {
        let latency = line
            .split('\t')
            .nth(2)
            .context("h2load logged no latency")?;
        latencies.samples.push(latency.parse()?);
    }
    Ok(latencies.summary().context("h2load logged nothing")?.p99 / 1e3)
}
