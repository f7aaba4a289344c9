//! The Git repository that a project follows, its credentials, and the errors of reading it.

use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::object::Sensitive;

/// The maximum length of a source, in bytes.
const MAX_LENGTH: usize = 1024;

/// A directory of a repository, written as `URL#REFERENCE:DIRECTORY`. It is stored as that text.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct GitSource {
    pub url: String,
    /// A branch, a tag, or a pattern of tags such as `v*`. Empty for the default branch.
    pub reference: String,
    /// Empty for the root of the repository.
    pub directory: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    Ssh,
    Https,
    Http,
    Git,
}

/// No message repeats the source, which may contain a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSource {
    #[error("the repository must have at most {MAX_LENGTH} bytes, without control characters")]
    Text,
    #[error(
        "the repository must be on a server: write git@HOST:PATH, or a URL that starts with ssh://, https://, http:// or git://"
    )]
    Url,
    #[error(
        "the repository's URL must not contain a login, because the URL is displayed: pass it with --username and --password-file"
    )]
    Login,
    #[error(
        "the text after # must be the name of a branch or tag, or a pattern such as v*: write URL#BRANCH:DIRECTORY"
    )]
    Reference,
    #[error("the directory must be inside the repository: write URL#BRANCH:DIRECTORY without ..")]
    Directory,
}

impl GitSource {
    pub fn transport(&self) -> Transport {
        split(&self.url).map_or(Transport::Ssh, |(transport, ..)| transport)
    }

    /// Returns `[USER@]HOST[:PORT]`, and the path after its separator.
    pub fn parts(&self) -> (&str, &str) {
        split(&self.url).map_or(("", ""), |(_, authority, path)| (authority, path))
    }

    /// Gives the reference its full name, so that a branch and a tag cannot replace each other.
    pub fn resolved(&self, refs: &Refs) -> Result<Self, GitError> {
        let mut source = self.clone();
        if !self.reference.is_empty() && !self.reference.contains('*') {
            source.reference = refs.full_name(&self.reference)?;
        }

        // The longer text must still be readable after it is stored.
        Self::from_str(&source.to_string())
            .map_err(|error| GitErrorKind::Reference.error(error.to_string()))
    }

    /// Returns the source as it is displayed, with the short name of a branch.
    #[must_use]
    pub fn familiar(&self) -> Self {
        let branch = self.reference.strip_prefix("refs/heads/");
        Self {
            reference: branch.unwrap_or(&self.reference).to_owned(),
            ..self.clone()
        }
    }

    /// Returns the repository that a submodule's `url` names. `./` and `../` start at this one.
    pub fn join(&self, url: &str) -> Result<Self, InvalidSource> {
        if !url.starts_with("./") && !url.starts_with("../") {
            return url.parse();
        }
        let path = self.parts().1;
        let mut names: Vec<_> = path.trim_end_matches('/').split('/').collect();
        for name in url.split('/').filter(|name| !matches!(*name, "" | ".")) {
            if name == ".." {
                names.pop().ok_or(InvalidSource::Url)?;
            } else {
                names.push(name);
            }
        }
        let server = self.url.strip_suffix(path).unwrap_or_default();
        format!("{server}{}", names.join("/")).parse()
    }

    /// Returns the server as `HOST` or `HOST:PORT`.
    pub fn server(&self) -> &str {
        self.parts().0.rsplit('@').next().unwrap_or_default()
    }
}

/// Returns the transport, `[USER@]HOST[:PORT]` and the path.
fn split(url: &str) -> Option<(Transport, &str, &str)> {
    let Some((scheme, rest)) = url.split_once("://") else {
        let colon = url.find("]:").map(|at| at + 1).or_else(|| url.find(':'))?;
        return Some((Transport::Ssh, &url[..colon], &url[colon + 1..]));
    };

    let transport = match scheme {
        "ssh" => Transport::Ssh,
        "https" => Transport::Https,
        "http" => Transport::Http,
        "git" => Transport::Git,
        _ => return None,
    };
    let (authority, path) = rest.split_once('/')?;
    Some((transport, authority, path))
}

