//! Docker's Python SDK against a real daemon.

use std::path::PathBuf;

use cluster_tests::{Host, docker_archive};

/// Returns the path of a program in the Python environment from `tests/run.sh --prepare`.
pub(crate) fn environment(program: &str) -> PathBuf {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = || PathBuf::from(std::env::var_os("HOME").unwrap_or_default());
    let path = cache
        .unwrap_or_else(|| home().join(".cache"))
        .join("shoal-tests/python/bin")
        .join(program);
    assert!(
        path.exists(),
        "{} is missing: tests/run.sh --prepare installs it",
        path.display()
    );
    path
}

#[test]
fn the_python_sdk_runs_a_service() {
    let host = Host::local();
    let archive = docker_archive(host.dir(), "busybox:sdk").unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/python_sdk.py");
    let output = host
        .in_network("timeout")
        .arg("60")
        .arg(environment("python"))
        .arg(script)
        .arg(&archive)
        .env("DOCKER_HOST", host.socket())
        .output()
        .unwrap();
    assert!(
        output.status.success() && output.stdout == b"done\n",
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}
