//! Checks a valid Dockerfile for likely mistakes, without building it.

mod rules;
mod stage;
mod warnings;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
};

use shoal_engine::image::{
    dockerfile::{EXCERPT_CONTEXT, excerpt},
    words::raw_words,
};

pub use self::{rules::Rule, stage::VariablesOf, warnings::Warning};
use self::{
    rules::{AS_CASING, CASING, GAP, LEGACY, MAINTAINER, STAGE_CASING},
    stage::StageChecker,
    warnings::Warnings,
};
use crate::parse::{Dockerfile, Lines, ParseError, Statement, Text, split_statements};

/// The build argument that configures the checks, like the `check` directive.
const ARGUMENT: &str = "BUILDKIT_DOCKERFILE_CHECK";

/// The result of a check, sorted by line.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Checked {
    pub warnings: Vec<Warning>,
    /// The Dockerfile requires that any warning fails the build.
    pub is_strict: bool,
}

impl Checked {
    /// Formats the warnings with excerpts of the Dockerfile `name`, whose content is `text`.
    pub fn explained(&self, name: &str, text: &str) -> String {
        let mut out = String::new();
        let mut rest = (1_u32..).zip(text.lines()).peekable();
        for warning in &self.warnings {
            let (rule, found, lines) = (warning.rule, &warning.text, &warning.lines);
            while rest
                .next_if(|(number, _)| number + EXCERPT_CONTEXT < lines.first)
                .is_some()
            {}
            let (url, excerpt) = (rule.url(), excerpt(name, rest.clone(), *lines));
            let _ = writeln!(out, "WARNING: {} - {url}\n{found}\n{excerpt}", rule.name);
        }
        let found = match self.warnings.len() {
            0 => "no warnings found.".to_owned(),
            1 => "1 warning has been found!".to_owned(),
            count => format!("{count} warnings have been found!"),
        };
        let _ = writeln!(out, "Check complete, {found}");
        out
    }

    pub(crate) fn refusal(&self) -> Option<String> {
        let rules: BTreeSet<_> = self.warnings.iter().map(|found| found.rule.name).collect();
        let names = rules.into_iter().collect::<Vec<_>>().join(", ");
        let is_refused = self.is_strict && !names.is_empty();
        is_refused.then(|| format!("lint violation found for rules: {names}"))
    }
}

/// Checks a Dockerfile. `args` are the user's build arguments.
pub fn check(
    text: &str,
    args: &BTreeMap<String, String>,
    variables_of: VariablesOf<'_>,
) -> Result<Checked, ParseError> {
    let file = Dockerfile::parse(text)?;
    let parsed = split_statements(text)?;
    let options = args.get(ARGUMENT).unwrap_or(&parsed.check);
    let options = CheckOptions::parse(options)?;
    let mut found = Warnings::default();
    check_casing(&parsed, &mut found);
    for statement in &parsed.statements {
        check_statement(statement, parsed.escape, &mut found);
    }
    StageChecker::new(&file, args, variables_of).check(&mut found);
    let mut warnings: Vec<Warning> = found.warnings;
    warnings.retain(|found| !options.skips_all && !options.skipped.contains(found.rule.name));
    warnings.sort_by_key(|found| found.lines.first);
    Ok(Checked {
        warnings,
        is_strict: options.is_strict,
    })
}

/// The check options, such as `skip=A,B;error=true`.
#[derive(Default)]
struct CheckOptions {
    skipped: BTreeSet<String>,
    skips_all: bool,
    is_strict: bool,
}

impl CheckOptions {
    fn parse(text: &str) -> Result<Self, ParseError> {
        let mut options = Self::default();
        for part in text.split(';').filter(|part| !part.trim().is_empty()) {
            let (key, value) = part.split_once('=').unwrap_or((part, ""));
            match (key.trim(), value.trim()) {
                ("skip", "all") => options.skips_all = true,
                ("skip", names) => {
                    let names = names.split(',').map(|name| name.trim().to_owned());
                    options.skipped = names.collect();
                }
                ("error", "true" | "1") => options.is_strict = true,
                ("error", "false" | "0") => options.is_strict = false,
                _ => {
                    return Err(ParseError::at(
                        0,
                        format!("invalid check option {:?}", part.trim()),
                    ));
                }
            }
        }
        Ok(options)
    }
}

fn is_upper(word: &str) -> bool {
    !word.contains(|c: char| c.is_ascii_lowercase())
}

fn is_lower(word: &str) -> bool {
    !word.contains(|c: char| c.is_ascii_uppercase())
}

fn check_casing(text: &Text, found: &mut Warnings) {
    let count = |is: fn(&str) -> bool| {
        let words = text.statements.iter().map(|statement| &statement.written);
        words.filter(|word| is(word)).count()
    };
    let (is_usual, usual): (fn(&str) -> bool, _) = if count(is_lower) > count(is_upper) {
        (is_lower, "lowercase")
    } else {
        (is_upper, "uppercase")
    };
    for Statement { written, lines, .. } in &text.statements {
        if !is_usual(written) {
            let text = format!(
                "Command '{written}' should match the case of the command majority ({usual})"
            );
            found.add(CASING, *lines, text);
        }
    }
}

/// Runs the checks that need only the text of an instruction.
fn check_statement(statement: &Statement, escape: char, found: &mut Warnings) {
    let (word, written, rest, lines) = (
        &statement.word,
        &statement.written,
        &statement.rest,
        &statement.lines,
    );
    if statement.has_gap {
        let last = Lines {
            first: lines.last,
            ..*lines
        };
        found.add(GAP, last, "Empty continuation line");
    }
    match word.as_str() {
        "MAINTAINER" => {
            let text =
                "LABEL org.opencontainers.image.authors should be used instead of MAINTAINER";
            found.add(MAINTAINER, *lines, text);
        }
        "ENV" | "LABEL" => {
            let first = raw_words(rest, escape).into_iter().next();
            if first.is_some_and(|first| !first.contains('=')) {
                let text = format!(
                    "\"{word} key=value\" should be used instead of legacy \"{word} key value\" format"
                );
                found.add(LEGACY, *lines, text);
            }
        }
        "FROM" => {
            let words = rest.split_whitespace();
            let words: Vec<&str> = words.skip_while(|word| word.starts_with("--")).collect();
            let [_, as_word, name] = words[..] else {
                return;
            };
            if !is_lower(name) {
                let text = format!("Stage name '{name}' should be lowercase");
                found.add(STAGE_CASING, *lines, text);
            }
            let fits =
                is_upper(written) && is_upper(as_word) || is_lower(written) && is_lower(as_word);
            if !fits && (is_upper(written) || is_lower(written)) {
                let text = format!("'{as_word}' and '{written}' keywords' casing do not match");
                found.add(AS_CASING, *lines, text);
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests;
