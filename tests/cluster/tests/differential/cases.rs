//! Parses the table of cases.

use std::fs;

use super::{data, data_lines};

/// The baseline case. The results of all other cases are stored as differences from it.
pub(super) const BASELINE: &str = "run box";

#[derive(Debug)]
pub(super) struct Case {
    /// The name of the file in `cases/` and in `expected/`.
    pub table: String,
    /// The line without its conditions. It identifies the case.
    pub text: String,
    /// Requirements for the machine; see `Machine::meets`.
    pub conditions: Vec<String>,
    /// The arguments of each `docker` command.
    pub steps: Vec<Vec<String>>,
}

pub(super) fn all() -> Vec<Case> {
    let mut cases = Vec::new();
    for table in tables("cases") {
        let lines = data_lines(&format!("cases/{table}"));
        cases.extend(lines.iter().map(|line| parse(&table, line)));
    }
    cases
}

/// Returns the sorted file names in a data directory.
pub(super) fn tables(directory: &str) -> Vec<String> {
    let entries = fs::read_dir(data(directory)).unwrap();
    let mut names: Vec<String> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

fn parse(table: &str, mut line: &str) -> Case {
    let mut conditions = Vec::new();
    while let Some(rest) = line.strip_prefix("if ") {
        let (condition, rest) = rest.split_once(": ").expect("a colon after a condition");
        conditions.push(condition.to_owned());
        line = rest;
    }
    Case {
        table: table.to_owned(),
        text: line.to_owned(),
        conditions,
        steps: words(line).split(|w| w == ";").map(Vec::from).collect(),
    }
}

/// Splits a line at spaces. Single quotes protect spaces, as in a shell.
pub(super) fn words(line: &str) -> Vec<String> {
    let mut quoted = false;
    let words = line.split(|c| {
        quoted ^= c == '\'';
        c == ' ' && !quoted
    });
    let words = words.filter(|word| !word.is_empty());
    words.map(|word| word.replace('\'', "")).collect()
}

pub(super) fn creates_container(step: &[String]) -> bool {
    matches!(step[0].as_str(), "run" | "create")
}
