//! The worker: serves clients, and receives tables from the daemon.

use std::io;
use std::num::NonZero;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use shoal_measure::requests::Services;
use shoal_process::{Hooks, confine, empty_root, set_time_slice, unexpected};
use tokio::net::UnixListener;
use tokio::time::{self, Instant};

use super::protocol::{Channel, Frame, Message, Sockets};
use super::spawn;
use crate::table::{Status, Table};
use crate::traffic::{Counts, RouteKey};
use crate::{Config, Limits, Router};

/// The worker's user and group ID.
const ID: u32 = 65_533;
const MEMORY_PER_CONNECTION: u64 = 128 << 10;
/// How long a retired worker keeps its remaining connections.
const RETIREMENT: Duration = Duration::from_hours(24);
/// Every thread costs idle memory and has its own connection pool.
const MAX_THREADS: usize = 16;
/// With the default slice, a thread that shares its CPU with an application can wait for a whole
/// timer tick, and all its connections wait with it.
const TIME_SLICE: Duration = Duration::from_micros(100);
/// The pause after accepting a control connection has failed, for example for lack of descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The size limit for the counters in one message. The daemon kills a worker that sends more than 4 MiB.
const MAX_TRAFFIC: usize = 3 << 20;
/// The requests of a service take at most 1 MiB, if every path uses every bucket.
const SERVICES_PER_REPLY: usize = 3;

