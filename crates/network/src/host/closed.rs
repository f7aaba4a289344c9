//! Finds the forward chains that refuse packets unless a rule accepts them. This module is pure.

use crate::netlink::nft::{ChainName, Condition, ForeignChain, ForeignRule, Hook, Verdict};

/// The kernel's limit for nested jumps.
pub(super) const MAX_JUMPS: u8 = 16;

/// What refuses the packets that no rule accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum End {
    Policy,
    /// The policy of a chain whose table also has Docker's chains.
    DockerPolicy,
    /// The same after Docker has been removed.
    FormerDockerPolicy,
    /// The rule with this handle.
    Rule(u64),
    /// The last rule of another chain, which also accepts packets. A rule before the jump would
    /// bypass that chain, and a rule in it might also apply to the host's own ports.
    Shared(ChainName),
}

impl End {
    pub(super) fn accepts_published(&self) -> bool {
        matches!(self, Self::DockerPolicy | Self::FormerDockerPolicy)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ClosedChain {
    pub(super) name: ChainName,
    pub(super) end: End,
}

/// Returns the closed chains, except those of [firewalld](super::firewalld).
pub(super) fn closed_chains(chains: &[ForeignChain], rules: &[ForeignRule]) -> Vec<ClosedChain> {
    let closed = |chain: &ForeignChain| {
        let docker = chain.name.sibling("DOCKER");
        let policy = if chains.iter().any(|other| other.name == docker) {
            End::DockerPolicy
        } else {
            End::Policy
        };
        let policy = chain.drops.then_some(policy);
        Some(ClosedChain {
            end: end_of(&chain.name, rules, MAX_JUMPS).or(policy)?,
            name: chain.name.clone(),
        })
    };

    let forward = chains.iter().filter(|chain| chain.is_at(Hook::Forward));
    forward
        .filter(|chain| !chain.name.is_of_firewalld())
        .filter_map(closed)
        .collect()
}

fn end_of(chain: &ChainName, rules: &[ForeignRule], jumps: u8) -> Option<End> {
    let mut first_refusal = None;
    for rule in rules.iter().filter(|rule| rule.chain == *chain) {
        // A chain often ends in several rules, such as a reset for TCP and an error for the rest.
        let summary = &rule.summary;
        let is_general = summary.condition <= Condition::Protocol
            && summary.source.or(summary.destination).is_none();
        let start = first_refusal.take().unwrap_or(rule.handle);

        match &summary.verdict {
            Verdict::Refuse if summary.is_unconditional() => return Some(End::Rule(start)),
            Verdict::Refuse if is_general => first_refusal = Some(start),
            Verdict::Pass if summary.is_unconditional() => return None,
            Verdict::Jump(target) if summary.is_unconditional() => {
                let target = chain.sibling(target);
                if end_of(&target, rules, jumps.checked_sub(1)?).is_none() {
                    continue;
                }
                let mut there = rules.iter().filter(|rule| rule.chain == target);
                let only_refuses = there.all(|rule| {
                    matches!(rule.summary.verdict, Verdict::Continue | Verdict::Refuse)
                });
                return Some(if only_refuses {
                    End::Rule(start)
                } else {
                    End::Shared(target)
                });
            }
            _ => {}
        }
    }
    None
}
