//! Decides which times are missing from the usage.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Range,
};

use shoal_measure::protocol::Totals;

/// A time in which a node has not measured some projects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Gap {
    /// The node's host name.
    pub node: String,
    pub from: u64,
    /// `None` if nothing later is known of the node.
    pub to: Option<u64>,
    /// Empty if it is not known which projects are affected.
    pub projects: BTreeSet<String>,
}

/// Removes the gaps from `totals`, and returns them with those of nodes that have fallen silent.
/// `members` has the IDs of the cluster's nodes, and `failed` those that have not answered.
pub(super) fn take(
    totals: &mut Totals,
    period: &Range<u64>,
    members: &BTreeSet<String>,
    failed: &BTreeSet<String>,
) -> Vec<Gap> {
    let mut gaps = BTreeMap::<_, BTreeSet<String>>::new();
    for (project, usage) in &mut totals.projects {
        for gap in mem::take(&mut usage.gaps) {
            let projects = gaps.entry((gap.from, Some(gap.to), gap.node)).or_default();
            projects.extend((!project.is_empty()).then(|| project.clone()));
        }
    }
    totals.projects.retain(|_, usage| usage.last > 0);

    for (id, end) in &totals.ends {
        // The tasks of a node that is down may still run. Those of a removed one have ended.
        let is_silent = if members.contains(id) {
            failed.contains(id) && end.at < period.end
        } else {
            period.contains(&end.at)
        };
        if is_silent && !end.running.is_empty() {
            gaps.insert((end.at, None, end.node.clone()), end.running.clone());
        }
    }

    let gap = |((from, to, node), projects)| Gap {
        node,
        from,
        to,
        projects,
    };
    gaps.into_iter().map(gap).collect()
}

#[cfg(test)]
mod tests {
    use shoal_measure::protocol::End;

    use super::*;

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_node_that_fell_silent_with_running_tasks_leaves_an_open_gap() {
        let mut totals = Totals::default();
        for (node, at, running) in [
            ("up", 150, &["shop"][..]),
            ("down", 50, &["shop"]),
            ("down-later", 250, &["shop"]),
            ("removed", 160, &["blog"]),
            ("removed-earlier", 50, &["shop"]),
            ("drained", 170, &[]),
        ] {
            let end = End {
                node: node.to_owned(),
                at,
                running: set(running),
            };
            totals.ends.insert(node.to_owned(), end);
        }

        let members = set(&["up", "down", "down-later"]);
        let failed = set(&["down", "down-later"]);
        let gaps = take(&mut totals, &(100..200), &members, &failed);
        let found: Vec<_> = gaps
            .iter()
            .map(|own| (&*own.node, own.from, own.to))
            .collect();
        assert_eq!(found, [("down", 50, None), ("removed", 160, None)]);
    }
}
