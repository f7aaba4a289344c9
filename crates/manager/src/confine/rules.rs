//! The stack and exceptions of a deploy token, and the rules that apply to every kind of object.

use std::{collections::BTreeMap, fmt};

use shoal_raft_store::State;
use shoal_types::{
    Allow,
    object::{Fork, Kind},
    spec::{STACK_LABEL, stack_of},
};

pub(super) type Labels = BTreeMap<String, String>;
pub(super) type Checked = Result<(), Refusal>;

/// No grant can have more exceptions.
const MAX_MISSING: usize = 64;

/// The limits of a deploy token.
#[derive(Debug, Clone, Copy)]
pub struct Confinement<'a> {
    pub stack: &'a str,
    pub allow: &'a [Allow],
}

/// A part of a request that reaches beyond the token's stack.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("access denied: a token for stack {stack} cannot {action}: {fix}")]
pub struct Refusal {
    /// The path of the field in the API.
    pub field: &'static str,
    /// The exceptions that would permit the request. Empty if there are none.
    pub missing: Vec<Allow>,
    stack: String,
    action: String,
    fix: String,
}

impl Confinement<'_> {
    /// Returns the first refusal of `check`, with all exceptions that the check needs to pass.
    pub fn exhaustively(self, check: impl Fn(Confinement<'_>) -> Checked) -> Checked {
        let Err(mut first) = check(self) else {
            return Ok(());
        };

        while (1..MAX_MISSING).contains(&first.missing.len()) {
            let allow = &[self.allow, &first.missing].concat();
            match check(Confinement { allow, ..self }) {
                Ok(()) => break,
                Err(next) if next.missing.is_empty() => return Err(next),
                Err(next) => first.missing.extend(next.missing),
            }
        }
        Err(first)
    }

    /// Checks that a stored object belongs to the stack.
    pub fn owned(self, kind: Kind, name: &str, labels: &Labels) -> Checked {
        if self.owns(labels) {
            return Ok(());
        }
        let action = format_args!("change {kind} {name}");
        Err(self.refusal("Name", action, "it does not belong to the stack"))
    }

    /// Checks that the labels of a new or updated object assign it to the stack.
    pub fn labels(self, kind: Kind, labels: &Labels) -> Checked {
        if self.owns(labels) {
            return Ok(());
        }
        let action = format_args!("store a {kind} outside the stack");
        let fix = format_args!("set the label {STACK_LABEL}={}", self.stack);
        Err(self.refusal("Labels", action, fix))
    }

    /// Checks the name and labels of a new object. The name must have the stack's prefix, so that a token cannot prepare an object
    /// that another stack would later use as its own.
    pub fn new_object(self, state: &State, kind: Kind, name: &str, labels: &Labels) -> Checked {
        self.labels(kind, labels)?;
        let exception = match kind {
            Kind::Network => Some(Allow::Network(name.to_owned())),
            Kind::Secret => Some(Allow::Secret(name.to_owned())),
            Kind::Config => Some(Allow::Config(name.to_owned())),
            _ => None,
        };
        if exception.as_ref().is_some_and(|needed| self.allows(needed)) {
            return Ok(());
        }
        let action = format_args!("create {kind} {name}");
        if Fork::rehearsed(self.stack).is_some() && state.fork_of(self.stack).is_none() {
            return Err(self.refusal("Name", action, "the rehearsal has ended"));
        }
        if !has_prefix(name, self.stack) {
            let fix = format_args!("its name must start with {}_", self.stack);
            return Err(Refusal {
                missing: exception.into_iter().collect(),
                ..self.refusal("Name", action, fix)
            });
        }
        if self.has_longer_prefix(state, name) {
            return Err(self.refusal("Name", action, "its name has the prefix of another stack"));
        }
        Ok(())
    }

    /// Returns whether a stack with a longer name has the prefix of `name`: `shop_eu_db` belongs to `shop_eu`, not to `shop`.
    pub(super) fn has_longer_prefix(self, state: &State, name: &str) -> bool {
        let mut others = self.other_stacks(state);
        others.any(|other| other.len() > self.stack.len() && has_prefix(name, other))
    }

    pub(super) fn owns(self, labels: &Labels) -> bool {
        stack_of(labels) == Some(self.stack)
    }

    /// Returns the stack of each service that belongs to another stack.
    pub(super) fn other_stacks(self, state: &State) -> impl Iterator<Item = &str> {
        let stacks = state.services().filter_map(|s| stack_of(&s.spec.labels));
        stacks.filter(move |stack| *stack != self.stack)
    }

    pub(super) fn allows(self, needed: &Allow) -> bool {
        self.allow.iter().any(|allow| allow.covers(needed))
    }

    /// Refuses `action` unless the token has the exception `needed`.
    pub(super) fn require(self, needed: &Allow, field: &'static str, action: &str) -> Checked {
        if self.allows(needed) {
            return Ok(());
        }
        let fix = format_args!("this needs a token with --allow {needed}");
        Err(Refusal {
            missing: vec![needed.clone()],
            ..self.refusal(field, action, fix)
        })
    }

    pub(super) fn refusal(
        self,
        field: &'static str,
        action: impl fmt::Display,
        fix: impl fmt::Display,
    ) -> Refusal {
        Refusal {
            field,
            missing: Vec::new(),
            stack: self.stack.to_owned(),
            action: action.to_string(),
            fix: fix.to_string(),
        }
    }
}

/// Returns whether `name` starts with `STACK_`. Case is ignored, as it is in the names of objects.
pub(super) fn has_prefix(name: &str, stack: &str) -> bool {
    let parts = name.split_at_checked(stack.len());
    parts.is_some_and(|(start, rest)| start.eq_ignore_ascii_case(stack) && rest.starts_with('_'))
}
