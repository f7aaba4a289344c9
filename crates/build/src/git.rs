//! Git repositories, fetched by the node's `git` program with the credentials of the client only.

use std::{
    fs,
    io::{self, Seek as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::{FutureExt as _, future::BoxFuture};
use shoal_engine::{Bundle, image::ImageStore};
use tempfile::TempDir;
use tokio::{process::Command, task::JoinSet};

use crate::{
    Agent, agent,
    builder::{Build, PROXIES},
    remote::without_login,
    work::blocking,
};

/// A server that sends less than a thousand bytes a second for half a minute has gone; and nothing of a repository is run.
const SETTINGS: [&str; 8] = [
    "-c",
    "http.lowSpeedLimit=1000",
    "-c",
    "http.lowSpeedTime=30",
    "-c",
    "core.hooksPath=/dev/null",
    "-c",
    "protocol.file.allow=never",
];

/// The daemon's variables that git keeps, beside the proxies. None of them holds a credential for a repository.
const INHERITED: [&str; 5] = [
    "PATH",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
    "GIT_SSL_CAPATH",
];

/// Keeps git from the node's configuration, credential helpers and `.netrc`, and ssh from the node's configuration and keys. A host
/// that is not listed in `/etc/ssh/ssh_known_hosts` is accepted.
const ISOLATION: [(&str, &str); 8] = [
    ("HOME", "/dev/null"),
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_CONFIG_GLOBAL", "/dev/null"),
    ("GIT_ATTR_NOSYSTEM", "1"),
    ("GIT_TEMPLATE_DIR", ""),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_ALLOW_PROTOCOL", "http:https:ssh:git"),
    (
        "GIT_SSH_COMMAND",
        "ssh -F /dev/null -o BatchMode=yes -o IdentityFile=none -o PreferredAuthentications=publickey \
         -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=accept-new -o LogLevel=ERROR \
         -o ConnectTimeout=30 -o ServerAliveInterval=10",
    ),
];

/// Asks a build's client for a secret.
type Secrets<'a, 'b> = &'a (dyn Fn(String) -> BoxFuture<'b, Option<Vec<u8>>> + Sync);

/// How a repository is fetched.
pub struct GitAccess {
    keeps_history: bool,
    /// Settings of git with the login. They go by the environment, which other users cannot see.
    settings: Vec<(String, String)>,
    agent: Option<Agent>,
}

impl Build {
    /// The client's credentials for a source that may be a repository.
    pub(crate) async fn git_access(&self, url: &str, keeps_history: bool) -> GitAccess {
        let secret =
            |id: String| async move { self.client.secret(&id).await.ok().flatten() }.boxed();
        let access = GitAccess::of(url, keeps_history, &secret).await;
        if Repository::parse(url).is_some() && self.client.has_agent(agent::DEFAULT).await.is_ok() {
            return access.with_agent(self.agent_of_client(agent::DEFAULT));
        }
        access
    }
}

impl GitAccess {
    /// The login is in the secrets that BuildKit takes it from, and goes to the server of `url` alone.
    pub async fn of(url: &str, keeps_history: bool, secrets: Secrets<'_, '_>) -> Self {
        let mut settings = Vec::new();
        if let Some((scheme @ ("http" | "https"), rest)) = without_login(url).split_once("://")
            && Repository::parse(url).is_some()
            && let Some((host, _)) = rest.split_once('/')
            && let Some(login) = login(host, secrets).await
        {
            let key = |name: &str| format!("http.{scheme}://{host}/.{name}");
            settings.push((key("extraHeader"), format!("Authorization: {login}")));
            settings.push((key("followRedirects"), "false".to_owned()));
        }
        Self {
            keeps_history,
            settings,
            agent: None,
        }
    }

    /// Authenticates SSH connections, also those of submodules, with this agent.
    #[must_use]
    pub fn with_agent(self, agent: Agent) -> Self {
        Self {
            agent: Some(agent),
            ..self
        }
    }

    /// Whether the arguments of a build ask for `.git` in its context.
    pub fn is_history_asked(args: &std::collections::BTreeMap<String, String>) -> bool {
        let value = args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR");
        value.is_some_and(|value| matches!(value.as_str(), "1" | "true"))
    }
}

async fn login(host: &str, secrets: Secrets<'_, '_>) -> Option<String> {
    let line = |secret: Vec<u8>| String::from_utf8_lossy(&secret).replace(char::is_control, "");
    for ending in [format!(".{host}"), String::new()] {
        if let Some(header) = secrets(format!("GIT_AUTH_HEADER{ending}")).await {
            return Some(line(header));
        }
        if let Some(token) = secrets(format!("GIT_AUTH_TOKEN{ending}")).await {
            let pair = format!("x-access-token:{}", line(token));
            return Some(format!("Basic {}", BASE64_STANDARD.encode(pair)));
        }
    }
    None
}

/// `URL#REFERENCE:DIRECTORY`, of which the last two may be left out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Repository<'a> {
    url: &'a str,
    /// A branch, a tag or a commit; empty: what the server shows first.
    reference: &'a str,
    /// Only what is in it.
    directory: &'a str,
}

