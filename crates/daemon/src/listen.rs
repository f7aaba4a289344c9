//! The sockets that the API listens on.

use std::{
    fs,
    net::{Ipv6Addr, SocketAddr, ToSocketAddrs},
    os::{
        fd::AsRawFd,
        unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use nix::{
    errno::Errno,
    sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr},
    unistd::{Gid, Group, chown},
};
use shoal_engine::datapath::rootless;
use shoal_engine_api as api;
use tokio::net::{TcpListener, UnixListener};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::api_tls::{ApiTls, TlsListener};

pub const DEFAULT_SOCKET: &str = "/run/shoal/shoal.sock";

/// Only root and the socket's group may use the API.
const SOCKET_MODE: u32 = 0o660;

/// The defaults of dockerd for an incomplete TCP address.
const DEFAULT_TCP_HOST: &str = "localhost";
const DEFAULT_TCP_PORT: u16 = 2375;

/// A value of `--host`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Address {
    Unix(PathBuf),
    /// `host:port`
    Tcp(String),
}

#[derive(derive_more::Display)]
pub(crate) enum Bound {
    #[display("unix://{}", _1.path.display())]
    Unix(UnixListener, SocketFile),
    #[display("tcp://{_1}")]
    Tcp(TcpListener, String, Option<ApiTls>),
}

impl Address {
    /// Parses an address as dockerd does: the scheme defaults to TCP, and the host and port have defaults.
    pub fn parse(text: &str) -> Result<Self> {
        let trimmed = text.trim();
        if let Some(path) = trimmed.strip_prefix("unix://") {
            if path.is_empty() {
                bail!("invalid --host {text:?}: unix:// needs a path");
            }
            return Ok(Self::Unix(PathBuf::from(path)));
        }
        let address = trimmed.strip_prefix("tcp://").unwrap_or(trimmed);
        if trimmed.starts_with('/') {
            bail!("invalid --host {text:?}: write a Unix socket as unix://{trimmed}");
        }
        if trimmed.is_empty() || address.contains('/') {
            bail!("invalid --host {text:?}: expected unix://PATH or tcp://HOST:PORT");
        }
        let Some((host, port)) = split(address) else {
            bail!(
                "invalid --host {text:?}: expected HOST:PORT after tcp://, with an IPv6 address in brackets"
            );
        };
        Ok(Self::Tcp(format!("{host}:{port}")))
    }

    /// The canonical path of a Unix socket.
    pub(crate) fn socket(&self) -> Option<PathBuf> {
        match self {
            Self::Unix(path) => path.canonicalize().ok(),
            Self::Tcp(_) => None,
        }
    }

    /// Binds the address. A Unix socket is assigned to `group`, if that group exists.
    pub(crate) fn bind(&self, group: &str, tls: Option<&ApiTls>) -> Result<Bound> {
        match self {
            Self::Unix(path) => {
                remove_stale_socket(path)?;
                if let Some(parent) = path.parent() {
                    fs::create_dir_all(parent).with_context(|| {
                        format!("failed to create the directory {}", parent.display())
                    })?;
                }
                let listener = UnixListener::bind(path)
                    .with_context(|| format!("failed to listen on {}", path.display()))?;
                let file = SocketFile::new(path)?;
                fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))
                    .with_context(|| format!("failed to set the mode of {}", path.display()))?;
                set_group(path, group)?;
                Ok(Bound::Unix(listener, file))
            }
            Self::Tcp(address) => {
                if tls.is_none() {
                    warn!(
                        address,
                        "the API is open without TLS: anyone who can reach this address has root access to this machine, \
                         including scripts in a local browser"
                    );
                }
                let listener = bind_tcp(address.as_str())
                    .with_context(|| format!("failed to listen on {address}"))?;
                let address = match listener.local_addr() {
                    // Report the port that the kernel chose.
                    Ok(bound) if address.ends_with(":0") => bound.to_string(),
                    _ => address.clone(),
                };
                Ok(Bound::Tcp(listener, address, tls.cloned()))
            }
        }
    }
}

