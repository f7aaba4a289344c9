//! Chooses the uplink pool: the addresses of the links between the host and its networks.

use std::{
    fs, io,
    net::Ipv4Addr,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    path::Path,
    sync::OnceLock,
};

use anyhow::{Context, Result};
use nix::ifaddrs::getifaddrs;
use shoal_engine::datapath::{Ipv4Net, blocked_ranges};
use tracing::{debug, warn};

use super::{config::Config, directories::Directories};

/// The third octets of the candidate /20 pools in 169.254.0.0/16 (RFC 3927). The other blocks are avoided because cloud
/// metadata services and node-local resolvers use them.
const LINK_LOCAL: [u8; 10] = [64, 80, 96, 112, 128, 144, 176, 192, 208, 224];

/// The number of /16 pools in 100.64.0.0/10 (RFC 6598), which releases up to 0.2.0 use.
const SHARED: u8 = 64;

/// The addresses that are in use on the host.
#[derive(Default)]
struct Host {
    /// The addresses of this daemon's uplinks.
    own: Vec<Ipv4Addr>,
    others: Vec<Ipv4Addr>,
    /// Ranges that a firewall drops, or that are configured for networks.
    blocked: Vec<Ipv4Net>,
}

/// Returns the configured pool, or else selects one and saves it so that it survives a reboot. This must be called before the
/// daemon creates its directories.
pub(crate) fn select(dirs: &Directories, config: &Config) -> Result<Ipv4Net> {
    let is_new = !dirs.data.join("agent").exists();
    let path = dirs.directory("engine")?.join("uplink-pool");
    if let Some(pool) = config.uplink_pool {
        return Ok(pool);
    }
    let mut host = observe(&dirs.instance);
    let networks = &config.networks;
    host.blocked
        .extend(networks.pools.iter().map(|pool| pool.base));
    host.blocked
        .extend(networks.bridge_subnet.map(|(_, subnet)| subnet));
    let stored = fs::read_to_string(&path)
        .ok()
        .and_then(|text| text.parse().ok());
    // An upgraded host keeps the range of the earlier release, because its firewall rules may refer to that range.
    let previous = stored.or_else(|| (!is_new).then(|| legacy(&dirs.instance)));
    let pool = choose(&dirs.instance, previous, &host, claim);
    if let Some(previous) =
        previous.filter(|previous| host.is_blocked(*previous) && *previous != pool)
    {
        warn!(%previous, %pool, "changed the uplink address pool because the previous pool overlaps a firewall rule or a configured subnet");
    }
    if stored != Some(pool) {
        match store(&path, pool) {
            // An existing node must be able to start on a full disk, because its API is needed to free space.
            Err(error) if !is_new => warn!(%error, "failed to save the uplink pool"),
            result => result.with_context(|| format!("failed to write {}", path.display()))?,
        }
    }
    Ok(pool)
}

/// Saves the pool and flushes it to disk. If a power cut lost the file, the node would be mistaken for one that was upgraded
/// from an earlier release.
fn store(path: &Path, pool: Ipv4Net) -> io::Result<()> {
    fs::write(path, pool.to_string())?;
    let mut ancestors = path.ancestors().take(3);
    ancestors.try_for_each(|path| fs::File::open(path)?.sync_all())
}

/// The pool that earlier releases prefer for this instance.
pub(crate) fn legacy(instance: &str) -> Ipv4Net {
    net([100, 64 + hash(instance) % SHARED, 0, 0], 16)
}

fn observe(instance: &str) -> Host {
    let mut host = Host::default();
    let prefix = format!("s{instance}u");
    for entry in getifaddrs().into_iter().flatten() {
        let ip = entry
            .address
            .and_then(|address| Some(address.as_sockaddr_in()?.ip()));
        if entry.interface_name.starts_with(&prefix) {
            host.own.extend(ip);
        } else {
            host.others.extend(ip);
        }
    }
    match blocked_ranges() {
        Ok(blocked) => host
            .blocked
            .extend(blocked.iter().map(|blocked| blocked.range)),
        Err(error) => debug!(%error, "failed to read the host's firewall rules"),
    }
    host
}

