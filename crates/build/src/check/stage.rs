//! The checks that depend on an instruction's stage.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use shoal_engine::image::{Reference, words::Expander};

use super::{
    rules::{
        DUPLICATE, FROM_ARG, FROM_DEFAULT, FROM_PLATFORM, JSON, RESERVED, SECRET, SEVERAL,
        TARGET_PLATFORM, VARIABLE, WORKDIR,
    },
    warnings::Warnings,
};
use crate::{
    parse::{Command, Dockerfile, Instruction, Kind, Lines, Stage},
    text::nearest,
};

/// Reserved names that a stage should not have.
const RESERVED_NAMES: [&str; 2] = ["context", "scratch"];
/// The variables that `FROM` can use without an `ARG`.
const PLATFORM_ARGS: [&str; 8] = [
    "TARGETPLATFORM",
    "TARGETOS",
    "TARGETARCH",
    "TARGETVARIANT",
    "BUILDPLATFORM",
    "BUILDOS",
    "BUILDARCH",
    "BUILDVARIANT",
];
/// Words in a variable's name, between underscores, that indicate a secret, and words that indicate the opposite.
const SECRETS: [&str; 11] = [
    "apikey",
    "auth",
    "credential",
    "credentials",
    "key",
    "password",
    "pword",
    "passwd",
    "psw",
    "secret",
    "token",
];
const NO_SECRETS: [&str; 3] = ["public", "file", "version"];
/// A stage with more variables is not checked for undefined ones: each later stage copies the set.
const VARIABLES_MAX: usize = 1000;

/// Returns the names of the variables that an image sets, or `None` if they are unknown.
pub type VariablesOf<'a> = &'a dyn Fn(&str) -> Option<BTreeSet<String>>;

/// The inputs to the checks of a stage.
pub(super) struct StageChecker<'a> {
    file: &'a Dockerfile,
    expander: Expander,
    /// The `ARG`s before the first stage, with the user's values.
    globals: BTreeMap<&'a str, String>,
    /// The same arguments with their default values.
    defaults: BTreeMap<&'a str, String>,
    variables_of: VariablesOf<'a>,
}

/// The state of a stage that the checks need.
#[derive(Clone, Default)]
struct StageScope {
    /// The variables set by the image and by `ENV`. `None` if the image's are unknown.
    variables: Option<BTreeSet<Rc<str>>>,
    args: BTreeSet<String>,
    has_workdir: bool,
    has_shell: bool,
}

impl<'a> StageChecker<'a> {
    pub(super) fn new(
        file: &'a Dockerfile,
        args: &'a BTreeMap<String, String>,
        variables_of: VariablesOf<'a>,
    ) -> Self {
        let expander = Expander::new(file.escape);
        Self {
            file,
            globals: globals(file, args, &expander),
            defaults: globals(file, &BTreeMap::new(), &expander),
            expander,
            variables_of,
        }
    }

    pub(super) fn check(&self, found: &mut Warnings) {
        let mut stages: Vec<StageScope> = Vec::new();
        for (number, stage) in self.file.stages.iter().enumerate() {
            self.check_from(number, stage, found);
            let mut known = self.base(number, stage, &stages);
            let mut last: BTreeMap<&str, Lines> = BTreeMap::new();
            for step in &stage.steps {
                self.check_step(step, &mut known, found);
                let word = step.source.split_whitespace().next().unwrap_or_default();
                let counts_once = matches!(word, "CMD" | "ENTRYPOINT" | "HEALTHCHECK");
                if counts_once && let Some(before) = last.insert(word, step.lines) {
                    let text = format!(
                        "Multiple {word} instructions should not be used in the same stage because only the last one will be used"
                    );
                    found.add(SEVERAL, before, text);
                }
            }
            known.args.clear();
            known.variables.take_if(|names| names.len() > VARIABLES_MAX);
            stages.push(known);
        }
    }

