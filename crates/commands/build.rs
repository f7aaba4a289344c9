//! Names the commit that the program is built from, for `shoal version`.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo:rerun-if-env-changed=SHOAL_COMMIT");
    let given = env::var("SHOAL_COMMIT").ok();
    let commit = given.or_else(commit).unwrap_or_default();
    println!("cargo:rustc-env=SHOAL_BUILD_COMMIT={commit}");

    // Development builds share a version, so `node add` orders them by the time of their commit.
    let mut version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    if version.contains('-') && !commit.is_empty() {
        let time = commit_time(commit.trim_end_matches('+'));
        let time = time.map(|time| format!(" {time}")).unwrap_or_default();
        version = format!("{version} ({commit}{time})");
    }
    println!("cargo:rustc-env=SHOAL_BUILD_VERSION={version}");
}

/// Returns the commit that is checked out, or `None` outside a checkout. A release build appends
/// `+` if files differ from the commit.
fn commit() -> Option<String> {
    let commit = git(&["rev-parse", "--short=12", "HEAD"])?;
    let log = git(&[
        "rev-parse",
        "--path-format=absolute",
        "--git-path",
        "logs/HEAD",
    ])?;
    watch(&log);

    // In a debug build, watching all sources would compile this crate again after every edit.
    if !env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        return Some(commit);
    }
    for path in ["../../crates", "../../patches", "../../Cargo.lock"] {
        watch(path);
    }
    let changed = git(&["status", "--porcelain", "--untracked-files=no"])?;
    Some(commit + if changed.is_empty() { "" } else { "+" })
}

fn commit_time(commit: &str) -> Option<String> {
    let format = "--date=format-local:%Y-%m-%dT%H:%M:%SZ";
    git(&["log", "-1", "--format=%cd", format, commit, "--"])
}

fn watch(path: &str) {
    // Cargo would run this script at every build for a file that does not exist.
    if Path::new(path).exists() {
        println!("cargo:rerun-if-changed={path}");
    }
}

fn git(args: &[&str]) -> Option<String> {
    // A checkout that belongs to another user is read all the same: `sudo` builds in one.
    let output = Command::new("git")
        .args(["-c", "safe.directory=*"])
        .args(args)
        .env("TZ", "UTC")
        .output()
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
