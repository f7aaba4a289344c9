//! The flags that select a project. They may stand before or after the subcommand.

use clap::{Arg, ArgAction, ArgMatches, Command};

use crate::{
    cli::TopCommand,
    error::Result,
    stack::{
        compose::{self, Sources},
        deploy::check_new_name,
    },
};

// The IDs differ from those of the subcommands' own flags.
const ENVIRONMENT: &str = "selected-environment";
const FILE: &str = "selected-file";
const NAME: &str = "selected-name";

/// Adds the flags to `shoal project` or to a command below it, whose own flags take precedence.
pub(crate) fn with_flags(mut command: Command) -> Command {
    let flags = [
        Arg::new(ENVIRONMENT)
            .long("env")
            .value_name("string")
            .help("Use this entry of x-environments in the Compose file"),
        Arg::new(FILE)
            .short('f')
            .long("file")
            .value_name("list")
            .action(ArgAction::Append)
            .help("Path to a Compose file (default \"compose.yaml\")"),
        Arg::new(NAME)
            .short('p')
            .long("project-name")
            .value_name("string")
            .help("Name of the stack (default: the project in the working directory)"),
    ];

    for flag in flags {
        let own: Vec<&Arg> = command.get_arguments().collect();
        if own.iter().any(|arg| arg.get_long() == flag.get_long()) {
            continue;
        }
        let is_taken = own.iter().any(|arg| arg.get_short() == flag.get_short());
        let short = flag.get_short().filter(|_| !is_taken);
        command = command.arg(flag.short(short));
    }
    command
}

/// Returns the values of the flag `id` from all levels of the command line.
fn values(matches: &ArgMatches, id: &str) -> Vec<String> {
    let levels = std::iter::successors(Some(matches), |level| Some(level.subcommand()?.1));
    levels
        .filter_map(|level| level.try_get_raw(id).ok().flatten())
        .flatten()
        .map(|value| value.to_string_lossy().into_owned())
        .collect()
}

/// Completes a command that works on a project.
pub(crate) fn apply(command: &mut TopCommand, matches: &ArgMatches) -> Result {
    if let TopCommand::Project(args) = command {
        args.name = match values(matches, NAME).pop() {
            Some(name) => name,
            None => compose::load_project(&Sources::files(values(matches, FILE)), None)?.name,
        };
        check_new_name(&args.name)?;
    }
    Ok(())
}
