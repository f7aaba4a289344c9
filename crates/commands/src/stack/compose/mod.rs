//! The command line's side of the Compose loader: its flags and its output.

#[cfg(test)]
mod key_tests;

use clap::{ArgMatches, Args, Command, FromArgMatches};
pub(crate) use shoal_compose::*;

use crate::{error::Result, output};

#[derive(Args)]
struct Flags {
    /// Path to a Compose file, or "-" to read from stdin
    #[arg(
        short,
        long = "compose-file",
        value_name = "list",
        value_delimiter = ','
    )]
    compose_file: Vec<String>,
    /// Read variables for the Compose files from this file (default ".env" in the directory of the first Compose file)
    #[arg(long, value_name = "list")]
    env_file: Vec<String>,
    /// Also include the services of this profile (default $COMPOSE_PROFILES)
    #[arg(long, value_name = "list")]
    profile: Vec<String>,
    /// Directory of .env and of relative paths (default: that of the first Compose file)
    #[arg(long, value_name = "path")]
    project_directory: Option<String>,
}

/// The [`Sources`] that a command line selects.
#[derive(Debug, Default, derive_more::Deref)]
pub(crate) struct SourceArgs(pub(crate) Sources);

impl Args for SourceArgs {
    fn augment_args(command: Command) -> Command {
        Flags::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Flags::augment_args_for_update(command)
    }
}

impl FromArgMatches for SourceArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = Flags::from_arg_matches(matches)?;
        let mut sources = Sources::files(flags.compose_file);
        (sources.env_file, sources.profile) = (flags.env_file, flags.profile);
        sources.project_directory = flags.project_directory;
        Ok(Self(sources))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Loads the project of `shoal deploy`, and prints the notices about its choice of files.
pub(crate) fn load_project(sources: &Sources, name: Option<&str>) -> Result<Loaded> {
    Ok(load_with_notices(sources, name, &output::note)?)
}

pub(crate) fn print_warnings(loaded: &Loaded) {
    loaded
        .report
        .warnings()
        .iter()
        .chain(&loaded.report.notices)
        .for_each(output::note);
}
