//! Finds the deployed files that Git ignores, which the cluster's checkout therefore lacks.

use std::{
    path::Path,
    process::{Command, Stdio},
};

/// A list of this length may be incomplete.
pub(crate) const MAX_NAMES: usize = 20;

/// The endings of files that a tool has merely left behind.
const LEFTOVERS: [&str; 6] = [".DS_Store", ".log", ".pyc", ".swp", "~", "__pycache__/"];

/// Lists the ignored files of `directory` that are used. `flags` are those of `git ls-files`.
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

    let mut git = Command::new("git");
    git.args([
        "-c",
        "core.fsmonitor=false",
        "ls-files",
        "-zoi",
        "--exclude-standard",
    ])
    .args(flags);
    let output = git.current_dir(directory).stdin(Stdio::null()).output();
    let names = output.map(|output| output.stdout).unwrap_or_default();

    String::from_utf8_lossy(&names)
        .split_terminator('\0')
        .filter(|name| !LEFTOVERS.iter().any(|end| name.ends_with(end)) && is_used(name))
        .take(MAX_NAMES)
        .map(str::to_owned)
        .collect()
}
