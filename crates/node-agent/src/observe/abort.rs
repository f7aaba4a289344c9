//! Stops the migrations of a cancelled deployment, and the statements that they have sent.
//!
//! PostgreSQL does not notice that a client has gone while its statement runs or waits for a lock.
//! Such a statement keeps every later one waiting, so killing the migration is not enough. SIGTERM
//! ends one server process as `pg_terminate_backend` does, and needs no password.

use std::{collections::BTreeSet, fs, net::IpAddr, time::Duration};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use shoal_engine::sockets::{self, Connection};
use shoal_types::{behavior::Abort, object::Task};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use crate::task::worker::WorkerContext;

/// The time that a migration has to cancel its statement, as `psql` and `mysql` do after SIGINT.
const GRACE_PERIOD: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(25);

pub(super) async fn perform(context: &WorkerContext, task: &Task, abort: &Abort) {
    let (runtime, id) = (context.engine.runtime(), task.id.container());
    let processes = async || runtime.processes(id.as_str()).await.unwrap_or_default();

    match abort.clone() {
        Abort::Stop => {
            // A shell does not forward signals, so each process gets one, as on a terminal.
            signal(&processes().await, Signal::SIGINT);
            let started = Instant::now();
            while started.elapsed() < GRACE_PERIOD && !processes().await.is_empty() {
                sleep(POLL).await;
            }
            signal(&processes().await, Signal::SIGKILL);
        }
        Abort::EndSessions {
            clients,
            ends_orphans,
        } => {
            let all = processes().await;
            let found = spawn_blocking(move || sessions(&all, &clients, ends_orphans)).await;
            let found = found.unwrap_or_default();
            if !found.is_empty() {
                tracing::info!(task.id = %task.id, count = found.len(), "ending the database sessions of a cancelled deployment");
            }
            signal(&found, Signal::SIGTERM);
        }
    }
}

fn signal(processes: &[u32], signal: Signal) {
    // The number 0 would select the daemon's own process group.
    let numbers = processes.iter().filter_map(|pid| i32::try_from(*pid).ok());
    for pid in numbers.filter(|pid| *pid > 1) {
        // The process may have ended since it was listed.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}

/// Returns those of `processes` that serve a session which must end.
fn sessions(processes: &[u32], clients: &BTreeSet<IpAddr>, ends_orphans: bool) -> Vec<u32> {
    // Only the server's children have such a title. SIGTERM would shut the server itself down.
    let is_child = |pid: &&u32| {
        fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|title| title.starts_with(b"postgres: "))
    };
    let children: Vec<u32> = processes.iter().filter(is_child).copied().collect();
    let Some(first) = children.first() else {
        return Vec::new();
    };

    let doomed = doomed_sockets(&sockets::connections(*first), clients, ends_orphans);
    let has_doomed_socket = |pid: &u32| {
        let entries = fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten();
        let mut targets = entries.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        targets.any(|target| target.to_str().is_some_and(|name| doomed.contains(name)))
    };
    children.into_iter().filter(has_doomed_socket).collect()
}

/// Returns the names that `/proc` shows for the sockets. A connection that the server has opened
/// itself, as to a foreign table, belongs to the session of another client.
fn doomed_sockets(
    all: &[Connection],
    clients: &BTreeSet<IpAddr>,
    ends_orphans: bool,
) -> BTreeSet<String> {
    let listeners = all.iter().filter(|own| own.is_listening());
    let ports: BTreeSet<u16> = listeners.map(|own| own.local.port()).collect();
    let doomed = all.iter().filter(|own| {
        ports.contains(&own.local.port())
            && (clients.contains(&own.peer.ip()) || (ends_orphans && own.is_closed_by_peer()))
    });
    doomed
        .map(|own| format!("socket:[{}]", own.inode))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sessions_of_named_or_vanished_clients_end() {
        let connection = |inode, port: u16, peer: &str, state| Connection {
            local: ([10, 0, 0, 2], port).into(),
            peer: peer.parse().unwrap(),
            state,
            inode,
        };
        let all = [
            connection(1, 5432, "0.0.0.0:0", 10),
            connection(2, 5432, "10.0.0.7:40000", 1),
            connection(3, 5432, "10.0.0.8:40000", 1),
            connection(4, 5432, "10.0.0.9:40000", 8),
            connection(5, 41000, "10.0.0.7:5432", 8),
        ];
        let clients = BTreeSet::from([IpAddr::from([10, 0, 0, 7])]);
        let doomed = |ends_orphans| Vec::from_iter(doomed_sockets(&all, &clients, ends_orphans));

        assert_eq!(doomed(false), ["socket:[2]"]);
        assert_eq!(doomed(true), ["socket:[2]", "socket:[4]"]);
    }
}
