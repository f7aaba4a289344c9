//! The client for the APIs of GitHub, GitLab and Gitea or Forgejo.
//!
//! The token goes only to the API's own origin. A list is either complete or an error, because a
//! missed check could let a broken commit through. The crate stores nothing and decides nothing.
//!
//! Shoal needs about six endpoints of each forge. Clients such as `octocrab` cover whole APIs and
//! bring their own HTTP stacks, which would add far more to the program than these adapters do.

mod api;
mod cache;
mod error;
mod gitea;
mod github;
mod gitlab;

use reqwest::StatusCode;
use serde::Deserialize;
use shoal_types::forge::{Author, Check, CommitStatus, ForgeKind, PullRequest, STATUS_PREFIX};

pub use crate::error::ForgeError;
use crate::{api::Api, gitea::Gitea, github::GitHub, gitlab::GitLab};

/// One forge, as one token sees it.
///
/// Keep it between polls, because it holds the cached responses and the state of the rate limit.
pub struct Forge(Adapter);

enum Adapter {
    GitHub(GitHub),
    GitLab(GitLab),
    Gitea(Gitea),
}

/// Calls the method of that name on whichever adapter the forge has.
macro_rules! dispatch {
    ($forge:ident.$method:ident($($argument:expr),*)) => {
        match &$forge.0 {
            Adapter::GitHub(adapter) => adapter.$method($($argument),*).await,
            Adapter::GitLab(adapter) => adapter.$method($($argument),*).await,
            Adapter::Gitea(adapter) => adapter.$method($($argument),*).await,
        }
    };
}

impl Forge {
    /// Creates a client without sending a request.
    ///
    /// `url` is the web address, such as `https://github.com` or `https://git.example.com/sub`.
    /// The process must have installed a default provider for `rustls`.
    pub fn new(kind: ForgeKind, url: &str, token: &str) -> Result<Self, ForgeError> {
        let api = Api::new(&api_root(kind, url)?, Some(token))?;
        Ok(Self(match kind {
            ForgeKind::GitHub => Adapter::GitHub(GitHub::new(api)),
            ForgeKind::GitLab => Adapter::GitLab(GitLab(api)),
            ForgeKind::Gitea => Adapter::Gitea(Gitea(api)),
        }))
    }

    /// Validates the token and returns the login of its account.
    ///
    /// The login is empty if the token is valid but may not read its own user.
    pub async fn account(&self) -> Result<String, ForgeError> {
        match dispatch!(self.account()) {
            // Other refusals can come from a proxy or a suspended account, and prove nothing.
            Err(ForgeError::Denied { message, .. })
                if message.contains("scope") || message.contains("not accessible by") =>
            {
                Ok(String::new())
            }
            result => result,
        }
    }

    /// Returns the newest run of each check, sorted by name, without Shoal's own statuses.
    ///
    /// `repository` is a path such as `team/shop`. Different jobs can have the same name.
    pub async fn checks(&self, repository: &str, commit: &str) -> Result<Vec<Check>, ForgeError> {
        let mut checks = dispatch!(self.checks(repository, &api::segment(commit)?))?;
        checks.retain(|check| !check.name.starts_with(STATUS_PREFIX));
        // The state breaks ties, so that two polls with the same results compare equal.
        checks.sort_by(|a, b| (&a.name, a.state as u8).cmp(&(&b.name, b.state as u8)));
        Ok(checks)
    }

    /// Shows a status beside a commit, with its description shortened to the forge's limit.
    ///
    /// Repeating a status is not an error.
    pub async fn set_status(
        &self,
        repository: &str,
        commit: &str,
        status: &CommitStatus,
    ) -> Result<(), ForgeError> {
        dispatch!(self.set_status(repository, &api::segment(commit)?, status))
    }

    /// Returns the open pull requests, sorted by number.
    ///
    /// One that closes between two pages can hide another, so absence does not prove closure.
    pub async fn pull_requests(&self, repository: &str) -> Result<Vec<PullRequest>, ForgeError> {
        let mut pulls = dispatch!(self.pull_requests(repository))?;
        // One that opens between two pages makes another appear on both.
        pulls.sort_by_key(|pull| pull.number);
        pulls.dedup_by_key(|pull| pull.number);
        Ok(pulls)
    }

    /// Returns one pull request, whether or not it is open.
    pub async fn pull_request(
        &self,
        repository: &str,
        number: u64,
    ) -> Result<PullRequest, ForgeError> {
        dispatch!(self.pull_request(repository, number))
    }

    /// Returns whether `author` may push to the repository, or an error if the token may not ask.
    pub async fn may_write(&self, repository: &str, author: &Author) -> Result<bool, ForgeError> {
        // A deleted account has no ID.
        if author.id == 0 {
            return Ok(false);
        }
        dispatch!(self.may_write(repository, author))
    }
}

/// Finds out which kind of forge has the web address `url`. It needs no token.
pub async fn detect(url: &str) -> Result<ForgeKind, ForgeError> {
    #[derive(Deserialize)]
    struct Version {
        #[serde(rename = "version")]
        _version: String,
    }

    let address = api::address(url)?;
    match address.host_str() {
        Some("github.com") => return Ok(ForgeKind::GitHub),
        Some("gitlab.com") => return Ok(ForgeKind::GitLab),
        Some("codeberg.org") => return Ok(ForgeKind::Gitea),
        _ => {}
    }

    let api = Api::new(url, None)?;
    for path in ["api/v1/version", "api/v4/version", "api/v3/meta"] {
        let reply = api.probe(path).await?;
        let has = |name| reply.headers.contains_key(name);
        if has("x-github-request-id") || has("x-github-enterprise-version") {
            return Ok(ForgeKind::GitHub);
        }
        let message = reply.message();
        if has("x-gitlab-meta") || path == "api/v4/version" && message == "401 Unauthorized" {
            return Ok(ForgeKind::GitLab);
        }
        // A Gitea that requires a sign-in hides its version, but in words of its own.
        let is_gitea = reply.status == StatusCode::OK && reply.parse::<Version>().is_ok()
            || message.starts_with("Only signed in user");
        if path == "api/v1/version" && is_gitea {
            return Ok(ForgeKind::Gitea);
        }
    }
    Err(ForgeError::UnknownKind)
}

fn api_root(kind: ForgeKind, url: &str) -> Result<String, ForgeError> {
    let address = api::address(url)?;
    let version = match kind {
        ForgeKind::GitHub if address.host_str() == Some("github.com") => {
            return Ok("https://api.github.com".to_owned());
        }
        ForgeKind::GitHub => 3,
        ForgeKind::GitLab => 4,
        ForgeKind::Gitea => 1,
    };
    let address = address.as_str().trim_end_matches('/');
    Ok(format!("{address}/api/v{version}"))
}

/// Returns `text` as one line of at most `limit` characters.
fn shorten(text: &str, limit: usize) -> String {
    let line = text.chars().map(|c| if c.is_control() { ' ' } else { c });
    if text.chars().count() <= limit {
        line.collect()
    } else {
        line.take(limit - 1).chain(['…']).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_github_com_has_its_api_on_another_host() {
        use ForgeKind::{GitHub, GitLab, Gitea};
        for (kind, url, root) in [
            (GitHub, "https://GitHub.com", "https://api.github.com"),
            (GitHub, "https://a.test", "https://a.test/api/v3"),
            (GitLab, "https://a.test/sub", "https://a.test/sub/api/v4"),
            (Gitea, "http://a.test:3000/", "http://a.test:3000/api/v1"),
        ] {
            assert_eq!(api_root(kind, url).unwrap(), root);
        }
    }
}
