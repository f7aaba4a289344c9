//! Write load for PostgreSQL that detects lost rows. It uses the simple query protocol without a password.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use nix::sched::{CloneFlags, setns};

use crate::{Network, load::netns, wait_for};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);
const PROTOCOL_3: [u8; 4] = [0, 3, 0, 0];

/// Inserts the rows 1, 2, 3… into the table `orders` until it is dropped. Every new connection first checks that all
/// acknowledged rows exist.
#[derive(Debug)]
pub struct Inserts(Arc<Progress>);

#[derive(Debug, Default)]
struct Progress {
    committed: AtomicU64,
    loss: OnceLock<String>,
}

impl Inserts {
    /// Connects from `network`, and tries the next of `servers` after each failure.
    pub fn start(network: &Network, servers: Vec<SocketAddr>) -> Self {
        let progress = Arc::new(Progress::default());
        let (weak, namespace) = (Arc::downgrade(&progress), netns(network));
        thread::spawn(move || {
            setns(namespace, CloneFlags::CLONE_NEWNET).expect("enter the network");
            let mut connection = None;
            let mut failures = 0;
            while let Some(progress) = weak.upgrade() {
                let server = servers[failures % servers.len()];
                connection = progress.insert(connection.take(), server).ok();
                failures += usize::from(connection.is_none());
                let pause = if connection.is_some() { 5 } else { 100 };
                thread::sleep(Duration::from_millis(pause));
            }
        });
        Self(progress)
    }

    /// Returns the number of acknowledged rows.
    pub fn committed(&self) -> u64 {
        self.0.committed.load(Ordering::SeqCst)
    }

    /// Waits until more rows are acknowledged, and fails the test if a row was ever lost.
    #[track_caller]
    pub fn wait_for_progress(&self, after: &str) {
        let wanted = self.committed() + 20;
        let look = || (self.committed(), self.0.loss.get());
        let what = format!("{wanted} committed rows after {after}");
        let (_, loss) = wait_for(&what, look, |(rows, loss)| {
            *rows >= wanted || loss.is_some()
        });
        assert_eq!(loss, None, "after {after}");
    }
}

impl Progress {
    fn insert(&self, connection: Option<TcpStream>, server: SocketAddr) -> io::Result<TcpStream> {
        let committed = self.committed.load(Ordering::SeqCst);
        let mut stream = match connection {
            Some(stream) => stream,
            None => self.connect(server, committed)?,
        };
        // An earlier attempt may have been committed without an acknowledgement.
        let id = committed + 1;
        let sql =
            format!("insert into orders values ({id}, repeat('x', 500)) on conflict do nothing");
        query(&mut stream, &sql)?;
        self.committed.store(id, Ordering::SeqCst);
        Ok(stream)
    }

    fn connect(&self, server: SocketAddr, committed: u64) -> io::Result<TcpStream> {
        let mut stream = log_in(server)?;
        query(
            &mut stream,
            "create table if not exists orders (id bigint primary key, note text)",
        )?;
        let sql = format!("select count(*) from orders where id <= {committed}");
        let found = query(&mut stream, &sql)?;
        if found != committed.to_string() {
            self.loss
                .get_or_init(|| format!("{committed} rows were committed, but {found} exist"));
        }
        Ok(stream)
    }
}

pub(crate) fn log_in(server: SocketAddr) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    exchange(
        &mut stream,
        b"",
        &[&PROTOCOL_3[..], b"user\0postgres\0\0"].concat(),
    )?;
    Ok(stream)
}

pub(crate) fn query(stream: &mut TcpStream, sql: &str) -> io::Result<String> {
    exchange(stream, b"Q", &[sql.as_bytes(), b"\0"].concat())
}

/// Sends a message and reads until the server is ready again. Returns the value of the last row, which has one column.
fn exchange(stream: &mut TcpStream, kind: &[u8], body: &[u8]) -> io::Result<String> {
    let length = u32::try_from(body.len() + 4).map_err(io::Error::other)?;
    stream.write_all(&[kind, &length.to_be_bytes()[..], body].concat())?;
    let mut value = String::new();
    loop {
        let mut header = [0; 5];
        stream.read_exact(&mut header)?;
        let [kind, length @ ..] = header;
        let mut body = vec![0; (u32::from_be_bytes(length) as usize).saturating_sub(4)];
        stream.read_exact(&mut body)?;
        match kind {
            b'Z' => return Ok(value),
            b'E' => {
                return Err(io::Error::other(
                    String::from_utf8_lossy(&body).into_owned(),
                ));
            }
            // The value follows the number of columns and its own length.
            b'D' => value = String::from_utf8_lossy(&body[6..]).into_owned(),
            _ => {}
        }
    }
}