/// Listens on the first usable address. The socket belongs to the real host in rootless mode too.
pub(crate) fn bind_tcp(addresses: impl ToSocketAddrs) -> std::io::Result<TcpListener> {
    let addresses: Vec<SocketAddr> = addresses.to_socket_addrs()?.collect();
    let listener = rootless::on_host(move || std::net::TcpListener::bind(&addresses[..]))?;

    socket::listen(&listener, socket::Backlog::MAXCONN)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Binds the address of `flag`, if there is one.
pub(crate) fn bind_flag(
    flag: &str,
    address: Option<SocketAddr>,
    purpose: &str,
) -> Result<Option<TcpListener>> {
    let Some(address) = address else {
        return Ok(None);
    };
    let listener = bind_tcp(address);
    let listener = listener.with_context(|| format!("failed to listen on {flag} {address}"))?;
    let address = listener.local_addr().unwrap_or(address);
    info!(%address, "listening for {purpose}");
    Ok(Some(listener))
}

/// Binds the socket that services with `shoal.socket=discover` mount. Any user in such a container may connect, and `directory`
/// keeps the host's users out.
pub(crate) fn bind_discover(directory: &Path) -> Result<Bound> {
    let mut builder = fs::DirBuilder::new();
    let created = builder.recursive(true).mode(0o700).create(directory);
    created.with_context(|| format!("failed to create the directory {}", directory.display()))?;
    let path = directory.join(shoal_engine::Engine::DISCOVER_SOCKET);
    let bound = Address::Unix(path.clone()).bind("root", None)?;
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666))
        .with_context(|| format!("failed to set the mode of {}", path.display()))?;
    Ok(bound)
}

/// Splits an address into host and port. Returns `None` if it is malformed.
fn split(address: &str) -> Option<(&str, u16)> {
    if let Some((host, port)) = address.rsplit_once(':')
        && host.parse::<Ipv6Addr>().is_ok()
    {
        return Some((host, port.parse().ok()?));
    }
    let (host, port) = if address.starts_with('[') {
        address.split_at(address.find(']')? + 1)
    } else {
        address.split_at(address.find(':').unwrap_or(address.len()))
    };
    let host = if host.is_empty() {
        DEFAULT_TCP_HOST
    } else {
        host
    };
    match port.strip_prefix(':') {
        None if !port.is_empty() => None,
        None | Some("") => Some((host, DEFAULT_TCP_PORT)),
        Some(port) => Some((host, port.parse().ok()?)),
    }
}

/// Assigns the socket to `group`. As in dockerd, a missing group is not an error.
fn set_group(path: &Path, group: &str) -> Result<()> {
    if rootless::is_active() {
        // Other users may share the user's primary group.
        return Ok(fs::set_permissions(
            path,
            fs::Permissions::from_mode(0o600),
        )?);
    }

    let found =
        Group::from_name(group).with_context(|| format!("failed to look up the group {group}"))?;
    let Some(gid) = found
        .map(|found| found.gid)
        .or_else(|| directory_group(group))
    else {
        return Ok(());
    };
    chown(path, None, Some(gid))
        .with_context(|| format!("failed to assign {} to the group {group}", path.display()))
}

/// Finds a group of LDAP or another NSS module, which a static program cannot load itself.
fn directory_group(name: &str) -> Option<Gid> {
    let mut getent = std::process::Command::new("getent");
    let output = getent.args(["group", "--", name]).output().ok()?;

    let entry = String::from_utf8(output.stdout).ok()?;
    let fields = entry.strip_prefix(name)?.strip_prefix(':')?;
    fields.split(':').nth(1)?.parse().ok().map(Gid::from_raw)
}

/// Removes the socket that a killed daemon left behind. Fails if the path is in use or is not a socket.
fn remove_stale_socket(path: &Path) -> Result<()> {
    let Ok(data) = fs::symlink_metadata(path) else {
        return Ok(());
    };
    let shown = path.display();
    // The installer links Docker's socket path to Shoal's default socket. That link is safe to replace.
    if fs::read_link(path).is_ok_and(|target| target == Path::new(DEFAULT_SOCKET)) {
        return fs::remove_file(path).with_context(|| format!("failed to remove the link {shown}"));
    }
    if !data.file_type().is_socket() {
        bail!("--host unix://{shown} exists and is not a socket: use another path");
    }
    if !is_dead_socket(path) {
        bail!("{shown} is in use by another daemon");
    }
    fs::remove_file(path).with_context(|| format!("failed to remove the stale socket {shown}"))
}

/// Whether the path is a socket without a listener. Never blocks.
pub(crate) fn is_dead_socket(path: &Path) -> bool {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let is_socket = fs::symlink_metadata(path).is_ok_and(|data| data.file_type().is_socket());
    let socket = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None);
    let (Ok(socket), Ok(address)) = (socket, UnixAddr::new(path)) else {
        return false;
    };
    is_socket && socket::connect(socket.as_raw_fd(), &address) == Err(Errno::ECONNREFUSED)
}

