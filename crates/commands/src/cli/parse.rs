//! Parses the command line.

use std::{collections::BTreeMap, ffi::OsString};

use clap::{ArgAction, ArgMatches, Command};

use super::{
    refusal::Refusal,
    shape::{Extension, command, command_for, ends_flags, find_flag, takes_a_word},
};
use crate::{error::usage, output};

/// Parses the process's arguments. An error is ready to be printed.
pub(crate) fn parse(words: &[OsString], extension: Extension) -> Result<ArgMatches, Refusal> {
    let root = command_for(extension, words);
    let words = &rewrite_help_command(&root, words);
    let words_with_separator = insert_separator(&root, words);
    let (path, repeated) = repeated_flags(&root, &words_with_separator);
    for flag in repeated {
        // Elsewhere, scripts rely on Docker's rule to override an earlier value.
        if matches!(path.split(' ').nth(1), Some("team"))
            || (path == "shoal alert add" && flag == "stack")
        {
            return Err(Refusal::Error(usage(format!(
                "--{flag} takes one value: pass it only once"
            ))));
        }
        output::note(format!(
            "WARNING: --{flag} takes one value, so only the last one is used"
        ));
    }

    root.try_get_matches_from(&words_with_separator)
        // Help pages and errors describe the other commands too.
        .or_else(|_| command(extension).try_get_matches_from(&words_with_separator))
        .map_err(|error| {
            let mut root = command(extension);
            root.build();
            let (command, path, _) = descend(&root, words);
            Refusal::new(&error, words, command, &path)
        })
}

/// Returns the command's path, and its flags that take one value but were given different ones.
fn repeated_flags(root: &Command, words: &[OsString]) -> (String, Vec<String>) {
    let (mut command, mut path) = (root, "shoal".to_owned());
    let (mut values, mut repeated) = (BTreeMap::new(), Vec::new());
    let mut words = words
        .iter()
        .skip(1)
        .map(|word| word.to_string_lossy().into_owned());

    while let Some(word) = words.next().filter(|word| word != "--") {
        if let Some(sub) = command.find_subcommand(&word) {
            (command, path) = (sub, format!("{path} {}", sub.get_name()));
            values.clear();
            continue;
        }

        let (name, attached) = word
            .split_once('=')
            .map_or((word.as_str(), None), |(name, value)| {
                (name, Some(value.to_owned()))
            });
        let Some(flag) = find_flag(command, name).filter(|flag| takes_a_word(flag)) else {
            continue;
        };
        let value = attached.or_else(|| words.next());
        if let (ArgAction::Set, Some(long)) = (flag.get_action(), flag.get_long())
            && values
                .insert(long, value.clone())
                .is_some_and(|earlier| earlier != value)
        {
            repeated.push(long.to_owned());
        }
    }
    repeated.dedup();
    (path, repeated)
}

/// Rewrites `help run` to `run --help`, also in command groups.
fn rewrite_help_command(root: &Command, words: &[OsString]) -> Vec<OsString> {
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
fn insert_separator(root: &Command, words: &[OsString]) -> Vec<OsString> {
    let mut separated = words.to_vec();
    let (command, path, mut at) = descend(root, words);
    if !ends_flags(&path) {
        return separated;
    }
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy()) {
        if word == "--" {
            return separated;
        }
        let needs_next = if word.starts_with("--") {
            needs_value(command, &word)
        } else if let Some(cluster) = word.strip_prefix('-').filter(|rest| !rest.is_empty()) {
            // The first letter that takes a value takes the rest of the word, or the next one.
            let valued = cluster
                .char_indices()
                .find(|(_, c)| *c == '=' || needs_value(command, &format!("-{c}")));
            valued.is_some_and(|(index, c)| c != '=' && index + c.len_utf8() == cluster.len())
        } else {
            separated.insert(at, "--".into());
            return separated;
        };
        at += if needs_next { 2 } else { 1 };
    }
    separated
}

/// Whether `word` is a flag of `command` that takes the next word as its value.
fn needs_value(command: &Command, word: &str) -> bool {
    find_flag(command, word).is_some_and(takes_a_word)
}

/// Returns the command that `words` select, its path, and the index of the next argument.
fn descend<'a>(root: &'a Command, words: &[OsString]) -> (&'a Command, String, usize) {
    let mut current = root;
    let mut path = "shoal".to_owned();
    let mut at = 1;
    while let Some(word) = words.get(at).map(|word| word.to_string_lossy()) {
        at += 1;
        if word.starts_with('-') {
            at += usize::from(needs_value(current, &word));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_would_be_dropped_is_found() {
        for (line, expected) in [
            ("alert add --stack a --stack=b n u", "stack"),
            ("deploy -p a --project-name b", "project-name"),
            ("deploy -p a -p a", ""),
            ("token create --stack a --stack b --role read n", ""),
            ("run --name a image --name b", ""),
        ] {
            let words: Vec<OsString> = format!("shoal {line}").split(' ').map(Into::into).collect();
            let root = command_for(|command| command, &words);
            let (_, found) = repeated_flags(&root, &insert_separator(&root, &words));
            assert_eq!(found.concat(), expected, "{line}");
        }
    }
}
