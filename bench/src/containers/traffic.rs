//! The CPU time of traffic between two containers on a bridge.

use std::{net::Ipv4Addr, time::Duration};

use anyhow::{Context, Result};
use serde_json::json;

use super::{remove, sleeper_on};
use crate::{
    network::{Kind, Namespace, OneCpu, Server},
    stats::{self, Series},
    swarm::daemon::{Daemon, text},
};

const SPAN: Duration = Duration::from_millis(30);

/// The kinds of bridge networks. dockerd adds its DNS rules to a container only on a user-defined one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bridge {
    Default,
    UserDefined,
}

/// A client container and a server container of one daemon.
struct Pair {
    client: Namespace,
    server: Namespace,
    address: Ipv4Addr,
}

/// Returns one series for each daemon and kind of load. Every round takes one sample from each daemon.
pub(super) async fn measure(
    daemons: &mut [Daemon],
    bridge: Bridge,
    rounds: usize,
) -> Result<Vec<Vec<Series>>> {
    let (network, case) = match bridge {
        Bridge::Default => ("bridge", "on the default bridge"),
        Bridge::UserDefined => ("traffic", "on a user-defined bridge"),
    };
    let (mut ids, mut pairs) = (Vec::new(), Vec::new());
    for daemon in &mut *daemons {
        if bridge == Bridge::UserDefined {
            let body = json!({ "Name": network });
            daemon.engine.post("/networks/create", &body).await?;
        }
        let from = sleeper_on(&mut daemon.engine, &daemon.image, network).await?;
        let to = sleeper_on(&mut daemon.engine, &daemon.image, network).await?;
        let (client, _) = endpoint(daemon, &from, network).await?;
        let (server, address) = endpoint(daemon, &to, network).await?;
        client.reuse_ports()?;
        ids.push([from, to]);
        pairs.push(Pair {
            client,
            server,
            address,
        });
    }
    let series = sample(&pairs, case, rounds);
    drop(pairs);
    for (daemon, containers) in daemons.iter_mut().zip(ids) {
        for id in containers {
            remove(&mut daemon.engine, &id).await?;
        }
    }
    series
}

async fn endpoint(daemon: &mut Daemon, id: &str, network: &str) -> Result<(Namespace, Ipv4Addr)> {
    let container = daemon.engine.get(&format!("/containers/{id}/json")).await?;
    let pid = container["State"]["Pid"].as_u64();
    let pid = u32::try_from(pid.context("the container has no PID")?)?;
    let address = text(&container["NetworkSettings"]["Networks"][network]["IPAddress"]);
    Ok((Namespace::of(daemon.sandbox.outer(pid)?)?, address.parse()?))
}

fn sample(pairs: &[Pair], name: &str, rounds: usize) -> Result<Vec<Vec<Series>>> {
    let _one = OneCpu::begin()?;
    let servers = pairs.iter().map(|pair| Server::start(&pair.server));
    let servers = servers.collect::<Result<Vec<_>>>()?;
    let empty = Kind::ALL.map(|kind| kind.series(name));
    let mut all = vec![empty.to_vec(); pairs.len()];
    for (case, kind) in Kind::ALL.into_iter().enumerate() {
        for round in 0..=rounds {
            for side in stats::order(round, pairs.len()) {
                let cost = kind.run(&pairs[side].client, pairs[side].address, SPAN)?;
                // The first round resolves neighbours and warms up caches.
                if round > 0 {
                    all[side][case].samples.push(cost);
                }
            }
        }
    }
    for (server, pair) in servers.into_iter().zip(pairs) {
        server.end(&pair.server)?;
    }
    Ok(all)
}
