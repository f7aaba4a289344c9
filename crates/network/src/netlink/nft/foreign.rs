//! Reads and changes chains that belong to other programs.

use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE};

use super::{
    DELRULE, Expr, GETCHAIN, GETRULE, Hook, NEWCHAIN, NEWRULE, NFNL_MSG_BATCH_BEGIN,
    NFNL_MSG_BATCH_END, NFNL_SUBSYS_NFTABLES, NFPROTO_INET, NFPROTO_IPV4, NFPROTO_IPV6, Summary,
    comment, comment_in, expr::NF_DROP, family,
};
use crate::netlink::{Attrs, Batch, KernelError, Received, Socket};

const FIXED: usize = 4;
/// The families of tables that see forwarded packets.
const FAMILIES: [u8; 3] = [NFPROTO_IPV4, NFPROTO_IPV6, NFPROTO_INET];

/// Identifies a chain in any table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, derive_more::Display)]
#[display("{table} {chain}")]
pub(crate) struct ChainName {
    pub(crate) family: u8,
    pub(crate) table: String,
    pub(crate) chain: String,
}

impl ChainName {
    pub(crate) fn is_ipv6(&self) -> bool {
        self.family == NFPROTO_IPV6
    }

    /// Returns whether both chains are in the same table.
    pub(crate) fn is_beside(&self, other: &Self) -> bool {
        (self.family, &self.table) == (other.family, &other.table)
    }

    /// Returns the name of another chain in the same table.
    pub(crate) fn sibling(&self, chain: &str) -> Self {
        Self {
            chain: chain.to_owned(),
            ..self.clone()
        }
    }

    /// Returns whether the chain is in firewalld's table, or in the one that it uses during a reload.
    pub(crate) fn is_of_firewalld(&self) -> bool {
        matches!(self.table.as_str(), "firewalld" | "firewalld_policy_drop")
    }

    /// Returns a shell command that accepts packets at the start of this chain. The arguments are
    /// the rule's conditions in the syntax of each program.
    pub(crate) fn accept_command(&self, iptables: &str, nft: &str) -> String {
        let family = match self.family {
            NFPROTO_IPV4 => "ip",
            NFPROTO_IPV6 => "ip6",
            _ => "inet",
        };
        if self.is_of_iptables() {
            format!("{family}tables -I FORWARD {iptables} -j ACCEPT")
        } else {
            format!("nft insert rule {family} {self} {nft} accept")
        }
    }

    /// Returns whether iptables manages this chain. Such a chain must contain only rules that iptables understands.
    pub(crate) fn is_of_iptables(&self) -> bool {
        self.family != NFPROTO_INET && self.table == "filter" && self.chain == "FORWARD"
    }
}

/// A chain created by any program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForeignChain {
    pub(crate) name: ChainName,
    hook: Option<u32>,
    /// Whether its policy is `drop`.
    pub(crate) drops: bool,
}

impl ForeignChain {
    pub(crate) fn is_at(&self, hook: Hook) -> bool {
        self.hook == Some(hook as u32)
    }
}

/// A rule created by any program.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ForeignRule {
    pub(crate) chain: ChainName,
    pub(crate) handle: u64,
    pub(crate) comment: String,
    /// Whether the rule contains the search text.
    pub(crate) holds: bool,
    pub(crate) summary: Summary,
}

/// Returns all chains, regardless of their owner.
pub(crate) fn foreign_chains(socket: &mut Socket) -> Result<Vec<ForeignChain>, KernelError> {
    let chain = |answer: &Received| {
        let attrs = answer.attrs(FIXED);
        Some(ForeignChain {
            name: name(answer, 3)?,
            hook: attrs.nested(4).be32(1),
            drops: attrs.be32(5) == Some(NF_DROP),
        })
    };
    let answers = list(socket, "list of chains", GETCHAIN, NEWCHAIN)?;
    Ok(answers.iter().filter_map(chain).collect())
}

