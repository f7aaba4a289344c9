//! Clients of `programs/flows.c` that keep one flow open, and record what happens to it.

use std::{
    fmt,
    fs::File,
    io::{self, ErrorKind, Read, Write},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpStream, UdpSocket},
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use cluster_tests::{DEADLINE, Network, TaskLine, wait_for};
use nix::sched::{CloneFlags, setns};

pub(crate) const HOST: &str = "flows.test";
const PAUSE: Duration = Duration::from_millis(100);

/// The network namespace of a client.
#[derive(Debug, Clone)]
pub(crate) struct Place(String);

impl Place {
    pub(crate) fn of_task(task: &TaskLine) -> Self {
        Self(format!("/proc/{}/ns/net", task.pid))
    }

    pub(crate) fn of_network(network: &Network) -> Self {
        Self(format!("/run/netns/{}", network.name()))
    }

    /// Runs `open` in the namespace. The sockets that it creates stay there.
    pub(crate) fn enter<T: Send>(&self, open: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let inside = scope.spawn(|| {
                setns(File::open(&self.0).unwrap(), CloneFlags::CLONE_NEWNET).unwrap();
                open()
            });
            inside.join().unwrap()
        })
    }
}

/// What a client does after its first answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Manner {
    /// Nothing until [`Flow::wake`], like a connection in a pool.
    Idle,
    /// It only reads.
    Waiting,
    /// It closes its sending side, and reads.
    HalfClosed,
    /// Like `HalfClosed`, and the server answers after more than two minutes.
    AnsweredLate,
    /// It keeps sending even after a FIN, so only a reset ends it.
    Sending,
    /// It waits for the response to an HTTP request that a router cannot repeat.
    Request,
    /// It keeps the connection open, and nothing is expected of it.
    Held,
    Datagrams,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Seen {
    pub(crate) sent: usize,
    pub(crate) answers: usize,
    /// The first line of the last answer.
    pub(crate) answer: String,
    /// Why the connection has ended. A FIN is `UnexpectedEof`.
    pub(crate) end: Option<ErrorKind>,
    sends: bool,
}

/// A flow, which is closed shortly after it is dropped.
pub(crate) struct Flow {
    label: String,
    pub(crate) manner: Manner,
    seen: Arc<Mutex<Seen>>,
}

impl fmt::Debug for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}: {:?}", self.manner, self.label, self.seen())
    }
}

