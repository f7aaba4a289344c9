//! Finds the deployed files that Git ignores, which the cluster's checkout therefore lacks.

use std::{
    path::Path,
    process::{Command, Stdio},
};

/// A list of this length may be incomplete.
pub(crate) const MAX_NAMES: usize = 20;

/// The endings of files that a tool has merely left behind.
const LEFTOVERS: [&str; 6] = [".DS_Store", ".log", ".pyc", ".swp", "~", "__pycache__/"];

/// Selects the files that Git stores through a filter such as git-crypt.
pub(crate) const FILTERED: [&str; 2] = [":(exclude,attr:!filter)", ":(exclude,attr:filter=lfs)"];

/// Lists the ignored and filtered files of `directory` that are used. `flags` are those of `git ls-files`.
pub(crate) fn list(
    directory: &Path,
    flags: &[&str],
    is_used: impl Fn(&str) -> bool,
) -> Vec<String> {
    if !directory
        .ancestors()
        .any(|parent| parent.join(".git").exists())
    {
        return Vec::new();
    }

    let run = |args: &[&str]| {
        let mut git = Command::new("git");
        git.args(["-c", "core.fsmonitor=false", "ls-files", "-z"])
            .args(args);
        let output = git.current_dir(directory).stdin(Stdio::null()).output();
        output.map(|output| output.stdout).unwrap_or_default()
    };
    let mut names = run(&[&["-oi", "--exclude-standard"], flags].concat());
    if directory
        .ancestors()
        .any(|parent| parent.join(".gitattributes").exists())
    {
        names.extend(run(&FILTERED));
    }

    String::from_utf8_lossy(&names)
        .split_terminator('\0')
        .filter(|name| !LEFTOVERS.iter().any(|end| name.ends_with(end)) && is_used(name))
        .take(MAX_NAMES)
        .map(str::to_owned)
        .collect()
}