    fn base(&self, number: usize, stage: &Stage, stages: &[StageScope]) -> StageScope {
        let lookup = |name: &str| self.globals.get(name).cloned();
        let image = self
            .expander
            .word(&stage.image, &lookup)
            .unwrap_or_default();
        let before = self.file.stages[..number].iter();
        let name = Some(image.to_ascii_lowercase());
        if let Some(base) = before.into_iter().rposition(|stage| stage.name == name) {
            return stages[base].clone();
        }
        let variables = match image.as_str() {
            "scratch" => Some(BTreeSet::from(["PATH".to_owned()])),
            image => (self.variables_of)(image),
        };
        StageScope {
            variables: variables.map(|names| names.into_iter().map(Rc::from).collect()),
            ..StageScope::default()
        }
    }

    fn check_from(&self, number: usize, stage: &Stage, found: &mut Warnings) {
        let lines = stage.from.lines;
        if let Some(name) = &stage.name {
            let before = &self.file.stages[..number];
            if before.iter().any(|stage| stage.name.as_ref() == Some(name)) {
                let text = format!("Duplicate stage name {name:?}, stage names should be unique");
                found.add(DUPLICATE, lines, text);
            }
            if RESERVED_NAMES.contains(&name.as_str()) {
                let text =
                    format!("Stage name should not use the same name as reserved stage {name:?}");
                found.add(RESERVED, lines, text);
            }
        }
        let globals = &self.defaults;
        let known = || globals.keys().copied().chain(PLATFORM_ARGS);
        let platform = stage.platform.as_deref().unwrap_or_default();
        for text in [stage.image.as_str(), platform] {
            for name in self.plain_variables(text) {
                let is_known = globals.contains_key(&*name) || PLATFORM_ARGS.contains(&&*name);
                if !is_known && !found.is_full(FROM_ARG) {
                    let hint = nearest(&name, known());
                    let hint = hint.map_or_else(String::new, |n| format!(" (did you mean {n}?)"));
                    let text = format!("FROM argument '{name}' is not declared{hint}");
                    found.add(FROM_ARG, lines, text);
                }
            }
        }
        if stage.image.contains('$') {
            let lookup = |name: &str| globals.get(name).cloned();
            let image = self
                .expander
                .word(&stage.image, &lookup)
                .unwrap_or_default();
            if Reference::parse(&image).is_err() {
                let text = format!(
                    "Default value for ARG {} results in empty or invalid base image name",
                    stage.image
                );
                found.add(FROM_DEFAULT, lines, text);
            }
        }
        if matches!(platform, "$TARGETPLATFORM" | "${TARGETPLATFORM}") {
            let text = "Setting platform to predefined $TARGETPLATFORM in FROM is redundant as this is the default behavior";
            found.add(TARGET_PLATFORM, lines, text);
        }
        // A stage that is named after its platform is one of several alternatives.
        let name = stage.name.as_deref().unwrap_or_default();
        let is_named_after = platform.split('/').any(|part| name.contains(part));
        if !platform.is_empty() && !platform.contains('$') && !is_named_after {
            let text = format!("FROM --platform flag should not use constant value {platform:?}");
            found.add(FROM_PLATFORM, lines, text);
        }
    }

    fn check_step(&self, step: &Instruction, known: &mut StageScope, found: &mut Warnings) {
        let lines = step.lines;
        for text in texts(&step.kind) {
            self.check_variables(text, lines, known, found);
        }
        match &step.kind {
            Kind::Arg(args) => {
                for (name, _) in args {
                    check_secret("ARG", name, lines, found);
                    known.args.insert(name.clone());
                }
            }
            Kind::Env(pairs) => {
                for (name, _) in pairs {
                    check_secret("ENV", name, lines, found);
                    if let Some(variables) = &mut known.variables {
                        variables.insert(name.as_str().into());
                    }
                }
            }
            Kind::Workdir(path) => {
                if !known.has_workdir && !path.starts_with(['/', '$']) {
                    let text = format!(
                        "Relative workdir {path:?} can have unexpected results if the base image changes"
                    );
                    found.add(WORKDIR, lines, text);
                }
                known.has_workdir = true;
            }
            Kind::Shell(_) => known.has_shell = true,
            Kind::Cmd(Command::Shell(line)) | Kind::Entrypoint(Command::Shell(line))
                if !known.has_shell && !line.is_empty() =>
            {
                let word = step.source.split_whitespace().next().unwrap_or_default();
                let text = format!(
                    "JSON arguments recommended for {word} to prevent unintended behavior related to OS signals"
                );
                found.add(JSON, lines, text);
            }
            _ => {}
        }
    }

