//! The CPU time of traffic between two containers on the default bridge.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::{Context, Result};

use super::{Plan, remove, sleeper};
use crate::{
    network::{Kind, Namespace, OneProcessor, Server},
    stats::Series,
    swarm::daemon::{Daemon, text},
};

const SPAN: Duration = Duration::from_millis(100);

/// Returns one series for each kind of load.
pub(super) async fn measure(daemon: &mut Daemon, plan: &Plan) -> Result<Vec<Series>> {
    let client = sleeper(&mut daemon.engine, &daemon.image).await?;
    let server = sleeper(&mut daemon.engine, &daemon.image).await?;
    let (from, _) = endpoint(daemon, &client).await?;
    let (to, address) = endpoint(daemon, &server).await?;
    let series = sample(&from, &to, address, plan.samples.min(20));
    drop((from, to));
    remove(&mut daemon.engine, &client).await?;
    remove(&mut daemon.engine, &server).await?;
    series
}

async fn endpoint(daemon: &mut Daemon, id: &str) -> Result<(Namespace, Ipv4Addr)> {
    let container = daemon.engine.get(&format!("/containers/{id}/json")).await?;
    let pid = container["State"]["Pid"].as_u64();
    let pid = u32::try_from(pid.context("the container has no PID")?)?;
    let address = text(&container["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]);
    Ok((Namespace::of(daemon.sandbox.outer(pid)?)?, address.parse()?))
}

fn sample(
    from: &Namespace,
    to: &Namespace,
    address: Ipv4Addr,
    rounds: usize,
) -> Result<Vec<Series>> {
    let _one = OneProcessor::begin()?;
    let server = Server::start(to)?;
    let mut all = Kind::ALL.map(|kind| kind.series("between two containers"));
    for _ in 0..rounds {
        for (kind, series) in Kind::ALL.into_iter().zip(&mut all) {
            series.samples.push(kind.run(from, address, SPAN)?);
        }
    }
    server.end(to)?;
    Ok(all.into())
}
