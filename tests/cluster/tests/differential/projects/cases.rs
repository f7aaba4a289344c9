//! Reads the projects and their recorded results.

use std::{collections::BTreeMap, env, fmt::Write as _, fs, path::PathBuf};

use crate::differential::data;

const TABLES: [&str; 4] = ["lifecycle", "volumes", "files", "networks"];
pub(super) const PHASES: [&str; 3] = ["deployed", "changed", "crashed"];

/// The start of every Compose file.
const PRELUDE: &str = include_str!("../../../differential/projects/prelude.yaml");

const DIRECTIVES: [&str; 12] = [
    "first", "second", "both", "crash", "in", "node", "outside", "sample", "plan", "differs",
    "shoal", "accept",
];

/// The observations of one phase, by probe.
pub(super) type Facts = BTreeMap<String, String>;

pub(super) struct Project {
    pub name: String,
    pub compose: String,
    directives: Vec<(String, String)>,
    /// Compose's results for each of [`PHASES`].
    pub recorded: [Facts; 3],
    table: &'static str,
}

impl Project {
    /// Returns the arguments of the directives with one of these names, in the file's order.
    pub(super) fn arguments(&self, names: &[&str]) -> Vec<&str> {
        let directives = self.directives.iter();
        directives
            .filter(|(name, _)| names.contains(&name.as_str()))
            .map(|(_, argument)| argument.as_str())
            .collect()
    }

    /// Returns each probe with the place where it runs.
    pub(super) fn probes(&self) -> impl Iterator<Item = (&str, &str)> {
        let directives = self.directives.iter();
        directives
            .map(|(place, probe)| (place.as_str(), probe.as_str()))
            .filter(|(place, _)| ["in", "node", "outside"].contains(place))
    }

    pub(super) fn has(&self, directive: &str) -> bool {
        !self.arguments(&[directive]).is_empty()
    }

    /// Returns whether the variable `PROJECTS` selects this project.
    pub(super) fn is_selected(&self) -> bool {
        let filter = env::var("PROJECTS").unwrap_or_default();
        let mut texts = filter.split('|');
        texts.any(|text| self.name.starts_with(text) || text == self.table)
    }

    /// Returns Compose's results with the intended differences applied.
    pub(super) fn expected(&self) -> [Facts; 3] {
        let mut expected = self.recorded.clone();
        for line in self.arguments(&["shoal"]) {
            let before = expected.clone();
            insert(&mut expected, line);
            assert_ne!(before, expected, "{}: no difference: {line}", self.name);
        }
        expected
    }
}

/// Adds a line of the form `PHASE: PROBE => VALUE`. The phase `*` stands for all phases.
fn insert(results: &mut [Facts; 3], line: &str) {
    let (phase, fact) = line.split_once(": ").expect(line);
    let (probe, value) = fact.split_once(" =>").expect(line);
    for (name, facts) in PHASES.into_iter().zip(results) {
        if phase == name || phase == "*" {
            facts.insert(probe.to_owned(), value.trim().to_owned());
        }
    }
}

fn path(directory: &str, table: &str) -> PathBuf {
    data(&format!("projects/{directory}/{table}.txt"))
}

/// Splits a file at the lines `== NAME`, and drops comments and empty lines.
fn sections(path: PathBuf) -> Vec<(String, Vec<String>)> {
    let mut sections = Vec::new();
    for line in fs::read_to_string(path).unwrap().lines() {
        if let Some(name) = line.strip_prefix("== ") {
            sections.push((name.to_owned(), Vec::new()));
        } else if !line.is_empty() && !line.starts_with('#') {
            sections.last_mut().unwrap().1.push(line.to_owned());
        }
    }
    sections
}

pub(super) fn all() -> Vec<Project> {
    TABLES.into_iter().flat_map(read_table).collect()
}

fn read_table(table: &'static str) -> Vec<Project> {
    let mut results: BTreeMap<_, _> = sections(path("expected", table)).into_iter().collect();
    let read = |(name, lines): (String, Vec<String>)| {
        let mut recorded = Default::default();
        for line in results.remove(&name).unwrap_or_default() {
            insert(&mut recorded, &line);
        }

        let (mut compose, mut directives) = (PRELUDE.to_owned(), Vec::new());
        for line in lines {
            if let Some(directive) = line.strip_prefix('@') {
                let (word, argument) = directive.split_once(' ').unwrap_or((directive, ""));
                assert!(DIRECTIVES.contains(&word), "{name}: unknown: {line}");
                directives.push((word.to_owned(), argument.to_owned()));
            } else {
                writeln!(compose, "{line}").unwrap();
            }
        }

        Project {
            name,
            compose,
            directives,
            recorded,
            table,
        }
    };
    sections(path("cases", table))
        .into_iter()
        .map(read)
        .collect()
}

pub(super) fn write_results(projects: &[Project], source: &str) {
    for table in TABLES {
        let mut text = format!("# Recorded by record.sh from {source}.\n");
        for project in projects.iter().filter(|project| project.table == table) {
            writeln!(text, "\n== {}", project.name).unwrap();
            for (probe, first) in &project.recorded[0] {
                let values = project.recorded.each_ref().map(|facts| &facts[probe]);
                let phases = if values == [first; 3] {
                    &["*"][..]
                } else {
                    &PHASES[..]
                };
                for (phase, value) in phases.iter().zip(values) {
                    let line = format!("{phase}: {probe} => {value}");
                    writeln!(text, "{}", line.trim_end()).unwrap();
                }
            }
        }
        fs::write(path("expected", table), text).unwrap();
    }
}