impl<'a> Repository<'a> {
    /// `None`: something else.
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (url, rest) = text.split_once('#').unwrap_or((text, ""));
        let (reference, directory) = rest.split_once(':').unwrap_or((rest, ""));
        let begins = |words: &[&str]| words.iter().any(|word| url.starts_with(word));
        let path = url.split('?').next().unwrap_or_default();
        let is_git = begins(&["git@", "git://", "ssh://"])
            || begins(&["http://", "https://"])
                && path.trim_end_matches('/').strip_suffix(".git").is_some();
        is_git.then_some(Self {
            url,
            reference,
            directory,
        })
    }

    /// Its files, and the commit that they are of.
    pub(crate) async fn fetch(
        &self,
        images: &ImageStore,
        access: &GitAccess,
    ) -> Result<(Bundle, String), String> {
        if self.reference.starts_with('-') {
            return Err(format!("invalid reference {:?}", self.reference));
        }
        if self.url.contains('?') {
            return Err("a query in a git URL (?ref=) is not supported by shoal yet: write URL#REFERENCE:DIRECTORY".to_owned());
        }
        let place = Checkout::new(access);
        let place =
            place.map_err(|error| format!("failed to create a directory for git: {error}"))?;
        let at = &place;
        let wanted = if self.reference.is_empty() {
            "HEAD"
        } else {
            self.reference
        };
        self.git(access, at, &["init", "--quiet"]).await?;
        self.git(access, at, &["remote", "add", "--", "origin", self.url])
            .await?;
        let fetch = ["fetch", "--quiet", "--no-tags", "origin", wanted];
        let shallow = [
            "fetch",
            "--quiet",
            "--no-tags",
            "--depth=1",
            "origin",
            wanted,
        ];
        let mut found = "FETCH_HEAD";
        // Some servers send whole branches only, and some only what has a name.
        if self.git(access, at, &shallow).await.is_err()
            && self.git(access, at, &fetch).await.is_err()
        {
            let all = "+refs/heads/*:refs/heads/*";
            self.git(access, at, &["fetch", "--quiet", "--tags", "origin", all])
                .await?;
            found = wanted;
            let known = ["rev-parse", "--verify", "--quiet", wanted];
            if self.git(access, at, &known).await.is_err() {
                return Err(format!(
                    "the repository has no branch, tag or commit {wanted}"
                ));
            }
        }
        self.git(
            access,
            at,
            &["checkout", "--quiet", "--force", "--detach", found],
        )
        .await?;
        let modules = ["submodule", "update", "--quiet", "--init", "--recursive"];
        if at.repository().join(".gitmodules").exists() {
            self.git(access, at, &modules).await?;
        }
        let commit = self.git(access, at, &["rev-parse", "HEAD"]).await?;
        let (images, directory) = (images.clone(), self.directory.to_owned());
        let keeps_history = access.keeps_history;
        let bundle = blocking(move || {
            let bundle = pack(&images, &place.repository(), &directory, keeps_history);
            bundle.map_err(|error| format!("{directory}: {error}"))
        });
        Ok((bundle.await?, commit.trim().to_owned()))
    }

    async fn git(
        &self,
        access: &GitAccess,
        at: &Checkout,
        args: &[&str],
    ) -> Result<String, String> {
        let mut command = Command::new("git");
        command.arg("-C").arg(at.repository()).args(SETTINGS);
        let inherited = INHERITED.into_iter().chain(PROXIES);
        let inherited = inherited.filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(inherited).envs(ISOLATION);
        if let Some((socket, _)) = &at.agent {
            command.env(agent::VARIABLE, socket);
        }
        for (number, (key, value)) in access.settings.iter().enumerate() {
            command.env("GIT_CONFIG_COUNT", (number + 1).to_string());
            command.env(format!("GIT_CONFIG_KEY_{number}"), key);
            command.env(format!("GIT_CONFIG_VALUE_{number}"), value);
        }
        // As for other requests of this program.
        if ["//127.", "//localhost", "//[::1]"]
            .iter()
            .any(|own| self.url.contains(own))
        {
            command.args(["-c", "http.proxy="]);
        }
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => {
                "git repositories need git, which is not installed on this node".to_owned()
            }
            _ => format!("run git: {error}"),
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let said = String::from_utf8_lossy(&output.stderr);
        let said = said.replace(self.url, &without_login(self.url));
        let is_ssh = self.url.starts_with("git@") || self.url.starts_with("ssh://");
        let hint = if is_ssh && at.agent.is_none() {
            " (the node's SSH keys are not used: forward your agent with --ssh default)"
        } else {
            ""
        };
        Err(said.trim().replace('\n', " ") + hint)
    }
}