/// Returns whether `text` has only letters, digits and `others`, and cannot be taken for an option.
fn is_word(text: &str, others: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || "-._".contains(c) || others.contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

fn check_url(url: &str) -> Result<(), InvalidSource> {
    let (transport, authority, path) = split(url).ok_or(InvalidSource::Url)?;
    let (user, server) = match authority.rsplit_once('@') {
        Some((user, _)) if transport != Transport::Ssh || user.contains(':') => {
            return Err(InvalidSource::Login);
        }
        parts => parts.unwrap_or(("git", authority)),
    };

    let with_port = server.rsplit_once(':').filter(|_| !server.ends_with(']'));
    let (host, port) = with_port.unwrap_or((server, "1"));
    let is_host = match host
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
    {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => is_word(host, "") && !matches!(host, "file" | "http" | "https" | "ssh"),
    };
    let is_port = port.parse::<std::num::NonZeroU16>().is_ok();
    let is_valid = is_host && is_port && is_word(user, "") && is_word(path, "/~%+@=,");
    is_valid.then_some(()).ok_or(InvalidSource::Url)
}

impl FromStr for GitSource {
    type Err = InvalidSource;

    fn from_str(text: &str) -> Result<Self, InvalidSource> {
        if text.len() > MAX_LENGTH || text.contains(char::is_control) {
            return Err(InvalidSource::Text);
        }
        let (url, rest) = text.split_once('#').unwrap_or((text, ""));
        let (reference, directory) = rest.split_once(':').unwrap_or((rest, ""));

        check_url(url)?;
        if !reference.is_empty()
            && (!is_word(&reference.replacen('*', "0", 1), "/+@=,#") || reference.contains(".."))
        {
            return Err(InvalidSource::Reference);
        }
        let names = directory
            .split('/')
            .filter(|name| !matches!(*name, "" | "."));
        let names: Vec<&str> = names.collect();
        if names.contains(&"..") {
            return Err(InvalidSource::Directory);
        }

        Ok(Self {
            url: url.to_owned(),
            reference: reference.to_owned(),
            directory: names.join("/"),
        })
    }
}

impl fmt::Display for GitSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.url, self.reference.as_str(), self.directory.as_str()) {
            (url, "", "") => f.write_str(url),
            (url, reference, "") => write!(f, "{url}#{reference}"),
            (url, reference, directory) => write!(f, "{url}#{reference}:{directory}"),
        }
    }
}

impl TryFrom<String> for GitSource {
    type Error = InvalidSource;

    fn try_from(text: String) -> Result<Self, InvalidSource> {
        text.parse()
    }
}

impl From<GitSource> for String {
    fn from(source: GitSource) -> Self {
        source.to_string()
    }
}

