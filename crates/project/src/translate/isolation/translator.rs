//! Applies the isolation keys of one service.

use std::fmt::Display;

use shoal_compose::{Report, Service};
use shoal_types::spec::ContainerOptions;

use super::facts::{Facts, UNAPPLIED};
use crate::model::stack::Stack;

/// Translates one service.
pub(crate) struct Translator<'a> {
    pub name: &'a str,
    pub service: &'a mut Service,
    pub stack: &'a Stack<'a>,
    pub facts: &'a Facts,
    pub report: &'a mut Report,
}

impl Translator<'_> {
    /// Adds a line to the plan.
    pub(crate) fn note(&mut self, text: impl Display) {
        let line = format!("{}: {text}", self.stack.scope(self.name));
        self.report.plan_notes.push(line);
    }

    pub(crate) fn warn(&mut self, key: &str, message: &str) {
        self.report
            .warning_at(&["services", self.name, key], message);
    }

    pub(crate) fn refuse(&mut self, key: &str, message: impl Display) {
        self.report.problem(&["services", self.name, key], message);
    }

    pub(crate) fn mark_unapplied(&mut self, key: &str) {
        let keys = self
            .service
            .deploy
            .labels
            .entry(UNAPPLIED.to_owned())
            .or_default();
        keys.extend((!keys.is_empty()).then_some(','));
        keys.push_str(key);
    }

    /// Reports a restriction that cannot be applied. A service that an earlier release deployed
    /// without it can still be updated.
    pub(crate) fn lose_isolation(&mut self, key: &str, message: &str) {
        if self.facts.runs_without(&self.stack.scope(self.name), key) {
            self.mark_unapplied(key);
            self.warn(key, message);
            self.note(format_args!("is not isolated, because {key} {message}"));
        } else {
            self.refuse(key, message);
        }
    }

    /// Sets the container option `option`, which comes from the Compose key `key`. Returns whether
    /// it was set.
    pub(crate) fn set(&mut self, key: &str, option: &str, text: String) -> bool {
        if text.is_empty() {
            return false;
        }
        if let Err(error) = ContainerOptions::default().set(option, &text) {
            self.refuse(key, error);
            return false;
        }

        let label = format!("{}{option}", ContainerOptions::PREFIX);
        self.service.deploy.labels.insert(label, text);
        true
    }
}

/// Makes updates stop the old task first, unless the file chooses an order.
pub(crate) fn stop_first(service: &mut Service) {
    if service.deploy.mode.ends_with("-job") {
        return;
    }
    let update = service.deploy.update_config.get_or_insert_default();
    if update.order.is_empty() {
        "stop-first".clone_into(&mut update.order);
    }
}
