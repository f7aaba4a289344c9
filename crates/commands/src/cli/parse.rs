//! Parses the command line.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};

use super::{
    refusal::Refusal,
    shape::{Extension, command, ends_flags, takes_a_word},
};

/// Parses the process's arguments. An error is ready to be printed.
pub(crate) fn parse(words: &[OsString], extension: Extension) -> Result<ArgMatches, Refusal> {
    let command = command(extension);
    let words = &asked_for_help(&command, words);
    let fenced = fence(&command, words);
    command
        .try_get_matches_from(fenced)
        .map_err(|error| Refusal::new(&error, words, leaf(words, extension)))
}

/// Rewrites `help run` to `run --help`, also in command groups.
fn asked_for_help(root: &Command, words: &[OsString]) -> Vec<OsString> {
    let mut words = words.to_vec();
    let (group, _, next) = descend(root, &words);
    if !group.has_subcommands() || words.get(next - 1).is_none_or(|word| word != "help") {
        return words;
    }
    words.remove(next - 1);
    let (_, _, next) = descend(root, &words);
    words.insert(next.min(words.len()), "--help".into());
    words
}

/// Inserts `--` before the first positional argument of a command whose flags end there.
fn fence(root: &Command, words: &[OsString]) -> Vec<OsString> {
    let mut fenced = words.to_vec();
    let (command, path, mut at) = descend(root, words);
    if !ends_flags(&path) {
        return fenced;
    }
    let long = |name: &str| {
        command.get_arguments().find(|arg| {
            let aliases = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(name) || aliases.contains(&name)
        })
    };
    let short = |name: char| {
        command
            .get_arguments()
            .find(|arg| arg.get_short() == Some(name))
    };
    let takes_value = |arg: Option<&Arg>| arg.is_some_and(takes_a_word);
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy()) {
        if word == "--" {
            return fenced;
        }
        let needs_next = if let Some(name) = word.strip_prefix("--") {
            takes_value(long(name))
        } else if let Some(cluster) = word.strip_prefix('-').filter(|rest| !rest.is_empty()) {
            // The first letter that takes a value takes the rest of the word, or the next one.
            let valued = cluster
                .char_indices()
                .find(|(_, c)| *c == '=' || takes_value(short(*c)));
            valued.is_some_and(|(place, c)| c != '=' && place + c.len_utf8() == cluster.len())
        } else {
            fenced.insert(at, "--".into());
            return fenced;
        };
        at += if needs_next { 2 } else { 1 };
    }
    fenced
}

/// Returns the command that `words` select, its path, and its usage line.
fn leaf(words: &[OsString], extension: Extension) -> (Command, String, String) {
    let mut root = command(extension);
    root.build();
    let (command, path, _) = descend(&root, words);
    let usage = command.clone().render_usage().to_string();
    let usage = usage
        .strip_prefix("Usage:")
        .unwrap_or(&usage)
        .trim()
        .to_owned();
    (command.clone(), path, usage)
}

/// Returns the command that `words` select, its path, and the index of the next argument.
fn descend<'a>(root: &'a Command, words: &[OsString]) -> (&'a Command, String, usize) {
    let mut current = root;
    let mut path = "shoal".to_owned();
    let mut at = 1;
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy()) {
        at += 1;
        if word.starts_with('-') {
            let takes_value = path == "shoal"
                && matches!(
                    word.as_ref(),
                    "-H" | "--host"
                        | "-l"
                        | "--log-level"
                        | "--config"
                        | "--tlscacert"
                        | "--tlscert"
                        | "--tlskey"
                );
            at += usize::from(takes_value);
            continue;
        }
        let Some(sub) = current.find_subcommand(word.as_ref()) else {
            break;
        };
        path = format!("{path} {}", sub.get_name());
        current = sub;
        if !current.has_subcommands() {
            break;
        }
    }
    (current, path, at)
}
