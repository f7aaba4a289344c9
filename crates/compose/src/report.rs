//! The errors and warnings about a project's files.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

use super::{
    check::Warnings,
    fault::Faults,
    limits::Size,
    node::{Data, Node},
    service_parts::{Element, Mount},
};
use crate::error::{LoadError, Result};

/// A file as it was read.
#[derive(Debug)]
struct Source {
    name: String,
    root: Node,
}

/// An error in a project.
#[derive(Debug)]
struct Problem {
    /// The file name and the line, if they are known.
    location: Option<(String, usize)>,
    /// The path of the field, joined with dots.
    field: Option<String>,
    /// It begins with the field, if there is one.
    message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((file, line)) = &self.location {
            write!(f, "{file}:{line}: ")?;
        }
        f.write_str(&self.message)
    }
}

/// Collects errors and warnings. Nothing is printed until all files are loaded.
#[derive(Debug, Default)]
pub struct Report {
    problems: Vec<Problem>,
    warnings: Vec<(String, Warnings)>,
    sources: Vec<Source>,
    /// How often another file was included or extended.
    pub(super) references: usize,
    /// The services that others extend, whose errors count even if they are not deployed.
    pub(super) extended: BTreeSet<String>,
    /// The variables of each included service's own project.
    pub(super) scopes: BTreeMap<String, std::sync::Arc<super::Environment>>,
    /// What the project has expanded to so far.
    pub(super) size: Size,
    /// The resolved sources of the bind mounts that have a relative path.
    pub relative_sources: BTreeSet<String>,
    /// The sources of the bind mounts that start with `$PWD`, each with its normalized path.
    pub pwd_sources: BTreeMap<String, String>,
    /// The variables that env files derive from `$PWD`.
    pub(super) pwd_variables: BTreeSet<String>,
    pub(super) home_variables: BTreeSet<String>,
    /// The sources of the bind mounts that start with `~` or `$HOME`, each with the part after it.
    pub home_sources: BTreeMap<String, String>,
    /// The same for the devices of volumes, which may also start with `$PWD`.
    pub client_devices: BTreeMap<String, String>,
    /// The env files that the project uses, even if they do not exist.
    pub env_files: BTreeSet<PathBuf>,
    /// One of the errors is that a service's env file does not exist.
    pub lacks_env_file: bool,
    /// The real path of `.env`, if a service reads it although `--env-file` names another file.
    pub unreplaced_env_file: Option<PathBuf>,
    /// The project's paths that production writes to as well, each with the error to report if
    /// it is mounted in place instead of copied.
    pub production_paths: BTreeMap<String, String>,
    /// In a checkout, the paths that a node mounts in place, and that no commit has changed since.
    pub unchanged_binds: BTreeSet<String>,
    pub mounted: shoal_types::selection::MountedVersions,
    /// The keys of the services whose profiles are not active.
    pub inactive: Vec<String>,
    /// Lines to print after the warnings, even if the plan is empty.
    pub notices: Vec<String>,
    /// Informational lines for the plan of `shoal deploy`.
    pub plan_notes: Vec<String>,
    pub variables: super::stored::Findings,
    /// Lines that only describe the project. The plan of a routine release omits them.
    pub standing_notes: Vec<String>,
    /// The notice about an override file that is not loaded.
    pub ignored_override: Option<String>,
    /// The error for a deployment if `COMPOSE_FILE` and the default file differ. Other commands only
    /// need the project's name, on which both agree.
    pub ambiguous_files: Option<String>,
    /// Fields that were removed because they could not be parsed.
    unparsed: Vec<Vec<String>>,
}

impl Report {
    /// Counts a part of the project before it is expanded. Returns `false` if the project is too
    /// large, in which case the caller leaves that part out and the loader fails.
    pub(super) fn spend(&mut self, size: Size) -> bool {
        self.size.add(size);
        !self.is_too_large()
    }

    pub(super) fn is_too_large(&self) -> bool {
        self.size.check().is_err()
    }

    /// Drops the errors about the value at `path`, because the value turned out to be unused.
    pub(super) fn forget(&mut self, path: &[&str]) {
        let field = Some(path.join("."));
        self.problems.retain(|problem| problem.field != field);
    }

    /// Records an error that is not about one field. `location` is a file name and a line.
    pub fn error(&mut self, location: Option<(&str, usize)>, message: impl fmt::Display) {
        self.problems.push(Problem {
            location: location.map(|(file, line)| (file.to_owned(), line)),
            field: None,
            message: message.to_string(),
        });
    }

    /// Records a file's tree, errors and warnings.
    pub(super) fn file(&mut self, name: &str, root: Node, faults: Faults, warnings: Warnings) {
        for fault in faults.sorted() {
            self.problems.push(Problem {
                location: Some((name.to_owned(), fault.line)),
                field: Some(fault.path.join(".")),
                message: fault.to_string(),
            });
        }
        self.warnings.push((name.to_owned(), warnings));
        self.sources.push(Source {
            name: name.to_owned(),
            root,
        });
    }

