//! Dockerfiles: text in, instructions out. Nothing is resolved, and variables stay as they are written.

mod error;
mod instruction;
mod lines;
mod mount;
mod options;

use crate::limits::{STAGES_MAX, check_count};
pub use shoal_engine::image::dockerfile::Lines;

pub(crate) use self::lines::{Statement, Text, cut, with_heredocs};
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
    /// In small letters; `None`: it has its number only.
    pub name: Option<String>,
    pub platform: Option<String>,
    pub from: Instruction,
    pub steps: Vec<Instruction>,
}

impl Dockerfile {
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let cut = lines::cut(text)?;
        if let Some((line, syntax)) = &cut.syntax {
            check_syntax(*line, syntax)?;
        }
        let (mut globals, mut stages) = (Vec::new(), Vec::<Stage>::new());
        for statement in cut.statements {
            let instruction = Instruction::parse(statement, cut.escape)?;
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
            escape: cut.escape,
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
        "syntax {syntax} is another program that reads the file, and shoal runs none: remove the line to use Docker's own language"
    );
    Err(ParseError::at(line, text))
}

#[cfg(test)]
mod tests;
