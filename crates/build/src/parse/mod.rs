//! The Dockerfile parser. It does not resolve names or expand variables.

mod error;
mod instruction;
mod lines;
mod mount;
mod options;

use crate::limits::{STAGES_MAX, check_count};
pub use shoal_engine::image::dockerfile::Lines;

pub(crate) use self::lines::{Statement, Text, split_statements, with_heredocs};
pub use self::{
    error::ParseError,
    instruction::{Command, Copy, Healthcheck, Instruction, Kind, Run, parse_one},
    lines::Heredoc,
    mount::{Mount, MountKind, Sharing},
};

const NO_STAGE: &str = "no build stage in current context: FROM is missing";

/// A whole Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dockerfile {
    pub escape: char,
    /// `ARG`s before the first stage.
    pub globals: Vec<Instruction>,
    pub stages: Vec<Stage>,
}

/// Instructions from one `FROM` up to the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stage {
    pub image: String,
    /// In lower case. `None` if the stage has no name.
    pub name: Option<String>,
    pub platform: Option<String>,
    pub from: Instruction,
    pub steps: Vec<Instruction>,
}

impl Dockerfile {
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let parsed = lines::split_statements(text)?;
        if let Some((line, syntax)) = &parsed.syntax {
            check_syntax(*line, syntax)?;
        }
        let (mut globals, mut stages) = (Vec::new(), Vec::<Stage>::new());
        for statement in parsed.statements {
            let instruction = Instruction::parse(statement, parsed.escape)?;
            if let Kind::From {
                image,
                name,
                platform,
            } = &instruction.kind
            {
                check_count(stages.len() + 1, STAGES_MAX, "stages")
                    .map_err(|problem| ParseError::in_lines(instruction.lines, problem))?;
                stages.push(Stage {
                    image: image.clone(),
                    name: name.clone(),
                    platform: platform.clone(),
                    from: instruction,
                    steps: Vec::new(),
                });
                continue;
            }
            match stages.last_mut() {
                Some(stage) => stage.steps.push(instruction),
                None if matches!(instruction.kind, Kind::Arg(_)) => globals.push(instruction),
                None => {
                    return Err(ParseError::in_lines(instruction.lines, NO_STAGE));
                }
            }
        }
        if stages.is_empty() {
            let text = if globals.is_empty() {
                "file with no instructions"
            } else {
                NO_STAGE
            };
            return Err(ParseError::at(0, text));
        }
        Ok(Self {
            escape: parsed.escape,
            globals,
            stages,
        })
    }
}

/// Whether the image is Docker's Dockerfile frontend, in any release, or a copy of it under another registry or owner.
pub fn is_own_syntax(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or_default();
    let name = name.split(['@', ':']).next().unwrap_or_default();
    matches!(name, "dockerfile" | "dockerfile-upstream")
}

fn check_syntax(line: u32, syntax: &str) -> Result<(), ParseError> {
    if is_own_syntax(syntax) {
        return Ok(());
    }
    let text = format!(
        "the custom Dockerfile frontend {syntax} is not supported by shoal: remove the syntax directive to use the standard Dockerfile syntax"
    );
    Err(ParseError::at(line, text))
}

#[cfg(test)]
mod tests;
