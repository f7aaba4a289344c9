//! The command reference in the manual.

use std::process::Command;

#[test]
fn the_reference_in_the_manual_is_that_of_the_program() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference.md");
    let mut shoal = Command::new(env!("CARGO_BIN_EXE_shoal"));
    let output = shoal.arg("manual").output().unwrap();
    assert!(
        output.stdout == std::fs::read(path).unwrap(),
        "regenerate it: cargo run --bin shoal manual >docs/reference.md"
    );
}