/// A temporary directory, closed to other users, for one fetch.
struct Checkout {
    directory: TempDir,
    /// The socket of the client's SSH agent, and the task that serves it.
    agent: Option<(PathBuf, JoinSet<()>)>,
}

impl Checkout {
    fn new(access: &GitAccess) -> io::Result<Self> {
        let private = fs::Permissions::from_mode(0o700);
        let mut checkout = Self {
            directory: tempfile::Builder::new().permissions(private).tempdir()?,
            agent: None,
        };
        fs::create_dir(checkout.repository())?;
        if let Some(forwarded) = &access.agent {
            let sockets = checkout.directory.path().join("agent");
            let listener = agent::listen(&sockets, agent::SOCKET_MODE, None)?;
            let serving = agent::serve(listener, forwarded.clone());
            checkout.agent = Some((sockets.join(agent::DEFAULT), serving));
        }
        Ok(checkout)
    }

    fn repository(&self) -> PathBuf {
        self.directory.path().join("repository")
    }
}

fn pack(
    images: &ImageStore,
    place: &Path,
    directory: &str,
    keeps_history: bool,
) -> io::Result<Bundle> {
    let place = place.canonicalize()?;
    if !keeps_history {
        fs::remove_dir_all(place.join(".git"))?;
    }
    let root = place.join(directory.trim_matches('/')).canonicalize()?;
    if !root.starts_with(&place) {
        return Err(io::ErrorKind::NotFound.into());
    }
    let mut archive = tar::Builder::new(io::BufWriter::new(images.spool()?));
    archive.follow_symlinks(false);
    archive.append_dir_all("", root)?;
    let mut archive = archive.into_inner()?.into_inner()?;
    archive.rewind()?;
    let mut bundle = Bundle::new(images.spool()?);
    bundle.add_archive(archive)?;
    Ok(bundle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repositories_are_told_from_files() {
        let found = Repository::parse("https://x/y.git#v1:docs/a");
        let expected = Repository {
            url: "https://x/y.git",
            reference: "v1",
            directory: "docs/a",
        };
        assert_eq!(found, Some(expected));
        for text in ["git@x:y/z", "ssh://x/y", "http://x/y.git/", "git://x/y#:z"] {
            assert!(Repository::parse(text).is_some(), "{text}");
        }
        for text in ["https://x/y.tar.gz", "y.git", "https://x/y#z.git", "/git@x"] {
            assert!(Repository::parse(text).is_none(), "{text}");
        }
    }

    #[tokio::test]
    async fn a_token_is_for_the_server_of_its_repository() {
        let secrets: Secrets<'_, '_> =
            &|id| Box::pin(async move { (id == "GIT_AUTH_TOKEN.a.test").then(|| b"t\n".to_vec()) });
        let found = GitAccess::of("https://me@a.test/r.git#main", false, secrets).await;
        let (key, value) = &found.settings[0];
        assert_eq!(key, "http.https://a.test/.extraHeader");
        assert_eq!(value, "Authorization: Basic eC1hY2Nlc3MtdG9rZW46dA==");
        for other in [
            "https://b.test/r.git",
            "https://a.test/file.tar",
            "git://a.test/r",
        ] {
            assert!(
                GitAccess::of(other, false, secrets)
                    .await
                    .settings
                    .is_empty()
            );
        }
    }
}
