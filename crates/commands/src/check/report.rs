//! Turns the answers of the probes into results, each with its fix. This module is pure.

use std::collections::BTreeMap;

use serde::Serialize;

use super::plan::{
    Answers, Layout,
    Outcome::{self, Failed, Passed, Skipped},
    Probe,
};
use crate::output::printable::one_line;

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
}

impl Report {
    pub(super) fn new(layout: &Layout, answers: &Answers) -> Self {
        let mut report = Self::default();
        for (index, site) in layout.sites.iter().enumerate() {
            if let Err(outcome) = &site.task {
                report.add(&site.name, "start", outcome.clone());
                continue;
            }
            for (name, outcome) in [
                ("start", Passed),
                ("names", names(layout, index, answers)),
                ("outbound", outbound(layout, index, answers)),
                ("overlay", overlay(layout, index, answers)),
                ("published port", published(layout, index, answers)),
                ("inbound", inbound(layout, index, answers)),
            ] {
                report.add(&site.name, name, outcome);
            }
        }
        report
    }

    /// Returns the report for a swarm in which nothing can be checked.
    pub(super) fn skipped(reason: &str) -> Self {
        let mut report = Self::default();
        report.add("all nodes", "start", Skipped(reason.to_owned()));
        report
    }

    fn add(&mut self, node: &str, name: &'static str, outcome: Outcome) {
        let (status, message) = match outcome {
            Passed => (Status::Passed, String::new()),
            Failed(message) => (Status::Failed, message),
            Skipped(message) => (Status::Skipped, message),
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

    pub(crate) fn has_failed(&self) -> bool {
        self.count(Status::Failed) > 0
    }

    /// Returns whether any probe has succeeded.
    pub(super) fn has_passed(&self) -> bool {
        self.checks
            .iter()
            .any(|check| check.status == Status::Passed && check.name != "start")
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

        let passed = self.count(Status::Passed);
        text += &format!(
            "{passed} check{} passed",
            if passed == 1 { "" } else { "s" }
        );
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

fn overlay(layout: &Layout, index: usize, answers: &Answers) -> Outcome {
    let task = &layout.sites[index].task;
    // The unreachable peers, by UDP port and by whether small packets pass.
    let mut broken: BTreeMap<(u32, bool), Vec<&str>> = BTreeMap::new();
    let (mut has_passed, mut unknown) = (false, None);
    for peer in layout.peers(index) {
        for (port, server) in &peer.servers {
            match answers.get(task, Probe::Large(*server)) {
                Passed => has_passed = true,
                Skipped(why) => unknown = Some(why),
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
    match unknown {
        _ if !failures.is_empty() => Failed(failures.join("; ")),
        Some(why) => Skipped(why),
        None if has_passed => Passed,
        None => Skipped(ALONE.to_owned()),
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
