//! Runs `git`, `ssh` and `ssh-keygen` with the credentials of one repository.

use std::{env, fs, io, path::Path, process::Stdio, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use shoal_manager::Revision;
use shoal_process::tool;
use shoal_types::{
    git::{
        DeployKey, GitCredentials, GitError, GitErrorKind as Kind, GitSource, HostKey, Refs,
        Transport,
    },
    object::Sensitive,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _},
    process::{Child, Command},
    time::timeout,
};

use super::{Result, failed, printable, scratch::Scratch};

const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a list of references or files.
pub(super) const MAX_OUTPUT: usize = 32 << 20;

/// Where Git sees its credentials and the checkout's workspace. It resolves every path from the
/// root, and may not search the daemon's directories.
const HOME: &str = "/tmp";
pub(super) const WORK: &str = "/tmp/work";

/// The socket of a shared SSH connection.
pub(super) const CONTROL: &str = "control";

pub(super) struct Git<'a> {
    pub(super) revision: Revision<'a>,
    home: Scratch,
    /// Replaces the check of the host key with its recording.
    learns_host_key: bool,
    /// The server's answers may bring their own `Authorization` header, so the login is no header.
    is_for_lfs: bool,
}

/// The result of a program.
pub(super) struct Output {
    pub(super) status: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl<'a> Git<'a> {
    pub(super) fn new(parent: &Path, revision: Revision<'a>) -> Result<Self> {
        require("git", "git")?;
        if revision.source.transport() == Transport::Ssh {
            require("ssh", "OpenSSH's client")?;
        }

        let home = store(parent, revision.credentials).map_err(failed("store the credentials"))?;
        Ok(Self {
            revision,
            home,
            learns_host_key: false,
            is_for_lfs: false,
        })
    }

    /// Prepares commands that start `git-lfs`.
    pub(super) fn for_lfs(parent: &Path, revision: Revision<'a>) -> Result<Self> {
        require("git-lfs", "git-lfs")?;
        let git = Self::new(parent, revision)?;
        if let Some(login) = &revision.credentials.login {
            let text = format!("username={}\npassword={}", login.user, login.password.0);
            git.home
                .write("login", &text)
                .map_err(failed("store the credentials"))?;
        }
        Ok(Self {
            is_for_lfs: true,
            ..git
        })
    }

    pub(super) async fn refs(&self) -> Result<Refs> {
        let url = &self.revision.source.url;
        let args = [
            "ls-remote",
            "--",
            url,
            "HEAD",
            "refs/heads/*",
            "refs/tags/*",
        ];
        let output = timeout(POLL_TIMEOUT, self.run(None, &args)).await;
        let output =
            output.map_err(|_| explain(self.revision, "no answer within 30 seconds"))??;
        match output.status {
            Some(0) => Ok(Refs::parse(&output.stdout)),
            _ => Err(explain(self.revision, &output.stderr)),
        }
    }

    /// Runs Git, which sees `work` at [`WORK`].
    pub(super) async fn run(&self, work: Option<&Path>, args: &[&str]) -> Result<Output> {
        let (home, inner) = (Path::new(HOME), self.home.join("work"));
        let mounts = work
            .map(|work| (work, &*inner))
            .into_iter()
            .chain([(&*self.home, home)]);
        let mut command =
            tool("git", home, &mounts.collect::<Vec<_>>()).map_err(failed("run git"))?;

        let url = &self.revision.source.url;
        let login = encoded_login(self.revision.credentials);
        let settings = login.map(|login| {
            if !self.is_for_lfs {
                return shoal_build::git_login(url, &format!("Basic {login}"));
            }
            let server = url.strip_suffix(self.revision.source.parts().1);
            let key = format!("credential.{}.helper", server.unwrap_or(url));
            vec![(key, format!("!cat {HOME}/login #"))]
        });
        shoal_build::isolate_git(&mut command, url, &settings.unwrap_or_default());
        command.env(
            "GIT_SSH_COMMAND",
            format!("exec ssh {}", self.ssh_options(HOME)),
        );
        command.env("GIT_SSH_VARIANT", "ssh");
        if self.home.join("roots").exists() {
            command.env("GIT_SSL_CAINFO", home.join("roots"));
        }
        run(command.args(args)).await
    }

    /// Starts an SSH connection that accepts sessions at [`CONTROL`] in the returned directory.
    pub(super) fn connect(self, destination: &str) -> io::Result<(Child, Scratch)> {
        let mut command = tool("ssh", &self.home, &[])?;
        command.args(self.ssh_options(".").split(' '));
        command.args(["-MNS", CONTROL, "--", destination]);
        Ok((
            command
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()?,
            self.home,
        ))
    }

    /// The default key exchange of OpenSSH 9 takes over 100 ms of CPU time.
    fn ssh_options(&self, home: &str) -> String {
        let check = if self.learns_host_key {
            "accept-new"
        } else {
            "yes"
        };
        let has_user = self.revision.source.parts().0.contains('@');
        format!(
            "-F /dev/null -oBatchMode=yes -oLogLevel=ERROR -oConnectTimeout=20 -oServerAliveInterval=75 \
             -oKexAlgorithms=^curve25519-sha256 -oPreferredAuthentications=publickey -oIdentityFile={home}/key \
             -oUserKnownHostsFile={home}/hosts -oGlobalKnownHostsFile=/dev/null -oHostKeyAlias=server \
             -oCheckHostIP=no -oUpdateHostKeys=no -oStrictHostKeyChecking={check}{}",
            if has_user { "" } else { " -lgit" }
        )
    }
}

fn store(parent: &Path, credentials: &GitCredentials) -> io::Result<Scratch> {
    let home = Scratch::new(parent)?;
    fs::create_dir(home.join("work"))?;
    if let Some(key) = &credentials.key {
        home.write("key", &key.private.0)?;
    }
    if let Some(key) = &credentials.host_key {
        home.write("hosts", &format!("server {key}"))?;
    }

    // The daemon's own CA certificates may be in a directory that Git cannot search.
    if let Some(path) = ["GIT_SSL_CAINFO", "SSL_CERT_FILE"]
        .into_iter()
        .find_map(env::var_os)
        && let Ok(roots) = fs::read_to_string(path)
    {
        home.write("roots", &roots)?;
    }
    Ok(home)
}

fn encoded_login(credentials: &GitCredentials) -> Option<String> {
    let login = credentials.login.as_ref()?;
    Some(BASE64_STANDARD.encode(format!("{}:{}", login.user, login.password.0)))
}

fn require(program: &str, package: &str) -> Result<()> {
    let path = env::var_os("PATH").unwrap_or_else(|| "/usr/local/bin:/usr/bin:/bin".into());
    if env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
        return Ok(());
    }
    let message =
        format!("the leader has no {program} program: install {package} on every manager");
    Err(Kind::MissingProgram.error(message))
}

