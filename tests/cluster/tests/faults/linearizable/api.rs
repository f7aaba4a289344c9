//! Single requests to a daemon's socket. A process for each would be too slow, and Shoal's client
//! would hide a lost answer by repeating the request.

use std::{
    io::{self, Read as _, Write as _},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    time::Duration,
};

use cluster_tests::Host;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    /// The manager says that no majority has confirmed this answer.
    pub(super) is_stale: bool,
    /// `Null` if it is empty or incomplete.
    pub(super) body: Value,
}

#[derive(Debug)]
pub(super) enum Failure {
    NotSent,
    /// The time is up, or the connection is lost. The request may still take effect.
    NoAnswer,
}

pub(super) fn socket(host: &Host) -> PathBuf {
    host.path("shoal.sock").into()
}

/// Sends a POST if there is a body, and otherwise a GET.
pub(super) fn send(
    socket: &Path,
    path: &str,
    body: Option<&Value>,
    timeout: Duration,
) -> Result<Answer, Failure> {
    let method = if body.is_some() { "POST" } else { "GET" };
    let body = body.map(Value::to_string).unwrap_or_default();
    let request = format!(
        "{method} /v1.51{path} HTTP/1.1\r\nHost: shoal\r\nConnection: close\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );

    let stream = UnixStream::connect(socket).map_err(|_| Failure::NotSent)?;
    let response = exchange(stream, request.as_bytes(), timeout).ok();
    response.as_deref().and_then(parse).ok_or(Failure::NoAnswer)
}

pub(super) fn exchange(
    mut stream: UnixStream,
    request: &[u8],
    timeout: Duration,
) -> io::Result<String> {
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request)?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

fn parse(response: &str) -> Option<Answer> {
    let (head, body) = response.split_once("\r\n\r\n")?;
    Some(Answer {
        status: head.split(' ').nth(1)?.parse().ok()?,
        is_stale: head.to_ascii_lowercase().contains("\r\nwarning: 110 "),
        body: serde_json::from_str(body).unwrap_or_default(),
    })
}