    pub fn warning(&mut self, file: &str, subject: &str, message: &str, line: usize) {
        let mut warnings = Warnings::default();
        warnings.add(subject, message, line);
        self.warnings.push((file.to_owned(), warnings));
    }

    /// Returns the names of the Compose files that were read, with the included and extended ones.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.sources.iter().map(|source| source.name.as_str())
    }

    /// Returns whether a file uses the variable without a default, although it is not set.
    pub fn is_unset(&self, name: &str) -> bool {
        let mut all = self
            .warnings
            .iter()
            .flat_map(|(_, warnings)| warnings.0.keys());
        all.any(|(subject, message)| subject == name && message == super::interpolate::UNSET)
    }

    /// Returns the variables that are not set, and that a file requires or uses without a default.
    pub fn unset_variables(&self) -> BTreeSet<&str> {
        let [before, after] = super::interpolate::REQUIRED;
        let required = self
            .problems
            .iter()
            .filter_map(|problem| Some(problem.message.split_once(before)?.1.split_once(after)?.0));
        let warned = self
            .warnings
            .iter()
            .flat_map(|(_, warnings)| warnings.0.keys())
            .map(|(subject, _)| subject.as_str());
        warned
            .filter(|name| self.is_unset(name))
            .chain(required)
            .collect()
    }

    /// Records fields with invalid values, to suppress the errors that follow from them.
    pub(super) fn unparsed(&mut self, faults: &Faults) {
        let faults = faults.clone().sorted().into_iter();
        self.unparsed.extend(faults.map(|fault| fault.path));
    }

    /// Adds a warning about the value at `path`.
    pub fn warning_at(&mut self, path: &[&str], message: &str) {
        let (name, line) = self.locate(path).unwrap_or_default();
        self.warning(&name, &path.join("."), message, line);
    }

    /// Returns the file and line that match most of `path`. A later file wins a tie.
    fn locate(&self, path: &[&str]) -> Option<(String, usize)> {
        let locations = self.sources.iter().map(|source| {
            let (depth, line) = source.root.locate(path);
            (depth, line, source.name.as_str())
        });
        let (depth, line, name) = locations.max_by_key(|(depth, ..)| *depth)?;
        (depth > 0).then(|| (name.to_owned(), line))
    }

    /// Records an error about the value at `path`, unless part of that value already failed to parse.
    pub fn problem(&mut self, path: &[&str], message: impl fmt::Display) {
        self.problem_in(self.locate(path), path, message);
    }

    /// Records an error about the mount of `service` at `target`, after the files were merged.
    pub fn mount_problem(&mut self, service: &str, target: &str, message: impl fmt::Display) {
        let (location, entry) = self.locate_mount(service, target);
        self.problem_in(location, &["services", service, "volumes", &entry], message);
    }

    /// Like [`Self::mount_problem`], for a warning.
    pub fn mount_warning(&mut self, service: &str, target: &str, message: &str) {
        let (location, entry) = self.locate_mount(service, target);
        let (file, line) = location.unwrap_or_default();
        self.warning(
            &file,
            &format!("services.{service}.volumes.{entry}"),
            message,
            line,
        );
    }

    /// Returns the location of a mount and its index in that file. A merge reorders the mounts, so
    /// they are found by their target. A mount from another service is also named by its target.
    fn locate_mount(&self, service: &str, target: &str) -> (Option<(String, usize)>, String) {
        let has_target = |item: &Node| {
            let mounts = match item.data {
                Data::Map(_) => <Mount as Element>::long(item),
                _ => <Mount as Element>::short(item),
            };
            let mut mounts = mounts.iter().flatten();
            mounts.any(|mount| Path::new(&mount.target) == Path::new(target))
        };
        let found = self.sources.iter().rev().find_map(|source| {
            let volumes = source.root.get("services")?.get(service)?.get("volumes")?;
            let Data::List(items) = &volumes.data else {
                return None;
            };
            let index = items.iter().rposition(has_target)?;
            Some((
                Some((source.name.clone(), items[index].line)),
                index.to_string(),
            ))
        });
        found.unwrap_or_else(|| {
            (
                self.locate(&["services", service, "extends"]),
                target.to_owned(),
            )
        })
    }

    fn problem_in(
        &mut self,
        location: Option<(String, usize)>,
        path: &[&str],
        message: impl fmt::Display,
    ) {
        let follows = |unparsed: &Vec<String>| {
            !unparsed.is_empty() && unparsed.iter().zip(path).all(|(a, b)| a == b)
        };
        if self.unparsed.iter().any(follows) {
            return;
        }
        self.problems.push(Problem {
            location,
            field: Some(path.join(".")),
            message: format!("{}: {message}", path.join(".")),
        });
    }

    /// Fails with all problems at once, in the order of files and lines.
    pub fn check(&self) -> Result {
        let mut problems: Vec<&Problem> = self.problems.iter().collect();
        problems.sort_by_cached_key(|problem| {
            let (name, line) = problem.location.as_ref()?;
            let file = self.sources.iter().position(|file| file.name == *name)?;
            Some((file, *line))
        });
        let mut lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
        let mut seen = BTreeSet::new();
        lines.retain(|line| seen.insert(line.clone()));
        if lines.is_empty() {
            return Ok(());
        }
        Err(LoadError::message(lines.join("\n")))
    }

    /// Returns one line per warning, with all the line numbers that it applies to.
    pub fn warnings(&self) -> Vec<String> {
        let files = self.warnings.iter();
        files
            .flat_map(|(file, warnings)| {
                warnings.0.iter().map(move |((subject, message), lines)| {
                    let lines: Vec<String> = lines
                        .iter()
                        .filter(|line| **line > 0)
                        .map(ToString::to_string)
                        .collect();
                    let at = if lines.is_empty() { "" } else { ":" };
                    format!("{file}{at}{}: {subject} {message}", lines.join(","))
                })
            })
            .collect()
    }
}

