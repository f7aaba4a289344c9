//! Shoal's rules in other programs' firewall chains.
//!
//! A packet is dropped if any chain drops it, regardless of other tables. If the host refuses
//! forwarded packets by default, as with ufw, Docker or a final reject rule, containers cannot reach
//! anything. This module adds pairs of rules to such a chain to accept the containers' traffic and
//! its replies. They override only that default: the administrator's other rules come first,
//! including rules added later. There is one pair for all uplinks, unless the table already has a
//! rule for them, and one pair for each bridge.
//!
//! The administrator decides who can reach a published port. The exception is a default policy set by Docker: Docker opens
//! its own published ports, so Shoal's are opened too, [also after its removal](super::published).

use std::{collections::BTreeSet, net::IpAddr, time::Instant};

use super::{
    Host, blocked, bus,
    closed::{ClosedChain, End, closed_chains},
    firewalld::Firewalld,
    published::open_command,
};
use crate::{
    hash::fnv32,
    netlink::{
        KernelError,
        nft::{self, ChainName, Expr, ForeignRule},
    },
    tables::host::Entry,
};

/// The traffic that Shoal's rules accept. It is recorded in each rule's comment, after the table name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Accepted {
    Sent,
    SentAndPublished,
}

impl Accepted {
    fn comment(self, table: &str, bridges: &[String]) -> String {
        let text = match self {
            Self::Sent => format!("{table}: outbound container traffic"),
            Self::SentAndPublished => format!("{table}: outbound and published container traffic"),
        };
        if bridges.is_empty() {
            return text;
        }
        // The hash shows whether the rules are for the current bridges.
        format!("{text} ({:08x})", fnv32(bridges.join("/").as_bytes()))
    }

    fn rules(self, chain: &ChainName, prefix: &str) -> [Vec<Expr>; 2] {
        let to = Expr::ToPrefix(prefix.to_owned());
        let to = match self {
            Self::SentAndPublished => vec![to],
            Self::Sent if chain.is_of_iptables() => vec![to, Expr::IsAcceptedForIptables],
            Self::Sent => vec![to, Expr::IsAccepted],
        };
        let from = vec![Expr::FromPrefix(prefix.to_owned())];
        [from, to].map(|rule| [rule, vec![Expr::Accept]].concat())
    }
}

/// What has to change in one chain.
#[derive(Debug, PartialEq, Eq)]
struct Change {
    chain: ChainName,
    deleted: Vec<ForeignRule>,
    /// The kind of rules to add, if any.
    added: Option<Accepted>,
    /// Whether they include a pair for the uplinks.
    has_uplinks: bool,
    /// The handle of the rule that they must precede.
    before: Option<u64>,
}

/// Returns the changes that make the `closed` chains accept container traffic. `rules` lists all existing rules, and
/// `table` is the name of Shoal's table.
fn decide(
    table: &str,
    bridges: &[String],
    closed: &[ClosedChain],
    rules: &[ForeignRule],
) -> Vec<Change> {
    let is_ours = |rule: &&ForeignRule| is_of(table, rule);
    let ours = rules.iter().filter(is_ours).map(|rule| &rule.chain);
    let chains: BTreeSet<&ChainName> = ours.chain(closed.iter().map(|c| &c.name)).collect();
    let change = |chain: &ChainName| {
        let has_uplinks = !is_decided(table, chain, rules);
        let count = 2 * (bridges.len() + usize::from(has_uplinks));
        let closed = closed.iter().find(|closed| closed.name == *chain);
        let (wanted, before) = match closed.filter(|_| count > 0).map(|closed| &closed.end) {
            Some(End::Policy) => (Some(Accepted::Sent), None),
            Some(End::DockerPolicy | End::FormerDockerPolicy) => {
                (Some(Accepted::SentAndPublished), None)
            }
            Some(End::Rule(handle)) => (Some(Accepted::Sent), Some(*handle)),
            Some(End::Shared(_)) | None => (None, None),
        };
        let here: Vec<&ForeignRule> = rules.iter().filter(|rule| rule.chain == *chain).collect();
        let ours: Vec<ForeignRule> = here.iter().copied().filter(is_ours).cloned().collect();
        let end = here.iter().position(|rule| Some(rule.handle) == before);
        let reached = &here[..end.unwrap_or(here.len())];
        let is_done = match wanted {
            None => ours.is_empty(),
            Some(accepted) => {
                let comment = accepted.comment(table, bridges);
                let mut last = reached.iter().rev().take(count);
                ours.len() == count
                    && reached.len() >= count
                    && last.all(|rule| rule.comment == comment)
            }
        };
        (!is_done).then(|| Change {
            chain: chain.clone(),
            deleted: ours,
            added: wanted,
            has_uplinks,
            before,
        })
    };
    chains.into_iter().filter_map(change).collect()
}

