//! Keeps published ports open after Docker is removed, and reports those that close by mistake.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
};

use serde::{Deserialize, Serialize};
use shoal_fs::Durability;
use shoal_types::firewall::is_ban_list;

use super::closed::{ClosedChain, End};
use crate::{
    netlink::nft::{ChainName, ForeignRule, Summary, Verdict},
    tables::host::Entry,
};

/// What a chain did with published ports while Docker was installed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Earlier {
    Open,
    /// `DOCKER-USER` restricted a port. Without that chain, the port would open to everyone.
    Filtered,
}

/// The rules that concern the published ports in one closed chain.
#[derive(Debug)]
struct Gate {
    closed: ClosedChain,
    has_ufw: bool,
    /// The refusals in `DOCKER-USER`, and in the chains that it jumps to.
    filters: Vec<Summary>,
    /// The rules of `ufw allow`, which have no effect on published ports.
    allowed: Vec<Summary>,
    /// The administrator's rules for forwarded ports.
    decided: Vec<Summary>,
}

#[derive(Debug)]
pub(super) struct PublishedPorts {
    file: Option<PathBuf>,
    earlier: BTreeMap<String, Earlier>,
    /// `None` until the firewall has been read.
    gates: Option<Vec<Gate>>,
}

impl PublishedPorts {
    pub(super) fn open(file: Option<PathBuf>) -> Self {
        let stored = file.as_ref().and_then(|file| fs::read(file).ok());
        let earlier = stored.and_then(|json| serde_json::from_slice(&json).ok());
        Self {
            file,
            earlier: earlier.unwrap_or_default(),
            gates: None,
        }
    }

    /// Marks the chains in which Docker's policy outlives Docker.
    pub(super) fn recall(&self, mut chains: Vec<ClosedChain>) -> Vec<ClosedChain> {
        for ClosedChain { name, end } in &mut chains {
            if *end == End::Policy && self.earlier.get(&key(name)) == Some(&Earlier::Open) {
                *end = End::FormerDockerPolicy;
            }
        }
        chains
    }

    /// Takes note of a changed firewall. `rules` are those of other programs.
    pub(super) fn observe(&mut self, closed: &[ClosedChain], rules: &[&ForeignRule]) {
        // A firewall that is enabled after Docker has gone must close the ports. Only the daemon's
        // start can tell, because a reload also opens the chain for a moment.
        if self.gates.is_none() {
            let mut earlier = self.earlier.clone();
            earlier.retain(|known, _| closed.iter().any(|chain| key(&chain.name) == *known));
            self.store(earlier);
        }
        self.gates = Some(closed.iter().map(|chain| Gate::of(chain, rules)).collect());
    }

    /// Records what the chains beside Docker do with these ports.
    pub(super) fn remember(&mut self, entries: &[Entry]) {
        let mut earlier = self.earlier.clone();
        let gates = self.gates.iter().flatten();
        for gate in gates.filter(|gate| gate.closed.end == End::DockerPolicy) {
            let state = earlier
                .entry(key(&gate.closed.name))
                .or_insert(Earlier::Open);
            // A filtered port may be unpublished for a while, for example during a shutdown.
            if gate.filters.is_empty() {
                *state = Earlier::Open;
            } else if gate
                .passing(entries)
                .any(|entry| covers(&gate.filters, entry))
            {
                *state = Earlier::Filtered;
            }
        }
        self.store(earlier);
    }

    /// Describes the first port of each chain that is closed, although it was open beside Docker
    /// or `ufw allow` names it. Other ports are often closed on purpose.
    pub(super) fn faults(&self, entries: &[Entry]) -> Vec<(&ChainName, String)> {
        let mut faults = Vec::new();
        let gates = self.gates.iter().flatten();
        for gate in gates.filter(|gate| !gate.closed.end.accepts_published()) {
            let name = &gate.closed.name;
            let was_open = self.earlier.contains_key(&key(name));
            let Some(Entry { protocol, port, .. }) = gate.passing(entries).find(|entry| {
                (was_open || covers(&gate.allowed, entry)) && !covers(&gate.decided, entry)
            }) else {
                continue;
            };

            let why = if was_open {
                "since Docker's rules are gone"
            } else {
                "because \"ufw allow\" does not cover it"
            };
            let version = if name.is_ipv6() {
                " to IPv6 clients"
            } else {
                ""
            };
            let command =
                open_command(name, gate.has_ufw, &protocol.to_string(), &port.to_string());
            let text = format!(
                "the firewall closes published port {port}/{protocol}{version} {why}. \
                 Add a rule for its clients. To admit everyone: {command}"
            );
            faults.push((name, text));
        }
        faults
    }

