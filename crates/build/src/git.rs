//! Git repositories, fetched by the node's `git` program with the credentials of the client only.

use std::{
    fs,
    io::{self, Seek as _},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use shoal_engine::{
    Bundle,
    image::{ImageStore, dockerfile::GitUrl},
};
use tempfile::TempDir;
use tokio::{process::Command, task::JoinSet};

use crate::{
    agent::{self, Agent},
    blocking::blocking,
    client::Credentials,
    error::BuildError,
    request::PROXIES,
    text::without_login,
};

/// Times out a transfer below 1000 bytes per second for 30 seconds, and prevents a repository from running code or reading local files.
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

/// The daemon's environment variables that git inherits, in addition to the proxies. None holds a repository credential.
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

/// Sets the environment and the global options of a git command for the repository `url`.
pub fn isolate_git(command: &mut Command, url: &str, settings: &[(String, String)]) {
    let inherited = INHERITED.into_iter().chain(PROXIES);
    let inherited = inherited.filter_map(|name| Some((name, std::env::var_os(name)?)));
    command
        .args(SETTINGS)
        .env_clear()
        .envs(inherited)
        .envs(ISOLATION);
    for (number, (key, value)) in settings.iter().enumerate() {
        command.env("GIT_CONFIG_COUNT", (number + 1).to_string());
        command.env(format!("GIT_CONFIG_KEY_{number}"), key);
        command.env(format!("GIT_CONFIG_VALUE_{number}"), value);
    }
    // Git's own rules for exceptions differ from those of the daemon's other requests.
    if shoal_http::Proxies::from_env().exempts(url) {
        command.args(["-c", "http.proxy="]);
    }
}

/// Returns the settings that send the `Authorization` header `login` only to the server of `url`.
pub fn git_login(url: &str, login: &str) -> Vec<(String, String)> {
    let server = url.split('/').take(3).collect::<Vec<_>>().join("/");
    let key = |name: &str| format!("http.{server}/.{name}");
    vec![
        (key("extraHeader"), format!("Authorization: {login}")),
        (key("followRedirects"), "false".to_owned()),
    ]
}

/// The settings and credentials for fetching one repository.
pub struct GitAccess {
    keeps_history: bool,
    /// git settings that contain the login. They are passed in the environment, which other users cannot read.
    settings: Vec<(String, String)>,
    /// Authenticates SSH connections, including those of submodules.
    agent: Option<Agent>,
}

impl GitAccess {
    /// Requests the client's credentials for `url`, if it is a repository. The login comes from the same secrets as in BuildKit,
    /// and is sent only to the server of `url`.
    pub async fn new(credentials: &Arc<dyn Credentials>, url: &str, keeps_history: bool) -> Self {
        let mut access = Self {
            keeps_history,
            settings: Vec::new(),
            agent: None,
        };
        if GitUrl::parse(url).is_none() {
            return access;
        }
        if let Some(("http" | "https", rest)) = without_login(url).split_once("://")
            && let Some((host, _)) = rest.split_once('/')
            && let Some(login) = login(host, credentials.as_ref()).await
        {
            access.settings = git_login(&without_login(url), &login);
        }
        if credentials.check_agent(agent::DEFAULT).await.is_ok() {
            access.agent = Some(agent::forwarded(credentials, agent::DEFAULT));
        }
        access
    }
}

async fn login(host: &str, credentials: &dyn Credentials) -> Option<String> {
    let line = |secret: Vec<u8>| String::from_utf8_lossy(&secret).replace(char::is_control, "");
    for suffix in [format!(".{host}"), String::new()] {
        if let Ok(Some(header)) = credentials
            .secret(&format!("GIT_AUTH_HEADER{suffix}"))
            .await
        {
            return Some(line(header));
        }
        if let Ok(Some(token)) = credentials.secret(&format!("GIT_AUTH_TOKEN{suffix}")).await {
            let pair = format!("x-access-token:{}", line(token));
            return Some(format!("Basic {}", BASE64_STANDARD.encode(pair)));
        }
    }
    None
}

/// Fetches a repository. Returns its files and their commit.
pub(crate) async fn fetch(
    repository: GitUrl<'_>,
    images: &ImageStore,
    access: &GitAccess,
) -> Result<(Bundle, String), BuildError> {
    let GitUrl {
        url,
        reference,
        directory,
    } = repository;
    if reference.starts_with('-') {
        return Err(BuildError::request(format!(
            "invalid reference {reference:?}"
        )));
    }
    if url.contains('?') {
        return Err(BuildError::request(
            "a query in a git URL (?ref=) is not supported by shoal yet: write URL#REFERENCE:DIRECTORY",
        ));
    }
    let repo = Checkout::new(url, access).map_err(|error| {
        BuildError::request(format!("failed to create a directory for git: {error}"))
    })?;
    let wanted = if reference.is_empty() {
        "HEAD"
    } else {
        reference
    };
    repo.git(&["init", "--quiet"]).await?;
    repo.git(&["remote", "add", "--", "origin", url]).await?;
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
    // Some servers do not support shallow fetches, and some do not serve commits by ID.
    if repo.git(&shallow).await.is_err() && repo.git(&fetch).await.is_err() {
        let all = "+refs/heads/*:refs/heads/*";
        repo.git(&["fetch", "--quiet", "--tags", "origin", all])
            .await?;
        found = wanted;
        let verify = ["rev-parse", "--verify", "--quiet", wanted];
        if repo.git(&verify).await.is_err() {
            return Err(BuildError::request(format!(
                "the repository has no branch, tag or commit {wanted}"
            )));
        }
    }
    repo.git(&["checkout", "--quiet", "--force", "--detach", found])
        .await?;
    if repo.repository().join(".gitmodules").exists() {
        repo.git(&["submodule", "update", "--quiet", "--init", "--recursive"])
            .await?;
    }
    let commit = repo.git(&["rev-parse", "HEAD"]).await?;
    let (images, directory) = (images.clone(), directory.to_owned());
    let keeps_history = access.keeps_history;
    let bundle = blocking(move || {
        let bundle = pack(&images, &repo.repository(), &directory, keeps_history);
        bundle.map_err(|error| BuildError::request(format!("{directory}: {error}")))
    });
    Ok((bundle.await?, commit.trim().to_owned()))
}

/// A temporary directory, closed to other users, for one fetch.
struct Checkout {
    url: String,
    settings: Vec<(String, String)>,
    directory: TempDir,
    /// The socket of the client's SSH agent, and the task that serves it.
    agent: Option<(PathBuf, JoinSet<()>)>,
}

impl Checkout {
    fn new(url: &str, access: &GitAccess) -> io::Result<Self> {
        let private = fs::Permissions::from_mode(0o700);
        let mut checkout = Self {
            url: url.to_owned(),
            settings: access.settings.clone(),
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

    /// Runs git in the repository, and returns its output.
    async fn git(&self, args: &[&str]) -> Result<String, BuildError> {
        let mut command = Command::new("git");
        command.arg("-C").arg(self.repository());
        isolate_git(&mut command, &self.url, &self.settings);
        if let Some((socket, _)) = &self.agent {
            command.env(agent::VARIABLE, socket);
        }
        command.args(args).stdin(Stdio::null()).kill_on_drop(true);
        let output = command.output().await.map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => BuildError::request(
                "failed to fetch the repository: git is not installed on this node",
            ),
            _ => BuildError::request(format!("failed to run git: {error}")),
        })?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        let stderr = stderr.replace(&self.url, &without_login(&self.url));
        let is_ssh = self.url.starts_with("git@") || self.url.starts_with("ssh://");
        let hint = if is_ssh && self.agent.is_none() {
            " (the node's SSH keys are not used: forward your agent with --ssh default)"
        } else {
            ""
        };
        Err(BuildError::Request(stderr.trim().replace('\n', " ") + hint))
    }

    fn repository(&self) -> PathBuf {
        self.directory.path().join("repository")
    }
}

fn pack(
    images: &ImageStore,
    repository: &Path,
    directory: &str,
    keeps_history: bool,
) -> io::Result<Bundle> {
    let repository = repository.canonicalize()?;
    if !keeps_history {
        fs::remove_dir_all(repository.join(".git"))?;
    }
    let root = repository
        .join(directory.trim_matches('/'))
        .canonicalize()?;
    if !root.starts_with(&repository) {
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
    use futures_util::future::BoxFuture;

    use super::*;

    struct Token;

    impl Credentials for Token {
        fn secret<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Vec<u8>>, BuildError>> {
            Box::pin(async move { Ok((id == "GIT_AUTH_TOKEN.a.test").then(|| b"t\n".to_vec())) })
        }
    }

    #[tokio::test]
    async fn a_token_is_for_the_server_of_its_repository() {
        let secrets: Arc<dyn Credentials> = Arc::new(Token);
        let found = GitAccess::new(&secrets, "https://me@a.test/r.git#main", false).await;
        let (key, value) = &found.settings[0];
        assert_eq!(key, "http.https://a.test/.extraHeader");
        assert_eq!(value, "Authorization: Basic eC1hY2Nlc3MtdG9rZW46dA==");
        for other in [
            "https://b.test/r.git",
            "https://a.test/file.tar",
            "git://a.test/r",
        ] {
            assert!(
                GitAccess::new(&secrets, other, false)
                    .await
                    .settings
                    .is_empty()
            );
        }
    }
}
