//! Dockerfile parse errors. They use BuildKit's wording if BuildKit has the same error.

use std::fmt;

use shoal_engine::image::{dockerfile::Lines, words::WordError};

use crate::limits::LimitError;

/// A Dockerfile is invalid. The messages are Docker's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParseError {
    pub lines: Lines,
    pub problem: String,
}

impl ParseError {
    pub(crate) fn at(line: u32, problem: impl fmt::Display) -> Self {
        let lines = Lines {
            first: line,
            last: line,
        };
        Self::in_lines(lines, problem)
    }

    pub(crate) fn in_lines(lines: Lines, problem: impl fmt::Display) -> Self {
        Self {
            lines,
            problem: problem.to_string(),
        }
    }
}

impl fmt::Display for ParseError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (line, problem) = (self.lines.first, &self.problem);
        if line == 0 {
            return f.write_str(problem);
        }
        write!(f, "dockerfile parse error on line {line}: {problem}")
    }
}

impl std::error::Error for ParseError {}

#[derive(Debug, thiserror::Error)]
pub(crate) enum InstructionError {
    /// An unknown instruction, with its name and a hint.
    #[error("unknown instruction: {0}{1}")]
    Unknown(String, String),
    /// Invalid arguments, with the instruction's name and the rule that the arguments break.
    #[error("{0} {1}")]
    Arguments(String, &'static str),
    #[error(
        "invalid name for build stage: {0:?}, name can't start with a number or contain symbols"
    )]
    StageName(String),
    #[error("Syntax error - can't find = in {0:?}. Must be of the form: name=value")]
    MissingEquals(String),

    /// An unknown flag, with its name and a hint.
    #[error("unknown flag: --{0}{1}")]
    UnknownFlag(String, String),
    #[error("expecting boolean value for flag --{0}, not: {1}")]
    NotBoolean(String, String),
    #[error("missing a value on flag: --{0}")]
    MissingValue(String),
    #[error("duplicate flag specified: --{0}")]
    DuplicateFlag(String),
    #[error("--security={0} is not supported by shoal: steps always run in a sandbox")]
    Security(String),
    #[error("--device={0} is not supported by shoal yet")]
    Device(String),
    #[error("invalid network mode: {0}")]
    Network(String),

    #[error("missing command after HEALTHCHECK CMD")]
    MissingHealthCommand,
    #[error("unknown type {0:?} in HEALTHCHECK (try CMD)")]
    HealthcheckType(String),
    #[error("time: invalid duration {1:?} for --{0}: a unit is required, as in 30s")]
    Duration(String, String),
    #[error("interval {0:?} cannot be less than 1ms")]
    ShortInterval(String),
    #[error("--retries must be at least 0 (not {0:?})")]
    Retries(String),

    #[error("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed")]
    ChainedTrigger,
    /// The instruction after `ONBUILD` failed to parse.
    #[error("{0}")]
    Trigger(String),

    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Limit(#[from] LimitError),
}

/// A mistake in `RUN --mount`.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error("missing closing quote in --mount={0}")]
    UnclosedQuote(String),
    #[error("invalid field '{0}' must be a key=value pair")]
    NotAPair(String),
    #[error("unexpected key '{0}' in '{1}'")]
    Key(String, String),
    #[error("invalid value for '{0}' in '{1}'")]
    Value(String, String),
    #[error("unsupported mount type {0:?}")]
    Type(String),
    #[error("unsupported sharing value {0:?}")]
    Sharing(String),
    #[error("'sharing' is only valid for mounts of type cache")]
    SharingWithoutCache,
    #[error("invalid mount config: target is required")]
    MissingTarget,
    #[error("one of source, target required")]
    MissingSecret,
    #[error(transparent)]
    Expansion(#[from] WordError),
}
