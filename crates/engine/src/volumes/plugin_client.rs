//! A blocking client for Docker's plugin protocol: JSON over HTTP, with one connection for each call.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Write},
    net::{TcpStream, ToSocketAddrs},
    os::{
        fd::AsRawFd,
        unix::{fs::OpenOptionsExt, net::UnixStream},
    },
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use nix::{
    libc::{O_NOFOLLOW, O_PATH},
    sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr},
};
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::{Value, json};
use shoal_types::ContainerId;

/// The timeout of calls that are sent to all plugins, so that a hung plugin barely delays the others.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of calls about one volume, which may attach a disk.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_mins(2);
const RESPONSE_LIMIT: usize = 16 << 20;
/// The maximum number of characters that are shown of a plugin's error message.
const MESSAGE_LIMIT: usize = 1000;

#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("error looking up volume plugin {name}: plugin {name:?} not found")]
    NotFound { name: String },
    #[error("error looking up volume plugin {name}: the plugin is not a volume driver")]
    OtherKind { name: String },
    #[error(
        "error looking up volume plugin {name}: {path} must contain a unix:// or tcp:// address without TLS"
    )]
    Address { name: String, path: PathBuf },
    /// The call may or may not have had an effect.
    #[error("volume plugin {name} did not answer {call}")]
    NoAnswer {
        name: String,
        call: &'static str,
        #[source]
        source: io::Error,
    },
    #[error("volume plugin {name}: {call}: {message}")]
    Refused {
        name: String,
        call: &'static str,
        message: String,
    },
}

impl PluginError {
    /// Whether the plugin received the call and returned an error.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::Refused { .. })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Address {
    Unix(PathBuf),
    /// A host and a port.
    Tcp(String),
    /// The socket of an installed plugin, which runs in this container.
    Managed(PathBuf, ContainerId),
}

/// A plugin.
#[derive(Debug, Clone)]
pub(crate) struct Driver {
    pub(crate) name: String,
    pub(crate) address: Address,
}

#[derive(Deserialize)]
struct Outcome {
    err: String,
}

#[derive(Deserialize)]
struct Named {
    name: String,
}

/// A plugin's description of a volume.
#[derive(Deserialize)]
pub(super) struct Description {
    name: String,
    pub(super) mountpoint: String,
    pub(super) status: Option<Value>,
}

impl Driver {
    /// Performs the handshake, and returns whether the plugin is a volume driver.
    pub(crate) fn activate(&self) -> Result<bool, PluginError> {
        Ok(self.implements()?.iter().any(|kind| kind == "VolumeDriver"))
    }

    /// Performs the handshake, and returns the plugin's interfaces.
    pub(crate) fn implements(&self) -> Result<Vec<String>, PluginError> {
        #[derive(Deserialize)]
        struct Manifest {
            implements: Vec<String>,
        }
        let manifest: Manifest = self.call("Plugin.Activate", &json!({}), QUERY_TIMEOUT)?;
        Ok(manifest.implements)
    }