impl Node {
    /// Returns how many parts of `path` exist in this tree, and the line of the last one.
    fn locate(&self, path: &[&str]) -> (usize, usize) {
        let (mut node, mut line) = (self, 0);
        for (depth, part) in path.iter().enumerate() {
            let next = match &node.data {
                Data::Map(entries) => entries
                    .iter()
                    .find(|entry| entry.key == *part)
                    .map(|entry| (&entry.value, entry.line)),
                Data::List(items) => {
                    let item = part.parse().ok().and_then(|index: usize| items.get(index));
                    // A list of names is searched like a mapping.
                    item.or_else(|| items.iter().find(|item| item.as_text() == Some(part)))
                        .map(|item| (item, item.line))
                }
                _ => None,
            };
            match next {
                Some(found) => (node, line) = found,
                None => return (depth, line),
            }
        }
        (path.len(), line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problems_name_the_file_that_says_most() {
        let mut report = Report::default();
        for (name, text) in [
            (
                "a.yml",
                "services:\n  web:\n    networks: [x,\n      back]\n",
            ),
            ("b.yml", "services:\n  web: {image: x}\n"),
        ] {
            let root = Node::parse(text).unwrap();
            report.file(name, root, Faults::default(), Warnings::default());
        }
        report.problem(&["services", "web", "networks", "back"], "is nowhere");
        report.problem(&["services", "web"], "is odd");
        report.problem(&["volumes", "v"], "is odd");
        assert_eq!(
            report
                .problems
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>(),
            [
                "a.yml:4: services.web.networks.back: is nowhere",
                "b.yml:2: services.web: is odd",
                "volumes.v: is odd",
            ]
        );
        report.problem(&["services", "web", "networks", "x"], "is first");
        let printed = report.check().unwrap_err().to_string();
        let locations: Vec<_> = printed
            .lines()
            .filter_map(|line| line.split(": ").next())
            .collect();
        assert_eq!(locations, ["volumes.v", "a.yml:3", "a.yml:4", "b.yml:2"]);
    }

    #[test]
    fn errors_are_forgotten_by_their_field_and_not_by_their_text() {
        let mut report = Report::default();
        report.problem(&["services", "a", "env_file"], "is missing");
        report.problem(&["services", "b"], "quotes: services.a.env_file: here");
        report.forget(&["services", "a", "env_file"]);
        assert_eq!(
            report.check().unwrap_err().to_string(),
            "services.b: quotes: services.a.env_file: here"
        );
    }

    #[test]
    fn mounts_are_located_in_the_file_that_defines_them() {
        let mut report = Report::default();
        for (name, mounts) in [
            ("a.yml", "./z:/zz,\n      ./m:/mm,\n      ./b:/bb"),
            (
                "b.yml",
                "./a:/aa,\n      {type: bind, source: ./n, target: /mm}",
            ),
        ] {
            let text = format!("services:\n  web:\n    volumes: [{mounts}]\n");
            let root = Node::parse(&text).unwrap();
            report.file(name, root, Faults::default(), Warnings::default());
        }

        report.mount_problem("web", "/zz", "is missing");
        report.mount_problem("web", "/mm", "is missing");
        report.mount_warning("web", "/bb", "is large");
        assert_eq!(
            report.check().unwrap_err().to_string(),
            "a.yml:3: services.web.volumes.0: is missing\nb.yml:4: services.web.volumes.1: is missing"
        );
        assert_eq!(
            report.warnings(),
            ["a.yml:5: services.web.volumes.2 is large"]
        );
    }
}
