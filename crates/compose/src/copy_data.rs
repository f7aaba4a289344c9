//! A project's `x-copy-data`, which lets it take the data of another project.

use serde::{Deserialize, Serialize};

use super::{
    fault::Faults,
    field::{Field, list_of},
    node::Node,
    rehearse::command,
    values::{string_or_list, string_or_number},
};

/// A later file replaces the whole rule.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CopyRule {
    pub settings: Option<Settings>,
    written: Node,
}

/// The options of `x-copy-data`. Services store them in a label, as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Settings {
    /// The projects whose data may replace this one's.
    pub from: Vec<String>,
    /// The volumes and host paths that keep their data.
    pub keep: Vec<String>,
    pub steps: Vec<Step>,
}

/// A command that prepares the copied data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The key of the service whose image, variables and volumes the command gets.
    pub service: String,
    pub command: Vec<String>,
    pub user: String,
}

/// Reads each entry of a mapping. A misspelled key is an error, because it could skip a scrub.
fn read_entries(
    node: &Node,
    mut read: impl FnMut(&str, &Node) -> Result<(), Faults>,
) -> Result<(), Faults> {
    let mut faults = Faults::default();
    for entry in node.as_map("mapping")? {
        faults.take(read(&entry.key, &entry.value).map_err(|fault| fault.under(&entry.key)));
    }
    faults.or(())
}

/// A script ends at its first failed command. Otherwise only its last one would count.
fn script(node: &Node) -> Result<Vec<String>, Faults> {
    let mut words = command(node)?;
    if node.as_text().is_some() {
        "-ec".clone_into(&mut words[1]);
    }
    Ok(words)
}

fn step(node: &Node) -> Result<Step, Faults> {
    let mut step = Step::default();
    read_entries(node, |key, value| {
        match key {
            // A deployment replaces the dots in a service's name.
            "service" => step.service = String::read(value)?.replace('.', "-"),
            "command" => step.command = script(value)?,
            "user" => step.user = string_or_number(value)?,
            _ => return Err(value.fault("is not an option: use service, command or user")),
        }
        Ok(())
    })?;

    if step.service.is_empty() || step.command.is_empty() {
        return Err(node.fault("needs a service and a command"));
    }
    Ok(step)
}

impl Field for CopyRule {
    fn read(node: &Node) -> Result<Self, Faults> {
        let mut settings = Settings::default();
        read_entries(node, |key, value| {
            match key {
                "from" => settings.from = string_or_list(value)?,
                "keep" => settings.keep = string_or_list(value)?,
                "steps" => settings.steps = list_of(value, step)?,
                _ => return Err(value.fault("is not an option: use from, keep or steps")),
            }
            Ok(())
        })?;

        if settings.from.is_empty() {
            return Err(node.fault("needs from, with the project whose data may be copied"));
        }
        Ok(Self {
            settings: Some(settings),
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

    fn read(yaml: &str) -> Option<Settings> {
        CopyRule::read(&Node::parse(yaml).unwrap()).ok()?.settings
    }

    #[test]
    fn a_step_that_would_not_run_is_refused() {
        let settings = read("{from: shop, steps: [{service: db, command: a && b, user: 70}]}");
        let step = &settings.unwrap().steps[0];
        assert_eq!(step.command, ["/bin/sh", "-ec", "a && b"]);
        assert_eq!(step.user, "70");

        for yaml in [
            "shop",
            "{steps: []}",
            "{from: shop, step: []}",
            "{from: shop, steps: [scrub]}",
            "{from: shop, steps: [{service: db}]}",
            "{from: shop, steps: [{service: db, command: a, comand: b}]}",
        ] {
            assert_eq!(read(yaml), None, "{yaml}");
        }
    }
}
