//! Shoal's rules in other programs' firewall chains.
//!
//! A packet is dropped if any chain drops it, regardless of other tables. If the host drops forwarded packets by default,
//! as with ufw or Docker, containers cannot reach anything. This module appends two rules to such a chain to accept the
//! containers' traffic and its replies. They override only the default policy: the administrator's rules come first,
//! including rules added later. There is one pair for all uplinks, unless the table already has a rule for them, and one
//! pair for each bridge.
//!
//! The administrator decides who can reach a published port. The exception is a default policy set by Docker: Docker opens
//! its own published ports, so Shoal's are opened too.

use std::collections::BTreeSet;

use super::Host;
use crate::{
    hash::fnv32,
    netlink::{
        KernelError,
        nft::{self, ChainName, ClosedChain, Expr, ForeignRule},
    },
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
    /// The kind of rules to append, if any.
    added: Option<Accepted>,
    /// Whether they include a pair for the uplinks.
    has_uplinks: bool,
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
        let wanted = closed.filter(|_| count > 0).map(|closed| {
            if closed.is_of_docker {
                Accepted::SentAndPublished
            } else {
                Accepted::Sent
            }
        });
        let here: Vec<&ForeignRule> = rules.iter().filter(|rule| rule.chain == *chain).collect();
        let ours: Vec<ForeignRule> = here.iter().copied().filter(is_ours).cloned().collect();
        let is_done = match wanted {
            None => ours.is_empty(),
            Some(accepted) => {
                let comment = accepted.comment(table, bridges);
                let mut last = here.iter().rev().take(count);
                ours.len() == count && last.all(|rule| rule.comment == comment)
            }
        };
        (!is_done).then(|| Change {
            chain: chain.clone(),
            deleted: ours,
            added: wanted,
            has_uplinks,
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

impl Host {
    /// Makes default-drop forward chains accept container traffic if `are_any` is true. A chain that cannot be changed is
    /// skipped, and [`Host::firewall_warnings`] reports it.
    pub(crate) fn accept_forwarded(&mut self, are_any: bool) -> Result<(), KernelError> {
        let before = nft::generation(&mut self.nft)?;
        if self.accepted == Some((before, are_any)) {
            return Ok(());
        }
        let (table, uplinks) = (self.config.host_table(), self.config.uplink_prefix());
        let bridges = self.bridge_names();
        let mut generation = before;
        for change in self.firewall_changes(are_any)? {
            let Change {
                chain,
                deleted,
                added,
                has_uplinks,
            } = change;
            // A prefix that ends in NUL matches a whole name.
            let prefixes = bridges.iter().map(|name| format!("{name}\0"));
            let prefixes = prefixes.chain(has_uplinks.then(|| uplinks.clone()));
            let pairs = prefixes.filter_map(|prefix| Some(added?.rules(&chain, &prefix)));
            let rules: Vec<_> = pairs.flatten().collect();
            let comment =
                added.map_or_else(String::new, |accepted| accepted.comment(&table, &bridges));
            match nft::change_foreign(&mut self.nft, &deleted, (&chain, &rules), &comment) {
                Ok(()) => generation = nft::next_generation(generation),
                // Some tables may be changed by their owner alone.
                Err(error) => tracing::debug!(%chain, %error, "failed to update a firewall chain"),
            }
        }
        let is_ours = nft::generation(&mut self.nft)? == generation;
        self.accepted = is_ours.then_some((generation, are_any));
        let known = self.known.take();
        let known = known.filter(|(known, _)| is_ours && *known == before);
        self.known = known.map(|(_, content)| (generation, content));
        Ok(())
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
        let changes = self.firewall_changes(are_any)?.into_iter();
        let differences = changes.map(|Change { chain, added, .. }| match added {
            Some(_) => format!("chain {chain} drops outbound container traffic"),
            None => format!("chain {chain} has obsolete rules for containers"),
        });
        Ok(differences.collect())
    }

    /// Describes firewall chains that block containers, and why they were not changed.
    pub(crate) fn firewall_warnings(&mut self) -> Result<Vec<String>, KernelError> {
        let (table, uplinks) = (self.config.host_table(), self.config.uplink_prefix());
        let rules = nft::foreign_rules(&mut self.nft, &uplinks)?;
        let closed = nft::closed_chains(&mut self.nft)?;
        let bridges = self.bridge_names();
        let changes = decide(&table, &bridges, &closed, &rules);
        let interfaces = [vec![format!("{uplinks}*")], bridges.clone()]
            .concat()
            .join(", ");
        let mut found = Vec::new();
        for ClosedChain { name, is_of_docker } in closed {
            if changes.iter().any(|change| change.chain == name) {
                found.push(format!(
                    "chain {name} drops forwarded packets by default: published ports and outbound connections need rules that accept traffic from and to interfaces {interfaces}"
                ));
            } else if !is_of_docker && (!bridges.is_empty() || !is_decided(&table, &name, &rules)) {
                found.push(format!(
                    "chain {name} drops forwarded packets by default: other hosts reach published ports only if it has rules that accept traffic to interfaces {interfaces}"
                ));
            }
        }
        Ok(found)
    }

    fn firewall_changes(&mut self, are_any: bool) -> Result<Vec<Change>, KernelError> {
        let (table, uplinks) = (self.config.host_table(), self.config.uplink_prefix());
        let rules = nft::foreign_rules(&mut self.nft, &uplinks)?;
        let closed = if are_any {
            nft::closed_chains(&mut self.nft)?
        } else {
            Vec::new()
        };
        Ok(decide(&table, &self.bridge_names(), &closed, &rules))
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

    /// Rules by chain: `s` and `p` are ours, for what is sent and what is published as well, `u` names our interfaces, and
    /// any other is somebody's.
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
                // Another datapath's, whose name begins as ours does.
                _ => Accepted::Sent.comment("shoal-test1u", &[]),
            },
            holds: matches!(kind, 's' | 'p' | 'u'),
        };
        each.zip(1..).map(rule).collect()
    }

    #[test]
    fn our_rules_are_the_last_of_closed_chains_unless_others_decide() {
        let (forward, user) = (chain("filter", "FORWARD"), chain("filter", "user"));
        let other = chain("other", "forward");
        let (sent, published) = (Some(Accepted::Sent), Some(Accepted::SentAndPublished));
        for (found, is_of_docker, wanted) in [
            (vec![(&forward, "xx")], Some(false), Some((0, sent))),
            (vec![], Some(true), Some((0, published))),
            (vec![(&forward, "xss"), (&other, "u")], Some(false), None),
            (vec![(&forward, "xpp")], Some(true), None),
            (vec![(&forward, "xss")], Some(true), Some((2, published))),
            // Somebody has added a rule behind them, or deleted one of them.
            (vec![(&forward, "ssx")], Some(false), Some((2, sent))),
            (vec![(&forward, "xs")], Some(false), Some((1, sent))),
            (vec![(&forward, "x"), (&user, "u")], Some(false), None),
            (
                vec![(&forward, "xss"), (&user, "u")],
                Some(false),
                Some((2, None)),
            ),
            // It is open by now, or there are no networks any more.
            (vec![(&forward, "xss")], None, Some((2, None))),
            (vec![(&forward, "x")], None, None),
        ] {
            let closed = is_of_docker.map(|is_of_docker| ClosedChain {
                name: forward.clone(),
                is_of_docker,
            });
            let closed: Vec<_> = closed.into_iter().collect();
            let changes = decide(TABLE, &[], &closed, &rules(&found));
            let changes: Vec<_> = changes.iter().map(|c| (c.deleted.len(), c.added)).collect();
            assert_eq!(changes, Vec::from_iter(wanted), "{found:?}");
        }
    }
}
