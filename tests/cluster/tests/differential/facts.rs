//! The result of a case as named values, its file format, and the comparison of two results.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
};

use super::{
    cases::{self, BASELINE, Case},
    data, data_lines,
};

/// Keys are `status`, `output`, and those of the [`GROUPS`].
pub(super) type Facts = BTreeMap<String, String>;

/// Key prefixes that are missing as a whole if no container exists, or if the probe did not run.
const GROUPS: [&str; 2] = ["inspect.", "probe."];

#[derive(Debug)]
pub(super) struct Outcome {
    pub facts: Facts,
    /// The message of the first failed command. It explains the status and is not compared.
    pub error: String,
}

/// Whether a fact can be compared only between hosts with the same cgroup version.
pub(super) fn is_per_cgroup(key: &str) -> bool {
    key.starts_with("probe.cgroupfs.")
        || matches!(
            key,
            "probe.namespace.cgroup"
                | "inspect.HostConfig.CgroupnsMode"
                | "inspect.HostConfig.OomKillDisable"
        )
}

fn has_group(facts: &Facts, group: &str) -> bool {
    facts.keys().any(|key| key.starts_with(group))
}

/// Returns a line `key: expected => actual` for each difference. Differences that are implied by
/// another one are omitted.
pub(super) fn differences(
    expected: &Facts,
    actual: &Facts,
    comparable: impl Fn(&str) -> bool,
) -> Vec<String> {
    let line = |key: &str| {
        let [old, new] = [expected, actual].map(|f| f.get(key).map_or("absent", String::as_str));
        format!("{key}: {old} => {new}")
    };
    if expected["status"] != actual["status"] {
        return vec![line("status")];
    }
    let mut lines = Vec::new();
    let mut keys: BTreeSet<&String> = expected.keys().chain(actual.keys()).collect();
    for group in GROUPS {
        let change = match (has_group(expected, group), has_group(actual, group)) {
            (true, false) => "present => absent",
            (false, true) => "absent => present",
            _ => continue,
        };
        lines.push(format!("{}: {change}", group.trim_end_matches('.')));
        keys.retain(|key| !key.starts_with(group));
    }
    keys.retain(|key| comparable(key) && expected.get(*key) != actual.get(*key));
    lines.extend(keys.into_iter().map(|key| line(key)));
    lines
}

/// The results of dockerd: the files in `expected/`.
#[derive(Debug, Default)]
pub(super) struct Recording {
    pub cgroup_version: u8,
    /// The key is the text of the case.
    pub outcomes: BTreeMap<String, Outcome>,
}

impl Recording {
    pub(super) fn read() -> Self {
        let mut recording = Self::default();
        let mut changes: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut case = String::new();
        for table in cases::tables("expected") {
            for line in data_lines(&format!("expected/{table}")) {
                if let Some(version) = line.strip_prefix("cgroup v") {
                    recording.cgroup_version = version.parse().unwrap();
                } else if let Some(change) = line.strip_prefix("    ") {
                    changes.get_mut(&case).unwrap().push(change.to_owned());
                } else {
                    changes.insert(line.clone(), Vec::new());
                    case = line;
                }
            }
        }
        let baseline = changes.get(BASELINE).map_or(&[][..], Vec::as_slice);
        let baseline = apply(&Facts::new(), baseline).facts;
        for (case, changes) in changes {
            recording.outcomes.insert(case, apply(&baseline, &changes));
        }
        recording
    }

    pub(super) fn write(&self, cases: &[Case], dockerd_version: &str) {
        let header = format!(
            "# Written by record.sh from dockerd {dockerd_version}. Each case lists its changes from `{BASELINE}`.\ncgroup v{}\n",
            self.cgroup_version
        );
        let (empty, baseline) = (Facts::new(), &self.outcomes[BASELINE].facts);
        let mut tables: BTreeMap<&str, String> = BTreeMap::new();
        for case in cases {
            let Some(outcome) = self.outcomes.get(&case.text) else {
                continue;
            };
            let text = tables.entry(&case.table).or_insert_with(|| header.clone());
            writeln!(text, "\n{}", case.text).unwrap();
            let base = if case.text == BASELINE {
                &empty
            } else {
                baseline
            };
            for change in changes(base, outcome) {
                writeln!(text, "    {change}").unwrap();
            }
        }
        for (table, text) in tables {
            fs::write(data("expected").join(table), text).unwrap();
        }
    }
}

/// Returns the lines that [`apply`] needs to turn `base` into `outcome`.
fn changes(base: &Facts, outcome: &Outcome) -> Vec<String> {
    let Outcome { facts, error } = outcome;
    let changed = facts.iter().filter(|(k, v)| base.get(*k) != Some(v));
    let mut lines: Vec<String> = changed.map(|(k, v)| format!("{k} = {v}")).collect();
    let removed = base.keys().filter(|key| !facts.contains_key(*key));
    lines.extend(removed.map(|key| {
        let is_missing = |group: &&str| key.starts_with(group) && !has_group(facts, group);
        let group = GROUPS.into_iter().find(is_missing);
        group.map_or_else(|| format!("no {key}"), |group| format!("no {group}*"))
    }));
    lines.dedup();
    if !error.is_empty() {
        lines.push(format!("error: {error}"));
    }
    lines
}

fn apply(base: &Facts, changes: &[String]) -> Outcome {
    let (mut facts, mut error) = (base.clone(), String::new());
    for change in changes {
        if let Some(message) = change.strip_prefix("error: ") {
            message.clone_into(&mut error);
        } else if let Some(removed) = change.strip_prefix("no ") {
            let group = removed.strip_suffix('*');
            facts.retain(|key, _| group.map_or_else(|| key != removed, |g| !key.starts_with(g)));
        } else {
            let (key, value) = change.split_once(" = ").expect("a key and a value");
            facts.insert(key.to_owned(), value.to_owned());
        }
    }
    Outcome { facts, error }
}

#[test]
fn comparing_two_test_results_reports_every_difference() {
    let parse = |lines: &[&str]| {
        let lines: Vec<String> = lines.iter().map(|line| (*line).to_owned()).collect();
        apply(&Facts::new(), &lines)
    };
    let base = parse(&[
        "status = 0",
        "inspect.a = 1",
        "inspect.b = 2",
        "probe.c = 3",
    ])
    .facts;
    let outcome = parse(&["status = 0", "inspect.a = 4", "inspect.d = 5"]);
    assert_eq!(apply(&base, &changes(&base, &outcome)).facts, outcome.facts);
    assert_eq!(
        differences(&base, &outcome.facts, |_| true),
        [
            "probe: present => absent",
            "inspect.a: 1 => 4",
            "inspect.b: 2 => absent",
            "inspect.d: absent => 5"
        ]
    );
}
