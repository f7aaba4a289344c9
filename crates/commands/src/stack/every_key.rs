//! Tests that each key behaves as `compose/keys.rs` and the manual describe.

use std::{fs, path::Path};

use serde_json::{Value, json};

use super::{
    compose::{self, Node, Role},
    convert::Stack,
    wanted::Wanted,
};

const FILES: &str = include_str!("testdata/every_key.yml");

/// Keys that never change the result: all versions are read alike, and cluster volumes have no options.
const SAYS_NOTHING: [&str; 2] = ["version", "services.*.volumes.cluster"];

/// Writes the test files. Each one starts with a `### NAME` line.
fn write_files(directory: &Path) {
    for file in FILES.split("\n### ").skip(1) {
        let (name, text) = file.split_once('\n').unwrap();
        fs::write(directory.join(name), text).unwrap();
    }
}

/// Returns the objects and warnings that a file produces, or its error.
fn made(file: &Path) -> Result<(Value, Vec<String>), String> {
    let sources = compose::Sources::of(file);
    let mut loaded = compose::load(&sources, "", true).map_err(|error| error.to_string())?;
    let wanted = Wanted::of(&mut loaded, &Stack("s")).map_err(|error| error.to_string())?;
    let made = json!([loaded.name, format!("{wanted:?}")]);
    Ok((made, loaded.report.remarks()))
}

#[test]
fn each_key_does_what_the_table_says() {
    let directory = tempfile::tempdir().unwrap();
    write_files(directory.path());
    let file = directory.path().join("without.yml");
    let wholes = ["whole.yml", "older.yml"].map(|name| {
        let whole = directory.path().join(name);
        let root = Node::parse(&fs::read_to_string(&whole).unwrap()).unwrap();
        (root, made(&whole).unwrap())
    });
    let mut wrong = Vec::new();
    for (key, role) in compose::KEYS {
        if let Role::Refused(why) = role {
            let (parents, name) = key.rsplit_once('.').unwrap_or(("", key));
            let text = match parents {
                "" => format!("services: {{a: {{image: x}}}}\n{name}: {{x: y}}\n"),
                _ => format!("services:\n  a:\n    image: x\n    {name}: {{x: y}}\n"),
            };
            fs::write(&file, text).unwrap();
            if !made(&file).is_err_and(|error| error.contains(&format!("{name} {why}"))) {
                wrong.push(format!("{key} is not refused"));
            }
            continue;
        }
        let (mut is_there, mut has_effect, mut is_told) = (false, false, false);
        for (root, (with, said)) in &wholes {
            let mut root = root.clone();
            if !root.remove(&key.split('.').collect::<Vec<_>>()) {
                continue;
            }
            is_there = true;
            fs::write(&file, compose::document(&root)).unwrap();
            let Ok((without, left)) = made(&file) else {
                has_effect = true;
                continue;
            };
            has_effect |= without != *with;
            // Other keys of the same name stay.
            let last = format!("{} ", key.rsplit('.').next().unwrap());
            let places = |said: &[String]| {
                let said = said.iter().filter_map(|line| line.split_once(": "));
                let said = said.filter(|(_, said)| said.starts_with(&last));
                said.map(|(lines, _)| lines.split(',').count())
                    .sum::<usize>()
            };
            is_told |= places(said) > places(&left);
        }
        let is_right = match role {
            _ if SAYS_NOTHING.contains(key) => !has_effect && !is_told,
            Role::Works => has_effect && !is_told,
            _ => !has_effect && is_told,
        };
        if !is_there || !is_right {
            wrong.push(format!(
                "{key}: {role:?}, there: {is_there}, has an effect: {has_effect}, told: {is_told}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_manual_has_the_table() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/compose.md");
    let page = fs::read_to_string(path).unwrap();
    let table = compose::manual();
    assert!(
        page.contains(&table),
        "docs/compose.md has another table of keys than this:\n{table}"
    );
}
