//! The differences from dockerd that the manual lists: `intended.txt`.

use super::{cases::Case, data_lines};

#[derive(Debug, Default)]
pub(super) struct Intended {
    /// The sections of the file. Each has a section with the same heading in `docs/differences.md`.
    pub headings: Vec<String>,
    rules: Vec<Rule>,
}

/// Allows each of the differences in each of the cases.
#[derive(Debug, Default)]
struct Rule {
    cases: Vec<Pattern>,
    differences: Vec<Pattern>,
}

/// A line in which `*` matches any text.
#[derive(Debug)]
struct Pattern {
    text: String,
    used: bool,
}

impl Pattern {
    fn new(text: &str) -> Self {
        Self {
            text: text.to_owned(),
            used: false,
        }
    }

    fn matches(&self, line: &str) -> bool {
        glob(&self.text, line)
    }
}

fn glob(pattern: &str, line: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once('*') else {
        return pattern == line;
    };
    line.strip_prefix(prefix).is_some_and(|rest| {
        (0..=rest.len()).any(|start| rest.get(start..).is_some_and(|rest| glob(pattern, rest)))
    })
}

impl Intended {
    pub(super) fn read(file: &str) -> Self {
        Self::parse(&data_lines(file))
    }

    fn parse(lines: &[String]) -> Self {
        let mut this = Self::default();
        for line in lines {
            if let Some(heading) = line.strip_prefix("### ") {
                this.headings.push(heading.to_owned());
                this.rules.push(Rule::default());
                continue;
            }
            let rule = this.rules.last_mut().expect("a heading comes first");
            match line.strip_prefix("case ").map(Pattern::new) {
                None => rule.differences.push(Pattern::new(line.trim_start())),
                Some(case) if rule.differences.is_empty() => rule.cases.push(case),
                Some(case) => this.rules.push(Rule {
                    cases: vec![case],
                    differences: Vec::new(),
                }),
            }
        }
        let is_complete = |rule: &Rule| !rule.cases.is_empty() && !rule.differences.is_empty();
        let incomplete = this.rules.iter().find(|rule| !is_complete(rule));
        assert!(incomplete.is_none(), "incomplete rule: {incomplete:?}");
        this
    }

    /// Returns whether a rule allows the difference, and marks the lines of that rule as used.
    pub(super) fn allows(&mut self, case: &str, difference: &str) -> bool {
        let mut allowed = false;
        for rule in &mut self.rules {
            let case = rule.cases.iter_mut().find(|p| p.matches(case));
            let difference = rule.differences.iter_mut().find(|p| p.matches(difference));
            if let (Some(case), Some(difference)) = (case, difference) {
                (case.used, difference.used, allowed) = (true, true, true);
            }
        }
        allowed
    }

    /// Returns the rule lines that matched no difference. Lines that this run could not check are
    /// omitted.
    pub(super) fn unused(&self, skipped: &[Case], comparable: impl Fn(&str) -> bool) -> Vec<&str> {
        let was_skipped = |p: &Pattern| skipped.iter().any(|case| p.matches(&case.text));
        let was_compared = |p: &Pattern| comparable(p.text.split(": ").next().unwrap());
        let mut unused = Vec::new();
        for Rule { cases, differences } in &self.rules {
            if differences.iter().all(was_compared) {
                unused.extend(cases.iter().filter(|p| !p.used && !was_skipped(p)));
            }
            // A pattern such as `*` matches both skipped and executed cases, so it still counts as
            // checked.
            if !cases.iter().any(|p| !p.used && was_skipped(p)) {
                unused.extend(differences.iter().filter(|p| !p.used && was_compared(p)));
            }
        }
        unused.into_iter().map(|p| p.text.as_str()).collect()
    }
}

#[test]
fn the_allowlist_accepts_only_known_differences_from_docker() {
    let lines = [
        "### A",
        "case run -t *",
        "case run -i *",
        "  a: 1 => *",
        "  b: 1 => 2",
    ];
    let mut intended = Intended::parse(&lines.map(str::to_owned));
    assert!(intended.allows("run -t box", "a: 1 => 3"));
    assert!(!intended.allows("run -t box", "b: 1 => 3"));
    assert!(!intended.allows("run box", "b: 1 => 2"));
    assert_eq!(intended.unused(&[], |_| true), ["run -i *", "b: 1 => 2"]);
}