/// Whether the rule is one of those that this datapath adds.
fn is_of(table: &str, rule: &ForeignRule) -> bool {
    let rest = rule.comment.strip_prefix(table);
    rest.is_some_and(|rest| rest.starts_with(": "))
}

/// Returns whether another program has a rule for Shoal's interfaces anywhere in the chain's table.
fn is_decided(table: &str, chain: &ChainName, rules: &[ForeignRule]) -> bool {
    let mut beside = rules.iter().filter(|rule| rule.chain.is_beside(chain));
    beside.any(|rule| rule.holds && !is_of(table, rule))
}

/// Describes a chain that Shoal cannot open, with the commands that open it.
fn describe_closed(chain: &ChainName, reason: &str, uplinks: &str, bridges: &[String]) -> String {
    let from = |iptables: &str, nft: &str| {
        chain.accept_command(&format!("-i {iptables}"), &format!("iifname '\"{nft}\"'"))
    };
    let replies = "-m conntrack --ctstate ESTABLISHED,RELATED";
    let mut commands = vec![
        chain.accept_command(replies, "ct state established,related"),
        from(&format!("{uplinks}+"), &format!("{uplinks}*")),
    ];
    let bridges = bridges.iter().filter(|name| bus::is_literal(name));
    commands.extend(bridges.map(|name| from(name, name)));

    format!(
        "chain {chain} drops outbound container traffic, and {reason}. \
         Run these commands and save the rules: {}",
        commands.join("; ")
    )
}

impl Host {
    /// Makes closed forward chains accept container traffic if `are_any` is true, and configures
    /// firewalld. Whatever still blocks containers afterwards is listed in [`Host::faults`].
    pub(crate) fn accept_forwarded(&mut self, are_any: bool) -> Result<(), KernelError> {
        self.is_forwarding = are_any;
        let before = nft::generation(&mut self.nft)?;
        if self.accepted == Some((before, are_any)) && !self.firewalld.is_retry_due() {
            return Ok(());
        }

        let (table, uplinks) = (self.config.host_table(), self.config.uplink_prefix());
        let (chains, rules) = self.read_firewall(are_any)?;
        let (closed, bridges) = (
            self.ports.recall(closed_chains(&chains, &rules)),
            self.bridge_names(),
        );
        if are_any {
            let foreign: Vec<_> = rules.iter().filter(|rule| !is_of(&table, rule)).collect();
            self.ports.observe(&closed, &foreign);
        }

        let mut faults = Vec::new();
        let mut generation = before;
        for change in decide(&table, &bridges, &closed, &rules) {
            match self.change_chain(&change, &bridges) {
                Ok(()) => generation = nft::next_generation(generation),
                // Some tables may be changed by their owner alone.
                Err(error) if change.added.is_some() => {
                    let reason = format!("cannot be changed ({})", error.errno().desc());
                    faults.push(describe_closed(&change.chain, &reason, &uplinks, &bridges));
                }
                Err(error) => tracing::debug!(%error, "failed to delete firewall rules"),
            }
        }

        for ClosedChain { name, end } in &closed {
            if let End::Shared(other) = end
                && !is_decided(&table, name, &rules)
            {
                let reason = format!("Shoal does not bypass its chain {}", other.chain);
                faults.push(describe_closed(name, &reason, &uplinks, &bridges));
            }
        }
        let interfaces = self.zone_interfaces();
        faults.extend(self.firewalld.apply(&interfaces, &rules));
        let ranges = blocked::blocked_destinations(&chains, &rules);
        faults.extend(blocked::describe_overlap(&ranges, self.config.uplink_pool));
        self.faults = faults;

        let is_ours = nft::generation(&mut self.nft)? == generation;
        self.accepted = is_ours.then_some((generation, are_any));
        let known = self.known.take();
        let known = known.filter(|(known, _)| is_ours && *known == before);
        self.known = known.map(|(_, content)| (generation, content));
        Ok(())
    }

