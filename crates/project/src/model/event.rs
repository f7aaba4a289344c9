//! What the engine reports while it works.

use std::rc::Rc;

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

/// Omits a prefix from the names in events and progress, such as that of a temporary fork.
pub(crate) struct Shortened<T> {
    pub(crate) inner: T,
    pub(crate) prefix: String,
}

impl<T> Shortened<T> {
    fn text(&self, text: &str) -> String {
        text.replace(&self.prefix, "")
    }
}

impl Reporter for Shortened<Rc<dyn Reporter>> {
    fn report(&self, event: Event<'_>) -> Result {
        match event {
            Event::Line(text) => self.inner.report(Event::Line(&self.text(text))),
            Event::Note(text) => self.inner.report(Event::Note(&self.text(text))),
            other => self.inner.report(other),
        }
    }

    fn progress(&self, channel: Channel) -> Box<dyn ProgressLines> {
        Box::new(Shortened {
            inner: self.inner.progress(channel),
            prefix: self.prefix.clone(),
        })
    }
}

impl ProgressLines for Shortened<Box<dyn ProgressLines>> {
    fn show(&mut self, name: &str, text: &str, fraction: Option<Fraction>) -> Result {
        let (name, text) = (self.text(name), self.text(text));
        self.inner.show(&name, &text, fraction)
    }

    fn remove(&mut self, name: &str) {
        let name = self.text(name);
        self.inner.remove(&name);
    }

    fn clear(&mut self) {
        self.inner.clear();
    }

    fn message(&mut self, text: &str) -> Result {
        let text = self.text(text);
        self.inner.message(&text)
    }

    fn leave(&mut self) -> Result {
        self.inner.leave()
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
