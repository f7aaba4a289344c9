//! What Shoal reads from GitHub, GitLab and Gitea, and what it tells them.

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::{
    git::{GitSource, Transport},
    object::Sensitive,
};

/// The start of the names of Shoal's own commit statuses.
pub const STATUS_PREFIX: &str = "shoal/";

/// The API that a forge has. Forgejo has Gitea's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr, EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum ForgeKind {
    GitHub,
    GitLab,
    #[strum(to_string = "gitea", serialize = "forgejo")]
    Gitea,
}

/// A forge that the cluster is connected to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForgeAccount {
    pub kind: ForgeKind,
    /// The web address in lower case up to its path, without a trailing slash.
    pub url: String,
    /// Only the leader uses it, and only for this forge's API.
    pub token: Sensitive,
    /// The token's account. Empty if the token may not read it.
    pub login: String,
}

impl ForgeAccount {
    /// Returns the path of `source`, such as `team/shop`, if the repository is on this forge.
    pub fn repository<'a>(&self, source: &'a GitSource) -> Option<&'a str> {
        let rest = self.url.split_once("://")?.1;
        let (server, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let (theirs, path) = (
            source.server().to_lowercase(),
            source.parts().1.trim_matches('/'),
        );

        let path = if matches!(source.transport(), Transport::Http | Transport::Https) {
            let below = path.strip_prefix(prefix).filter(|_| theirs == server)?;
            below
                .strip_prefix('/')
                .or_else(|| prefix.is_empty().then_some(below))?
        } else {
            // SSH has a port of its own, and GitHub and GitLab also offer it under other names.
            let names = ["", "ssh.", "altssh."].map(|name| format!("{name}{}", host(server)));
            names
                .iter()
                .any(|name| name == host(&theirs))
                .then_some(path)?
        };
        Some(path.strip_suffix(".git").unwrap_or(path))
    }
}

fn host(server: &str) -> &str {
    let with_port = server.rsplit_once(':').filter(|_| !server.ends_with(']'));
    with_port.map_or(server, |(host, _)| host)
}

/// The newest run of one CI job for a commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// The name that the forge shows.
    pub name: String,
    pub state: CheckState,
}

impl Check {
    /// Returns the name without the values of a matrix, or the event that Gitea appends.
    pub fn base_name(&self) -> &str {
        self.name.split(" (").next().unwrap_or_default()
    }

    /// Returns whether `name` selects this check. `test` selects `CI / test (push)`.
    pub fn is_named(&self, name: &str) -> bool {
        let base = self.base_name();
        let job = base.rsplit("/ ").next().unwrap_or_default();
        [self.name.as_str(), base, job].contains(&name)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckState {
    /// It is queued or running.
    Pending,
    Passed,
    /// It has failed, was cancelled, or has ended in a way that Shoal does not know.
    Failed,
    /// It was skipped, or may fail. It neither passes nor blocks a commit.
    Neutral,
}

/// The result of a deployment, as the forge shows it beside the commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitStatus {
    /// Starts with [`STATUS_PREFIX`]. A later status replaces one of the same name.
    pub name: String,
    pub state: StatusState,
    pub description: String,
    /// Empty for no link.
    pub link: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StatusState {
    Pending,
    Success,
    Failure,
}

/// A pull request, or GitLab's merge request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PullRequest {
    /// The number within its repository.
    pub number: u64,
    /// It is neither closed nor merged.
    pub is_open: bool,
    /// The branch is in the repository itself. That is not so for a fork, or an unknown repository.
    pub is_internal: bool,
    /// The short name of the branch with the changes.
    pub branch: String,
    /// The short name of the branch that the changes are meant for.
    pub base: String,
    pub author: Author,
    pub labels: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Author {
    pub id: u64,
    pub login: String,
    pub is_bot: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repository_belongs_only_to_the_forge_on_its_server() {
        let cases = [
            (
                "https://github.com",
                "git@github.com:team/shop.git",
                Some("team/shop"),
            ),
            (
                "https://github.com",
                "ssh://git@ssh.github.com:443/team/shop",
                Some("team/shop"),
            ),
            (
                "https://github.com",
                "https://GitHub.com/team/shop/",
                Some("team/shop"),
            ),
            (
                "https://github.com",
                "https://github.com.example.com/team/shop",
                None,
            ),
            (
                "https://example.com/git",
                "https://example.com/git/a/b/c.git",
                Some("a/b/c"),
            ),
            (
                "https://example.com/git",
                "https://example.com/gitea/a/b",
                None,
            ),
            (
                "https://example.com:3000",
                "ssh://git@example.com:2222/a/b.git",
                Some("a/b"),
            ),
            (
                "https://example.com:3000",
                "https://example.com/a/b.git",
                None,
            ),
        ];
        for (url, source, expected) in cases {
            let forge = ForgeAccount {
                kind: ForgeKind::Gitea,
                url: url.to_owned(),
                token: Sensitive::default(),
                login: String::new(),
            };
            assert_eq!(
                forge.repository(&source.parse().unwrap()),
                expected,
                "{source}"
            );
        }
    }
}
