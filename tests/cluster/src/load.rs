//! Sends continuous requests during a test, and records those that fail.

use std::{
    fs::File,
    io::{ErrorKind, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use nix::sched::{CloneFlags, setns};

use crate::{DEADLINE, Network};

/// The default timeout for connecting and for reading a response.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The results of the requests.
#[derive(Debug)]
pub struct Answers {
    pub answered: u64,
    pub failures: Vec<String>,
}

impl Answers {
    /// Counts the requests that failed after their connection was established.
    pub fn cut_off(&self) -> usize {
        let cut_off = |failure: &&String| !failure.starts_with(NO_CONNECTION);
        self.failures.iter().filter(cut_off).count()
    }
}

/// How requests are sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Connections {
    /// Each request opens a new connection.
    New,
    /// A connection is reused until the server announces that it will close it.
    Kept,
}

/// A thread in a host's, client's or container's network that sends one request after another.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    thread: JoinHandle<Vec<String>>,
}

struct Request {
    to: SocketAddr,
    /// The request line and the headers, except `Connection`.
    head: String,
    connections: Connections,
    connect_timeout: Duration,
    read_timeout: Duration,
}

impl Request {
    fn hello(to: SocketAddr, connections: Connections) -> Self {
        Self {
            to,
            head: "GET / HTTP/1.1\r\nHost: test".to_owned(),
            connections,
            connect_timeout: TIMEOUT,
            read_timeout: TIMEOUT,
        }
    }
}

/// The prefix of the error for a request that failed to connect.
const NO_CONNECTION: &str = "connect: ";

impl Load {
    /// Sends requests from a host or client, each on a new connection.
    pub fn start(from: &impl AsRef<Network>, to: SocketAddr) -> Self {
        Self::from_network(from, to, Connections::New)
    }

    pub fn from_network(
        from: &impl AsRef<Network>,
        to: SocketAddr,
        connections: Connections,
    ) -> Self {
        Self::run(netns(from), Request::hello(to, connections))
    }

    /// Sends requests from a host or client, with a long connect timeout.
    pub fn patient(from: &impl AsRef<Network>, to: SocketAddr, connections: Connections) -> Self {
        let request = Request {
            connect_timeout: DEADLINE,
            ..Request::hello(to, connections)
        };
        Self::run(netns(from), request)
    }

    /// Sends a request such as `POST /slow` for `host` to a router, which may hold it for a while.
    pub fn routed(
        from: &Network,
        to: SocketAddr,
        host: &str,
        request: &str,
        connections: Connections,
    ) -> Self {
        let request = Request {
            head: format!("{request} HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0"),
            read_timeout: DEADLINE,
            ..Request::hello(to, connections)
        };
        Self::run(netns(from), request)
    }

    /// Sends requests from the network namespace of the process `pid`.
    pub fn from_container(pid: u32, to: SocketAddr, connections: Connections) -> Self {
        let netns = File::open(format!("/proc/{pid}/ns/net")).expect("open the namespace");
        Self::run(netns, Request::hello(to, connections))
    }

    fn run(netns: File, request: Request) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let answered = Arc::new(AtomicU64::new(0));
        let (stopping, count) = (stop.clone(), answered.clone());
        let thread = thread::spawn(move || {
            setns(netns, CloneFlags::CLONE_NEWNET).expect("enter the network");
            let mut failures = Vec::new();
            let mut kept = None;
            while !stopping.load(Ordering::Relaxed) && failures.len() < 20 {
                match send(&request, &mut kept) {
                    Ok(()) => {
                        count.fetch_add(1, Ordering::Relaxed);
                    }
                    Err(error) => failures.push(error),
                }
                // Limit the rate, to leave CPU time for the daemons.
                thread::sleep(Duration::from_millis(2));
            }
            failures
        });
        Self {
            stop,
            answered,
            thread,
        }
    }

    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Ends the load after the current request, without waiting for it.
    pub fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    pub fn finish(self) -> Answers {
        self.stop();
        let failures = self.thread.join().expect("the load did not panic");
        Answers {
            answered: self.answered.load(Ordering::Relaxed),
            failures,
        }
    }
}

