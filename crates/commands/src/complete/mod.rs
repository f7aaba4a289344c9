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
    names, output,
    session::{Session, TlsFlags},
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
    let place = words::place(&command, before, current);
    let mut candidates = place.candidates;
    if let Some(kind) = place.names {
        candidates.extend(
            look_up(kind, place.host.as_deref())
                .into_iter()
                .map(|name| (name, String::new())),
        );
    }
    let mut page = String::new();
    for (word, about) in &candidates {
        let word = format!("{}{word}{}", place.prefix, place.suffix);
        if word.starts_with(current.as_str()) {
            page.push_str(&word);
            if !about.is_empty() {
                page.push('\t');
                page.push_str(about);
            }
            page.push('\n');
        }
    }
    if place.takes_files {
        page.push_str(FILES);
        page.push('\n');
    }
    match output::write(page) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn look_up(kind: names::Kind, host: Option<&str>) -> Vec<String> {
    let Ok(session) = Session::of(host, Config::default(), &TlsFlags::default()) else {
        return Vec::new();
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return Vec::new();
    };
    runtime.block_on(async {
        tokio::time::timeout(names::TIMEOUT, names::list(&session.api, kind))
            .await
            .unwrap_or_default()
    })
}