/// A key pair in OpenSSH's formats.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployKey {
    pub private: Sensitive,
    pub public: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostKey {
    /// The type and the key, as in `ssh-ed25519 AAAA...`.
    pub key: String,
    pub fingerprint: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitLogin {
    pub user: String,
    pub password: Sensitive,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GitCredentials {
    pub key: Option<DeployKey>,
    /// The only [`HostKey::key`] that the server may have.
    pub host_key: Option<String>,
    pub login: Option<GitLogin>,
}

/// The message includes the fix, and no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct GitError {
    pub kind: GitErrorKind,
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GitErrorKind {
    MissingProgram,
    Unreachable,
    /// Servers do not distinguish wrong credentials from a wrong path.
    Denied,
    HostKey,
    Reference,
    Directory,
    TooLarge,
    DiskFull,
    Unsupported,
    /// Another failure on the manager.
    Local,
}

impl GitErrorKind {
    pub fn error(self, message: impl Into<String>) -> GitError {
        let message = message.into();
        GitError {
            kind: self,
            message,
        }
    }
}

impl GitError {
    /// Returns whether only another commit can help.
    pub fn is_in_commit(&self) -> bool {
        use GitErrorKind::{Directory, TooLarge, Unsupported};
        matches!(self.kind, Directory | TooLarge | Unsupported)
    }
}

/// The commits of a repository's references, by their full names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refs(BTreeMap<String, String>);

impl Refs {
    /// Reads the output of `git ls-remote`, in which an annotated tag precedes its commit.
    pub fn parse(text: &str) -> Self {
        let mut refs = Self::default();
        let is_hash = |text: &str| {
            matches!(text.len(), 40 | 64) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
        };
        let lines = text.lines().filter_map(|line| line.split_once('\t'));
        for (hash, name) in lines.filter(|(hash, _)| is_hash(hash)) {
            refs.0
                .insert(name.trim_end_matches("^{}").to_owned(), hash.to_owned());
        }
        refs
    }

    /// Returns the full name of a [`GitSource::reference`]. Unlike in Git, a branch takes
    /// precedence over a tag, so that a new tag cannot replace a protected branch.
    pub fn full_name(&self, reference: &str) -> Result<String, GitError> {
        if let Some((prefix, suffix)) = reference.trim_start_matches("refs/tags/").split_once('*') {
            return self.newest_release(prefix, suffix).ok_or_else(|| {
        GitErrorKind::Reference.error(format!("the repository has no release tag for {reference}: push one in which * is a version such as 1.2.0"))
    });
        }

        let name = if reference.is_empty() {
            "HEAD"
        } else {
            reference
        };
        let names = ["", "refs/heads/", "refs/tags/"].map(|prefix| format!("{prefix}{name}"));
        let is_full = name == "HEAD" || name.starts_with("refs/");
        let mut names = names.into_iter().filter(|other| !is_full || other == name);
        if let Some(found) = names.find(|name| self.0.contains_key(name)) {
            return Ok(found);
        }

        let branches = self
            .0
            .keys()
            .filter_map(|name| name.strip_prefix("refs/heads/"));
        let branches = branches.filter(|name| name.len() <= 100 && is_word(name, "/"));
        let fix = match branches.take(10).collect::<Vec<_>>().join(", ").as_str() {
            "" => "push one first".to_owned(),
            list => format!("write URL#BRANCH with one of its branches ({list})"),
        };
        Err(GitErrorKind::Reference.error(match reference {
            "" => format!("the repository has no default branch: {fix}"),
            _ => format!("the repository has no branch or tag {reference}: {fix}"),
        }))
    }

    /// Returns the tag with the highest version between `prefix` and `suffix`. A version has only
    /// numbers and dots, which excludes pre-releases.
    fn newest_release(&self, prefix: &str, suffix: &str) -> Option<String> {
        let releases = self.0.keys().filter_map(|name| {
            let version = name
                .strip_prefix("refs/tags/")?
                .strip_prefix(prefix)?
                .strip_suffix(suffix)?;
            // The pattern `v1*` selects `v1.2`, but not `v10`.
            let version = if prefix.ends_with(|c: char| c.is_ascii_digit()) {
                version.strip_prefix('.')?
            } else {
                version.trim_start_matches('v')
            };
            let numbers: Option<Vec<u64>> = version
                .split('.')
                .map(|number| number.parse().ok())
                .collect();
            Some((numbers?, name))
        });
        releases.max().map(|(_, name)| name.clone())
    }

    pub fn commit(&self, reference: &str) -> Result<String, GitError> {
        Ok(self.0[&self.full_name(reference)?].clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_keeps_its_text() {
        for (text, transport, server) in [
            (
                "git@a.test:team/shop.git#main:apps/my shop",
                Transport::Ssh,
                "a.test",
            ),
            ("git@[::1]:/srv/shop", Transport::Ssh, "[::1]"),
            (
                "ssh://git@[::1]:2222/~me/shop#release/1.0",
                Transport::Ssh,
                "[::1]:2222",
            ),
            (
                "https://a.test:8443/shop#:web",
                Transport::Https,
                "a.test:8443",
            ),
            ("git://a.test/shop", Transport::Git, "a.test"),
        ] {
            let source: GitSource = text.parse().unwrap();
            assert_eq!((source.transport(), source.server()), (transport, server));
            assert_eq!(source.to_string(), text);
        }
    }

    #[test]
    fn local_paths_helpers_options_and_logins_are_refused() {
        let urls = "/srv/shop ./a:b file:///srv/shop file:/srv/shop ext::true C:\\shop -oX:y git@-o:y \
            -o@a.test:y a.test:-y ssh://%2do/y ssh://a.test:x/y https://a.test https://a.test/y?z #main";
        for url in urls.split(' ') {
            assert_eq!(url.parse::<GitSource>(), Err(InvalidSource::Url), "{url}");
        }
        for (text, error) in [
            ("https://token@a.test/y", InvalidSource::Login),
            ("ssh://me:secret@a.test/y", InvalidSource::Login),
            ("a.test:y#--all", InvalidSource::Reference),
            ("a.test:y#v**", InvalidSource::Reference),
            ("a.test:y#main:a/../..", InvalidSource::Directory),
            ("a.test:y\n", InvalidSource::Text),
        ] {
            assert_eq!(text.parse::<GitSource>(), Err(error), "{text}");
        }
    }

    /// The hash of each reference is its index.
    fn refs(names: &str) -> Refs {
        let lines = names
            .split(' ')
            .enumerate()
            .map(|(index, name)| format!("{index:040}\trefs/{name}"));
        Refs::parse(&lines.collect::<Vec<_>>().join("\n"))
    }

    #[test]
    fn no_other_reference_replaces_a_resolved_one() {
        let source: GitSource = "a.test:y#live".parse().unwrap();
        for (own, others) in [
            ("tags/live", "heads/live heads/refs/tags/live"),
            ("heads/live", "tags/live tags/refs/heads/live"),
        ] {
            let name = source.resolved(&refs(own)).unwrap().reference;
            refs(own).commit(&name).unwrap();
            refs(others).commit(&name).unwrap_err();
        }
        refs("tags/HEAD").commit("").unwrap_err();
    }

    #[test]
    fn only_a_hash_names_a_commit() {
        for (digit, count, is_valid) in [("a", 64, true), ("a", 41, false), ("\x1b", 40, false)] {
            let refs = Refs::parse(&format!("{}\tHEAD", digit.repeat(count)));
            assert_eq!(refs.commit("").is_ok(), is_valid);
        }
    }

    #[test]
    fn a_branch_precedes_a_tag_and_a_tag_means_its_commit() {
        let refs = refs("heads/main tags/main tags/v1 tags/v1^{}");
        assert!(refs.commit("main").unwrap().ends_with('0'));
        assert!(refs.commit("v1").unwrap().ends_with('3'));
        assert!(
            refs.commit("master")
                .unwrap_err()
                .message
                .ends_with("(main)")
        );
    }

    #[test]
    fn a_submodule_is_found_as_git_finds_it() {
        for (base, url, expected) in [
            (
                "git@a.test:team/shop.git",
                "../theme.git",
                Some("git@a.test:team/theme.git"),
            ),
            (
                "https://a.test/team/shop/#main:x",
                "../../b/c",
                Some("https://a.test/b/c"),
            ),
            (
                "ssh://a.test/shop",
                "./theme",
                Some("ssh://a.test/shop/theme"),
            ),
            (
                "ssh://a.test/shop",
                "https://b.test/c",
                Some("https://b.test/c"),
            ),
            ("https://a.test/shop", "../../b.test/c", None),
            ("https://a.test/shop", "/srv/git/theme", None),
            ("https://a.test/shop", "ext::sh -c id", None),
        ] {
            let joined = base.parse::<GitSource>().unwrap().join(url);
            assert_eq!(joined.ok().map(|own| own.url).as_deref(), expected, "{url}");
        }
    }
}
