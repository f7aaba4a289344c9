//! Finds sick nodes, and disks that are about to fill.
//!
//! The leader lists the faults that nodes report without waiting for a commit, because its own disk
//! may be the sick one.

use shoal_types::object::{FaultKind, Node};

use super::{
    findings::{Findings, node_name},
    problem::ProblemKind,
};
use crate::usage::NodeReport;

pub(super) fn check(findings: &mut Findings<'_>, node: &Node) {
    let (state, usage) = (findings.state, findings.usage);
    let add = |findings: &mut Findings<'_>, kind, cause: &str, command: &str| {
        let message = format!("{cause}; run the command on that node");
        findings.add(kind, &node_name(state, node), &message, command.to_owned());
    };

    let (begin, end) = FaultKind::LOW_PERCENT;
    if let Some(percent) = usage.node(node.id).and_then(NodeReport::disk_percent)
        && percent >= end
        && (percent >= begin || findings.was_found(ProblemKind::DiskFull, &node_name(state, node)))
    {
        let cause = format!("the disk of its data root is {percent}% full");
        add(findings, ProblemKind::DiskFull, &cause, "shoal system df");
    }

    for fault in usage.faults(node) {
        let command = match fault.kind {
            FaultKind::Stalled | FaultKind::Unwritable => "journalctl -k -n 50",
            FaultKind::NoInodes | FaultKind::LowInodes => "df -i",
            FaultKind::NoSpace | FaultKind::LowSpace | FaultKind::Filling => "shoal system df",
            FaultKind::NoMemory => "shoal stats --no-stream",
            FaultKind::Unknown => continue,
        };
        let kind = if fault.kind.is_critical() {
            ProblemKind::NodeSick
        } else {
            ProblemKind::DiskFull
        };
        add(findings, kind, &fault.message, command);
    }

    if node.is_lagging() {
        let cause = "does not apply its assignments, so its tasks and routes are outdated. \
                     Check its disk, or restart its daemon";
        add(
            findings,
            ProblemKind::NodeSick,
            cause,
            "journalctl -u shoal -n 50",
        );
    }
}
