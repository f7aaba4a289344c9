//! The hardening of the linked program.

#![cfg(target_os = "linux")]

use std::process::Command;

/// `.cargo/config.toml` lowers rustc's RELRO level, and relies on a linker flag to restore it.
#[test]
fn the_relocations_are_read_only_after_startup() {
    let output = Command::new("readelf")
        .args(["--dynamic", "--segments", env!("CARGO_BIN_EXE_shoal")])
        .output()
        .unwrap();

    let headers = String::from_utf8(output.stdout).unwrap();
    assert!(headers.contains("GNU_RELRO"), "{headers}");
    assert!(headers.contains("BIND_NOW"), "{headers}");
}
