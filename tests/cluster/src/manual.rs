//! Checks the commands, links and messages that the manual mentions.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    iter::successors,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};

use crate::{command::run, host::binary};

/// The manual is every Markdown file in and below these paths.
const SOURCES: [&str; 10] = [
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "README.md",
    "SECURITY.md",
    "bench/README.md",
    "deploy/firewall.md",
    "docs",
    "examples",
    "tests/README.md",
];

/// The generated page that lists all commands and flags.
const REFERENCE: &str = "docs/reference.md";

/// The page that quotes the program's messages.
const MESSAGES: &str = "docs/troubleshooting.md";

/// Decision records have their own index, and may mention commands that were never implemented.
const DECISIONS: &str = "docs/decisions/0";

/// Every page, by its path below the root of the repository or of an installed manual.
#[derive(Debug)]
pub struct Manual {
    root: PathBuf,
    pages: BTreeMap<String, String>,
}

impl Manual {
    /// Reads the manual in the repository.
    pub fn read() -> Result<Self> {
        Self::read_from(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."))
    }

    /// Reads a copy of the manual, such as an installed one.
    pub fn read_from(root: &Path) -> Result<Self> {
        let mut pending: Vec<String> = SOURCES.map(str::to_owned).into();
        let mut pages = BTreeMap::new();
        while let Some(path) = pending.pop() {
            let file = root.join(&path);
            if has_extension(&path, "md") {
                let text = fs::read_to_string(file).with_context(|| path.clone())?;
                pages.insert(path, text);
            } else if file.is_dir() && !file.ends_with("node_modules") {
                for entry in fs::read_dir(file)? {
                    pending.push(format!("{path}/{}", entry?.file_name().to_string_lossy()));
                }
            }
        }

        let root = root.to_owned();
        Ok(Self { root, pages })
    }

    /// Returns the text of a page.
    pub fn page(&self, path: &str) -> &str {
        &self.pages[path]
    }

    /// Returns the sorted paths of the pages that have `sh` blocks, except those of the examples.
    pub fn with_commands(&self) -> Vec<&str> {
        let paths = self.pages.keys().map(String::as_str);
        paths
            .filter(|path| !path.starts_with("examples/"))
            .filter(|path| self.page(path).lines().any(|line| line == "```sh"))
            .collect()
    }

    /// Returns the pages in `docs` to which `index`, a page in that directory, has no link.
    pub fn missing_from(&self, index: &str) -> Vec<&str> {
        let mut linked: BTreeSet<&str> = links(self.page(index)).collect();
        linked.extend(["README.md", "SUMMARY.md"]);

        let paths = self.pages.keys();
        paths
            .filter(|path| !path.starts_with(DECISIONS))
            .filter_map(|path| path.strip_prefix("docs/"))
            .filter(|name| !linked.contains(name))
            .collect()
    }

    /// Describes each link to a file or heading that does not exist.
    pub fn dead_links(&self) -> Vec<String> {
        let mut errors = Vec::new();
        for (page, text) in &self.pages {
            let dead = links(text).filter_map(|link| self.dead_link(page, link));
            errors.extend(dead.map(|error| format!("{page}: {error}")));
        }
        errors
    }

    /// Describes each mentioned command, flag, script, page and message that does not exist.
    pub fn errors(&self) -> Vec<String> {
        let reference = Reference::of(self.page(REFERENCE));
        let mut errors = self.dead_links();

        for (page, text) in &self.pages {
            if page == REFERENCE || page.starts_with(DECISIONS) {
                continue;
            }
            let commands = mentioned(text);
            let wrong = commands.iter().filter_map(|command| {
                let words: Vec<&str> = command.split_whitespace().collect();
                match words[0] {
                    "shoal" => reference.command_error(&words),
                    script => self.script_error(script, &words[1..]),
                }
            });
            errors.extend(wrong.map(|error| format!("{page}: {error}")));
        }

        errors.extend(self.unknown_messages());
        errors.extend(self.dead_redirects());
        errors
    }

    /// Describes each former address of the site whose new address does not exist.
    fn dead_redirects(&self) -> Vec<String> {
        let book = fs::read_to_string(self.root.join("book.toml")).expect("read book.toml");
        let redirects = book.lines().filter_map(|line| {
            line.strip_prefix("\"/")?
                .strip_suffix('"')?
                .split_once("\" = \"")
        });
        assert!(
            redirects.clone().next().is_some(),
            "book.toml has no redirects"
        );

        let dead = redirects.filter_map(|(old, new)| {
            let link = new
                .replace("repository/", "../")
                .replace("index.html", "README.md")
                .replace(".html", ".md");
            self.dead_link(&format!("docs/{old}"), &link)
        });
        dead.map(|error| format!("book.toml: {error}")).collect()
    }

    /// Returns an error if the repository lacks the script, or the script lacks a flag.
    fn script_error(&self, script: &str, words: &[&str]) -> Option<String> {
        let Ok(text) = fs::read_to_string(self.root.join(script)) else {
            return Some(format!("{script} does not exist"));
        };
        let flags = words.iter().filter_map(|word| flag(word));
        let mut unknown = flags.filter(|flag| !text.contains(flag));
        unknown.next().map(|flag| format!("{script} has no {flag}"))
    }

    fn dead_link(&self, page: &str, link: &str) -> Option<String> {
        let (path, heading) = link.split_once('#').unwrap_or((link, ""));
        let path = if path.is_empty() {
            self.root.join(page)
        } else {
            self.root.join(page).parent()?.join(path)
        };
        if !path.exists() {
            return Some(format!("{link} does not exist"));
        }
        if heading.is_empty() {
            return None;
        }
        let text = fs::read_to_string(path).unwrap_or_default();
        let headings = text.lines().filter(|line| line.starts_with('#'));
        let found = headings.map(anchor).any(|anchor| anchor == heading);
        (!found).then(|| format!("{link} is no heading"))
    }

    /// Describes each message that the troubleshooting page quotes and the binary lacks.
    fn unknown_messages(&self) -> Vec<String> {
        let text = &self.pages[MESSAGES];
        let mut quoted = BTreeSet::new();
        let mut is_said = false;
        for line in text.lines() {
            match line.strip_prefix("| ") {
                None => is_said &= line.starts_with("|---"),
                Some(row) if row.starts_with("message |") || row.starts_with("what you see |") => {
                    is_said = true;
                }
                Some(row) if is_said => {
                    let message = row.strip_prefix('`').and_then(|row| row.split_once('`'));
                    quoted.extend(message.map(|(message, _)| message));
                }
                Some(_) => {}
            }
        }
        let patterns = quoted.iter().flat_map(|message| ["-e", *message]);
        let said = run(Command::new("grep")
            .args(["--text", "--only-matching", "--fixed-strings"])
            .args(patterns)
            .arg(binary()));
        let said: BTreeSet<&str> = said.stdout.lines().collect();
        let unsaid = quoted.difference(&said);
        unsaid
            .map(|message| format!("{MESSAGES}: the program does not say {message:?}"))
            .collect()
    }
}

/// The long flags of each command in the reference. Another test keeps that page current.
#[derive(Debug)]
struct Reference<'a>(BTreeMap<&'a str, BTreeSet<&'a str>>);

impl<'a> Reference<'a> {
    fn of(page: &'a str) -> Self {
        let sections: BTreeMap<&str, &str> = page
            .split("\n## ")
            .skip(1)
            .map(|section| section.split_once('\n').unwrap_or((section, "")))
            .collect();

        let mut commands = BTreeMap::new();
        for (&command, &text) in &sections {
            let texts = successors(Some(text), |text| sections.get(flag_source(text)?).copied());
            let words = texts.flat_map(|text| text.split([' ', '\n', '`']));
            commands.insert(command, words.filter_map(flag).collect());
        }
        Self(commands)
    }

