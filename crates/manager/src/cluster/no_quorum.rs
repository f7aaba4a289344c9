//! The description of a lost quorum, as users see it.

use std::fmt;

use shoal_types::NodeId;

/// Too few managers are reachable to form a quorum.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoQuorum {
    /// The number of voting managers.
    pub managers: usize,
    /// The unreachable managers.
    pub missing: Vec<Missing>,
}

/// An unreachable manager.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    pub node: NodeId,
    pub hostname: String,
    /// The `host:port` address of the manager's cluster port.
    pub addr: String,
    pub why: String,
}

impl fmt::Display for NoQuorum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { managers, missing } = self;
        let (count, answers) = (missing.len(), managers.saturating_sub(missing.len()));
        let lacking = (managers / 2 + 1).saturating_sub(answers);
        let do_not = if count == 1 { "does not" } else { "do not" };
        let back = match (count, lacking) {
            (1, _) => "it is back".to_owned(),
            (_, 1) => "one of them is back".to_owned(),
            _ => format!("{lacking} of them are back"),
        };
        let describe = |it: &Missing| format!("{} at {}: {}", it.hostname, it.addr, it.why);
        let list = missing.iter().map(describe).collect::<Vec<_>>().join("; ");
        write!(
            f,
            "The swarm does not have a leader: {count} of its {managers} managers {do_not} answer ({list}). \
             Tasks keep running, but nothing can be changed until {back}. If the managers are permanently lost, see \
             \"Come back from the loss of the quorum\" in docs/recover.md"
        )
    }
}
