//! Describes a rendering by its differences from the previous one.

use std::collections::HashMap;

use serde::Serialize;

/// A chunk starts at each of these. Text is escaped, so only tags can match.
const BOUNDARIES: [&str; 6] = ["<tr", "<li", "<section", "<svg", "</svg", "</table"];

#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub(crate) enum Chunk {
    /// The index of a chunk of the previous rendering.
    Kept(usize),
    New(String),
}

/// The HTML that a browser has.
#[derive(Default)]
pub(crate) struct Shown(String);

impl Shown {
    /// Returns the chunks of `html`, or `None` if nothing has changed.
    pub(crate) fn replace(&mut self, html: String) -> Option<Vec<Chunk>> {
        if html == self.0 {
            return None;
        }
        let known: HashMap<_, _> = split(&self.0).into_iter().zip(0..).collect();
        let chunks = split(&html)
            .into_iter()
            .map(|chunk| match known.get(chunk) {
                Some(&index) => Chunk::Kept(index),
                None => Chunk::New(chunk.to_owned()),
            });
        let chunks = chunks.collect();
        self.0 = html;
        Some(chunks)
    }
}

fn split(html: &str) -> Vec<&str> {
    let mut chunks = Vec::new();
    let mut start = 0;
    for (at, _) in html.match_indices('<') {
        if BOUNDARIES.iter().any(|tag| html[at..].starts_with(tag)) {
            chunks.push(&html[start..at]);
            start = at;
        }
    }
    chunks.push(&html[start..]);
    chunks.retain(|chunk| !chunk.is_empty());
    chunks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_rows_are_sent_also_when_rows_move() {
        let mut shown = Shown::default();
        let first = "<table><tr>a</tr><tr>b</tr><tr>c</tr></table>";
        assert_eq!(shown.replace(first.into()).unwrap().len(), 5);
        assert_eq!(shown.replace(first.into()), None);
        let patch = shown.replace("<table><tr>c</tr><tr>a</tr><tr>é</tr></table>".into());
        assert_eq!(
            serde_json::to_string(&patch).unwrap(),
            r#"[0,3,1,"<tr>é</tr>",4]"#
        );
    }
}