    /// Sends a call of the log protocol, which has no result. The error does not name the plugin.
    pub(crate) fn notify(&self, call: &'static str, request: &Value) -> io::Result<()> {
        match self.send(call, request, QUERY_TIMEOUT) {
            Ok(_) => Ok(()),
            Err(PluginError::NoAnswer { source, .. }) => {
                Err(io::Error::other(format!("it did not answer: {source}")))
            }
            Err(PluginError::Refused { message, .. }) => Err(io::Error::other(format!(
                "it refused the container: {message}"
            ))),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    /// Returns whether all nodes see the same volumes. The call is optional, so any failure means `false`.
    pub(super) fn is_global(&self) -> bool {
        #[derive(Deserialize)]
        struct Response {
            capabilities: Capabilities,
        }
        #[derive(Deserialize)]
        struct Capabilities {
            scope: String,
        }
        self.call::<Response>("VolumeDriver.Capabilities", &json!({}), QUERY_TIMEOUT)
            .is_ok_and(|response| response.capabilities.scope.eq_ignore_ascii_case("global"))
    }

    pub(super) fn list(&self, timeout: Duration) -> Result<Vec<String>, PluginError> {
        #[derive(Deserialize)]
        struct Response {
            volumes: Vec<Named>,
        }
        let response: Response = self.call("VolumeDriver.List", &json!({}), timeout)?;
        Ok(response
            .volumes
            .into_iter()
            .map(|volume| volume.name)
            .collect())
    }

    /// Describes a volume. Returns `None` if the answer has neither a volume nor an error.
    pub(super) fn get(
        &self,
        name: &str,
        timeout: Duration,
    ) -> Result<Option<Description>, PluginError> {
        #[derive(Deserialize)]
        struct Response {
            volume: Option<Description>,
        }
        let response: Response = self.call("VolumeDriver.Get", &json!({"Name": name}), timeout)?;
        Ok(response.volume.filter(|volume| !volume.name.is_empty()))
    }

    /// Returns the volume's path, or an empty string if the plugin reports none.
    pub(super) fn path(&self, name: &str) -> String {
        let response =
            self.call::<Description>("VolumeDriver.Path", &json!({"Name": name}), QUERY_TIMEOUT);
        response.map(|found| found.mountpoint).unwrap_or_default()
    }

    /// Returns whether the plugin lists its volumes, and `name` is not among them.
    pub(super) fn lacks(&self, name: &str, timeout: Duration) -> bool {
        self.list(timeout)
            .is_ok_and(|names| names.iter().all(|listed| listed != name))
    }

    /// Returns whether the volume exists. The protocol does not distinguish a missing volume from other errors.
    pub(super) fn has(&self, name: &str, timeout: Duration) -> Result<bool, PluginError> {
        match self.get(name, timeout) {
            Ok(found) => Ok(found.is_some()),
            Err(error) if error.is_refusal() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Creates the volume unless it exists, because plugins may refuse a second `Create`. Returns whether it was created.
    pub(super) fn ensure(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<bool, PluginError> {
        if self.has(name, OPERATION_TIMEOUT)? {
            return Ok(false);
        }
        self.run(
            "VolumeDriver.Create",
            &json!({"Name": name, "Opts": options}),
        )?;
        Ok(true)
    }

    /// Removes the volume. Succeeds if it does not exist.
    pub(super) fn remove(&self, name: &str) -> Result<(), PluginError> {
        match self.run("VolumeDriver.Remove", &json!({"Name": name})) {
            Err(error) if error.is_refusal() && self.lacks(name, OPERATION_TIMEOUT) => Ok(()),
            result => result,
        }
    }

    /// Mounts the volume for the caller `id`, and returns its path in the plugin's mount namespace.
    pub(super) fn mount(&self, name: &str, id: &ContainerId) -> Result<PathBuf, PluginError> {
        const CALL: &str = "VolumeDriver.Mount";
        #[derive(Deserialize)]
        struct Response {
            mountpoint: String,
        }
        let request = json!({"Name": name, "ID": id.as_str()});
        let response: Response = self.call(CALL, &request, OPERATION_TIMEOUT)?;
        if !response.mountpoint.starts_with('/') {
            let problem = io::Error::other("the response has no absolute Mountpoint");
            return Err(self.no_answer(CALL, problem));
        }
        Ok(response.mountpoint.into())
    }

    pub(super) fn unmount(&self, name: &str, id: &ContainerId) -> Result<(), PluginError> {
        self.run(
            "VolumeDriver.Unmount",
            &json!({"Name": name, "ID": id.as_str()}),
        )
    }

    /// Returns whether the plugin accepts connections.
    pub(super) fn is_listening(&self) -> bool {
        self.connect(QUERY_TIMEOUT).is_ok()
    }

    /// Sends a call that has no result.
    fn run(&self, call: &'static str, request: &Value) -> Result<(), PluginError> {
        self.send(call, request, OPERATION_TIMEOUT).map(drop)
    }

    fn call<T: DeserializeOwned>(
        &self,
        call: &'static str,
        request: &Value,
        timeout: Duration,
    ) -> Result<T, PluginError> {
        let body = self.send(call, request, timeout)?;
        shoal_go_json::from_slice(first_value(&body))
            .map_err(|error| self.no_answer(call, io::Error::other(error)))
    }

    /// Returns the body of a successful response.
    fn send(
        &self,
        call: &'static str,
        request: &Value,
        timeout: Duration,
    ) -> Result<Vec<u8>, PluginError> {
        let exchanged = self.exchange(call, &request.to_string(), timeout);
        let (status, body) = exchanged.map_err(|source| self.no_answer(call, source))?;
        let message = match shoal_go_json::from_slice::<Outcome>(first_value(&body)) {
            Ok(outcome) if !outcome.err.is_empty() => outcome.err,
            _ if status == 200 => return Ok(body),
            _ => format!("status {status}: {}", String::from_utf8_lossy(&body).trim()),
        };
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        Err(PluginError::Refused {
            name: self.name.clone(),
            call,
            message: message.chars().take(MESSAGE_LIMIT).map(printable).collect(),
        })
    }

    fn no_answer(&self, call: &'static str, source: io::Error) -> PluginError {
        let name = self.name.clone();
        PluginError::NoAnswer { name, call, source }
    }

    /// Returns the status and the body. The request uses HTTP/1.0, which rules out chunked responses.
    fn exchange(&self, call: &str, body: &str, timeout: Duration) -> io::Result<(u16, Vec<u8>)> {
        const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";
        let deadline = Instant::now() + timeout;
        let mut stream = self.connect(timeout)?;
        let request = format!(
            "POST /{call} HTTP/1.0\r\nHost: plugin.localhost\r\nAccept: {MEDIA_TYPE}\r\nContent-Type: {MEDIA_TYPE}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes())?;
        let (mut received, mut buffer) = (Vec::new(), [0; 8192]);
        while Instant::now() < deadline {
            let count = match stream.read(&mut buffer) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                result => result?,
            };
            received.extend_from_slice(&buffer[..count]);
            if received.len() > RESPONSE_LIMIT {
                return Err(io::Error::other("the response exceeds 16 MiB"));
            }
            if let Some((status, body)) = parse(&received, count == 0)? {
                return Ok((status, body.to_vec()));
            }
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    fn connect(&self, timeout: Duration) -> io::Result<Box<dyn Stream>> {
        match &self.address {
            Address::Unix(path) => connect_unix(path, 0, timeout),
            // The plugin can write to the directory, and must not redirect the daemon to another socket.
            Address::Managed(path, _) => connect_unix(path, O_NOFOLLOW, timeout),
            Address::Tcp(address) => {
                let mut result = Err(io::ErrorKind::AddrNotAvailable.into());
                for address in address.to_socket_addrs()? {
                    result =
                        result.or_else(|_| TcpStream::connect_timeout(&address, QUERY_TIMEOUT));
                }
                let stream = result?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                Ok(Box::new(stream))
            }
        }
    }
}

/// Returns the first JSON value of a body. Docker ignores the rest, and some plugins rely on that.
fn first_value(body: &[u8]) -> &[u8] {
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
    match values.next() {
        Some(Ok(_)) => &body[..values.byte_offset()],
        _ => body,
    }
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// Connects through a descriptor, because `path` may exceed the length limit of a socket address.
fn connect_unix(path: &Path, flags: i32, timeout: Duration) -> io::Result<Box<dyn Stream>> {
    let file = File::options()
        .read(true)
        .custom_flags(O_PATH | flags)
        .open(path)?;
    let address = UnixAddr::new(format!("/proc/self/fd/{}", file.as_raw_fd()).as_str())?;
    let created = socket::socket(
        AddressFamily::Unix,
        SockType::Stream,
        SockFlag::SOCK_CLOEXEC,
        None,
    );
    let stream = UnixStream::from(created?);
    stream.set_read_timeout(Some(timeout))?;
    // This timeout also applies to connect(2), which blocks while the plugin's backlog is full.
    stream.set_write_timeout(Some(timeout))?;
    socket::connect(stream.as_raw_fd(), &address)?;
    Ok(Box::new(stream))
}

/// Returns the status and the body of a response, or `None` if it is incomplete.
fn parse(bytes: &[u8], is_closed: bool) -> io::Result<Option<(u16, &[u8])>> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(start) = response.parse(bytes).map_err(io::Error::other)? else {
        return Ok(None);
    };
    let mut headers = response.headers.iter();
    let length = headers.find(|header| header.name.eq_ignore_ascii_case("content-length"));
    let length = length.and_then(|header| str::from_utf8(header.value).ok()?.parse::<usize>().ok());
    let body = match length {
        Some(length) => bytes[start..].get(..length),
        None => is_closed.then_some(&bytes[start..]),
    };
    Ok(response.code.zip(body))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_ends_at_its_length_or_with_the_connection() {
        let body = |text: &'static str, is_closed| parse(text.as_bytes(), is_closed).unwrap();
        let complete = Some((200, &b"{}"[..]));
        assert_eq!(
            body("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}", false),
            complete
        );
        assert_eq!(
            body("HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n{}", true),
            None
        );
        assert_eq!(body("HTTP/1.0 200 OK\r\n\r\n{}", false), None);
        assert_eq!(body("HTTP/1.0 200 OK\r\n\r\n{}", true), complete);
        assert!(parse(b"SSH-2.0\r\n", false).is_err());
    }
}
