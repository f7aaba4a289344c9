//! Formats usage errors as Docker does.

use std::ffi::OsString;

use clap::{
    Arg, ArgAction, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::{
    hints,
    shape::{find_flag, usage},
};
use crate::error::{self, CliError};

/// Why the command line was not run.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The user requested help or the version.
    Shown(String),
    Error(CliError),
}

impl Refusal {
    /// `command` is the command that `words` select, and `path` is its full name.
    pub(super) fn new(
        error: &clap::Error,
        words: &[OsString],
        command: &Command,
        path: &str,
    ) -> Self {
        let usage = usage(command);
        let see = format!("\n\nUsage:  {usage}\n\nRun '{path} --help' for more information");
        let context = |kind| match error.get(kind) {
            Some(ContextValue::String(text)) => text.clone(),
            Some(ContextValue::Strings(texts)) => texts.join(", "),
            _ => String::new(),
        };
        let wrong_count = |expected: String| {
            let hint = hints::arguments(path, words);
            Self::Error(CliError::message(format!(
                "shoal: '{path}' {expected}{hint}{see}"
            )))
        };
        match error.kind() {
            ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Self::Shown(error.to_string()),
            ErrorKind::MissingSubcommand => Self::Shown(command.clone().render_help().to_string()),
            ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
                let flag = flag_names(command, &context(ContextKind::InvalidArg));
                let value = context(ContextKind::InvalidValue);
                let allowed = match error.get(ContextKind::ValidValue) {
                    Some(ContextValue::Strings(words)) if !words.is_empty() => {
                        format!("must be one of {}", words.join(", "))
                    }
                    _ => "invalid value".to_owned(),
                };
                let why = std::error::Error::source(error).map_or(allowed, ToString::to_string);
                let is_positional = flag.starts_with(['<', '[']);
                let message = if is_positional && !value.is_empty() {
                    let name = flag.trim_matches(['<', '>', '[', ']']);
                    format!("invalid {name} {value:?}: {why}")
                } else if value.is_empty() && std::error::Error::source(error).is_none() {
                    format!("flag needs an argument: {flag}")
                } else {
                    format!("invalid argument {value:?} for \"{flag}\" flag: {why}")
                };
                Self::Error(error::usage(message + &see))
            }
            ErrorKind::UnknownArgument => {
                let word = context(ContextKind::InvalidArg);
                if word.starts_with('-') {
                    let hint = hints::flag(command, path, &word, words);
                    return Self::Error(error::usage(unknown_flag(&word) + &hint + &see));
                }
                wrong_count(match positional_limits(command) {
                    (_, Some(0) | None) => "accepts no arguments".to_owned(),
                    (least, Some(most)) if least == most => format!("requires {}", arguments(most)),
                    (_, Some(most)) => format!("requires at most {}", arguments(most)),
                })
            }
            ErrorKind::InvalidSubcommand => {
                let word = context(ContextKind::InvalidSubcommand);
                let usage = if path == "shoal" {
                    String::new()
                } else {
                    format!("\n\nUsage:  {path} COMMAND")
                };
                let hint = hints::command(command, path, &word, words);
                Self::Error(CliError::message(format!(
                    "shoal: unknown command: {path} {word}{hint}{usage}\n\nRun '{path} --help' for more information"
                )))
            }
            // clap lists the missing flags before the missing positional arguments.
            ErrorKind::MissingRequiredArgument
                if context(ContextKind::InvalidArg).starts_with('-') =>
            {
                let flag = flag_names(command, &context(ContextKind::InvalidArg));
                Self::Error(error::usage(format!(
                    "shoal: '{path}' requires the {flag} flag{see}"
                )))
            }
            ErrorKind::MissingRequiredArgument => wrong_count(match positional_limits(command) {
                (least, Some(most)) if least == most => format!("requires {}", arguments(least)),
                (least, _) => format!("requires at least {}", arguments(least)),
            }),
            _ => {
                let text = error.to_string();
                let text = text.strip_prefix("error: ").unwrap_or(&text);
                Self::Error(error::usage(text.trim_end().to_owned()))
            }
        }
    }
}

fn arguments(count: usize) -> String {
    format!("{count} argument{}", if count == 1 { "" } else { "s" })
}

fn unknown_flag(word: &str) -> String {
    if word.starts_with("--") {
        format!("unknown flag: {}", word.split('=').next().unwrap_or(word))
    } else {
        let letter = word.chars().nth(1).unwrap_or('-');
        format!("unknown shorthand flag: '{letter}' in {word}")
    }
}

/// Converts clap's name of an argument to `-p, --publish`.
fn flag_names(command: &Command, shown: &str) -> String {
    let name = shown.split([' ', '=', '[']).next().unwrap_or(shown);
    match find_flag(command, name).map(|arg| (arg.get_short(), arg.get_long())) {
        Some((Some(short), Some(long))) => format!("-{short}, --{long}"),
        _ => name.to_owned(),
    }
}

/// The minimum and maximum number of positional arguments. `None` means no limit.
fn positional_limits(command: &Command) -> (usize, Option<usize>) {
    let positionals: Vec<&Arg> = command.get_positionals().collect();
    let least = positionals
        .iter()
        .filter(|arg| arg.is_required_set())
        .count();
    let unbounded = positionals
        .iter()
        .any(|arg| matches!(arg.get_action(), ArgAction::Append));
    (least, (!unbounded).then_some(positionals.len()))
}