    /// Returns an error for an unknown command or long flag. Other arguments are not checked.
    fn command_error(&self, words: &[&str]) -> Option<String> {
        let mut command = "shoal".to_owned();
        let is_group = |command: &str| {
            let below = format!("{command} ");
            self.0.keys().any(|other| other.starts_with(&below))
        };
        // Any other word is a placeholder, or a flag before the command.
        let names = words.iter().skip(1);
        for name in names.take_while(|name| name.starts_with(|c: char| c.is_ascii_lowercase())) {
            if !is_group(&command) {
                break;
            }
            command = format!("{command} {name}");
            if !self.0.contains_key(command.as_str()) {
                return Some(format!("there is no command {command}"));
            }
        }
        let known = &self.0[command.as_str()];
        let mut flags = words.iter().filter_map(|word| flag(word));
        let unknown = flags.find(|flag| *flag != "--help" && !known.contains(flag))?;
        Some(format!("{command} has no {unknown}"))
    }
}

/// Returns the command to which a section of the reference links instead of repeating its flags.
fn flag_source(section: &str) -> Option<&str> {
    let (_, rest) = section
        .split_once("\nSame as [`")
        .or_else(|| section.split_once("\nTakes all flags of [`"))?;
    rest.split('`').next()
}

/// Extracts `--flag` from `--flag=value`, `--flag[=<bool>]` or `--flag,`.
fn flag(word: &str) -> Option<&str> {
    let name = word.strip_prefix("--")?;
    let end = name.find(|c: char| !c.is_ascii_lowercase() && !c.is_ascii_digit() && c != '-');
    let length = end.unwrap_or(name.len());
    (length > 0).then(|| &word[..length + 2])
}

/// Returns the `shoal` commands and repository scripts in a page's blocks and sentences.
fn mentioned(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", " ");
    let mut commands = Vec::new();
    let mut is_block = false;
    for line in text.lines() {
        if line.starts_with("```") {
            is_block = !is_block;
        } else if is_block {
            let line = line.split(" #").next().unwrap_or_default();
            // These characters separate commands.
            let parts = line.split(['|', ';', '&', '(', ')', '`']);
            commands.extend(parts.map(|part| part.trim_start_matches(['$', ' '])));
        } else {
            commands.extend(line.split('`').skip(1).step_by(2));
        }
    }
    let ours = |command: &&str| {
        let first = command.split_whitespace().next().unwrap_or_default();
        let is_script =
            has_extension(first, "sh") && first.contains('/') && !first.starts_with('/');
        is_script || (first == "shoal" && command.len() > "shoal ".len())
    };
    commands
        .into_iter()
        .filter(ours)
        .map(str::to_owned)
        .collect()
}

fn has_extension(path: &str, extension: &str) -> bool {
    Path::new(path)
        .extension()
        .is_some_and(|it| it == extension)
}

/// Returns the targets of a page's links, except those on other sites.
fn links(text: &str) -> impl Iterator<Item = &str> {
    let ends = text.split("](").skip(1);
    let links = ends.filter_map(|rest| Some(rest.split_once(')')?.0));
    links.filter(|link| !link.contains("://"))
}

/// Returns the URL fragment of a heading.
fn anchor(heading: &str) -> String {
    let text = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = text
        .chars()
        .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}