impl Flow {
    /// Starts to send datagrams from one socket, whether or not anything answers.
    pub(crate) fn datagrams(label: &str, from: &Place, to: SocketAddr) -> Self {
        let any: IpAddr = match to {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let socket = from.enter(|| UdpSocket::bind((any, 0))).unwrap();
        socket.connect(to).unwrap();
        socket.set_nonblocking(true).unwrap();

        Self::drive(label, Manner::Datagrams, String::new(), move |seen| {
            let mut buffer = [0; 128];
            while let Ok(length) = socket.recv(&mut buffer) {
                seen.record(&buffer[..length]);
            }
            seen.sent += usize::from(socket.send(b"ask\n").is_ok());
        })
    }

    /// Connects as soon as a server answers. Port 80 is a router's, and gets a WebSocket.
    pub(crate) fn connect(label: &str, from: &Place, to: SocketAddr, manner: Manner) -> Self {
        let open = || from.enter(|| greet(to, manner));
        let what = format!("an answer {label}");
        let (mut stream, answer) = wait_for(&what, open, Result::is_ok).unwrap();

        let request = match manner {
            Manner::Waiting | Manner::HalfClosed => "wait\n".to_owned(),
            Manner::AnsweredLate => "late\n".to_owned(),
            Manner::Request => format!("POST / HTTP/1.1\r\nHost: {HOST}\r\n\r\n"),
            _ => String::new(),
        };
        stream.write_all(request.as_bytes()).unwrap();
        if matches!(manner, Manner::HalfClosed | Manner::AnsweredLate) {
            stream.shutdown(Shutdown::Write).unwrap();
        }
        Self::over(label, stream, manner, answer)
    }

    /// Watches a connection that is already open.
    pub(crate) fn over(label: &str, mut stream: TcpStream, manner: Manner, answer: String) -> Self {
        stream.set_nonblocking(true).unwrap();
        Self::drive(label, manner, answer, move |seen| {
            if seen.end.is_none() && (seen.sends || manner != Manner::Idle) {
                let error = exchange(&mut stream, seen).err().map(|error| error.kind());
                seen.end = error.filter(|kind| *kind != ErrorKind::WouldBlock);
            }
        })
    }

    fn drive(
        label: &str,
        manner: Manner,
        answer: String,
        mut step: impl FnMut(&mut Seen) + Send + 'static,
    ) -> Self {
        let seen = Arc::new(Mutex::new(Seen {
            answer,
            sends: manner == Manner::Sending,
            ..Seen::default()
        }));
        let shared: Weak<_> = Arc::downgrade(&seen);
        thread::spawn(move || {
            while let Some(seen) = shared.upgrade() {
                step(&mut seen.lock().unwrap());
                thread::sleep(PAUSE);
            }
        });
        Self {
            label: label.to_owned(),
            manner,
            seen,
        }
    }

    /// Makes an idle client send.
    pub(crate) fn wake(&self) {
        self.seen.lock().unwrap().sends |= self.manner == Manner::Idle;
    }

    pub(crate) fn seen(&self) -> Seen {
        self.seen.lock().unwrap().clone()
    }
}

impl Seen {
    fn record(&mut self, data: &[u8]) {
        let text = String::from_utf8_lossy(data);
        let line = text.lines().next().unwrap_or_default();
        line.clone_into(&mut self.answer);
        self.answers += 1;
    }
}

fn exchange(stream: &mut TcpStream, seen: &mut Seen) -> io::Result<()> {
    if seen.sends {
        stream.write_all(b"ask\n")?;
        seen.sent += 1;
    }

    let mut buffer = [0; 8192];
    match stream.read(&mut buffer)? {
        0 if seen.sends => {}
        0 => return Err(ErrorKind::UnexpectedEof.into()),
        length => seen.record(&buffer[..length]),
    }
    Ok(())
}

/// Opens a connection, and returns it with the server's name. A plain HTTP client learns no name.
fn greet(to: SocketAddr, manner: Manner) -> io::Result<(TcpStream, String)> {
    let mut stream = TcpStream::connect_timeout(&to, Duration::from_secs(3))?;
    stream.set_read_timeout(Some(DEADLINE))?;

    if to.port() == 80 {
        let (upgrade, status) = match manner {
            Manner::Request => ("", "HTTP/1.1 200"),
            _ => (
                "Connection: Upgrade\r\nUpgrade: websocket\r\n",
                "HTTP/1.1 101",
            ),
        };
        let request = format!("GET / HTTP/1.1\r\nHost: {HOST}\r\n{upgrade}\r\n");
        stream.write_all(request.as_bytes())?;
        let head = read_until(&mut stream, "\r\n\r\n")?;
        if !head.starts_with(status) {
            return Err(io::Error::other(head));
        }
        if manner == Manner::Request {
            return Ok((stream, String::new()));
        }
    }

    stream.write_all(b"ask\n")?;
    let name = read_until(&mut stream, "\n")?;
    Ok((stream, name))
}

fn read_until(stream: &mut TcpStream, end: &str) -> io::Result<String> {
    let (mut text, mut byte) = (String::new(), [0]);
    while !text.ends_with(end) {
        stream.read_exact(&mut byte)?;
        text.push(byte[0].into());
    }
    Ok(text.trim_end().to_owned())
}

/// Waits until all flows satisfy `good`. A failure lists those that do not.
#[track_caller]
pub(crate) fn wait_all<'a>(
    what: &str,
    flows: impl IntoIterator<Item = &'a Flow>,
    good: impl Fn(Manner, &Seen) -> bool,
) {
    let flows: Vec<&Flow> = flows.into_iter().collect();
    assert!(!flows.is_empty(), "no flows to wait for {what}");
    let bad = || {
        let bad = flows.iter().filter(|flow| !good(flow.manner, &flow.seen()));
        bad.collect::<Vec<_>>()
    };
    wait_for(what, bad, Vec::is_empty);
}
