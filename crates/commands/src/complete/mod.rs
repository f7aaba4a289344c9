//! Completion of words in a shell: commands and flags out of the command line's own description, names out of the
//! cluster.
//!
//! The scripts of `shoal completion bash|zsh|fish` call `shoal __complete WORD…` at each press of the key. The last word is
//! the unfinished one. The answer has a candidate a line, with a tab before its description, and ends with the line
//! [`FILES`] where file names fit as well.

mod names;
mod words;

use std::{ffi::OsString, process::ExitCode, time::Duration};

use clap_complete::Shell;

pub(crate) use names::{Kind, list as list_names};

use crate::{cli, config::Config, output, session::Session};

/// First word of the process that the scripts start.
pub(crate) const COMMAND: &str = "__complete";

/// Last line of an answer where the shell completes file names.
const FILES: &str = ":files";

/// A daemon that has not answered by then is taken to have no names: a person is waiting.
pub(crate) const PATIENCE: Duration = Duration::from_secs(1);

/// The script that a user's shell sources.
pub(crate) fn script(shell: Shell, extension: cli::Extension) -> Vec<u8> {
    let text = match shell {
        Shell::Bash => include_str!("shoal.bash"),
        Shell::Zsh => include_str!("shoal.zsh"),
        Shell::Fish => include_str!("shoal.fish"),
        // The others know commands and flags alone.
        _ => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut cli::command(extension), "shoal", &mut script);
            return script;
        }
    };
    text.as_bytes().to_vec()
}

/// Answers a shell. Nothing is said of errors: the text would land in the middle of the user's line.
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
    let Ok(session) = Session::of(host, Config::default(), &cli::TlsFlags::default()) else {
        return Vec::new();
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let Ok(runtime) = runtime else {
        return Vec::new();
    };
    runtime.block_on(async {
        tokio::time::timeout(PATIENCE, names::list(&session.api, kind))
            .await
            .unwrap_or_default()
    })
}
