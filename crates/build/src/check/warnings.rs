//! The warnings that the checks collect.

use std::collections::BTreeMap;

use super::rules::Rule;
use crate::{limits::WARNINGS_MAX, parse::Lines};

/// A likely mistake in a Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("{}: {text} (line {})", rule.name, lines.first)]
pub struct Warning {
    pub rule: &'static Rule,
    pub text: String,
    pub lines: Lines,
}

#[derive(Default)]
pub(super) struct Warnings {
    pub(super) warnings: Vec<Warning>,
    /// The number of warnings per rule.
    counts: BTreeMap<&'static str, usize>,
}

impl Warnings {
    pub(super) fn add(&mut self, rule: &'static Rule, lines: Lines, text: impl Into<String>) {
        if !self.is_full(rule) {
            *self.counts.entry(rule.name).or_default() += 1;
            let text = text.into();
            self.warnings.push(Warning { rule, text, lines });
        }
    }

    pub(super) fn is_full(&self, rule: &Rule) -> bool {
        self.counts.get(rule.name) == Some(&WARNINGS_MAX)
    }
}