impl Network {
    /// Opens `count` connections from this network.
    pub fn connect(&self, to: SocketAddr, count: usize) -> std::io::Result<Vec<TcpStream>> {
        let netns = netns(self);
        let connecting = thread::spawn(move || {
            setns(netns, CloneFlags::CLONE_NEWNET)?;
            (0..count)
                .map(|_| TcpStream::connect_timeout(&to, DEADLINE))
                .collect()
        });
        connecting.join().expect("the thread did not panic")
    }
}

pub(crate) fn netns(of: &impl AsRef<Network>) -> File {
    let name = of.as_ref().name();
    File::open(format!("/run/netns/{name}")).expect("open the namespace")
}

/// Sends one request, over the `kept` connection if there is one that is still open.
fn send(request: &Request, kept: &mut Option<TcpStream>) -> Result<(), String> {
    let open = kept.take().filter(|stream| !has_ended(stream));
    let mut stream = match open {
        Some(stream) => stream,
        None => connect(request)?,
    };
    let header = match request.connections {
        Connections::New => "close",
        Connections::Kept => "keep-alive",
    };
    let port = stream.local_addr().map_or(0, |address| address.port());
    let told = |what: &str, error: &dyn std::fmt::Display| format!("{what} (port {port}): {error}");
    let text = format!("{}\r\nConnection: {header}\r\n\r\n", request.head);
    stream
        .write_all(text.as_bytes())
        .map_err(|error| told("send", &error))?;
    let answer = receive(&mut stream).map_err(|error| told("receive", &error))?;
    if !answer.starts_with("HTTP/1.1 200") || !answer.contains("task: ") {
        return Err(told("answered", &answer));
    }
    let head = answer.split("\r\n\r\n").next().unwrap_or_default();
    if !head.to_ascii_lowercase().contains("connection: close") {
        *kept = Some(stream);
    }
    Ok(())
}

fn connect(request: &Request) -> Result<TcpStream, String> {
    let stream = TcpStream::connect_timeout(&request.to, request.connect_timeout)
        .map_err(|error| format!("{NO_CONNECTION}{error}"))?;
    stream
        .set_read_timeout(Some(request.read_timeout))
        .and_then(|()| stream.set_nodelay(true))
        .map_err(|error| error.to_string())?;
    Ok(stream)
}

/// Returns whether the server has closed an idle connection.
fn has_ended(stream: &TcpStream) -> bool {
    let looked = stream.set_nonblocking(true).and_then(|()| {
        let seen = stream.peek(&mut [0]);
        stream.set_nonblocking(false)?;
        seen
    });
    !matches!(looked, Err(error) if error.kind() == ErrorKind::WouldBlock)
}

/// Reads a response up to its declared length, or until the connection closes.
fn receive(stream: &mut TcpStream) -> Result<String, String> {
    let mut answer = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let text = String::from_utf8_lossy(&answer).into_owned();
        if length(&text).is_some_and(|length| answer.len() >= length) {
            return Ok(text);
        }
        match stream.read(&mut buffer) {
            Ok(0) if length(&text).is_none() && !text.is_empty() => return Ok(text),
            Ok(0) => return Err(format!("cut off after {text:?}")),
            Ok(n) => answer.extend_from_slice(&buffer[..n]),
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Returns the response's total length, if its head is complete and declares one.
fn length(answer: &str) -> Option<usize> {
    let (head, _) = answer.split_once("\r\n\r\n")?;
    let body: usize = head.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        name.eq_ignore_ascii_case("content-length")
            .then(|| value.trim().parse().ok())?
    })?;
    Some(head.len() + 4 + body)
}
