//! The flags and the confirmation prompt of the `prune` commands.

use std::io::{self, IsTerminal as _};

use clap::Args;
use shoal_api_types::client::Filters;

use crate::{
    error::{CliError, Result},
    opts::{self, Filter},
    output,
};

#[derive(Debug, Default, Args)]
pub(crate) struct PruneFlags {
    /// Only remove objects that match a filter (format: "name=value")
    #[arg(long, value_name = "filter")]
    pub(crate) filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    pub(crate) force: bool,
}

impl PruneFlags {
    pub(crate) fn filters(&self) -> Filters {
        opts::filters(&self.filter)
    }

    /// Asks for confirmation before `objects` are removed.
    pub(crate) fn confirm(&self, objects: &str) -> Result {
        self.ask(&format!(
            "WARNING! This will remove {objects}.\nAre you sure you want to continue?"
        ))
    }

    /// Asks `question`, unless `--force` is set. Any answer except yes ends the command with exit status 0.
    pub(crate) fn ask(&self, question: &str) -> Result {
        if self.force || output::confirm(question)? {
            return Ok(());
        }
        if !io::stdin().is_terminal() {
            output::note(
                "\nCancelled because there was no confirmation. Use --force to skip the prompt.",
            );
        }
        Err(CliError::exit(0))
    }
}