    fn check_variables(&self, text: &str, lines: Lines, known: &StageScope, found: &mut Warnings) {
        let Some(variables) = &known.variables else {
            return;
        };
        for name in self.plain_variables(text) {
            if variables.contains(&*name) || known.args.contains(&name) || found.is_full(VARIABLE) {
                continue;
            }
            let all = variables.iter().map(|name| &**name);
            let all = all.chain(known.args.iter().map(String::as_str));
            let hint = nearest(&name, all);
            let hint = hint.map_or_else(String::new, |n| format!(" (did you mean ${n}?)"));
            let text = format!("Usage of undefined variable '${name}'{hint}");
            found.add(VARIABLE, lines, text);
        }
    }

    /// Returns the variables in a text that have no fallback value.
    fn plain_variables(&self, text: &str) -> BTreeSet<String> {
        let names = std::cell::RefCell::new(BTreeSet::new());
        let with_modifier = text.split("${").skip(1).filter_map(|rest| {
            let end = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')?;
            (!rest[end..].starts_with('}')).then(|| &rest[..end])
        });
        let with_modifier: BTreeSet<&str> = with_modifier.collect();
        let lookup = |name: &str| {
            if !with_modifier.contains(name) {
                names.borrow_mut().insert(name.to_owned());
            }
            None
        };
        // A malformed expansion fails the build with a better message.
        let _ = self.expander.word(text, &lookup);
        names.into_inner()
    }
}

/// The values of the `ARG`s before the first stage.
fn globals<'a>(
    file: &'a Dockerfile,
    given: &BTreeMap<String, String>,
    expander: &Expander,
) -> BTreeMap<&'a str, String> {
    let mut globals = BTreeMap::new();
    let args = file.globals.iter().filter_map(|arg| match &arg.kind {
        Kind::Arg(args) => Some(args),
        _ => None,
    });
    for (name, default) in args.flatten() {
        let lookup = |name: &str| globals.get(name).cloned();
        let default = expander.word(default.as_deref().unwrap_or_default(), &lookup);
        let value = given.get(name).cloned().or_else(|| default.ok());
        globals.insert(name.as_str(), value.unwrap_or_default());
    }
    globals
}

/// Returns the parts of an instruction in which variables are expanded.
fn texts(kind: &Kind) -> Vec<&str> {
    match kind {
        Kind::Arg(args) => args
            .iter()
            .filter_map(|(_, default)| default.as_deref())
            .collect(),
        Kind::Env(pairs) | Kind::Label(pairs) => {
            pairs.iter().map(|(_, value)| value.as_str()).collect()
        }
        Kind::Copy(copy) => {
            let sources = copy.sources.iter().map(String::as_str);
            let sources = sources.filter(|source| !source.starts_with("<<"));
            let paths = sources.chain([copy.target.as_str()]);
            paths.chain(copy.chown.as_deref()).collect()
        }
        Kind::Workdir(text) | Kind::User(text) | Kind::Expose(text) | Kind::StopSignal(text) => {
            vec![text]
        }
        Kind::Volume(paths) => paths.iter().map(String::as_str).collect(),
        _ => Vec::new(),
    }
}

fn check_secret(word: &str, name: &str, lines: Lines, found: &mut Warnings) {
    let lower = name.to_ascii_lowercase();
    let has = |words: &[&str]| lower.split('_').any(|part| words.contains(&part));
    if has(&SECRETS) && !has(&NO_SECRETS) {
        let text =
            format!("Do not use ARG or ENV instructions for sensitive data ({word} {name:?})");
        found.add(SECRET, lines, text);
    }
}
