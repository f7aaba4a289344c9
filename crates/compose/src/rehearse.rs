//! A project's `x-rehearse`, which is a boolean or a mapping of options.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_api_types::wire::Map;

use super::{
    fault::Faults,
    field::{Field, list_of},
    node::{Data, Node},
    values::string_or_number,
};
use crate::{
    syntax::GoDuration,
    values::{pairs, string_or_list},
};

const MAX_DURATION: Duration = Duration::from_hours(24);

/// A later file replaces the whole rule.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RehearsalRule {
    /// `None` unless deployments are rehearsed.
    pub settings: Option<Settings>,
    written: Node,
}

/// The options of `x-rehearse`. Services store them in a label, as JSON.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// A program and its arguments, which must succeed on the updated copy.
    pub check: Vec<String>,
    /// The key of the service whose image and settings `check` runs with.
    pub service: String,
    /// The volumes and host paths that are not copied.
    pub empty: Vec<String>,
    /// The limit for each phase after the copy.
    pub timeout: Option<Duration>,
    /// How long the new version must keep running.
    pub monitor: Option<Duration>,
    /// The other projects that are copied too.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub include: Vec<String>,
    /// The services that are not copied.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exclude: Vec<String>,
    /// The variables that the project's services get on the copy.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub environment: Map,
}

impl Settings {
    fn set(&mut self, key: &str, value: &Node) -> Result<(), Faults> {
        match key {
            "check" => self.check = command(value)?,
            "service" => self.service = String::read(value)?,
            "empty" => self.empty = Vec::read(value)?,
            "include" => self.include = string_or_list(value)?,
            "exclude" => self.exclude = string_or_list(value)?,
            "environment" => self.environment = pairs(value)?,
            "timeout" => self.timeout = Some(duration(value)?),
            "monitor" => self.monitor = Some(duration(value)?),
            _ => {
                return Err(
                    value.fault("is not an option: use check, service, empty, include, exclude, environment, timeout or monitor")
                );
            }
        }
        Ok(())
    }
}

pub(super) fn command(node: &Node) -> Result<Vec<String>, Faults> {
    let words = match node.as_text() {
        Some(line) if !line.trim().is_empty() => ["/bin/sh", "-c", line].map(str::to_owned).into(),
        _ => list_of(node, string_or_number).unwrap_or_default(),
    };
    if words.is_empty() {
        return Err(node.fault("must be a command, as a string or a list"));
    }
    Ok(words)
}

pub(super) fn duration(node: &Node) -> Result<Duration, Faults> {
    let time = Duration::from_nanos(GoDuration::read(node)?.0.try_into().unwrap_or(0));
    if !(Duration::from_secs(1)..=MAX_DURATION).contains(&time) {
        return Err(node.fault("must be from 1s to 24h"));
    }
    Ok(time)
}

impl Field for RehearsalRule {
    fn read(node: &Node) -> Result<Self, Faults> {
        let is_on = matches!(node.data, Data::Map(_))
            || bool::read(node).map_err(|_| {
                node.fault("must be true, false or a mapping such as {check: ./smoke-test}")
            })?;

        let (mut settings, mut faults) = (Settings::default(), Faults::default());
        for entry in node.entries() {
            faults.take(
                settings
                    .set(&entry.key, &entry.value)
                    .map_err(|fault| fault.under(&entry.key)),
            );
        }
        faults.or(Self {
            settings: is_on.then_some(settings),
            written: node.clone(),
        })
    }

    fn write(&self) -> Node {
        self.written.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(yaml: &str) -> Option<RehearsalRule> {
        RehearsalRule::read(&Node::parse(yaml).unwrap()).ok()
    }

    #[test]
    fn a_later_file_can_turn_rehearsals_off() {
        let mut rule = read("{check: a && b}").unwrap();
        rule.merge(RehearsalRule::default());
        assert_eq!(
            rule.settings.as_ref().unwrap().check,
            ["/bin/sh", "-c", "a && b"]
        );

        rule.merge(read("false").unwrap());
        assert_eq!(rule.settings, None);
    }

    #[test]
    fn an_option_that_would_check_nothing_is_refused() {
        for yaml in [
            "only",
            "{chek: a}",
            "{check: ' '}",
            "{check: []}",
            "{monitor: 0s}",
            "{timeout: 25h}",
        ] {
            assert_eq!(read(yaml), None, "{yaml}");
        }
    }
}
