//! A search in the logs that one node keeps.

use serde::{Deserialize, Serialize};

use crate::{ServiceId, TaskId, Timestamp};

/// Selects log lines. Every field that is set narrows the selection.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSearch {
    pub stack: Option<String>,
    /// Names of services, with or without the stack's prefix.
    pub services: Vec<String>,
    pub service_id: Option<ServiceId>,
    pub task: Option<TaskId>,
    pub replica: Option<u64>,
    /// Tasks that were created up to this time belong to an earlier stack of the same name.
    pub removed_at: Option<Timestamp>,
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// Only this many of the newest stored lines that match.
    pub tail: Option<usize>,
    /// A regular expression.
    pub grep: String,
    pub ignore_case: bool,
    pub follow: bool,
    /// Also selects this many lines of the same task before and after each match.
    #[serde(skip)]
    pub context: usize,
}

impl LogSearch {
    pub const MAX_CONTEXT: usize = 200;
    pub const MAX_TAIL: usize = 100_000;

    /// Removes the stack's prefix from a service's name.
    pub fn short_name<'a>(&self, service: &'a str) -> &'a str {
        let stack = self.stack.as_deref();
        let short = stack.and_then(|stack| service.strip_prefix(stack)?.strip_prefix('_'));
        short.unwrap_or(service)
    }

    /// Returns whether `name` selects `service`. A name includes the service's `pre_start` jobs.
    pub fn selects(&self, name: &str, service: &str) -> bool {
        let job = service.rsplit_once("-pre-start-");
        let job = job.filter(|(_, step)| step.parse::<u8>().is_ok());
        [service, job.map_or(service, |(owner, _)| owner)]
            .into_iter()
            .any(|full| {
                name == self.short_name(full) || self.short_name(name) == full || name == full
            })
    }
}

/// A node's answer to a [`LogSearch`], in the order of the variants. When following, `Lines` and
/// `CaughtUp` repeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SearchFrame {
    /// The stack's services that have logs on the node.
    Services(Vec<String>),
    /// The number of lines in the node's tail.
    Count(usize),
    /// Lines in the order of their times. An empty list, at any point, shows that the node is alive.
    Lines(Vec<FoundLine>),
    /// The node has sent the lines that it had stored at this time.
    CaughtUp(Timestamp),
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundLine {
    pub at: Timestamp,
    pub task: TaskId,
    pub service: String,
    /// The task's slot, or 0 in a global service.
    pub replica: u64,
    pub stderr: bool,
    /// The line without its ending.
    pub text: String,
}

impl FoundLine {
    /// The line that a node puts before the oldest line of a log that has lost its start.
    pub const DROPPED: &str = "shoal: earlier lines were dropped to limit the size of the logs";
}
