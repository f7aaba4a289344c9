//! Address ranges that the host's firewall blocks. The host's own requests to a published port go
//! to an uplink address, and the replies come from it, so the uplink pool must avoid these ranges.

use std::{cmp::max_by_key, net::Ipv4Addr};

use shoal_types::spec::Ipv4Net;

use super::{Host, closed::MAX_JUMPS};
use crate::netlink::{
    KernelError, Socket,
    nft::{self, ChainName, Condition, ForeignChain, ForeignRule, Hook, Verdict},
};

/// A range whose packets the host drops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocked {
    pub range: Ipv4Net,
    /// The ranges that an earlier rule accepts.
    exceptions: Vec<Ipv4Net>,
    /// The start of a sentence that names the firewall chain or program, and ends with the range.
    by: String,
}

impl Blocked {
    fn whole(range: Ipv4Net, by: String) -> Self {
        Self {
            range,
            exceptions: Vec::new(),
            by,
        }
    }

    fn affects(&self, pool: Ipv4Net) -> bool {
        // Of two overlapping ranges, the smaller one is their intersection.
        let common = max_by_key(self.range, pool, |range| range.prefix());
        let is_accepted = |exception: &Ipv4Net| {
            exception.prefix() <= common.prefix() && exception.overlaps(common)
        };
        self.range.overlaps(pool) && !self.exceptions.iter().any(is_accepted)
    }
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
    let rules = nft::foreign_rules(nft, "")?;
    let mut found = blocked_destinations(&nft::foreign_chains(nft)?, &rules);
    for ForeignRule { chain, summary, .. } in &rules {
        if summary.verdict == Verdict::Refuse
            && summary.condition <= Condition::Broad
            && let (Some(range), None) = (summary.source, summary.destination)
        {
            let by = format!("chain {chain} drops packets from");
            found.push(Blocked::whole(range, by));
        }
    }

    // With the legacy iptables, Tailscale's rule is not visible here.
    if route.link("tailscale0")?.is_some() {
        let range = Ipv4Net::containing(Ipv4Addr::new(100, 64, 0, 0), 10);
        let by = "Tailscale drops packets from".to_owned();
        found.extend(range.map(|range| Blocked::whole(range, by)));
    }
    Ok(found)
}

/// Returns the ranges to which the host itself cannot connect.
pub(super) fn blocked_destinations(chains: &[ForeignChain], rules: &[ForeignRule]) -> Vec<Blocked> {
    let output = chains.iter().filter(|chain| chain.is_at(Hook::Output));
    output
        .flat_map(|chain| refused_in(&chain.name, None, Vec::new(), rules, MAX_JUMPS))
        .collect()
}

/// `outer` is the destination of the packets that enter the chain, if a jump has restricted it.
/// `accepted` has the destinations that earlier rules let through.
fn refused_in(
    chain: &ChainName,
    outer: Option<Ipv4Net>,
    mut accepted: Vec<Ipv4Net>,
    rules: &[ForeignRule],
    jumps: u8,
) -> Vec<Blocked> {
    let mut found = Vec::new();
    for ForeignRule { summary, .. } in rules.iter().filter(|rule| rule.chain == *chain) {
        if summary.condition > Condition::Protocol || summary.source.is_some() {
            continue;
        }

        let ranges = outer.into_iter().chain(summary.destination);
        let range = ranges.max_by_key(|range| range.prefix());
        match &summary.verdict {
            Verdict::Refuse => {
                found.extend(range.map(|range| Blocked {
                    range,
                    exceptions: accepted.clone(),
                    by: format!("chain {chain} drops packets to"),
                }));
            }
            Verdict::Pass if summary.is_unconditional() => break,
            // In an `inet` table, every rule with an address also tests the IP version.
            Verdict::Pass if summary.condition <= Condition::Broad => {
                accepted.extend(summary.destination);
            }
            Verdict::Jump(target) if jumps > 0 => {
                let (target, accepted) = (chain.sibling(target), accepted.clone());
                found.extend(refused_in(&target, range, accepted, rules, jumps - 1));
            }
            _ => {}
        }
    }
    found
}

/// Describes the first of the `blocked` ranges that overlaps the uplink pool.
pub(super) fn describe_overlap(blocked: &[Blocked], pool: Ipv4Net) -> Option<String> {
    let Blocked { range, by, .. } = blocked.iter().find(|one| one.affects(pool))?;
    Some(format!(
        "{by} {range}, which overlaps the uplink pool {pool}: the host may get no answer from \
         published ports. Restart the daemon to let it choose another pool, or set --uplink-pool"
    ))
}

impl Host {
    pub(super) fn pool_warning(&mut self) -> Result<Option<String>, KernelError> {
        let blocked = find(&mut self.nft, &mut self.route)?;
        let warning = describe_overlap(&blocked, self.config.uplink_pool);
        Ok(warning.filter(|warning| !self.faults.contains(warning)))
    }
}
