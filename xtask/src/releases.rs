//! Checks what a release must keep: the stored data of earlier releases, and a limit on its size.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, ensure};

/// The limit for the stripped program of the profile `release`. Every server downloads it, and one
/// careless dependency can add megabytes.
const MAX_PROGRAM_MIB: u64 = 85;

pub(crate) fn check() -> anyhow::Result<()> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for release in releases(&fs::read_to_string(root.join("CHANGELOG.md"))?) {
        let fixture = format!("tests/cluster/testdata/released/{release}/data.tar.zst");
        ensure!(
            root.join(&fixture).exists(),
            "release {release} has no fixture: add {fixture}, as CONTRIBUTING.md describes"
        );
    }

    let target = env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    check_size(&target.join("release/shoal"))
}

/// Returns the versions in the headings of the changelog.
fn releases(changelog: &str) -> impl Iterator<Item = &str> {
    let headings = changelog
        .lines()
        .filter_map(|line| line.strip_prefix("## "));
    headings
        .filter_map(|heading| heading.split(' ').next())
        .filter(|word| *word != "Unreleased")
}

/// The optimised build takes longer than all other checks, so this one does not start it.
fn check_size(program: &Path) -> anyhow::Result<()> {
    if !program.exists() {
        println!("skipped the size check: first run cargo build --release");
        return Ok(());
    }

    let stripped = program.with_extension("stripped");
    let mut strip = Command::new("strip");
    let status = strip.arg("-o").args([&stripped, program]).status();
    ensure!(status.context("start strip")?.success(), "strip failed");
    let size = fs::metadata(&stripped)?.len().div_ceil(1 << 20);
    fs::remove_file(&stripped)?;

    ensure!(
        size <= MAX_PROGRAM_MIB,
        "{} has {size} MiB when stripped, and the limit is {MAX_PROGRAM_MIB} MiB",
        program.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_heading_but_the_first_names_a_release() {
        let changelog = "# Changelog\n## Unreleased\n### Fixed\n## 0.6.0 (2027-01-04)\n## 0.5.0\n";
        assert_eq!(releases(changelog).collect::<Vec<_>>(), ["0.6.0", "0.5.0"]);
    }
}
