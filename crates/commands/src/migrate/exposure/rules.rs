//! Follows a new connection from another host through the Docker host's firewall.
//!
//! The client's address is unknown, and so is the result of a match that no parser understands.
//! Such a rule counts if it refuses packets, and is skipped if it accepts them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::RangeInclusive,
};

use ipnet::IpNet;
use shoal_types::firewall::is_ban_list;

/// The chains in which Docker accepts its published ports.
const PUBLISHING: [&str; 3] = ["DOCKER", "DOCKER-INGRESS", "DOCKER-FORWARD"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hook {
    Prerouting,
    Input,
    Forward,
}

impl Hook {
    pub(super) fn named(name: &str) -> Option<Self> {
        match name.to_ascii_lowercase().as_str() {
            "prerouting" => Some(Self::Prerouting),
            "input" => Some(Self::Input),
            "forward" => Some(Self::Forward),
            _ => None,
        }
    }
}

#[derive(Default)]
pub(super) struct Table {
    /// `None` stands for both IP versions.
    pub(super) is_ipv6: Option<bool>,
    /// Docker's nftables backend owns the table.
    pub(super) is_dockers: bool,
    pub(super) chains: BTreeMap<String, Chain>,
}

#[derive(Default)]
pub(super) struct Chain {
    pub(super) hook: Option<Hook>,
    /// Whether its priority is after that of destination NAT.
    pub(super) is_late: bool,
    /// Describes the policy, if that drops packets.
    pub(super) drops: Option<String>,
    pub(super) rules: Vec<Rule>,
}

pub(super) struct Rule {
    pub(super) text: String,
    pub(super) conditions: Vec<Condition>,
    pub(super) verdict: Verdict,
}

#[derive(PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    Refuse,
    Return,
    Jump(String),
    Goto(String),
    Translate,
}

#[derive(Clone)]
pub(super) struct Condition {
    pub(super) is_negated: bool,
    pub(super) any_of: Vec<Test>,
}

#[derive(Clone)]
pub(super) enum Test {
    Ipv6(bool),
    Protocol(String),
    Port(RangeInclusive<u32>),
    OriginalPort(RangeInclusive<u32>),
    Source(IpNet),
    Destination(IpNet),
    Incoming(String),
    Outgoing(String),
    Translated,
    Always(bool),
    Unknown,
}

impl Test {
    pub(super) fn state(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            "dnat" => Self::Translated,
            name => Self::Always(name == "new"),
        }
    }
}

pub(super) fn subnet(text: &str) -> Option<IpNet> {
    let host = || text.parse::<IpAddr>().ok().map(IpNet::from);
    text.parse().ok().or_else(host)
}

/// The first packet of a connection.
#[derive(Clone, Copy)]
pub(super) struct Packet<'a> {
    pub(super) interface: &'a str,
    pub(super) address: IpAddr,
    pub(super) protocol: &'a str,
    pub(super) port: u32,
    /// The port after destination NAT, or `None` if a process on the host gets the packet.
    pub(super) target: Option<u32>,
    /// The addresses and bridges to which Docker may forward it.
    pub(super) containers: &'a [IpAddr],
    pub(super) bridges: &'a [String],
    /// Docker's subnets, which contain no client.
    pub(super) subnets: &'a [IpNet],
}

