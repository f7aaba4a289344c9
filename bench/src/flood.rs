//! A load generator with many clients on one thread. It shares the CPUs with the engine under test, so it uses as little CPU
//! time as possible.

use std::{
    cell::RefCell,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixStream,
};

use crate::http::API;

/// The buffer space for each read, which is larger than any response.
const ANSWER: usize = 1024;

/// The result of a flood of requests.
#[derive(Debug)]
pub(crate) struct Flood {
    /// The body and latency of each successful response.
    pub(crate) answers: Vec<(Bytes, Duration)>,
    pub(crate) took: Duration,
    /// The first error. A client stops after an error.
    pub(crate) error: Option<anyhow::Error>,
}

/// Builds a request with a JSON or empty body.
pub(crate) fn request(method: &str, path: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "{method} {API}{path} HTTP/1.1\r\nHost: engine\r\n\
         Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}

/// Sends each of `requests` once, over `clients` connections. The connections are opened before the clock starts, and the first
/// request is taken from the iterator when it starts.
pub(crate) async fn flood(
    socket: &Path,
    requests: impl Iterator<Item = String> + Send + 'static,
    clients: usize,
) -> Result<Flood> {
    let socket = socket.to_owned();
    let work = move || {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_io().build().context("a runtime")?;
        runtime.block_on(send(&socket, requests, clients))
    };
    tokio::task::spawn_blocking(work).await.context("clients")?
}

async fn send(
    socket: &Path,
    requests: impl Iterator<Item = String>,
    clients: usize,
) -> Result<Flood> {
    let mut connections = Vec::new();
    for _ in 0..clients {
        connections.push(Connection::open(socket).await?);
    }
    let (requests, answers) = (RefCell::new(requests), RefCell::default());
    let client = async |mut connection: Connection| {
        loop {
            let Some(request) = requests.borrow_mut().next() else {
                return Ok(());
            };
            let begun = Instant::now();
            let answer = connection.exchange(request.as_bytes()).await?;
            let answers: &RefCell<Vec<_>> = &answers;
            answers.borrow_mut().push((answer, begun.elapsed()));
        }
    };
    let started = Instant::now();
    let ends = join_all(connections.into_iter().map(client)).await;
    let took = started.elapsed();
    Ok(Flood {
        answers: answers.into_inner(),
        took,
        error: ends.into_iter().find_map(Result::err),
    })
}

struct Connection {
    stream: UnixStream,
    received: BytesMut,
}

impl Connection {
    async fn open(socket: &Path) -> Result<Self> {
        let stream = UnixStream::connect(socket).await;
        Ok(Self {
            stream: stream.with_context(|| format!("connect to {}", socket.display()))?,
            received: BytesMut::new(),
        })
    }

    /// Sends `request` and returns the response body.
    async fn exchange(&mut self, request: &[u8]) -> Result<Bytes> {
        self.stream.write_all(request).await.context("send")?;
        loop {
            if let Some((status, head, length)) = head(&self.received)?
                && self.received.len() >= head + length
            {
                let answer = self.received.split_to(head + length).freeze();
                let body = answer.slice(head..);
                if !(200..300).contains(&status) {
                    bail!("{status}: {}", String::from_utf8_lossy(&body).trim());
                }
                return Ok(body);
            }
            self.received.reserve(ANSWER);
            let read = self.stream.read_buf(&mut self.received).await;
            ensure!(
                read.context("receive")? > 0,
                "the engine closed the connection"
            );
        }
    }
}

/// Returns the status and the lengths of the head and the body, once the head is complete.
fn head(received: &[u8]) -> Result<Option<(u16, usize, usize)>> {
    let mut headers = [httparse::EMPTY_HEADER; 32];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head) = response.parse(received).context("an answer")? else {
        return Ok(None);
    };
    let status = response.code.context("a status")?;
    let is_length =
        |header: &&httparse::Header<'_>| header.name.eq_ignore_ascii_case("content-length");
    let length = response.headers.iter().find(is_length);
    let length = length.context("the response has no Content-Length")?;
    let length = std::str::from_utf8(length.value)?.parse()?;
    Ok(Some((status, head, length)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_read_once_it_is_whole() {
        let answer = b"HTTP/1.1 201 Created\r\ncontent-length: 12\r\n\r\n{\"ID\":\"abc\"}";
        let end = answer.len() - 12;
        for length in 0..end {
            assert_eq!(head(&answer[..length]).unwrap(), None, "{length} bytes");
        }
        assert_eq!(head(answer).unwrap(), Some((201, end, 12)));
        assert!(head(b"HTTP/1.1 200 OK\r\n\r\n").is_err(), "no length");
        assert!(head(b"something else\r\n\r\n").is_err());
    }
}
