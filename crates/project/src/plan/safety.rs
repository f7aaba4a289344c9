//! Decides whether a plan with hazards goes ahead.

use shoal_api_types::wire::DataEntry;

use crate::{
    error::{Error, Result},
    model::{
        hazard::{Hazard, Kind, is_unmounted},
        places::Storage,
    },
    text::shell::quote_if_needed,
};

/// The hazards that a caller consents to. Any other hazard refuses the plan.
#[derive(Debug, Clone, Default)]
pub struct Safety {
    /// The IDs of the accepted hazards.
    pub accept: Vec<String>,
}

/// Returns the flag that accepts `hazard`, ready for a shell.
pub fn flag(hazard: &Hazard) -> String {
    format!("--accept {}", quote_if_needed(&hazard.id))
}

/// Returns the line that shows `hazard` in a plan.
pub fn line(hazard: &Hazard) -> String {
    format!("{} ({})", hazard.text, flag(hazard))
}

impl Safety {
    /// Returns the consent of a person who has agreed to each of `hazards`.
    pub fn accepting(hazards: &[Hazard]) -> Self {
        Self {
            accept: hazards.iter().map(|hazard| hazard.id.clone()).collect(),
        }
    }

    pub fn accepts(&self, hazard: &Hazard) -> bool {
        self.accept.contains(&hazard.id)
    }

    /// Fails unless each hazard is accepted.
    pub fn check(&self, hazards: &[Hazard]) -> Result {
        let mut flags: Vec<_> = hazards
            .iter()
            .filter(|hazard| !self.accepts(hazard))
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
        Err(Error::message(format!(
            "Nothing was changed, because the plan has hazards.{carry}\nIf you intend what the hazards describe, add: {}",
            flags.join(" ")
        )))
    }

    /// Returns the data that the plan detaches, and the earlier detached data that is accepted now.
    pub fn entries(&self, hazards: &[Hazard], storage: &Storage) -> Vec<DataEntry> {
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
    pub fn notes(&self, hazards: &[Hazard], storage: &Storage) -> Vec<String> {
        let others = self.accept.iter().filter(|id| {
            !id.starts_with(&Kind::Lost.id(""))
                && !is_unmounted(id)
                && hazards.iter().all(|hazard| hazard.id != **id)
        });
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
