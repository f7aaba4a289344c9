//! The name of a project, and the names and labels of its objects.

use shoal_api_types::{client::Filters, wire::Map};

use crate::error::{Error, Result};

/// The label that holds the stack's name. Every object of a stack has it.
pub const NAMESPACE: &str = "com.docker.stack.namespace";

/// The name of a stack.
pub struct Stack<'a>(pub &'a str);

impl<'a> Stack<'a> {
    /// Removes the stack's prefix from the name of one of its objects.
    pub fn short_name<'n>(&self, name: &'n str) -> &'n str {
        let rest = name.strip_prefix(self.0);
        rest.and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
    }

    pub fn checked(name: &'a str) -> Result<Self, Error> {
        let blank = |c: char| c.is_whitespace() || c == '"' || c == '\'';
        if name.trim_matches(blank).is_empty() {
            return Err(Error::message(format!("invalid stack name: {name:?}")));
        }
        Ok(Self(name))
    }

    /// Narrows `filters` to the objects of this stack.
    pub fn select(&self, filters: Filters) -> Filters {
        filters.with("label", format!("{NAMESPACE}={}", self.0))
    }

    pub fn filters(&self) -> Filters {
        self.select(Filters::default())
    }

    /// Prefixes a name with the stack's name.
    pub fn scope(&self, name: &str) -> String {
        format!("{}_{name}", self.0)
    }

    /// Returns the explicit name if there is one, or else the prefixed key.
    pub fn name(&self, given: &str, own: &str) -> String {
        if given.is_empty() {
            self.scope(own)
        } else {
            given.to_owned()
        }
    }

    pub fn labels(&self, labels: &Map) -> Map {
        let mut labels = labels.clone();
        labels.insert(NAMESPACE.to_owned(), self.0.to_owned());
        labels
    }
}

/// The stack's name is a prefix of service and network names, so it must follow their rules.
pub fn check_new_name(stack: &str) -> Result {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if stack.chars().all(is_inner) && stack.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return Ok(());
    }
    Err(Error::message(format!(
        "invalid stack name: {stack:?}. It must begin with a letter or digit, and contain only letters, digits, \"-\" and \"_\""
    )))
}