/// Returns all rules in chain order, and marks those that contain the search text, unless it is empty.
pub(crate) fn foreign_rules(
    socket: &mut Socket,
    text: &str,
) -> Result<Vec<ForeignRule>, KernelError> {
    let rule = |answer: &Received| {
        let attrs = answer.attrs(FIXED);
        let expressions = attrs.get(4).unwrap_or_default();
        let mut parts = expressions.windows(text.len().max(1));
        Some(ForeignRule {
            chain: name(answer, 2)?,
            handle: u64::from_be_bytes(attrs.array(3)?),
            comment: comment_of(attrs),
            holds: parts.any(|part| part == text.as_bytes()),
            summary: Summary::of(*answer.payload.first()?, attrs.nested(4)),
        })
    };
    let answers = list(socket, "list of rules", GETRULE, NEWRULE)?;
    Ok(answers.iter().filter_map(rule).collect())
}

/// Returns a rule's comment. After `iptables-restore`, it is stored in a match expression.
fn comment_of(rule: Attrs<'_>) -> String {
    let kept = comment_in(rule.get(7).unwrap_or_default());
    let of_match = |(_, expression): (u16, &[u8])| {
        let (expression, of) = (Attrs::of(expression), Attrs::of(expression).nested(2));
        let is_comment = expression.text(1) == Some("match") && of.text(1) == Some("comment");
        is_comment.then(|| of.text(3).map(str::to_owned)).flatten()
    };
    if kept.is_empty() {
        let restored = rule.nested(4).find_map(of_match);
        return restored.unwrap_or_default();
    }
    kept
}

/// Atomically deletes these rules and adds new ones, with a comment, to `chain`. They are inserted
/// before the rule with the handle `before`, or else appended.
pub(crate) fn change_foreign(
    socket: &mut Socket,
    deleted: &[ForeignRule],
    (chain, added): (&ChainName, &[Vec<Expr>]),
    before: Option<u64>,
    text: &str,
) -> Result<(), KernelError> {
    let mut batch = Batch::default();
    let edge = family(0, NFNL_SUBSYS_NFTABLES);
    batch.message("", NFNL_MSG_BATCH_BEGIN, 0, &edge);
    for ForeignRule { chain, handle, .. } in deleted {
        let label = format!("delete a rule of chain {chain}");
        batch
            .message(label, DELRULE, NLM_F_ACK, &family(chain.family, 0))
            .attr_str(1, &chain.table)
            .attr_str(2, &chain.chain)
            .attr(3, &handle.to_be_bytes());
    }
    for rule in added {
        let label = format!("rule of chain {chain}");
        let flags = NLM_F_ACK | NLM_F_CREATE | before.map_or(NLM_F_APPEND, |_| 0);
        batch
            .message(label, NEWRULE, flags, &family(chain.family, 0))
            .attr_str(1, &chain.table)
            .attr_str(2, &chain.chain)
            .nest(4, |b| rule.iter().for_each(|expr| expr.encode(b)))
            .attr(7, &comment(text));
        if let Some(handle) = before {
            batch.attr(6, &handle.to_be_bytes());
        }
    }
    batch.message("", NFNL_MSG_BATCH_END, 0, &edge);
    socket.apply(batch)
}

fn list(
    socket: &mut Socket,
    label: &'static str,
    get: u16,
    new: u16,
) -> Result<Vec<Received>, KernelError> {
    let mut found = Vec::new();
    for protocol in FAMILIES {
        let answers = socket.dump(label, get, &family(protocol, 0))?;
        found.extend(answers.into_iter().filter(|answer| answer.kind == new));
    }
    Ok(found)
}

/// Returns the chain that a message refers to. `chain` is the attribute that holds its name.
fn name(answer: &Received, chain: u16) -> Option<ChainName> {
    let attrs = answer.attrs(FIXED);
    Some(ChainName {
        family: *answer.payload.first()?,
        table: attrs.text(1)?.to_owned(),
        chain: attrs.text(chain)?.to_owned(),
    })
}
