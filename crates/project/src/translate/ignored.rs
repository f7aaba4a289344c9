//! Finds the deployed files that Git ignores, which the cluster's checkout therefore lacks.

use std::{
    path::Path,
    process::{Command, Stdio},
};

pub(crate) use shoal_types::selection::FILTERED;

/// A list of this length may be incomplete.
pub(crate) const MAX_NAMES: usize = 20;

/// The endings of files that a tool has merely left behind.
const LEFTOVERS: [&str; 6] = [".DS_Store", ".log", ".pyc", ".swp", "~", "__pycache__/"];

pub(crate) fn git_root(directory: &Path) -> Option<&Path> {
    directory
        .ancestors()
        .find(|parent| parent.join(".git").exists())
}

/// Lists the ignored and filtered files of `directory` that are used. `flags` are those of `git ls-files`.
pub(crate) fn list(
    directory: &Path,
    flags: &[&str],
    is_used: impl Fn(&str) -> bool,
) -> Vec<String> {
    if git_root(directory).is_none() {
        return Vec::new();
    }

    let run = |args: &[&str]| git(directory, &[&["ls-files", "-z"], args].concat());
    let mut names = run(&[&["-oi", "--exclude-standard"], flags].concat());
    if directory
        .ancestors()
        .any(|parent| parent.join(".gitattributes").exists())
    {
        names.push_str(&run(&FILTERED));
    }

    names
        .split_terminator('\0')
        .filter(|name| !LEFTOVERS.iter().any(|end| name.ends_with(end)) && is_used(name))
        .take(MAX_NAMES)
        .map(str::to_owned)
        .collect()
}

/// Returns the output of Git, which is empty if it fails or is not installed.
pub(crate) fn git(directory: &Path, args: &[&str]) -> String {
    let mut git = Command::new("git");
    git.args(["-c", "core.fsmonitor=false"]).args(args);
    let output = git.current_dir(directory).stdin(Stdio::null()).output();
    String::from_utf8_lossy(&output.map(|output| output.stdout).unwrap_or_default()).into_owned()
}
