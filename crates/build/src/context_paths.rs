//! Determines which paths of the context a build reads, so that the client sends only those.

use std::collections::BTreeSet;

use shoal_engine::{
    Tree,
    image::{dockerfile::is_remote, pattern::clean},
};

use crate::parse::{Instruction, Kind, MountKind};

/// Above this number of paths, the build requests the whole context. Each path is sent as a request header, and the client
/// compares every file with every path.
const PATHS_MAX: usize = 64;

/// Paths and patterns, each including its descendants. The empty path is the whole context.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ContextPaths(BTreeSet<String>);

impl ContextPaths {
    /// Collects the paths that `steps` read. Sources that contain variables are skipped, because their values are unknown until
    /// the step runs.
    pub(crate) fn by<'a>(steps: impl Iterator<Item = &'a Instruction>) -> Self {
        let mut sources = Vec::new();
        for step in steps {
            match &step.kind {
                Kind::Copy(copy) if copy.from.is_none() => sources.extend(&copy.sources),
                Kind::Run(run) => {
                    let binds = run.mounts.iter().filter(|m| m.kind == MountKind::Bind);
                    let own = binds.filter(|mount| mount.from.is_none());
                    sources.extend(own.map(|mount| &mount.source));
                }
                _ => {}
            }
        }
        sources.retain(|s| !s.contains(['$', '"']) && !s.starts_with("<<") && !is_remote(s));
        Self::of(sources)
    }

    pub(crate) fn of<'a>(sources: impl IntoIterator<Item = &'a String>) -> Self {
        let paths: BTreeSet<String> = sources.into_iter().map(|s| requested_path(s)).collect();
        if paths.len() > PATHS_MAX || paths.contains("") {
            return Self::all();
        }
        Self(paths)
    }

    pub(crate) fn all() -> Self {
        Self([String::new()].into())
    }

    /// Returns whether the client may have omitted a file. Clients follow each symbolic link only once, so files behind a chain
    /// of links may be missing.
    pub(crate) fn may_be_missing(&self, sent: &Tree) -> bool {
        let mut paths = self.0.iter().map(String::as_bytes);
        paths.any(|path| {
            !sent
                .resolve(path)
                .is_ok_and(|real| real == path || matches!(sent.status(&real), Ok(Some(_))))
        })
    }

    /// Returns whether these paths include all of `other`. A directory does not count as including a path below it, because
    /// that path may be a link that points outside the directory.
    pub(crate) fn covers(&self, other: &Self) -> bool {
        self.0.contains("") || self.0.is_superset(&other.0)
    }

    /// Returns the paths to request. An empty list requests the whole context.
    pub(crate) fn paths(&self) -> Vec<&str> {
        let paths = self.0.iter().map(String::as_str);
        paths.filter(|path| !path.is_empty()).collect()
    }
}

/// Returns the path to request for a source. This is the source itself if all clients interpret it in the same way, and
/// otherwise the whole context. Clients differ in their pattern syntax, and follow links only in the requested paths.
fn requested_path(source: &str) -> String {
    let path = clean(source);
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-@/*".contains(letter);
    let above = path.rsplit_once('/').map_or("", |(above, _)| above);
    if path.chars().all(is_plain) && !above.contains('*') && !path.contains("**") {
        return path;
    }
    String::new()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::Dockerfile;

    fn used(steps: &str) -> ContextPaths {
        let file = Dockerfile::parse(&format!("FROM x\n{steps}\n")).unwrap();
        ContextPaths::by(file.stages[0].steps.iter())
    }

    #[test]
    fn only_what_steps_name_is_asked_for() {
        let found = used(
            "COPY ./package*.json /src/ /app/\nCOPY --from=y a b\nADD https://h/f $dir /\n\
             RUN --mount=source=go.mod,target=/m --mount=type=cache,target=/c x",
        );
        assert_eq!(found.paths(), ["go.mod", "package*.json", "src"]);
        assert!(found.covers(&used("COPY src /")) && !found.covers(&used("COPY src/link /")));
    }

    #[test]
    fn what_clients_may_read_otherwise_asks_for_everything() {
        for step in [
            "COPY . /",
            "COPY a/*/b /",
            "COPY !a /",
            "COPY ** /",
            "RUN --mount=target=/s x",
        ] {
            let found = used(&format!("COPY b /\n{step}"));
            assert!(
                found.paths().is_empty() && found.covers(&used("COPY c /")),
                "{step}"
            );
        }
    }
}
