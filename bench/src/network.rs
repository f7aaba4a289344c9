//! Datapath cases on one and two nodes, without daemons. They compare a VIP with a direct connection and the overlay with plain
//! VXLAN on a bridge, and measure the cost of changing one endpoint.
//!
//! The client and server are threads of this process, so its CPU time measures them regardless of other load on the machine.

mod load;
mod world;

use std::{net::Ipv4Addr, path::Path, time::Duration};

use anyhow::Result;
use shoal_network::Vip;

use crate::stats::{Series, Unit};
pub(crate) use load::{Kind, OneCpu, Server};
pub(crate) use world::Namespace;
use world::World;

pub(super) const CLIENT: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
/// The servers on the client's node and on the other node.
pub(super) const HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 6);
pub(super) const THERE: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 7);
const VIP_HERE: Ipv4Addr = Ipv4Addr::new(10, 0, 200, 1);
const VIP_THERE: Ipv4Addr = Ipv4Addr::new(10, 0, 200, 2);
/// The server on the other node, reached through a plain bridge and VXLAN interface.
pub(super) const PLAIN: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 7);
const MANY: u32 = 10_000;
const CHANGES: usize = 100;

/// A peer's name, Shoal's series and the peer's series.
pub(crate) type Compared = (&'static str, Vec<Series>, Vec<Series>);

/// Runs all network cases. This takes about two minutes, or a fifth of that with `quick`.
pub(crate) fn measure(dir: &Path, quick: bool) -> Result<Vec<Compared>> {
    let (rounds, span) = if quick { (5, 100) } else { (60, 100) };
    let span = Duration::from_millis(span);
    let _one = OneCpu::begin()?;
    let mut world = World::new(dir)?;
    world.apply(vips(0, HERE))?;
    let servers = [
        Server::start(&world.here)?,
        Server::start(&world.there)?,
        Server::start(&world.plain[1])?,
    ];
    let pair =
        |world: &World, what: &str, ways: [Way<'_>; 2]| in_turns(world, what, ways, (rounds, span));
    let client = |addr| Way::new(None, addr);
    let mut found = Vec::new();
    let [ours, direct] = pair(&world, "on one node", [client(VIP_HERE), client(HERE)])?;
    found.push(("direct", ours, direct));
    let [ours, direct] = pair(&world, "across nodes", [client(VIP_THERE), client(THERE)])?;
    found.push(("direct", ours, direct));
    let plain = Way::new(Some(&world.plain[0]), PLAIN);
    let [ours, plain] = pair(&world, "to the other node", [client(THERE), plain])?;
    found.push(("VXLAN and a bridge", ours, plain));
    world.apply(vips(MANY, HERE))?;
    let what = format!("on one node with {MANY} services");
    let [ours, direct] = pair(&world, &what, [client(VIP_HERE), client(HERE)])?;
    found.push(("direct", ours, direct));
    found.push(("direct", changes(&mut world)?.into(), Vec::new()));
    let on = [&world.here, &world.there, &world.plain[1]];
    servers
        .into_iter()
        .zip(on)
        .try_for_each(|(server, on)| server.end(on))?;
    world.end()?;
    Ok(found)
}

/// Returns the servers' VIPs, the first of which has the backend `first`, and the given number of extra VIPs.
fn vips(others: u32, first: Ipv4Addr) -> Vec<Vip> {
    let other = |n: u32| Vip {
        addr: (u32::from(Ipv4Addr::new(10, 0, 100, 0)) + n).into(),
        backends: vec![HERE, THERE, CLIENT],
    };
    let vip = |addr, backend| Vip {
        addr,
        backends: vec![backend],
    };
    let servers = [vip(VIP_HERE, first), vip(VIP_THERE, THERE)];
    servers.into_iter().chain((0..others).map(other)).collect()
}

/// A server address and the namespace to connect from; `None` is the client's container.
struct Way<'a> {
    from: Option<&'a Namespace>,
    to: Ipv4Addr,
    series: Vec<Series>,
}

impl<'a> Way<'a> {
    fn new(from: Option<&'a Namespace>, to: Ipv4Addr) -> Self {
        let series = Vec::new();
        Self { from, to, series }
    }
}

/// Measures every kind of load on both paths, alternating between them.
fn in_turns(
    world: &World,
    what: &str,
    mut ways: [Way<'_>; 2],
    (rounds, span): (usize, Duration),
) -> Result<[Vec<Series>; 2]> {
    for kind in Kind::ALL {
        for way in &mut ways {
            way.series.push(kind.series(what));
        }
        for round in 0..=rounds {
            for at in [round % 2, (round + 1) % 2] {
                let way = &mut ways[at];
                let from = way.from.unwrap_or(&world.client);
                let sample = kind.run(from, way.to, span)?;
                // The first sample resolves neighbours and warms up caches.
                if let Some(series) = way.series.last_mut().filter(|_| round > 0) {
                    series.samples.push(sample);
                }
            }
        }
    }
    Ok(ways.map(|way| way.series))
}

/// Measures replacing one endpoint while all other services exist. Returns the total CPU time, which includes comparing the
/// desired and current state, and the kernel's share.
fn changes(world: &mut World) -> Result<[Series; 2]> {
    let series = |whose: &str| {
        let case = format!("{whose} time per endpoint change, {MANY} services");
        Series::new(case, Unit::Micros)
    };
    let mut both = [series("CPU"), series("kernel")];
    let count = f64::from(u32::try_from(CHANGES)?);
    for _ in 0..20 {
        let states: Vec<_> = (0..CHANGES)
            .map(|n| world::states(vips(MANY, if n % 2 == 0 { THERE } else { HERE })).remove(0))
            .collect();
        let before = [load::spent()?, world.kernel_took(0)?];
        for state in states {
            world.apply_one(0, state)?;
        }
        let after = [load::spent()?, world.kernel_took(0)?];
        for ((series, before), after) in both.iter_mut().zip(before).zip(after) {
            let each = after.saturating_sub(before).as_secs_f64() * 1e6 / count;
            series.samples.push(each);
        }
    }
    Ok(both)
}
