//! Parses the arguments of each instruction.

use std::time::Duration;

use shoal_engine::image::{
    dockerfile::{Lines, json_list},
    words::{abbreviated, raw_words},
};

use super::{
    error::{InstructionError, ParseError},
    lines::{Heredoc, Statement, split_statements, with_heredocs, with_whole_heredocs},
    mount::Mount,
    options::{FlagKind, Options},
};
use crate::{
    limits::{OPERANDS_MAX, check_count},
    text::{hint, without_login},
    units,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Instruction {
    /// The instruction on one line, without the passwords in its URLs.
    pub source: String,
    pub lines: Lines,
    pub kind: Kind,
}

/// An instruction's type and arguments. Variables are not expanded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    From {
        image: String,
        name: Option<String>,
        platform: Option<String>,
    },
    Arg(Vec<(String, Option<String>)>),
    Run(Box<Run>),
    /// `COPY`, and `ADD` with `add`.
    Copy(Box<Copy>),
    Env(Vec<(String, String)>),
    Label(Vec<(String, String)>),
    Workdir(String),
    User(String),
    Cmd(Command),
    Entrypoint(Command),
    Expose(String),
    Volume(Vec<String>),
    StopSignal(String),
    Shell(Vec<String>),
    /// `None` disables the health check.
    Healthcheck(Option<Healthcheck>),
    /// The text of the trigger, which is stored in the image's configuration.
    Onbuild(String),
    Maintainer(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// A line for the shell.
    Shell(String),
    Exec(Vec<String>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    pub command: Command,
    pub heredocs: Vec<Heredoc>,
    pub mounts: Vec<Mount>,
    pub network: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Copy {
    /// Sources may be URLs, and archives are unpacked.
    pub add: bool,
    /// A stage name, stage index or image. `None` selects the build context.
    pub from: Option<String>,
    pub chown: Option<String>,
    pub chmod: Option<String>,
    pub link: bool,
    pub parents: bool,
    pub exclude: Vec<String>,
    pub checksum: Option<String>,
    pub keep_git_dir: bool,
    /// `None` unpacks archives from the context, but not downloaded ones.
    pub unpack: Option<bool>,
    pub sources: Vec<String>,
    pub target: String,
    /// The here-documents that the sources refer to.
    pub heredocs: Vec<Heredoc>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Healthcheck {
    pub command: Command,
    pub interval: Duration,
    pub timeout: Duration,
    pub start_period: Duration,
    pub start_interval: Duration,
    pub retries: u32,
}

/// Parses a single instruction, such as an `ONBUILD` trigger.
pub fn parse_one(text: &str) -> Result<Instruction, ParseError> {
    let parsed = split_statements(text)?;
    let statement = parsed.statements.into_iter().next();
    let statement = statement.ok_or_else(|| ParseError::at(0, "the instruction is empty"))?;
    Instruction::parse(statement, parsed.escape)
}

impl Instruction {
    pub(super) fn parse(statement: Statement, escape: char) -> Result<Self, ParseError> {
        let lines = statement.lines;
        let source = format!("{} {}", statement.word, statement.rest);
        match kind(statement, escape) {
            Ok(kind) => Ok(Self {
                source: without_login(source.trim_end()),
                lines,
                kind,
            }),
            Err(problem) => Err(ParseError::in_lines(lines, problem)),
        }
    }
}

fn arguments(instruction: &str, rule: &'static str) -> InstructionError {
    InstructionError::Arguments(instruction.to_owned(), rule)
}

fn kind(statement: Statement, escape: char) -> Result<Kind, InstructionError> {
    let (word, heredocs) = (statement.word.as_str(), statement.heredocs);
    let known: &[(&str, FlagKind)] = match word {
        "FROM" => &[("platform", FlagKind::Text)],
        "RUN" => &[
            ("mount", FlagKind::List),
            ("network", FlagKind::Text),
            ("security", FlagKind::Text),
            ("device", FlagKind::List),
        ],
        "COPY" => &[
            ("from", FlagKind::Text),
            ("chown", FlagKind::Text),
            ("chmod", FlagKind::Text),
            ("link", FlagKind::Flag),
            ("parents", FlagKind::Flag),
            ("exclude", FlagKind::List),
        ],
        "ADD" => &[
            ("chown", FlagKind::Text),
            ("chmod", FlagKind::Text),
            ("link", FlagKind::Flag),
            ("exclude", FlagKind::List),
            ("checksum", FlagKind::Text),
            ("keep-git-dir", FlagKind::Flag),
            ("unpack", FlagKind::Flag),
        ],
        "HEALTHCHECK" => &[
            ("interval", FlagKind::Text),
            ("timeout", FlagKind::Text),
            ("start-period", FlagKind::Text),
            ("start-interval", FlagKind::Text),
            ("retries", FlagKind::Text),
        ],
        _ => &[],
    };
    let (mut options, rest) = Options::parse(&statement.rest, escape, known)?;
    let one = || match rest {
        "" => Err(arguments(word, "requires exactly one argument")),
        rest => Ok(rest.to_owned()),
    };
    Ok(match word {
        "FROM" => from(rest, options.text("platform"))?,
        "ARG" => arg(rest, escape)?,
        "ENV" => Kind::Env(pairs(word, rest, escape)?),
        "LABEL" => Kind::Label(pairs(word, rest, escape)?),
        "RUN" => run(&mut options, rest, heredocs)?,
        "COPY" | "ADD" => copy(word, options, rest, heredocs)?,
        "WORKDIR" => Kind::Workdir(one()?),
        "USER" => Kind::User(one()?),
        "STOPSIGNAL" => Kind::StopSignal(one()?),
        "MAINTAINER" => Kind::Maintainer(one()?),
        "CMD" => Kind::Cmd(command(rest)),
        "ENTRYPOINT" => Kind::Entrypoint(command(rest)),
        "EXPOSE" if rest.is_empty() => {
            return Err(arguments("EXPOSE", "requires at least one argument"));
        }
        "EXPOSE" => Kind::Expose(rest.to_owned()),
        "VOLUME" => {
            let paths = json_list(rest).unwrap_or_else(|| split_words(rest));
            if paths.is_empty() {
                return Err(arguments("VOLUME", "requires at least one argument"));
            }
            if paths.iter().any(|path| path.trim().is_empty()) {
                return Err(arguments("VOLUME", "specified can not be an empty string"));
            }
            Kind::Volume(paths)
        }
        "SHELL" => match json_list(rest) {
            Some(words) if words.is_empty() => {
                return Err(arguments("SHELL", "requires at least one argument"));
            }
            Some(words) => Kind::Shell(words),
            None => {
                return Err(arguments(
                    "SHELL",
                    "requires the arguments to be in JSON form",
                ));
            }
        },
        "HEALTHCHECK" => healthcheck(&mut options, rest)?,
        "ONBUILD" => onbuild(rest, &heredocs)?,
        other => {
            let hint = hint(other, WORDS.into_iter());
            return Err(InstructionError::Unknown(abbreviated(other), hint));
        }
    })
}

const WORDS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

fn from(rest: &str, platform: Option<String>) -> Result<Kind, InstructionError> {
    let words = split_words(rest);
    let name = match &words[..] {
        [_] => None,
        [_, r#as, name] if r#as.eq_ignore_ascii_case("as") => {
            let lower = name.to_ascii_lowercase();
            let mut bytes = lower.bytes();
            let is_valid = bytes.next().is_some_and(|byte| byte.is_ascii_lowercase())
                && bytes.all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
            if !is_valid {
                return Err(InstructionError::StageName(name.clone()));
            }
            Some(lower)
        }
        _ => return Err(arguments("FROM", "requires either one or three arguments")),
    };
    Ok(Kind::From {
        image: words[0].clone(),
        name,
        platform,
    })
}

fn arg(rest: &str, escape: char) -> Result<Kind, InstructionError> {
    let words = raw_words(rest, escape);
    if words.is_empty() {
        return Err(arguments("ARG", "requires at least one argument"));
    }
    let args = words.into_iter().map(|word| match word.split_once('=') {
        Some(("", _)) => Err(arguments("ARG", "names can not be blank")),
        Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
        None => Ok((word, None)),
    });
    Ok(Kind::Arg(args.collect::<Result<_, _>>()?))
}

/// `a=b c="d e"`, or the old form `a b c` that means a = "b c".
fn pairs(
    instruction: &str,
    rest: &str,
    escape: char,
) -> Result<Vec<(String, String)>, InstructionError> {
    let words = raw_words(rest, escape);
    let Some(first) = words.first() else {
        return Err(arguments(instruction, "requires at least one argument"));
    };
    if !first.contains('=') {
        let value = rest[first.len()..].trim();
        if value.is_empty() {
            return Err(arguments(instruction, "must have two arguments"));
        }
        return Ok(vec![(first.clone(), value.to_owned())]);
    }
    let pairs = words.iter().map(|word| match word.split_once('=') {
        Some(("", _)) => Err(arguments(instruction, "names can not be blank")),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(InstructionError::MissingEquals(word.clone())),
    });
    pairs.collect()
}

fn run(
    options: &mut Options,
    rest: &str,
    heredocs: Vec<Heredoc>,
) -> Result<Kind, InstructionError> {
    if let Some(security) = options.text("security").filter(|mode| mode != "sandbox") {
        return Err(InstructionError::Security(security));
    }
    if let Some(device) = options.list("device").pop() {
        return Err(InstructionError::Device(device));
    }
    if rest.is_empty() {
        return Err(arguments("RUN", "requires at least one argument"));
    }
    let network = options.text("network");
    if let Some(network) = &network
        && !["default", "none", "host"].contains(&network.as_str())
    {
        return Err(InstructionError::Network(network.clone()));
    }
    let mounts = options.list("mount");
    let mounts = mounts.iter().map(|text| Mount::parse(text));
    Ok(Kind::Run(Box::new(Run {
        command: command(rest),
        heredocs,
        mounts: mounts.collect::<Result<_, _>>()?,
        network,
    })))
}

fn copy(
    instruction: &str,
    mut options: Options,
    rest: &str,
    heredocs: Vec<Heredoc>,
) -> Result<Kind, InstructionError> {
    let mut sources = json_list(rest).unwrap_or_else(|| with_whole_heredocs(split_words(rest)));
    let target = sources.pop();
    let Some(target) = target.filter(|_| !sources.is_empty()) else {
        return Err(arguments(
            instruction,
            "requires at least two arguments, but only one was provided. Destination could not be determined",
        ));
    };
    check_count(sources.len(), OPERANDS_MAX, "sources")?;
    Ok(Kind::Copy(Box::new(Copy {
        add: instruction == "ADD",
        from: options.text("from"),
        chown: options.text("chown"),
        chmod: options.text("chmod"),
        link: options.flag("link").unwrap_or(false),
        parents: options.flag("parents").unwrap_or(false),
        exclude: options.list("exclude"),
        checksum: options.text("checksum"),
        keep_git_dir: options.flag("keep-git-dir").unwrap_or(false),
        unpack: options.flag("unpack"),
        sources,
        target,
        heredocs,
    })))
}

fn healthcheck(options: &mut Options, rest: &str) -> Result<Kind, InstructionError> {
    let (kind, rest) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    match kind.to_ascii_uppercase().as_str() {
        "" => return Err(arguments("HEALTHCHECK", "requires at least one argument")),
        "NONE" if rest.trim().is_empty() => return Ok(Kind::Healthcheck(None)),
        "NONE" => return Err(arguments("HEALTHCHECK", "NONE takes no arguments")),
        "CMD" if rest.trim().is_empty() => {
            return Err(InstructionError::MissingHealthCommand);
        }
        "CMD" => {}
        other => return Err(InstructionError::HealthcheckType(other.to_owned())),
    }
    let mut duration = |name: &str| match options.text(name) {
        None => Ok(Duration::ZERO),
        Some(text) => {
            let found = units::duration(&text);
            let found =
                found.ok_or_else(|| InstructionError::Duration(name.to_owned(), text.clone()))?;
            if found < Duration::from_millis(1) && !found.is_zero() {
                return Err(InstructionError::ShortInterval(name.to_owned()));
            }
            Ok(found)
        }
    };
    let (interval, timeout) = (duration("interval")?, duration("timeout")?);
    let (start_period, start_interval) = (duration("start-period")?, duration("start-interval")?);
    let retries = options.text("retries").unwrap_or_default();
    let retries = match retries.as_str() {
        "" => 0,
        text => text
            .parse()
            .map_err(|_| InstructionError::Retries(text.to_owned()))?,
    };
    Ok(Kind::Healthcheck(Some(Healthcheck {
        command: command(rest.trim()),
        interval,
        timeout,
        start_period,
        start_interval,
        retries,
    })))
}

fn onbuild(rest: &str, heredocs: &[Heredoc]) -> Result<Kind, InstructionError> {
    // `parse_one` skips a byte order mark, which must not hide a nested `ONBUILD`.
    let trigger = rest.trim_start_matches('\u{feff}');
    let word = trigger.split_whitespace().next().unwrap_or_default();
    match word.to_ascii_uppercase().as_str() {
        "" => Err(arguments("ONBUILD", "requires at least one argument")),
        "ONBUILD" => Err(InstructionError::ChainedTrigger),
        word @ ("MAINTAINER" | "FROM") => {
            Err(arguments(word, "isn't allowed as an ONBUILD trigger"))
        }
        _ => {
            let text = with_heredocs(rest, heredocs);
            // Parse the trigger now, so that its author sees the error rather than the image's users.
            parse_one(&text).map_err(|error| InstructionError::Trigger(error.problem))?;
            Ok(Kind::Onbuild(text))
        }
    }
}

/// The exec form is a JSON list of strings; anything else is given to the shell.
fn command(rest: &str) -> Command {
    json_list(rest).map_or_else(|| Command::Shell(rest.to_owned()), Command::Exec)
}

fn split_words(rest: &str) -> Vec<String> {
    rest.split_whitespace().map(str::to_owned).collect()
}
