//! The flags and the confirmation prompt of the `prune` commands.

use std::io::{self, IsTerminal as _};

use clap::Args;
use shoal_api_types::client::Filters;

use crate::{
    error::{CliError, Result, with_status},
    opts::{self, BadValue, Filter},
    output,
    time::{Clock, Notation, TimeError},
};

#[derive(Debug, Default, Args)]
pub(crate) struct PruneFlags {
    /// Only remove objects that match a filter (format: "name=value")
    #[arg(long, value_name = "filter", value_parser = filter)]
    pub(crate) filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long, alias = "yes", short_alias = 'y')]
    pub(crate) force: bool,
}

/// Converts the time of `until`, which the daemon would read in its own time zone.
fn filter(text: &str) -> Result<Filter, BadValue> {
    let Some(until) = text.strip_prefix("until=") else {
        return text.parse();
    };
    match Clock::system().parse(until) {
        Ok(time) if matches!(time.notation, Notation::Date | Notation::TimeOfDay) => {
            output::note(format!("until is {time}"));
            format!("until={}", time.to_query()).parse()
        }
        Err(TimeError::Zone(message)) => Err(BadValue::new(message)),
        // Ages are relative to the daemon's clock.
        _ => text.parse(),
    }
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
        Err(with_status(0, CliError::Reported))
    }
}
