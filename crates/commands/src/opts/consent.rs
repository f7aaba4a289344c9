//! The flags that preview a change or confirm it, in the same spelling for every command.

use std::io::{self, IsTerminal as _};

use clap::{Arg, Args};
use shoal_project::model::options::OnLoss;

use crate::{
    error::{CliError, Result},
    output,
};

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Preview {
    /// Show the plan without applying it
    #[arg(long, visible_alias = "dry-run")]
    pub(crate) plan: bool,
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Confirmation {
    /// Do not prompt for confirmation
    #[arg(short, long, visible_alias = "safe")]
    pub(crate) yes: bool,
}

/// Both flags, for a command that shows a plan and then asks.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct Consent {
    #[command(flatten)]
    pub(crate) preview: Preview,
    #[command(flatten)]
    pub(crate) confirmation: Confirmation,
}

impl Preview {
    /// Lists the flag as `--dry-run`, for a command that was released with that spelling.
    pub(crate) fn as_dry_run(flag: Arg) -> Arg {
        flag.long("dry-run")
            .visible_alias(None)
            .visible_alias("plan")
    }
}

impl Confirmation {
    /// Fails unless the user agrees. `outcome` starts the error, as in "Nothing was removed".
    pub(crate) fn ask(self, question: &str, outcome: &str) -> Result {
        if self.yes || output::confirm(question)? {
            return Ok(());
        }
        Err(CliError::message(if io::stdin().is_terminal() {
            format!("{outcome}.")
        } else {
            format!(
                "\n{outcome}, because there was no confirmation. Pass --yes to skip the prompt."
            )
        }))
    }

    /// Returns whether to ask a question that scripts need not answer.
    pub(crate) fn is_interactive(self) -> bool {
        !self.yes && io::stdin().is_terminal()
    }

    pub(crate) fn on_loss(self) -> OnLoss {
        if self.is_interactive() {
            OnLoss::Ask
        } else {
            OnLoss::Undo
        }
    }
}

impl Consent {
    /// Returns whether to apply the plan that was shown. Fails if the user declines.
    pub(crate) fn applies(self, outcome: &str) -> Result<bool> {
        if !self.preview.plan {
            self.confirmation.ask("Apply this plan?", outcome)?;
        }
        Ok(!self.preview.plan)
    }
}
