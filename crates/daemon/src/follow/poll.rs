//! Repeats a successful `git ls-remote` without starting a program.
//!
//! Merely loading `ssh` or Git's HTTPS helper costs about as much as a whole poll may. So later
//! polls read the server's list of references over an open connection. After any failure Git
//! runs again, and reports the error.

use std::{
    fs::File,
    io,
    os::{fd::AsFd as _, unix::net},
    path::Path,
    sync::{Arc, OnceLock},
    time::Duration,
};

use parking_lot::Mutex;
use reqwest::Client;
use shoal_manager::Revision;
use shoal_process::SendFlags;
use shoal_types::git::{GitCredentials, Refs, Transport};
use tokio::{
    io::AsyncWriteExt as _,
    net::UnixStream,
    process::Child,
    time::{Instant, sleep, timeout},
};

use super::{
    Result,
    git::{self, CONTROL, Git, MAX_OUTPUT},
    scratch::{Scratch, socket_path},
};

const TIMEOUT: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(150);

/// The polls of one SSH connection. Only a new one notices a revoked key.
const MAX_SESSIONS: u32 = 10;

#[derive(Debug, Default)]
pub(super) struct Poller {
    links: Mutex<Vec<Link>>,
    client: OnceLock<Option<Client>>,
}

/// A repository whose last poll has succeeded.
#[derive(Debug)]
struct Link {
    url: String,
    credentials: GitCredentials,
    used_at: Instant,
    ssh: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    process: Child,
    home: Scratch,
    sessions: u32,
}

impl Poller {
    pub(super) fn disconnect(&self) {
        self.links.lock().clear();
    }

    pub(super) async fn refs(
        self: &Arc<Self>,
        parent: &Path,
        revision: Revision<'_>,
    ) -> Result<Refs> {
        let Revision {
            source,
            credentials,
        } = revision;
        let is_same = |link: &mut Link| link.url == source.url && link.credentials == *credentials;
        let link = self.links.lock().extract_if(.., is_same).next();

        let repeat = async {
            let ssh = link?.ssh;
            let (text, ssh) = match source.transport() {
                Transport::Ssh => over_ssh(ssh, parent, revision).await?,
                Transport::Https | Transport::Http => (self.over_http(revision).await?, None),
                Transport::Git => return None,
            };
            Some((advertised(&text)?, ssh))
        };
        let (refs, ssh) = match timeout(TIMEOUT, repeat).await {
            Ok(Some(found)) => found,
            _ => (Git::new(parent, revision)?.refs().await?, None),
        };

        let (url, credentials) = (source.url.clone(), credentials.clone());
        self.links.lock().push(Link {
            url,
            credentials,
            used_at: Instant::now(),
            ssh,
        });
        let poller = self.clone();
        tokio::spawn(async move {
            sleep(IDLE_TIMEOUT).await;
            poller
                .links
                .lock()
                .retain(|link| link.used_at.elapsed() < IDLE_TIMEOUT);
        });
        Ok(refs)
    }

    async fn over_http(
        &self,
        Revision {
            source,
            credentials,
        }: Revision<'_>,
    ) -> Option<String> {
        let client = self
            .client
            .get_or_init(|| shoal_http::client().user_agent("git/shoal").build().ok());
        let url = source.url.trim_end_matches('/');
        let mut request = client
            .as_ref()?
            .get(format!("{url}/info/refs?service=git-upload-pack"));
        if let Some(login) = &credentials.login {
            request = request.basic_auth(&login.user, Some(&login.password.0));
        }

        let mut response = request.header("pragma", "no-cache").send().await.ok()?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.ok()? {
            body.extend_from_slice(&chunk);
            if body.len() > MAX_OUTPUT {
                return None;
            }
        }
        String::from_utf8(body).ok()
    }
}

/// Returns the server's list, and the connection if it may be used again.
async fn over_ssh(
    open: Option<Connection>,
    parent: &Path,
    revision: Revision<'_>,
) -> Option<(String, Option<Connection>)> {
    let (authority, path) = revision.source.parts();
    let mut ssh = open.or_else(|| {
        let git = Git::new(parent, revision).ok()?;
        let (process, home) = git.connect(&format!("ssh://{authority}")).ok()?;
        Some(Connection {
            process,
            home,
            sessions: 0,
        })
    })?;
    while !ssh.home.join(CONTROL).exists() && ssh.process.try_wait().ok()?.is_none() {
        sleep(Duration::from_millis(50)).await;
    }

    // A valid source has no quote in its path.
    let is_absolute = revision.source.url.starts_with("ssh://") && !path.starts_with('~');
    let command = format!(
        "git-upload-pack '{}{path}'",
        if is_absolute { "/" } else { "" }
    );
    let (_control, mut stream) = open_session(&ssh.home, &command).await.ok()?;
    stream.write_all(b"0000").await.ok()?;
    let text = git::read(Some(stream)).await.ok()?;

    ssh.sessions += 1;
    Some((text, (ssh.sessions < MAX_SESSIONS).then_some(ssh)))
}

/// Runs `command` through a shared connection, as OpenSSH's `PROTOCOL.mux` describes. Returns the
/// socket that keeps the session open, and the command's input and output.
async fn open_session(home: &Path, command: &str) -> io::Result<(UnixStream, UnixStream)> {
    const HELLO: [u32; 3] = [8, 1, 4];
    /// Without a terminal, forwarding, a subsystem or an escape character.
    const NEW_SESSION: [u32; 9] = [0x1000_0002, 1, 0, 0, 0, 0, 0, u32::MAX, 0];

    let length = u32::try_from(command.len()).map_err(io::Error::other)?;
    let words = [&HELLO[..], &[40 + length], &NEW_SESSION, &[length]].concat();
    let request: Vec<u8> = words
        .into_iter()
        .flat_map(u32::to_be_bytes)
        .chain(command.bytes())
        .collect();
    let mut control = UnixStream::connect(socket_path(&File::open(home)?, CONTROL)).await?;
    control.write_all(&request).await?;

    let (ours, theirs) = net::UnixStream::pair()?;
    let errors = File::options().write(true).open("/dev/null")?;
    for descriptor in [theirs.as_fd(), theirs.as_fd(), errors.as_fd()] {
        shoal_process::send_with_fds(&control, &[0], &[descriptor], SendFlags::empty())?;
    }
    Ok((control, shoal_process::stream(ours.into())?))
}

/// Reads a complete list of references in the format of gitprotocol-pack(5).
fn advertised(mut text: &str) -> Option<Refs> {
    let mut lines = Vec::new();
    while text != "0000" {
        let length = usize::from_str_radix(text.get(..4)?, 16).ok()?.max(4);
        let line = text.get(4..length)?.split(['\0', '\n']).next()?;
        if line.ends_with(" HEAD") || line.contains(" refs/heads/") || line.contains(" refs/tags/")
        {
            lines.push(line.replace(' ', "\t"));
        }
        text = &text[length..];
    }
    Some(Refs::parse(&lines.join("\n"))).filter(|refs| *refs != Refs::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_list_replaces_git() {
        let hash = "a".repeat(40);
        let text = format!(
            "001e# service=git-upload-pack\n00000037{hash} HEAD\0caps\n003d{hash} refs/heads/main\n0000"
        );
        assert_eq!(
            advertised(&text),
            Some(Refs::parse(&format!(
                "{hash}\tHEAD\n{hash}\trefs/heads/main"
            )))
        );
        for end in 0..text.len() {
            assert_eq!(advertised(&text[..end]), None, "{end}");
        }
        assert_eq!(advertised("<html>"), None);
    }
}