impl Packet<'_> {
    /// Returns `None` if the answer is unknown, or differs between clients.
    fn passes(&self, test: &Test) -> Option<bool> {
        let is_named = |pattern: &str, name: &str| match pattern.strip_suffix(['+', '*']) {
            Some(prefix) => name.starts_with(prefix),
            None => name == pattern,
        };
        match test {
            Test::Ipv6(is_ipv6) => Some(*is_ipv6 == self.address.is_ipv6()),
            Test::Protocol(protocol) => Some(protocol == self.protocol),
            Test::Port(ports) => Some(ports.contains(&self.target.unwrap_or(self.port))),
            Test::OriginalPort(ports) => Some(ports.contains(&self.port)),
            Test::Source(net) => {
                let is_dockers = self.subnets.iter().any(|own| own.contains(net));
                (is_dockers || net.addr().is_loopback()).then_some(false)
            }
            Test::Destination(net) if self.target.is_none() => Some(net.contains(&self.address)),
            Test::Destination(net) => {
                let own = self
                    .containers
                    .iter()
                    .filter(|own| own.is_ipv6() == self.address.is_ipv6());
                unanimous(own.map(|own| net.contains(own)))
            }
            Test::Incoming(pattern) => Some(is_named(pattern, self.interface)),
            Test::Outgoing(pattern) => {
                unanimous(self.bridges.iter().map(|name| is_named(pattern, name)))
            }
            Test::Translated => Some(self.target.is_some()),
            Test::Always(result) => Some(*result),
            Test::Unknown => None,
        }
    }

    fn matches(&self, rule: &Rule) -> Option<bool> {
        let failures = rule.conditions.iter().map(|condition| {
            let results = condition.any_of.iter().map(|test| self.passes(test));
            any(results).map(|result| result == condition.is_negated)
        });
        any(failures).map(|has_failed| !has_failed)
    }

    fn tables<'t>(&self, all: &'t [Table]) -> impl Iterator<Item = &'t Table> + use<'t> {
        let other = Some(!self.address.is_ipv6());
        all.iter().filter(move |table| table.is_ipv6 != other)
    }

    /// Returns whether a rule forwards the packet. Otherwise, `docker-proxy` gets it.
    pub(super) fn is_translated(&self, tables: &[Table]) -> bool {
        let chains = self.tables(tables).flat_map(|table| table.chains.values());
        let mut rules = chains.flat_map(|chain| &chain.rules);
        rules.any(|rule| rule.verdict == Verdict::Translate && self.matches(rule) == Some(true))
    }

    /// Describes the first rule or policy at `hook` that may refuse the packet.
    pub(super) fn refusal<'t>(&self, tables: &'t [Table], hook: Hook) -> Option<&'t str> {
        let tables = self.tables(tables).filter(|table| !table.is_dockers);
        let chains = tables.flat_map(|table| table.chains.iter().map(move |chain| (table, chain)));
        let mut at_hook = chains.filter(|(_, (_, chain))| chain.hook == Some(hook));
        at_hook.find_map(|(table, (name, chain))| {
            let target = self
                .target
                .filter(|_| hook != Hook::Prerouting || chain.is_late);
            match (Self { target, ..*self }).walk(table, name, &mut BTreeSet::new()) {
                Fate::Refused(rule) => Some(rule),
                Fate::Accepted => None,
                Fate::Undecided => chain.drops.as_deref(),
            }
        })
    }

    /// `entered` has the chains that are being visited, or that have decided nothing.
    fn walk<'t>(
        &self,
        table: &'t Table,
        name: &'t str,
        entered: &mut BTreeSet<&'t str>,
    ) -> Fate<'t> {
        let is_ignored = is_ban_list(name) || name.starts_with("DOCKER-ISOLATION");
        if is_ignored || !entered.insert(name) {
            return Fate::Undecided;
        }

        let mut may_have_left = false;
        for rule in table.rules(name) {
            let is_certain = match self.matches(rule) {
                Some(false) => continue,
                result => result.is_some(),
            };
            let fate = match &rule.verdict {
                Verdict::Refuse => Fate::Refused(&rule.text),
                Verdict::Jump(to) if PUBLISHING.contains(&to.as_str()) => {
                    return self.in_docker(table);
                }
                Verdict::Jump(to) | Verdict::Goto(to) => self.walk(table, to, entered),
                Verdict::Accept | Verdict::Translate => Fate::Accepted,
                Verdict::Return => Fate::Undecided,
            };

            let leaves = matches!(rule.verdict, Verdict::Return | Verdict::Goto(_));
            match fate {
                Fate::Refused(_) => return fate,
                Fate::Accepted if is_certain && !may_have_left => {
                    entered.remove(name);
                    return fate;
                }
                Fate::Accepted if is_certain => break,
                Fate::Undecided if leaves && is_certain => break,
                Fate::Undecided => may_have_left |= leaves,
                Fate::Accepted => {}
            }
        }
        Fate::Undecided
    }

    /// Old guides add rules to Docker's chains. Unlike Docker's own, they name no bridge.
    fn in_docker<'t>(&self, table: &'t Table) -> Fate<'t> {
        let mut rules = PUBLISHING.iter().flat_map(|name| table.rules(name));
        let added = rules.find(|rule| {
            let mut tests = rule
                .conditions
                .iter()
                .flat_map(|condition| &condition.any_of);
            rule.verdict == Verdict::Refuse
                && !tests.any(|test| matches!(test, Test::Outgoing(_)))
                && self.matches(rule) != Some(false)
        });
        added.map_or(Fate::Accepted, |rule| Fate::Refused(&rule.text))
    }
}

impl Table {
    fn rules(&self, chain: &str) -> &[Rule] {
        self.chains
            .get(chain)
            .map_or(&[], |chain| chain.rules.as_slice())
    }
}

enum Fate<'a> {
    /// This rule refuses at least some clients.
    Refused(&'a str),
    /// All clients are accepted.
    Accepted,
    Undecided,
}

fn any(results: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut found = Some(false);
    for result in results {
        if result == Some(true) {
            return result;
        }
        found = found.and(result);
    }
    found
}

fn unanimous(mut results: impl Iterator<Item = bool>) -> Option<bool> {
    let first = results.next()?;
    results.all(|other| other == first).then_some(first)
}
