//! The parts of Dockerfile builds that both the builder and its clients need: the syntax of contexts and arguments, and source excerpts.

use std::fmt::Write as _;

use crate::reference::{ParseReferenceError, Reference};

/// The prefix that marks a named build context as an image.
pub const IMAGE_SCHEME: &str = "docker-image://";

/// The number of lines that an excerpt shows before and after the marked ones.
pub const EXCERPT_CONTEXT: u32 = 2;
/// The maximum number of lines in an excerpt.
const EXCERPT_MAX: usize = 200;
/// Characters of a word that an error shows.
const SHOWN_MAX: usize = 200;
const RULER: &str = "--------------------";

/// An inclusive range of lines in a Dockerfile, counted from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lines {
    pub first: u32,
    pub last: u32,
}

/// Formats `lines` of the Dockerfile `name`, marked and with some context. `text` yields numbered lines.
pub fn excerpt<'a>(name: &str, text: impl Iterator<Item = (u32, &'a str)>, lines: Lines) -> String {
    let mut out = format!("{name}:{}\n{RULER}\n", lines.first);
    let shown = text
        .skip_while(|(number, _)| number + EXCERPT_CONTEXT < lines.first)
        .take_while(|(number, _)| *number <= lines.last.saturating_add(EXCERPT_CONTEXT));
    for (number, line) in shown.take(EXCERPT_MAX) {
        let is_marked = (lines.first..=lines.last).contains(&number);
        let mark = if is_marked { ">>>" } else { "   " };
        let _ = writeln!(out, "{number:4} | {mark} {}", abbreviated(line));
    }
    out + RULER + "\n"
}

/// Truncates a text that is too long for a message.
pub fn abbreviated(text: &str) -> String {
    match text.char_indices().nth(SHOWN_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// The error returned when the name of a build context is not a valid image reference.
#[derive(Debug, thiserror::Error)]
#[error("invalid context name {0}: {1}")]
pub struct ContextNameError(String, ParseReferenceError);

/// Normalizes the name of a context like an image reference, so that `alpine:latest` and `alpine` are equal.
pub fn context_name(text: &str) -> Result<String, ContextNameError> {
    let reference =
        Reference::parse(text).map_err(|error| ContextNameError(text.to_owned(), error))?;
    let name = reference.with_default_tag().familiar();
    Ok(name.strip_suffix(":latest").unwrap_or(&name).to_owned())
}

/// Whether `text` is a git or HTTP URL rather than a path.
pub fn is_remote(text: &str) -> bool {
    GitUrl::parse(text).is_some() || is_http(text)
}

pub fn is_http(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

/// A git URL of the form `URL[#REFERENCE[:DIRECTORY]]`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GitUrl<'a> {
    pub url: &'a str,
    /// A branch, tag or commit. Empty selects the default branch.
    pub reference: &'a str,
    /// A subdirectory of the repository, or empty.
    pub directory: &'a str,
}

impl<'a> GitUrl<'a> {
    /// Returns `None` if `text` does not name a git repository.
    pub fn parse(text: &'a str) -> Option<Self> {
        let (url, rest) = text.split_once('#').unwrap_or((text, ""));
        let (reference, directory) = rest.split_once(':').unwrap_or((rest, ""));
        let path = url.split('?').next().unwrap_or_default();
        let is_git = ["git@", "git://", "ssh://"]
            .iter()
            .any(|prefix| url.starts_with(prefix))
            || is_http(url) && path.trim_end_matches('/').strip_suffix(".git").is_some();
        is_git.then_some(Self {
            url,
            reference,
            directory,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn git_urls_are_recognized() {
        let found = GitUrl::parse("https://x/y.git#v1:docs/a");
        let expected = GitUrl {
            url: "https://x/y.git",
            reference: "v1",
            directory: "docs/a",
        };
        assert_eq!(found, Some(expected));
        for text in ["git@x:y/z", "ssh://x/y", "http://x/y.git/", "git://x/y#:z"] {
            assert!(GitUrl::parse(text).is_some(), "{text}");
        }
        for text in ["https://x/y.tar.gz", "y.git", "https://x/y#z.git", "/git@x"] {
            assert!(GitUrl::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn context_names_are_normalized_like_images() {
        let name = |text| context_name(text).unwrap();
        assert_eq!(name("alpine:latest"), "alpine");
        assert_eq!(name("docker.io/library/alpine"), "alpine");
        assert_eq!(name("alpine:3"), "alpine:3");
        assert!(context_name("A b").is_err());
    }
}
