//! Decides whether a plan with hazards goes ahead, from the flags or from the user's answers.

use crate::opts::consent::hazard_id;
use std::io::{self, IsTerminal as _};

use clap::Args;
use shoal_api_types::wire::DataEntry;

use crate::{
    engine::{
        error::{CliError, Result},
        model::{
            hazard::{Hazard, Kind},
            places::Storage,
        },
        text::shell::quote_if_needed,
    },
    output,
};

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct Safety {
    /// Accept this hazard, as the plan names it
    #[arg(long, value_name = "list", value_parser = hazard_id)]
    pub(crate) accept: Vec<String>,
    /// Ask nothing, and refuse a plan that has a hazard
    #[arg(long)]
    pub(crate) safe: bool,
}

/// Returns the flag that accepts `hazard`, ready for a shell.
pub(crate) fn flag(hazard: &Hazard) -> String {
    format!("--accept {}", quote_if_needed(&hazard.id))
}

/// Returns the line that shows `hazard` in a plan.
pub(crate) fn line(hazard: &Hazard) -> String {
    format!("{} ({})", hazard.text, flag(hazard))
}

impl Safety {
    pub(crate) fn accepts(&self, hazard: &Hazard) -> bool {
        self.accept.contains(&hazard.id)
    }

    /// With `--safe`, fails unless each hazard is accepted.
    pub(crate) fn check(&self, hazards: &[Hazard]) -> Result {
        let mut flags: Vec<_> = hazards
            .iter()
            .filter(|hazard| self.safe && !self.accepts(hazard))
            .map(flag)
            .collect();
        flags.dedup();
        if flags.is_empty() {
            return Ok(());
        }

        let can_carry = hazards
            .iter()
            .any(|hazard| hazard.carry.is_some() && !self.accepts(hazard));
        let carry = if can_carry {
            "\nTo keep the data of a renamed volume, add: --carry-data"
        } else {
            ""
        };
        Err(CliError::message(format!(
            "Nothing was changed, because the plan has hazards.{carry}\nIf you intend what the hazards describe, add: {}",
            flags.join(" ")
        )))
    }

    /// On a terminal, asks about each hazard. Returns the alias of a volume as soon as the user
    /// chooses to carry its data over, because that needs a new plan.
    pub(crate) fn ask(&mut self, hazards: &[Hazard]) -> Result<Option<DataEntry>> {
        if self.safe || !io::stdin().is_terminal() {
            return Ok(None);
        }

        for hazard in hazards {
            if self.accepts(hazard) {
                continue;
            }
            output::line(format!("The plan above has the hazard {}.", hazard.id))?;
            let is_accepted = match &hazard.carry {
                Some(entry) => match output::ask(&format!(
                    "  1) Carry the data over to {}\n  2) Start empty, and keep the old volume\n  3) Cancel\nChoose 1, 2 or 3: ", entry.alias
                ))?.as_str() {
                    "1" => return Ok(Some(entry.clone())),
                    answer => answer == "2",
                },
                None => output::confirm("Do you intend that?")?,
            };
            if !is_accepted {
                return Err(CliError::message("Nothing was changed."));
            }
            self.accept.push(hazard.id.clone());
        }
        Ok(None)
    }

    /// Returns the data that the plan detaches, and the earlier detached data that is accepted now.
    pub(crate) fn entries(&self, hazards: &[Hazard], storage: &Storage) -> Vec<DataEntry> {
        let judged = |entry: &DataEntry| DataEntry {
            is_accepted: self.accept.contains(&Kind::Detach.id(&entry.source)),
            ..entry.clone()
        };
        let earlier = storage
            .detached()
            .map(judged)
            .filter(|entry| entry.is_accepted);
        earlier
            .chain(
                hazards
                    .iter()
                    .flat_map(|hazard| &hazard.detached)
                    .map(judged),
            )
            .collect()
    }

    /// Says what each `--accept` that names no hazard of the plan does.
    pub(crate) fn notes(&self, hazards: &[Hazard], storage: &Storage) -> Vec<String> {
        let others = self
            .accept
            .iter()
            .filter(|id| hazards.iter().all(|hazard| hazard.id != **id));
        others
            .map(|id| {
                match storage
                    .detached()
                    .find(|entry| Kind::Detach.id(&entry.source) == *id)
                {
                    Some(entry) => format!("Accepting that {} stays detached", entry.source),
                    None => format!("--accept {id} has no effect: the plan has no such hazard"),
                }
            })
            .collect()
    }
}
