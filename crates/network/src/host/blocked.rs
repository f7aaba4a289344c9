//! Address ranges that the host's firewall blocks. Replies from published ports have an uplink address as their source when
//! the host filters its input, so the uplink pool must lie outside of these ranges.

use std::net::Ipv4Addr;

use shoal_types::spec::Ipv4Net;

use super::Host;
use crate::netlink::{KernelError, Socket, nft};

/// A range whose packets the host drops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    pub range: Ipv4Net,
    /// The firewall chain or program that drops them.
    pub by: String,
}

/// Returns the blocked ranges in the calling thread's network namespace.
pub fn blocked_ranges() -> Result<Vec<Blocked>, KernelError> {
    let failed = |error| KernelError::new("netlink socket", &error);
    find(
        &mut Socket::netfilter().map_err(failed)?,
        &mut Socket::route().map_err(failed)?,
    )
}

fn find(nft: &mut Socket, route: &mut Socket) -> Result<Vec<Blocked>, KernelError> {
    let rules = nft::dropped_sources(nft)?.into_iter();
    let by_rule = rules.map(|(chain, range)| Blocked {
        range,
        by: format!("chain {chain}"),
    });
    let mut found: Vec<Blocked> = by_rule.collect();
    // With the legacy iptables, Tailscale's rule is not visible here.
    if route.link("tailscale0")?.is_some() {
        let range = Ipv4Net::containing(Ipv4Addr::new(100, 64, 0, 0), 10);
        let by = "Tailscale".to_owned();
        found.extend(range.map(|range| Blocked { range, by }));
    }
    Ok(found)
}

impl Host {
    pub(super) fn pool_warning(&mut self) -> Result<Option<String>, KernelError> {
        let pool = self.config.uplink_pool;
        let mut all = find(&mut self.nft, &mut self.route)?.into_iter();
        let clash = all.find(|blocked| blocked.range.overlaps(pool));
        Ok(clash.map(|Blocked { range, by }| {
            format!(
                "{by} drops packets from {range}, which overlaps the uplink pool {pool}: the host may get no answer from \
                 published ports. Restart the daemon to let it choose another pool, or set --uplink-pool"
            )
        }))
    }
}
