//! The flags and questions that accept hazards.

use clap::Args;
use shoal_api_types::wire::DataEntry;
use shoal_compose::syntax::BadValue;
use shoal_project::{
    model::hazard::{Hazard, Kind},
    plan::safety::{self, Safety},
};

use super::{Confirmation, Consent};
use crate::{
    error::{CliError, Result},
    output,
};

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SafetyArgs {
    /// Accept this hazard, as the plan names it
    #[arg(long, value_name = "list", value_parser = hazard_id)]
    pub(crate) accept: Vec<String>,
}

impl SafetyArgs {
    pub(crate) fn consent(&self) -> Safety {
        Safety {
            accept: self.accept.clone(),
        }
    }
}

pub(crate) fn hazard_id(text: &str) -> Result<String, BadValue> {
    match text.split_once(':') {
        Some((kind, subject)) if Kind::NAMES.contains(&kind) && !subject.is_empty() => {
            Ok(text.to_owned())
        }
        _ => Err(BadValue::new(
            "copy the hazard from the plan or the failed check, such as detach:shop_data",
        )),
    }
}

/// Fails unless `consent` or an answer on the terminal accepts each hazard. Returns the alias of a
/// volume as soon as the user chooses to carry its data over, because that needs a new plan.
pub(crate) fn settle(
    confirmation: Confirmation,
    consent: &mut Safety,
    hazards: &[Hazard],
) -> Result<Option<DataEntry>> {
    if !confirmation.is_interactive() {
        return consent.check(hazards).map(|()| None);
    }

    for hazard in hazards {
        if consent.accepts(hazard) {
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
        consent.accept.push(hazard.id.clone());
    }
    Ok(None)
}

/// Prints the hazards of a command that shows no plan of its own.
pub(crate) fn show(hazards: &[Hazard]) -> Result {
    if hazards.is_empty() {
        return Ok(());
    }
    let lines: Vec<_> = hazards.iter().map(safety::line).collect();
    output::line(format!("Hazards:\n  {}\n", lines.join("\n  ")))
}

/// Asks what the flags leave open about a plan that was shown. Returns `None` if the user only
/// wants to see it. `outcome` starts the error of a refusal.
pub(crate) fn confirm(
    flags: Consent,
    safety: &SafetyArgs,
    hazards: &[Hazard],
    outcome: &str,
) -> Result<Option<Safety>> {
    let mut consent = safety.consent();
    if flags.preview.plan {
        return preview(flags.confirmation, &consent, hazards).map(|()| None);
    }

    settle(flags.confirmation, &mut consent, hazards)?;
    flags.confirmation.ask("Apply this plan?", outcome)?;
    Ok(Some(consent))
}

/// Ends a command that changes nothing. With `--yes`, it fails if the real command would.
pub(crate) fn preview(confirmation: Confirmation, consent: &Safety, hazards: &[Hazard]) -> Result {
    if confirmation.yes {
        consent.check(hazards)?;
    }
    Ok(())
}