/// Removes a socket file when dropped, unless the file has been replaced.
pub(crate) struct SocketFile {
    path: PathBuf,
    identity: (u64, u64),
}

impl SocketFile {
    fn new(path: &Path) -> Result<Self> {
        let data = fs::symlink_metadata(path);
        let data = data.with_context(|| format!("failed to stat {}", path.display()))?;
        Ok(Self {
            path: path.to_owned(),
            identity: (data.dev(), data.ino()),
        })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        let data = fs::symlink_metadata(&self.path);
        if data.is_ok_and(|data| (data.dev(), data.ino()) == self.identity) {
            // The file may already be gone.
            let _ = fs::remove_file(&self.path);
        }
    }
}

impl Bound {
    pub(crate) async fn serve(self, api: api::Api, stop: CancellationToken) {
        match self {
            Self::Unix(listener, _file) => api::serve(listener, api, stop).await,
            Self::Tcp(listener, _, None) => api::serve(listener, api, stop).await,
            Self::Tcp(listener, _, Some(tls)) => {
                api::serve(TlsListener::new(listener, tls), api, stop).await;
            }
        }
    }

    /// Returns Docker's warning about an unencrypted TCP socket, which `info` shows.
    pub(crate) fn warning(&self) -> Option<String> {
        let Self::Tcp(_, address, None) = self else {
            return None;
        };
        Some(format!(
            "WARNING: API is accessible on http://{address} without encryption.\n         \
             Access to the remote API is equivalent to root access on the host."
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_dockerds() {
        assert_eq!(
            Address::parse("unix:///run/x").unwrap(),
            Address::Unix("/run/x".into())
        );
        assert_eq!(
            Address::parse("tcp://127.0.0.1:1").unwrap(),
            Address::Tcp("127.0.0.1:1".into())
        );
        for (text, expected) in [
            ("0.0.0.0:2375", "0.0.0.0:2375"),
            ("tcp://0.0.0.0:2375", "0.0.0.0:2375"),
            ("tcp://127.0.0.1", "127.0.0.1:2375"),
            (":80", "localhost:80"),
            ("tcp://", "localhost:2375"),
            ("tcp://[::1]", "[::1]:2375"),
            ("[::1]:99", "[::1]:99"),
            ("tcp://::1:99", "::1:99"),
            ("tcp://box:", "box:2375"),
        ] {
            let parsed = Address::parse(text).expect(text);
            assert_eq!(parsed, Address::Tcp(expected.to_owned()), "{text}");
        }
        for bad in [
            "",
            "unix://",
            "/run/x",
            "fd://",
            "http://127.0.0.1:80",
            "tcp://127.0.0.1:x",
            "tcp://127.0.0.1:70000",
            "tcp://127.0.0.1:80/x",
            "tcp://::1",
            "tcp://[::1",
            "tcp://[::1]80",
        ] {
            assert!(Address::parse(bad).is_err(), "{bad}");
        }
        let said = Address::parse("/run/x").unwrap_err().to_string();
        assert!(said.contains("unix:///run/x"), "{said}");
    }

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_nothing_else_is() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("sub/s");
        let address = Address::Unix(path.clone());
        let refusal = async || {
            address
                .bind("no-such-group", None)
                .err()
                .map(|e| e.to_string())
        };
        let first = address.bind("no-such-group", None).unwrap();
        assert!(refusal().await.unwrap().contains("in use"));
        drop(first);
        assert!(!path.exists(), "it goes with its listener");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let second = address.bind("no-such-group", None).unwrap();

        // Another program replaces the file.
        fs::remove_file(&path).unwrap();
        fs::write(&path, "precious").unwrap();
        drop(second);
        assert!(refusal().await.unwrap().contains("not a socket"));
        assert_eq!(fs::read_to_string(&path).unwrap(), "precious");
    }

    #[tokio::test]
    async fn tcp_without_tls_is_warned_of() {
        let address = Address::parse("127.0.0.1:0").unwrap();
        let bound = address.bind("", None).unwrap();
        let warning = bound.warning().unwrap();
        assert!(warning.contains("accessible on http://127.0.0.1:") && !warning.contains(":0 "));
    }
}
