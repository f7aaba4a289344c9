//! What the engine reports while it works.
use shoal_api_types::wire::{DeploymentProblem, Identity, LostFact};

use crate::error::Result;

/// The progress of one line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fraction {
    pub current: u64,
    pub total: u64,
    /// Whether to show the two numbers as sizes after the bar.
    pub counts: bool,
}

/// Something that a caller may show or record.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A step or a result.
    Line(&'a str),
    /// A warning or an explanation.
    Note(&'a str),
    /// The change is undone because of these losses, which the user could accept.
    Lost(&'a [LostFact]),
    /// The cluster knows the caller by this identity, which may expire soon.
    Identified(&'a Identity),
    /// The leader would refuse this object.
    Refused(&'a DeploymentProblem),
}

/// Where progress belongs.
#[derive(Debug, Clone, Copy)]
pub enum Channel {
    /// Among the events [`Event::Line`].
    Lines,
    /// Among the events [`Event::Note`].
    Notes,
    /// Only in a display that can erase it.
    Transient,
}

pub trait Reporter {
    /// An error ends the operation, unless the event is a note.
    fn report(&self, event: Event<'_>) -> Result;

    fn progress(&self, _channel: Channel) -> Box<dyn ProgressLines> {
        Box::new(Silent)
    }
}

/// Named lines that change while an operation waits.
pub trait ProgressLines {
    fn show(&mut self, _name: &str, _text: &str, _fraction: Option<Fraction>) -> Result {
        Ok(())
    }

    fn remove(&mut self, _name: &str) {}

    fn clear(&mut self) {}

    /// Freezes the lines, and adds a message below them.
    fn message(&mut self, _text: &str) -> Result {
        Ok(())
    }

    /// Freezes the lines after an interruption.
    fn leave(&mut self) -> Result {
        Ok(())
    }
}

/// Discards events and progress.
pub struct Silent;

impl Reporter for Silent {
    fn report(&self, _event: Event<'_>) -> Result {
        Ok(())
    }
}

impl ProgressLines for Silent {}
