//! Collects the conditions that the checks find in one pass.

use std::{borrow::Cow, collections::BTreeMap, time::Duration};

use shoal_raft_store::State;
use shoal_types::{
    Timestamp,
    object::{Node, Service},
    spec::stack_of,
};

use super::problem::{Problem, ProblemKind};
use crate::usage::ClusterUsage;

/// The maximum number of characters in a message, which may quote errors of any length.
const MAX_MESSAGE: usize = 500;

pub(super) type Key = (ProblemKind, String);

/// A condition, which becomes a problem when it has lasted for its delay.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) problem: Problem,
    pub(super) delay: Duration,
}

impl Finding {
    /// Sets the start of the condition, if the state records it. The default is the pass that first found it.
    pub(super) fn since(&mut self, since: Timestamp) -> &mut Self {
        self.problem.since = self.problem.since.min(since);
        self
    }

    pub(super) fn delay(&mut self, delay: Duration) -> &mut Self {
        self.delay = delay;
        self
    }

    pub(super) fn affects(&mut self, service: &Service) -> &mut Self {
        let stack = stack_of(&service.spec.labels).unwrap_or_default();
        stack.clone_into(&mut self.problem.stack);
        self.problem.service.clone_from(&service.spec.name);
        self
    }
}

/// The inputs and the results of one pass.
pub(super) struct Findings<'a> {
    pub(super) state: &'a State,
    pub(super) usage: &'a ClusterUsage,
    pub(super) now: Timestamp,
    pub(super) previous: &'a BTreeMap<Key, Finding>,
    pub(super) found: BTreeMap<Key, Finding>,
    /// The next time at which the result may change although the inputs do not.
    pub(super) wake_at: Option<Timestamp>,
}

impl Findings<'_> {
    /// Adds a condition, unless this pass has already found one of the same kind for `object`.
    pub(super) fn add(
        &mut self,
        kind: ProblemKind,
        object: &str,
        message: &str,
        command: String,
    ) -> &mut Finding {
        let key = (kind, object.to_owned());
        let previous = self.previous.get(&key);
        let since = previous.map_or(self.now, |finding| finding.problem.since);
        self.found.entry(key).or_insert_with(|| Finding {
            problem: Problem {
                kind,
                object: object.to_owned(),
                service: String::new(),
                stack: String::new(),
                since,
                message: one_line(message),
                output: String::new(),
                command,
            },
            delay: Duration::ZERO,
        })
    }

    /// Adds a condition whose object is `service`.
    pub(super) fn add_service(
        &mut self,
        kind: ProblemKind,
        service: &Service,
        message: &str,
        command: String,
    ) -> &mut Finding {
        self.add(kind, &service.spec.name, message, command)
            .affects(service)
    }

    /// Adds a condition whose object is the volume `name`. It affects a service that mounts it.
    pub(super) fn add_volume(
        &mut self,
        kind: ProblemKind,
        name: &str,
        message: &str,
        command: String,
    ) -> &mut Finding {
        let state = self.state;
        let volume = state.volume(name).into_iter();
        let mut users = volume.flat_map(|volume| volume.body.users.keys());

        let finding = self.add(kind, name, message, command);
        match users.find_map(|user| state.service_named(user)) {
            Some(service) => finding.affects(service),
            None => finding,
        }
    }

    /// Returns whether the previous pass found this condition. A lower threshold then keeps it from flapping.
    pub(super) fn was_found(&self, kind: ProblemKind, object: &str) -> bool {
        self.previous.contains_key(&(kind, object.to_owned()))
    }

    /// Returns whether `time` is in the future, and if so requests a pass at that time.
    pub(super) fn is_before(&mut self, time: Timestamp) -> bool {
        if self.now < time {
            self.wake_at = Some(self.wake_at.map_or(time, |at| at.min(time)));
        }
        self.now < time
    }
}

fn one_line(text: &str) -> String {
    let printable = |c: char| if c.is_control() { ' ' } else { c };
    let mut chars = text.trim().chars().map(printable);
    let mut line: String = chars.by_ref().take(MAX_MESSAGE).collect();
    line.extend(chars.next().map(|_| '…'));
    line
}

fn is_plain(word: &str) -> bool {
    let is_safe = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    !word.is_empty() && !word.starts_with('-') && word.bytes().all(is_safe)
}

/// Quotes `word` for a POSIX shell, if it needs quotes.
pub(crate) fn quoted(word: &str) -> Cow<'_, str> {
    if is_plain(word) {
        return word.into();
    }
    format!("'{}'", one_line(word).replace('\'', r"'\''")).into()
}

/// Returns the node's hostname, or its ID if the hostname is ambiguous or is not safe in a command.
pub(super) fn node_name(state: &State, node: &Node) -> String {
    let name = &node.description.hostname;
    let mut others = state.nodes().filter(|other| other.id != node.id);
    if !is_plain(name) || others.any(|other| other.description.hostname == *name) {
        return node.id.to_string();
    }
    name.clone()
}
