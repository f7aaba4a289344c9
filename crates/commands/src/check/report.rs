//! Turns the answers of the probes into results, each with its fix. This module is pure.

use std::collections::BTreeMap;

use serde::Serialize;
use shoal_project::text::{human::plural, printable::one_line};

use super::plan::{
    Answers, Layout,
    Outcome::{self, Failed, Passed, Skipped, Unfinished},
    Probe, Site,
};

const ALONE: &str = "the test needs a second node";
const NO_INGRESS: &str = "the swarm has no ingress network";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Passed,
    Failed,
    Skipped,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    node: String,
    name: &'static str,
    status: Status,
    message: String,
}

#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Report {
    checks: Vec<Check>,
    #[serde(skip)]
    is_unfinished: bool,
    /// Whether a check has failed because of a listed node.
    #[serde(skip)]
    blames_listed: bool,
    /// The WireGuard port, if it does not work and no network needs it yet.
    #[serde(skip)]
    broken_unused_port: Option<u32>,
    /// The listed nodes that ran no container.
    #[serde(skip)]
    untested: Vec<String>,
}

impl Report {
    /// `listed` has the IDs of the nodes that `node add` was given.
    pub(super) fn new(layout: &Layout, answers: &Answers, listed: &[String]) -> Self {
        let mut report = Self::default();
        for (index, site) in layout.sites.iter().enumerate() {
            let is_listed = listed.contains(&site.id);
            if let Err(outcome) = &site.task {
                if is_listed {
                    report.blames_listed |= matches!(outcome, Failed(_));
                    report.untested.push(site.name.clone());
                }
                report.add(&site.name, "start", outcome.clone());
                continue;
            }

            let overlay_counts = is_cut_off(layout, index, answers, listed);
            for (name, outcome, counts) in [
                ("start", site.host.clone().err().unwrap_or(Passed), true),
                ("names", names(layout, index, answers), true),
                ("outbound", outbound(layout, index, answers), true),
                ("overlay", overlay(layout, index, answers), overlay_counts),
                ("published port", published(layout, index, answers), true),
                ("inbound", inbound(layout, index, answers), true),
            ] {
                report.blames_listed |= is_listed && counts && matches!(outcome, Failed(_));
                report.add(&site.name, name, outcome);
            }

            if let Some(port) = layout.unused_port
                && layout
                    .peers(index)
                    .any(|peer| is_broken(answers, site, peer, port))
            {
                report.broken_unused_port = Some(port);
            }
        }
        report
    }

    /// Returns the report for a swarm in which nothing can be checked.
    pub(super) fn skipped(reason: &str) -> Self {
        let mut report = Self::default();
        report.add("all nodes", "start", Unfinished(reason.to_owned()));
        report
    }

    fn add(&mut self, node: &str, name: &'static str, outcome: Outcome) {
        self.is_unfinished |= matches!(outcome, Unfinished(_));
        let (status, message) = match outcome {
            Passed => (Status::Passed, String::new()),
            Failed(message) => (Status::Failed, message),
            Skipped(message) | Unfinished(message) => (Status::Skipped, message),
        };
        self.checks.push(Check {
            node: node.to_owned(),
            name,
            status,
            message,
        });
    }

    fn count(&self, status: Status) -> usize {
        self.checks
            .iter()
            .filter(|check| check.status == status)
            .count()
    }

    pub(super) fn has_failed(&self) -> bool {
        self.count(Status::Failed) > 0
    }

    /// Returns whether any probe has succeeded.
    pub(super) fn has_passed(&self) -> bool {
        self.checks
            .iter()
            .any(|check| check.status == Status::Passed && check.name != "start")
    }

    /// Returns whether `doctor` succeeds.
    pub(super) fn is_success(&self) -> bool {
        self.has_passed() && !self.has_failed() && !self.is_unfinished
    }

    /// Returns whether `node add` fails.
    pub(crate) fn blames_listed(&self) -> bool {
        self.blames_listed
    }

    /// Returns the problems that `node add` reports if it does not fail.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if self.has_failed() {
            warnings.push(
                "the test with containers FAILED, on a node that this command did not list or on \
                 a port that is not in use yet. The lines above name the fix"
                    .to_owned(),
            );
        }
        if let Some(port) = self.broken_unused_port {
            warnings.push(format!(
                "{port}/udp does not work between all nodes. No network uses it yet, but \
                 \"shoal deploy\" creates encrypted networks, which need it"
            ));
        }

        if !self.untested.is_empty() {
            let names = self.untested.join(", ");
            warnings.push(format!("not tested with containers: {}", one_line(&names)));
        }
        if self.is_unfinished {
            warnings.push(
                "the test with containers is incomplete, so the nodes are not verified".to_owned(),
            );
        }
        warnings
    }

    /// Returns one line for the checks of a node that have the same result, and a summary.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        for checks in self.checks.chunk_by(|a, b| a.node == b.node) {
            let mut groups: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
            for check in checks {
                let word = match check.status {
                    Status::Passed => "passed",
                    Status::Failed => "FAILED",
                    Status::Skipped => "skipped",
                };
                groups
                    .entry((check.message.as_str(), word))
                    .or_default()
                    .push(check.name);
            }
            for ((message, word), names) in groups {
                let line = format!(
                    "{}: {word}: {}: {message}",
                    checks[0].node,
                    names.join(", ")
                );
                text += &format!("{}\n", one_line(line.trim_end_matches(": ")));
            }
        }

        let passed = plural(self.count(Status::Passed) as u64, "check");
        text += &format!("{passed} passed");
        for (status, word) in [(Status::Failed, "failed"), (Status::Skipped, "skipped")] {
            if self.count(status) > 0 {
                text += &format!(", {} {word}", self.count(status));
            }
        }
        text + "."
    }
}