async fn run(command: &mut Command) -> Result<Output> {
    let child = command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn();
    let mut child = child.map_err(failed("run git"))?;
    // Waiting would close the input, and so end the program.
    let _input = child.stdin.take();

    let (stdout, stderr) = tokio::try_join!(read(child.stdout.take()), read(child.stderr.take()))?;
    let status = child.wait().await.map_err(failed("run git"))?.code();
    Ok(Output {
        status,
        stdout,
        stderr,
    })
}

pub(super) async fn read(pipe: Option<impl AsyncRead + Unpin>) -> Result<String> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let read = pipe.take(MAX_OUTPUT as u64).read_to_end(&mut bytes).await;
        read.map_err(failed("read the output of git"))?;
    }
    if bytes.len() == MAX_OUTPUT {
        let message = "the repository has too many files or references: follow a smaller one";
        return Err(Kind::TooLarge.error(message));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Runs a script around `ssh-keygen`. Root reads no file that a tool could have replaced.
async fn keygen(home: &Path, script: &str) -> Result<Output> {
    require("ssh-keygen", "OpenSSH's client")?;
    run(tool("sh", home, &[])
        .map_err(failed("run ssh-keygen"))?
        .args(["-ec", script]))
    .await
}

pub(super) async fn generate_key(parent: &Path) -> Result<DeployKey> {
    let home = Scratch::new(parent).map_err(failed("generate a key"))?;
    let output = keygen(
        &home,
        "ssh-keygen -q -t ed25519 -N '' -C shoal -f key; cat key.pub key",
    )
    .await?;
    match output.stdout.split_once('\n') {
        Some((public, private)) if output.status == Some(0) => Ok(DeployKey {
            private: Sensitive(private.to_owned()),
            public: public.to_owned(),
        }),
        _ => Err(failed("generate a key")(io::Error::other(output.stderr))),
    }
}

pub(super) async fn host_key(parent: &Path, source: &GitSource) -> Result<HostKey> {
    let revision = Revision {
        source,
        credentials: &GitCredentials::default(),
    };
    let git = Git {
        learns_host_key: true,
        ..Git::new(parent, revision)?
    };
    // The server shows its key before it refuses the login.
    let error = git.refs().await.err();

    let output = keygen(&git.home, "cat hosts; ssh-keygen -lf hosts").await?;
    match output.stdout.split_whitespace().collect::<Vec<_>>()[..] {
        [_alias, kind, key, _bits, fingerprint, ..] => Ok(HostKey {
            key: format!("{kind} {key}"),
            fingerprint: fingerprint.to_owned(),
        }),
        _ => Err(error.unwrap_or_else(|| explain(revision, &output.stderr))),
    }
}

/// Converts a message of Git, which has one exit status for all errors.
pub(super) fn explain(
    Revision {
        source,
        credentials,
    }: Revision<'_>,
    stderr: &str,
) -> GitError {
    let lower = stderr.to_lowercase();
    let says = |phrases: &str| phrases.split('|').any(|phrase| lower.contains(phrase));
    if says("host key verification failed") {
        return Kind::HostKey.error(format!(
            "the host key of {} differs from the pinned one. If the server has a new key, pass it to shoal project follow --host-key",
            source.server()
        ));
    }

    let (kind, fix) = if says("no space left|quota exceeded") {
        (Kind::DiskFull, "Free some disk space on the leader")
    } else if says("out of memory") {
        (
            Kind::TooLarge,
            "Remove the largest files from the repository",
        )
    } else if says("invalid path|unable to create") {
        (Kind::Unsupported, "Rename or remove that file")
    } else if says("load key") {
        (
            Kind::Denied,
            "Use a private key in OpenSSH's format, without a passphrase",
        )
    } else if says("permission denied (") {
        (Kind::Denied, "Add the deploy key to the repository")
    } else if says("could not read username|authentication failed|error: 401|error: 403") {
        (
            Kind::Denied,
            "Check the URL, and the login of --username and --password-file",
        )
    } else if says("not found|not be found|not appear to be|denied|not exported|is this a git") {
        (
            Kind::Denied,
            "Check the repository's path, and that the key or login may read it",
        )
    } else if says("certificate") {
        (
            Kind::Unreachable,
            "Check the server's certificate, or install its CA on every manager",
        )
    } else if says("error: 30") {
        (
            Kind::Denied,
            "A login follows no redirect, so use the repository's exact clone URL",
        )
    } else {
        (
            Kind::Unreachable,
            "Check the URL, and that the managers can reach the server",
        )
    };

    // A server may repeat the login in its answer.
    let password = credentials
        .login
        .as_ref()
        .map(|login| login.password.0.clone());
    let secrets = encoded_login(credentials)
        .into_iter()
        .chain(password)
        .filter(|text| !text.is_empty());
    let stderr = secrets.fold(stderr.to_owned(), |text, secret| {
        text.replace(&secret, "***")
    });
    let lines = stderr
        .lines()
        .map(|line| line.trim_start_matches("fatal: ").trim());
    // The rest is general advice, or names a log of git-lfs that is deleted with the checkout.
    let lines = lines.take_while(|line| {
        !line.starts_with("Could not read from remote") && !line.starts_with("Errors logged to")
    });
    let reason = printable(&lines.collect::<Vec<_>>().join(" "), 500);
    kind.error(format!(
        "failed to read {}: {}. {fix}",
        source.url,
        reason.trim_end_matches('.')
    ))
}

#[cfg(test)]
mod tests {
    use shoal_types::git::GitLogin;

    use super::*;

    #[test]
    fn an_error_has_a_kind_and_neither_the_login_nor_escape_sequences() {
        let login = GitLogin {
            user: "me".to_owned(),
            password: Sensitive("hunter2".to_owned()),
        };
        let revision = Revision {
            source: &"https://a.test/shop".parse().unwrap(),
            credentials: &GitCredentials {
                login: Some(login),
                ..GitCredentials::default()
            },
        };

        for (stderr, kind) in [
            ("Host key verification failed.", Kind::HostKey),
            ("git@a.test: Permission denied (publickey).", Kind::Denied),
            (
                "remote: \x1b[2Jhunter2 bWU6aHVudGVyMg==\nfatal: Authentication failed",
                Kind::Denied,
            ),
            (
                "ssh: connect to host a.test port 22: Connection refused",
                Kind::Unreachable,
            ),
            (
                "fatal: write error: No space left on device",
                Kind::DiskFull,
            ),
        ] {
            let error = explain(revision, stderr);
            assert_eq!(error.kind, kind, "{stderr}");
            for hidden in ["hunter2", "bWU6", "\x1b"] {
                assert!(!error.message.contains(hidden), "{error}");
            }
        }
    }

    #[test]
    fn a_missing_program_is_named() {
        let error = require("no-such-git", "git").unwrap_err();
        assert!(error.message.ends_with("install git on every manager"));
    }
}