    fn store(&mut self, earlier: BTreeMap<String, Earlier>) {
        if let Some(file) = self.file.as_ref().filter(|_| earlier != self.earlier) {
            let json = serde_json::json!(earlier).to_string();
            match shoal_fs::replace(file, json.as_bytes(), Durability::Durable) {
                Ok(()) => self.earlier = earlier,
                Err(error) => tracing::warn!(%error, "failed to write {}", file.display()),
            }
        }
    }
}

impl Gate {
    fn of(closed: &ClosedChain, all: &[&ForeignRule]) -> Self {
        let rules: Vec<&ForeignRule> = all
            .iter()
            .copied()
            .filter(|rule| rule.chain.is_beside(&closed.name))
            .collect();
        let below = |start: &str, is_wanted: fn(&ForeignRule) -> bool| -> Vec<Summary> {
            let wanted = reachable(start, &rules)
                .into_iter()
                .filter(|rule| is_wanted(rule));
            wanted.map(|rule| rule.summary.clone()).collect()
        };
        let input = if closed.name.is_ipv6() {
            "ufw6-user-input"
        } else {
            "ufw-user-input"
        };
        Self {
            closed: closed.clone(),
            has_ufw: rules.iter().any(|rule| rule.chain.chain.starts_with("ufw")),
            filters: below("DOCKER-USER", |rule| {
                rule.summary.verdict == Verdict::Refuse
            }),
            allowed: below(input, |rule| {
                rule.summary.verdict == Verdict::Pass
                    && rule.summary.ports.iter().any(|ports| *ports.start() > 0)
            }),
            decided: below(&closed.name.chain, |rule| {
                rule.holds
                    || !rule.summary.ports.is_empty()
                    || rule.chain.chain.ends_with("-user-forward")
            }),
        }
    }

    /// Returns the ports that other hosts reach through this chain.
    fn passing<'a>(&self, entries: &'a [Entry]) -> impl Iterator<Item = &'a Entry> + use<'a> {
        let is_ipv6 = self.closed.name.is_ipv6();
        entries.iter().filter(move |entry| {
            entry
                .host_ip
                .is_none_or(|ip| !ip.is_loopback() && ip.is_ipv6() == is_ipv6)
        })
    }
}

/// Returns the rules of the chain `start`, and of the chains that it jumps to.
fn reachable<'a>(start: &str, rules: &[&'a ForeignRule]) -> Vec<&'a ForeignRule> {
    let (mut pending, mut seen, mut found) = (vec![start], BTreeSet::new(), Vec::new());
    while let Some(chain) = pending.pop() {
        for &rule in rules.iter().filter(|rule| rule.chain.chain == chain) {
            found.push(rule);
            // Docker's other chains are for its own ports.
            if let Verdict::Jump(target) = &rule.summary.verdict
                && !is_ban_list(target)
                && (target == "DOCKER-USER" || !target.starts_with("DOCKER"))
                && seen.insert(target)
            {
                pending.push(target);
            }
        }
    }
    found
}

/// Returns whether one of the rules may apply to the port.
fn covers(rules: &[Summary], entry: &Entry) -> bool {
    rules.iter().any(|rule| {
        rule.protocol
            .is_none_or(|protocol| protocol == entry.protocol as u8)
            && rule
                .destination
                .is_none_or(|range| range.contains(entry.uplink))
            && (rule.ports.is_empty() || rule.ports.iter().any(|ports| ports.contains(&entry.port)))
    })
}

fn key(chain: &ChainName) -> String {
    format!("{} {chain}", chain.family)
}

/// Returns the command that opens a published port in `chain`.
pub(super) fn open_command(chain: &ChainName, has_ufw: bool, protocol: &str, port: &str) -> String {
    if has_ufw {
        return format!("ufw route allow proto {protocol} to any port {port}");
    }
    let iptables = format!("-p {protocol} --dport {port} -m conntrack --ctstate DNAT");
    chain.accept_command(
        &iptables,
        &format!("ct status dnat {protocol} dport {port}"),
    )
}