/// Runs a worker until it is killed, or is retired and has no connections. `directory` holds the control sockets.
pub fn worker_main(directory: &Path, hooks: Hooks) -> ExitCode {
    // The holder reports a worker that fails to start.
    match spawn::detach().and_then(|runtime| runtime.block_on(run(directory, hooks))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

async fn run(directory: &Path, hooks: Hooks) -> io::Result<()> {
    let mut inherited = spawn::inherit().await?;
    let started = start(directory, hooks, &inherited.sockets, inherited.table);
    let error = started.as_ref().err().map(ToString::to_string);
    let reply = Message::Started { error };
    // The worker serves even if the holder was killed in the meantime.
    let _ = inherited.parent.send(&reply, &[], &[]).await;
    let worker = Worker {
        router: started?,
        sockets: Some(inherited.sockets),
        deadline: Instant::now(),
        reported: Status::default(),
        requests: Services::new(),
    };
    tokio::spawn((hooks.release_idle_memory)());
    worker.serve(&inherited.control).await;
    Ok(())
}

fn start(directory: &Path, hooks: Hooks, sockets: &Sockets, table: Vec<u8>) -> io::Result<Router> {
    let threads = std::thread::available_parallelism().map_or(1, NonZero::get);
    // Best effort, because a container may forbid the call.
    let _ = set_time_slice(TIME_SLICE);
    let resources = confine(&empty_root(directory), ID, hooks)?;
    let connections = max_connections(resources.memory, resources.files);
    let config = Config {
        http: vec![sockets.http.try_clone()?.into()],
        https: vec![sockets.https.try_clone()?.into()],
        threads: threads.min(MAX_THREADS),
        limits: Limits {
            connections: usize::try_from(connections).unwrap_or(usize::MAX),
            ..Limits::default()
        },
        access_log: Some(Box::new(io::stdout())),
    };
    Router::start(config, parse(table)?)
}

/// Each connection needs two descriptors. A quarter of both limits is reserved for tables, pools and threads.
fn max_connections(memory: u64, files: u64) -> u64 {
    (memory / MEMORY_PER_CONNECTION).min(files / 2) / 4 * 3
}

/// The error omits serde's message, which may quote a secret.
fn parse(table: Vec<u8>) -> io::Result<Table> {
    serde_json::from_slice(&table).map_err(|_| unexpected())
}

/// Removes the routes that do not fit into one message.
fn within_limit(mut routes: Vec<(RouteKey, Counts)>) -> Vec<(RouteKey, Counts)> {
    let mut size = 0;
    routes.retain(|route| {
        size += serde_json::to_vec(route).map_or(0, |json| json.len() + 1);
        size <= MAX_TRAFFIC
    });
    routes
}

struct Worker {
    router: Router,
    /// `None` once the worker is retired.
    sockets: Option<Sockets>,
    /// When a retired worker exits at the latest.
    deadline: Instant,
    /// The status that the daemon knows.
    reported: Status,
    /// The requests that did not fit into the last reply.
    requests: Services,
}

impl Worker {
    async fn serve(mut self, control: &UnixListener) {
        let mut daemon = None;
        loop {
            let is_retired = self.sockets.is_none();
            // Every branch is cancel-safe.
            let served = tokio::select! {
                accepted = control.accept() => {
                    let Ok((stream, _)) = accepted else {
                        time::sleep(ACCEPT_RETRY).await;
                        continue;
                    };
                    self.greet(daemon.insert(Channel::to_parent(stream))).await
                }
                frame = Channel::receive_from(daemon.as_mut()) => match (frame, &mut daemon) {
                    (Ok(frame), Some(channel)) => self.execute(frame, channel).await,
                    _ => Err(io::ErrorKind::UnexpectedEof.into()),
                },
                () = self.router.changed() => match &mut daemon {
                    Some(channel) => self.report(channel).await,
                    None => Ok(()),
                },
                () = self.router.stopped(), if is_retired => return,
                () = time::sleep_until(self.deadline), if is_retired => return,
            };
            match served {
                Ok(()) => {}
                // A worker that cannot read its table would keep serving removed routes.
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return,
                Err(_) => daemon = None,
            }
        }
    }

    async fn greet(&mut self, daemon: &mut Channel) -> io::Result<()> {
        let fds = self.sockets.as_ref().map(Sockets::fds).unwrap_or_default();
        daemon.send(&Message::Hello, &[], &fds).await?;
        self.reported = Status::default();
        self.report(daemon).await
    }

    async fn execute(&mut self, frame: Frame, daemon: &mut Channel) -> io::Result<()> {
        match frame.message {
            Message::Table => {
                self.router.set_table(parse(frame.body)?);
                self.reported = self.router.status();
                let reply = Message::Applied(self.reported.clone());
                daemon.send(&reply, &[], &[]).await
            }
            Message::TakeActive => {
                let reply = Message::Active(self.router.take_active());
                daemon.send(&reply, &[], &[]).await
            }
            Message::ReadTraffic => {
                let reply = Message::Traffic(within_limit(self.router.traffic()));
                daemon.send(&reply, &[], &[]).await
            }
            Message::TakeRequests => {
                if self.requests.is_empty() {
                    self.requests = self.router.take_requests();
                }
                let taken = (0..SERVICES_PER_REPLY).map_while(|_| self.requests.pop_first());
                let reply = Message::Requests {
                    taken: taken.collect(),
                    has_more: !self.requests.is_empty(),
                };
                daemon.send(&reply, &[], &[]).await
            }
            Message::Retire => {
                if self.sockets.take().is_some() {
                    self.deadline = Instant::now() + RETIREMENT;
                    self.router.shutdown();
                }
                Ok(())
            }
            _ => Err(unexpected()),
        }
    }

    async fn report(&mut self, daemon: &mut Channel) -> io::Result<()> {
        let status = self.router.status();
        if status == self.reported {
            return Ok(());
        }
        self.reported = status.clone();
        daemon.send(&Message::Changed(status), &[], &[]).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scarcer_resource_limits_the_connections() {
        assert_eq!(max_connections(1 << 30, 1 << 20), 6144);
        assert_eq!(max_connections(1 << 30, 1024), 384);
    }

    #[test]
    fn the_counters_of_too_many_routes_are_cut_to_one_message() {
        let key = RouteKey {
            id: "web".to_owned(),
            host: "a.test".to_owned(),
            path: "/a".repeat(50_000),
        };
        assert_eq!(within_limit(vec![(key, Counts::default()); 50]).len(), 31);
    }
}
