//! Makes the linker merge identical functions, if it can. Generic code produces thousands of them.

use std::{
    env, fs,
    path::PathBuf,
    process::{Command, Stdio},
};

/// LLD, mold and gold have this option, but GNU ld does not.
const MERGE_FUNCTIONS: &str = "-Wl,--icf=all";

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    let is_linux = env::var("CARGO_CFG_TARGET_OS").is_ok_and(|os| os == "linux");
    if is_linux && links_with(MERGE_FUNCTIONS) == Some(true) {
        println!("cargo::rustc-link-arg-bins={MERGE_FUNCTIONS}");
    }
}

/// Returns whether an empty program links with `argument`, using the target and flags of this build.
fn links_with(argument: &str) -> Option<bool> {
    let directory = PathBuf::from(env::var_os("OUT_DIR")?);
    let source = directory.join("probe.rs");
    fs::write(&source, "fn main() {}").ok()?;

    let flags = env::var("CARGO_ENCODED_RUSTFLAGS").unwrap_or_default();
    let linker = env::var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}"));
    let status = Command::new(env::var_os("RUSTC")?)
        .args(["--target", &env::var("TARGET").ok()?])
        .args(linker)
        .args(flags.split('\x1f').filter(|flag| !flag.is_empty()))
        .arg(format!("-Clink-arg={argument}"))
        .arg("--out-dir")
        .args([directory, source])
        .stderr(Stdio::null())
        .status();
    Some(status.ok()?.success())
}
