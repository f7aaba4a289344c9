//! The errors in a Compose file, each with its line and the path of the field.

use std::fmt;

/// An error in the value of one field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fault {
    /// The line number, starting at 1, or 0 if it is unknown.
    pub(super) line: usize,
    /// The keys from the root down to the value.
    pub(super) path: Vec<String>,
    message: String,
}

/// A list of faults. It is never empty when it is returned as an error.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Faults(Vec<Fault>);

impl Faults {
    pub(super) fn new(line: usize, message: impl Into<String>) -> Self {
        Self(vec![Fault {
            line,
            path: Vec::new(),
            message: message.into(),
        }])
    }

    /// Prepends `key` to the path of each fault.
    pub(super) fn under(mut self, key: impl ToString) -> Self {
        for fault in &mut self.0 {
            fault.path.insert(0, key.to_string());
        }
        self
    }

    pub(super) fn add(&mut self, others: Self) {
        self.0.extend(others.0);
    }

    /// Returns the value, or records its faults and returns the default.
    pub(super) fn take<T: Default>(&mut self, read: Result<T, Self>) -> T {
        read.unwrap_or_else(|faults| {
            self.add(faults);
            T::default()
        })
    }

    /// Returns `value` if no fault was recorded.
    pub(super) fn or<T>(self, value: T) -> Result<T, Self> {
        if self.0.is_empty() {
            Ok(value)
        } else {
            Err(self)
        }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sorts the faults by line, and keeps only the first fault of each field.
    pub(super) fn sorted(mut self) -> Vec<Fault> {
        self.0
            .sort_by(|a, b| (a.line, &a.path).cmp(&(b.line, &b.path)));
        self.0.dedup_by(|a, b| a.line == b.line && a.path == b.path);
        self.0
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            return write!(f, "(root) {}", self.message);
        }
        write!(f, "{} {}", self.path.join("."), self.message)
    }
}