/// Reserves a pool until the process exits. Daemons that start at the same time have no uplinks yet, and would otherwise choose
/// the same pool.
fn claim(pool: Ipv4Net) -> bool {
    static CLAIM: OnceLock<UnixDatagram> = OnceLock::new();
    let name = SocketAddr::from_abstract_name(format!("shoal-uplink-pool-{pool}"));
    let socket = name.and_then(|name| UnixDatagram::bind_addr(&name));
    socket.is_ok_and(|socket| CLAIM.set(socket).is_ok())
}

/// Keeps the pool that is in use unless the firewall drops its traffic. Otherwise it returns the first free pool, trying
/// `previous` first.
fn choose(
    instance: &str,
    previous: Option<Ipv4Net>,
    host: &Host,
    claim: impl Fn(Ipv4Net) -> bool,
) -> Ipv4Net {
    let mut link_local = LINK_LOCAL.map(|third| net([169, 254, third, 0], 20));
    link_local.rotate_left(usize::from(hash(instance)) % LINK_LOCAL.len());
    let shared = (0..SHARED).map(|number| net([100, 64 + number, 0, 0], 16));
    // The benchmarking range (RFC 2544) is for hosts that block both, such as Oracle's with Tailscale.
    let last_resort = (8..16).map(|number| net([198, 19, 16 * number, 0], 20));
    let all = previous
        .into_iter()
        .chain(link_local)
        .chain(shared)
        .chain(last_resort);
    let mut open = all.filter(|pool| !host.is_blocked(*pool));
    let has_any =
        |pool: &Ipv4Net, addresses: &[Ipv4Addr]| addresses.iter().any(|ip| pool.contains(*ip));
    if let Some(current) = open.clone().find(|pool| has_any(pool, &host.own)) {
        claim(current);
        return current;
    }
    let free = open.find(|pool| !has_any(pool, &host.others) && claim(*pool));
    free.or(previous).unwrap_or(link_local[0])
}

impl Host {
    fn is_blocked(&self, pool: Ipv4Net) -> bool {
        self.blocked.iter().any(|range| range.overlaps(pool))
    }
}

fn hash(instance: &str) -> u8 {
    let bytes = instance.bytes();
    bytes.fold(7, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte))
}

fn net(octets: [u8; 4], prefix: u8) -> Ipv4Net {
    Ipv4Net::containing(octets.into(), prefix).expect("the prefixes are constants below 32")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "aaaaaa";

    fn chosen(previous: Option<Ipv4Net>, host: &Host) -> Ipv4Net {
        choose(NAME, previous, host, |_| true)
    }

    #[test]
    fn daemons_on_one_host_have_pools_of_their_own() {
        let first = chosen(None, &Host::default());
        assert!(first.addr().is_link_local());
        assert_ne!(
            choose(NAME, None, &Host::default(), |pool| pool != first),
            first
        );
        let mut host = Host::default();
        host.others.extend(first.nth(6));
        assert_ne!(chosen(Some(first), &host), first);
        host.own.extend(first.nth(8));
        assert_eq!(chosen(None, &host), first);
    }

    #[test]
    fn an_upgraded_node_keeps_its_pool_until_a_firewall_drops_it() {
        let old = legacy(NAME);
        let mut host = Host::default();
        assert_eq!(chosen(Some(old), &host), old);
        host.own.push(Ipv4Addr::new(100, 127, 3, 2));
        assert_eq!(chosen(Some(old), &host), net([100, 127, 0, 0], 16));
        host.blocked.push(net([100, 64, 0, 0], 10));
        assert!(chosen(Some(old), &host).addr().is_link_local());
        host.blocked.push(net([169, 254, 0, 0], 16));
        assert!(!host.is_blocked(chosen(Some(old), &host)));
    }
}
