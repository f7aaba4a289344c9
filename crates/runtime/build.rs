//! Compiles the init process of containers with the compiler that builds this crate.

use std::{env, path::PathBuf, process::Command};

fn main() {
    println!("cargo:rerun-if-changed=init/main.rs");
    let variable = |name: &str| env::var(name).unwrap_or_else(|_| panic!("cargo sets {name}"));
    // The host's `cc` can link only for the host.
    let linker = env::var("RUSTC_LINKER").ok();
    let linking = if linker.is_some() || variable("TARGET") == variable("HOST") {
        "-Clink-args=-static -nostdlib"
    } else {
        "-Clinker=rust-lld"
    };

    let status = Command::new(variable("RUSTC"))
        .args(["--edition=2024", "--target", &variable("TARGET")])
        .args(["-Cpanic=abort", "-Copt-level=s", "-Cstrip=symbols"])
        .args(["-Crelocation-model=static", linking])
        .args(linker.map(|linker| format!("-Clinker={linker}")))
        .args(["init/main.rs", "-o"])
        .arg(PathBuf::from(variable("OUT_DIR")).join("init"))
        .status();
    assert!(
        status.as_ref().is_ok_and(std::process::ExitStatus::success),
        "compiling init/main.rs: {status:?}"
    );
}
