//! Shell completion. Commands and flags come from the clap definition, and object names from the daemon.
//!
//! The scripts of `shoal completion bash|zsh|fish` call `shoal __complete WORD…`, where the last word is the one being
//! completed. The output has one candidate per line, with a tab before its description. It ends with the line [`FILES`] if
//! file names are also valid.

mod words;

use std::{ffi::OsString, process::ExitCode};

use clap_complete::Shell;

use crate::{
    cli,
    config::Config,
    error::Result,
    names, output,
    remote::{Reach, Target, TlsFlags},
    session::{self, Session},
};

/// The hidden command that the scripts call.
pub(crate) const COMMAND: &str = "__complete";

/// The last line of the output if the shell should also complete file names.
const FILES: &str = ":files";

/// Returns the script that the user's shell sources.
pub(crate) fn script(shell: Shell, extension: cli::Extension) -> Vec<u8> {
    let text = match shell {
        Shell::Bash => include_str!("shoal.bash"),
        Shell::Zsh => include_str!("shoal.zsh"),
        Shell::Fish => include_str!("shoal.fish"),
        // Other shells only complete commands and flags.
        _ => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut cli::command(extension), "shoal", &mut script);
            return script;
        }
    };
    text.as_bytes().to_vec()
}

/// Prints the candidates. Errors are not printed, because they would appear in the middle of the user's line.
pub(crate) fn answer(words: &[OsString], extension: cli::Extension) -> ExitCode {
    let words: Vec<String> = words
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let Some((current, before)) = words.split_last() else {
        return ExitCode::FAILURE;
    };
    let command = cli::command(extension);
    let found = words::complete(&command, before, current);
    let names = found.names.and_then(|kind| look_up(kind, &found).ok());
    let names = names
        .into_iter()
        .flatten()
        .map(|name| (name, String::new()));
    let mut page = String::new();
    for (word, about) in found.candidates.into_iter().chain(names) {
        let word = format!("{}{word}{}", found.prefix, found.suffix);
        if word.starts_with(current.as_str()) {
            let separator = if about.is_empty() { "" } else { "\t" };
            page.push_str(&format!("{word}{separator}{about}\n"));
        }
    }
    if found.takes_files {
        page.push_str(FILES);
        page.push('\n');
    }
    match output::write(page) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn look_up(kind: names::Kind, found: &words::Completions) -> Result<Vec<String>> {
    let target = Target {
        host: found.host.as_deref(),
        context: found.context.as_deref(),
        tls: &TlsFlags::default(),
        reach: Reach::Node,
        is_interactive: false,
        is_environment: false,
    };
    let config = Config::load(None);
    let (prefix, cluster) = match &found.project {
        Some(flags) if kind == names::Kind::Service => {
            let (stack, cluster) = flags.resolve(&target, &config)?;
            (format!("{stack}_"), cluster)
        }
        _ => (String::new(), None),
    };

    let session = Session::of(&target.redirect(cluster.as_ref()), config)?;
    let names = session::runtime()?.block_on(names::list(&session.api, kind));
    Ok(names
        .iter()
        .filter_map(|name| name.strip_prefix(&prefix))
        .map(str::to_owned)
        .collect())
}