fn names(layout: &Layout, index: usize, answers: &Answers) -> Outcome {
    match answers.get(
        &layout.sites[index].task,
        Probe::Resolve(layout.service.clone()),
    ) {
        Failed(error) => Failed(format!(
            "a container cannot resolve its service's name ({error}). Restart the daemon on this node, \
             and look for DNS errors in its log"
        )),
        other => other,
    }
}

fn outbound(layout: &Layout, index: usize, answers: &Answers) -> Outcome {
    if layout.peers(index).next().is_none() {
        return Skipped(ALONE.to_owned());
    }
    let Some(exit) = layout.open_exit(index, answers) else {
        return Skipped("no open TCP port was found at another server's IPv4 address".to_owned());
    };

    match answers.get(&layout.sites[index].task, Probe::Connect(exit)) {
        Failed(error) => Failed(format!(
            "the server reaches {exit}, but its containers do not ({error}). In the forward chain of its \
             firewall, accept traffic from the containers' uplinks (by default in 169.254.0.0/16) and the \
             replies; see firewall.md in the manual"
        )),
        other => other,
    }
}

/// Returns whether `from` receives full-size packets from `to` over a UDP port.
fn transfer(answers: &Answers, from: &Site, to: &Site, port: u32) -> Option<Outcome> {
    let server = to.servers.get(&port)?;
    Some(answers.get(&from.task, Probe::Large(*server)))
}

fn is_broken(answers: &Answers, from: &Site, to: &Site, port: u32) -> bool {
    matches!(transfer(answers, from, to, port), Some(Failed(_)))
}

/// Returns whether the node at `index` lacks a path that the swarm uses.
///
/// A broken path fails at both ends. An unlisted peer is the cause if another unlisted node, which
/// this node reaches, does not reach that peer either.
fn is_cut_off(layout: &Layout, index: usize, answers: &Answers, listed: &[String]) -> bool {
    let site = &layout.sites[index];
    let is_cause = |peer: &Site, port: u32| {
        !listed.contains(&peer.id)
            && layout.peers(index).any(|other| {
                !listed.contains(&other.id)
                    && transfer(answers, site, other, port) == Some(Passed)
                    && is_broken(answers, other, peer, port)
            })
    };

    layout.peers(index).any(|peer| {
        peer.servers.keys().any(|&port| {
            layout.unused_port != Some(port)
                && is_broken(answers, site, peer, port)
                && !is_cause(peer, port)
        })
    })
}

fn overlay(layout: &Layout, index: usize, answers: &Answers) -> Outcome {
    let task = &layout.sites[index].task;
    // The unreachable peers, by UDP port and by whether small packets pass.
    let mut broken: BTreeMap<(u32, bool), Vec<&str>> = BTreeMap::new();
    let (mut has_passed, mut unknown) = (false, None);
    for peer in layout.peers(index) {
        for (port, server) in &peer.servers {
            match answers.get(task, Probe::Large(*server)) {
                Passed => has_passed = true,
                other @ (Skipped(_) | Unfinished(_)) => unknown = Some(other),
                Failed(_) => {
                    let small = answers.get(task, Probe::Small(*server)) == Passed;
                    broken.entry((*port, small)).or_default().push(&peer.name);
                }
            }
        }
    }

    let failures = broken.into_iter().map(|((port, small), peers)| {
        let peers = peers.join(", ");
        if small {
            format!(
                "small packets from {peers} arrive over {port}/udp, but full-size packets do not. Lower the \
                 MTU of the servers' interfaces to that of the path, for example with \
                 \"ip link set eth0 mtu 1400\", and save that setting"
            )
        } else {
            format!(
                "containers on {peers} do not answer. Open {port}/udp between the nodes, in the servers' \
                 and the provider's firewalls"
            )
        }
    });
    let failures: Vec<String> = failures.collect();
    match (unknown, layout.untested_port) {
        _ if !failures.is_empty() => Failed(failures.join("; ")),
        (Some(outcome), _) => outcome,
        _ if !has_passed => Skipped(ALONE.to_owned()),
        (None, Some(port)) => Skipped(format!(
            "unencrypted networks work, but encrypted ones ({port}/udp) were not tested, because \
             a node has no WireGuard"
        )),
        (None, None) => Passed,
    }
}

fn published(layout: &Layout, index: usize, answers: &Answers) -> Outcome {
    let Some(address) = layout.local_port() else {
        return Skipped(NO_INGRESS.to_owned());
    };

    match answers.get(&layout.sites[index].host, Probe::Small(address)) {
        Failed(error) => Failed(format!(
            "the server does not reach the service at {address} ({error}). Free that port if another program \
             has it, or let the output and input chains of the firewall accept the containers' uplinks (by \
             default in 169.254.0.0/16)"
        )),
        other => other,
    }
}

/// A firewall is right to block the check's port, so that is not a failure.
fn inbound(layout: &Layout, index: usize, answers: &Answers) -> Outcome {
    let Some(client) = layout.peers(index).next_back() else {
        return Skipped(ALONE.to_owned());
    };
    if layout.sites[index].address.is_none() {
        return Skipped("the node is behind NAT".to_owned());
    }
    let Some(address) = layout.public_port(&layout.sites[index]) else {
        return Skipped(NO_INGRESS.to_owned());
    };

    match answers.get(&client.host, Probe::Small(address)) {
        Failed(error) => Skipped(format!(
            "{} does not reach the test's port {address} ({error}), as is usual with a firewall. Open each \
             port that you publish in the provider's firewall and in the server's forward chain",
            client.name
        )),
        other => other,
    }
}