    /// Compares the published ports with the firewall that [`Host::accept_forwarded`] has read.
    pub(crate) fn review_ports(&mut self, entries: &[Entry]) {
        self.ports.remember(entries);

        let mut has_ipv6_clients = || {
            let mut addresses = self.route.addresses().into_iter().flatten();
            // Global addresses are in 2000::/3.
            addresses
                .any(|(_, addr, _)| matches!(addr, IpAddr::V6(v6) if v6.segments()[0] >> 13 == 1))
        };
        let faults = self.ports.faults(entries).into_iter();
        let relevant = faults.filter(|(chain, _)| !chain.is_ipv6() || has_ipv6_clients());
        self.closed_ports = relevant.map(|(_, text)| text).collect();
    }

    fn change_chain(&mut self, change: &Change, bridges: &[String]) -> Result<(), KernelError> {
        let (chain, added) = (&change.chain, change.added);
        // A prefix that ends in NUL matches a whole name.
        let prefixes = bridges.iter().map(|name| format!("{name}\0"));
        let prefixes = prefixes.chain(change.has_uplinks.then(|| self.config.uplink_prefix()));
        let pairs = prefixes.filter_map(|prefix| Some(added?.rules(chain, &prefix)));
        let rules: Vec<_> = pairs.flatten().collect();

        let table = self.config.host_table();
        let comment = added.map_or_else(String::new, |added| added.comment(&table, bridges));
        nft::change_foreign(
            &mut self.nft,
            &change.deleted,
            (chain, &rules),
            change.before,
            &comment,
        )
    }

    /// Restores the configuration of firewalld after a reload. Returns the time for the next call,
    /// or `None` on a host without firewalld.
    pub(crate) fn poll_firewalld(&mut self) -> Option<Instant> {
        if self.firewalld.poll_at? <= Instant::now() {
            if let Err(error) = self.accept_forwarded(self.is_forwarding) {
                tracing::debug!(%error, "failed to read the host's firewall rules");
            }
            self.firewalld.schedule_poll();
        }
        self.firewalld.poll_at
    }

    /// Describes changes to other programs' chains since [`Host::accept_forwarded`].
    pub(crate) fn firewall_differences(
        &mut self,
        are_any: bool,
    ) -> Result<Vec<String>, KernelError> {
        let generation = nft::generation(&mut self.nft)?;
        if self.accepted == Some((generation, are_any)) {
            return Ok(Vec::new());
        }

        let (chains, rules) = self.read_firewall(are_any)?;
        let closed = self.ports.recall(closed_chains(&chains, &rules));
        let changes = decide(
            &self.config.host_table(),
            &self.bridge_names(),
            &closed,
            &rules,
        );
        let differences = changes
            .into_iter()
            .map(|Change { chain, added, .. }| match added {
                Some(_) => format!("chain {chain} drops outbound container traffic"),
                None => format!("chain {chain} has obsolete rules for containers"),
            });
        let missing = Firewalld::missing(&self.zone_interfaces(), &rules).into_iter();
        let missing = missing.map(|name| format!("interface {name} is in no zone of firewalld"));
        Ok(differences.chain(missing).collect())
    }

    /// Describes the chains in which the administrator must open published ports.
    pub(crate) fn firewall_warnings(&mut self) -> Result<Vec<String>, KernelError> {
        let (table, uplinks) = (self.config.host_table(), self.config.uplink_prefix());
        let (chains, rules) = self.read_firewall(true)?;
        let bridges = self.bridge_names();
        let interfaces = [vec![format!("{uplinks}*")], bridges.clone()]
            .concat()
            .join(", ");

        let mut found = Vec::new();
        for ClosedChain { name, end } in self.ports.recall(closed_chains(&chains, &rules)) {
            if end == End::DockerPolicy || (bridges.is_empty() && is_decided(&table, &name, &rules))
            {
                continue;
            }
            if let (End::FormerDockerPolicy, Some(file)) = (end, &self.config.firewall_file) {
                found.push(format!(
                    "chain {name} leaves published ports open, as it did beside Docker. To close \
                     them by default, delete {} and restart the daemon",
                    file.display()
                ));
                continue;
            }

            let mut here = chains.iter().filter(|other| other.name.is_beside(&name));
            let has_ufw = here.any(|other| other.name.chain.starts_with("ufw"));
            let command = open_command(&name, has_ufw, "tcp", "PORT");
            found.push(format!(
                "chain {name} drops forwarded packets by default: other hosts reach published \
                 ports only if it has rules that accept traffic to interfaces {interfaces}. \
                 To open a port, run: {command}"
            ));
        }
        Ok(found)
    }

