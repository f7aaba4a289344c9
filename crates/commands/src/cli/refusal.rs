//! Formats usage errors as Docker does.

use std::ffi::OsString;

use clap::{
    Arg, ArgAction, Command,
    error::{ContextKind, ContextValue, ErrorKind},
};

use super::hints;
use crate::error::CliError;

/// Why the command line was not run.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The user requested help or the version.
    Shown(String),
    Error(CliError),
}

impl Refusal {
    /// `leaf` is the command that `words` select, its path, and its usage line.
    pub(super) fn new(
        error: &clap::Error,
        words: &[OsString],
        leaf: (Command, String, String),
    ) -> Self {
        let (command, path, usage) = leaf;
        let see = format!("\n\nUsage:  {usage}\n\nRun '{path} --help' for more information");
        let context = |kind| match error.get(kind) {
            Some(ContextValue::String(text)) => text.clone(),
            Some(ContextValue::Strings(texts)) => texts.join(", "),
            _ => String::new(),
        };
        match error.kind() {
            ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => Self::Shown(error.to_string()),
            ErrorKind::MissingSubcommand => Self::Shown(command.clone().render_help().to_string()),
            ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
                let flag = flag_names(&command, &context(ContextKind::InvalidArg));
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
                Self::Error(CliError::Usage(message + &see))
            }
            ErrorKind::UnknownArgument => {
                let word = context(ContextKind::InvalidArg);
                if word.starts_with('-') {
                    let meant = hints::flag(&command, &path, &word, words);
                    Self::Error(CliError::Usage(unknown_flag(&word) + &meant + &see))
                } else {
                    let (least, most) = positional_limits(&command);
                    let wants = match most {
                        Some(0) | None => "accepts no arguments".to_owned(),
                        Some(most) => {
                            let at_most = if most == least { "" } else { "at most " };
                            format!("requires {at_most}{most} argument{}", plural(most))
                        }
                    };
                    let hint = hints::arguments(&path, words);
                    Self::Error(CliError::message(format!(
                        "shoal: '{path}' {wants}{hint}{see}"
                    )))
                }
            }
            ErrorKind::InvalidSubcommand => {
                let word = context(ContextKind::InvalidSubcommand);
                let usage = if path == "shoal" {
                    String::new()
                } else {
                    format!("\n\nUsage:  {path} COMMAND")
                };
                let hint = hints::command(&command, &path, &word, words);
                Self::Error(CliError::message(format!(
                    "shoal: unknown command: {path} {word}{hint}{usage}\n\nRun '{path} --help' for more information"
                )))
            }
            ErrorKind::MissingRequiredArgument => {
                let wants = match positional_limits(&command) {
                    (least, None) => format!("requires at least {least} argument{}", plural(least)),
                    (least, Some(most)) if least == most => {
                        format!("requires {least} argument{}", plural(least))
                    }
                    (least, Some(_)) => {
                        format!("requires at least {least} argument{}", plural(least))
                    }
                };
                let hint = hints::arguments(&path, words);
                Self::Error(CliError::message(format!(
                    "shoal: '{path}' {wants}{hint}{see}"
                )))
            }
            _ => {
                let text = error.to_string();
                let text = text
                    .strip_prefix("error: ")
                    .unwrap_or(&text)
                    .trim_end()
                    .to_owned();
                Self::Error(CliError::Usage(text))
            }
        }
    }
}

fn plural(count: usize) -> &'static str {
    if count == 1 { "" } else { "s" }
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
    let long = name.trim_start_matches('-');
    let arg = command.get_arguments().find(|arg| {
        arg.get_long() == Some(long) || arg.get_short().map(String::from).as_deref() == Some(long)
    });
    match arg.map(|arg| (arg.get_short(), arg.get_long())) {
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