    /// Returns all chains and rules. Without forwarded networks, no chain is relevant.
    fn read_firewall(
        &mut self,
        are_any: bool,
    ) -> Result<(Vec<nft::ForeignChain>, Vec<ForeignRule>), KernelError> {
        let rules = nft::foreign_rules(&mut self.nft, &self.config.uplink_prefix())?;
        if !are_any {
            return Ok((Vec::new(), rules));
        }
        Ok((nft::foreign_chains(&mut self.nft)?, rules))
    }

    /// Returns the interfaces that need a zone. There are none while the instance is being removed.
    fn zone_interfaces(&self) -> BTreeSet<String> {
        let uplinks = format!("{}+", self.config.uplink_prefix());
        let bridges = self.bridge_names().into_iter();
        bridges
            .filter(|name| bus::is_literal(name))
            .chain(self.bridges.is_some().then_some(uplinks))
            .collect()
    }

    fn bridge_names(&self) -> Vec<String> {
        let bridges = self.bridges.iter().flatten();
        bridges.map(|bridge| bridge.name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "shoal-test1";

    fn chain(table: &str, chain: &str) -> ChainName {
        ChainName {
            family: 2,
            table: table.to_owned(),
            chain: chain.to_owned(),
        }
    }

    /// Builds each chain's rules from letters. `s` is our rule for outbound traffic, `p` also
    /// accepts published ports, `u` is a foreign rule that names our interfaces, and any other
    /// letter is an unrelated rule.
    fn rules(all: &[(&ChainName, &str)]) -> Vec<ForeignRule> {
        let each = all
            .iter()
            .flat_map(|(chain, kinds)| kinds.chars().map(move |kind| (*chain, kind)));
        let rule = |((chain, kind), handle): ((&ChainName, char), u64)| ForeignRule {
            chain: chain.clone(),
            handle,
            comment: match kind {
                's' => Accepted::Sent.comment(TABLE, &[]),
                'p' => Accepted::SentAndPublished.comment(TABLE, &[]),
                // A rule of another datapath, whose name has ours as a prefix.
                _ => Accepted::Sent.comment("shoal-test1u", &[]),
            },
            holds: matches!(kind, 's' | 'p' | 'u'),
            summary: nft::Summary::default(),
        };
        each.zip(1..).map(rule).collect()
    }

    #[test]
    fn shoal_adds_only_missing_firewall_rules() {
        let (forward, user) = (chain("filter", "FORWARD"), chain("filter", "user"));
        let other = chain("other", "forward");
        let (sent, published) = (Some(Accepted::Sent), Some(Accepted::SentAndPublished));
        for (found, is_of_docker, wanted) in [
            (vec![(&forward, "xx")], Some(false), Some((0, sent))),
            (vec![], Some(true), Some((0, published))),
            (vec![(&forward, "xss"), (&other, "u")], Some(false), None),
            (vec![(&forward, "xpp")], Some(true), None),
            (vec![(&forward, "xss")], Some(true), Some((2, published))),
            // Another program has appended a rule, or deleted one of ours.
            (vec![(&forward, "ssx")], Some(false), Some((2, sent))),
            (vec![(&forward, "xs")], Some(false), Some((1, sent))),
            (vec![(&forward, "x"), (&user, "u")], Some(false), None),
            (
                vec![(&forward, "xss"), (&user, "u")],
                Some(false),
                Some((2, None)),
            ),
            // The chain now accepts by default, or no networks are left.
            (vec![(&forward, "xss")], None, Some((2, None))),
            (vec![(&forward, "x")], None, None),
        ] {
            let closed = is_of_docker.map(|is_of_docker| ClosedChain {
                name: forward.clone(),
                end: if is_of_docker {
                    End::DockerPolicy
                } else {
                    End::Policy
                },
            });
            let closed: Vec<_> = closed.into_iter().collect();
            let changes = decide(TABLE, &[], &closed, &rules(&found));
            let changes: Vec<_> = changes.iter().map(|c| (c.deleted.len(), c.added)).collect();
            assert_eq!(changes, Vec::from_iter(wanted), "{found:?}");
        }
    }
}
