//! A cluster whose databases are under write load, and the faults that can be injected into it.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    thread,
    time::{Duration, Instant},
};

use cluster_tests::{Cluster, DEADLINE, Host, Ledger, Loss, S3, line::shoal, send, wait_up_to};
use nix::sys::signal::Signal;
use serde_json::Value;

use super::journal::is_replicated;

pub(super) const VOLUME: &str = "/swarm/volumes/db-data";

#[derive(Debug, Clone, Copy)]
pub(super) enum Party {
    Leader,
    Home,
    /// The other worker, which has the replica.
    Peer,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    Kill(Party),
    PowerCut(Party),
    FullDisk(Party),
    /// The S3 server is killed.
    Target,
}

/// One manager and two workers. Only the workers run tasks, so each party is a separate node.
pub(super) struct Site {
    pub(super) ledger: Ledger,
    s3: Option<S3>,
    pub(super) cluster: Cluster,
}

impl Site {
    /// Starts the databases on a volume with these labels.
    pub(super) fn start(labels: &[&str]) -> Self {
        let cluster = Cluster::with_hosts(3, |_, host| host.with_short_log().with_volatile_disk(8));
        Ledger::import_image(&cluster.hosts()[1..]);
        cluster.form(1);
        shoal(cluster.host(0), "node update --availability drain node1");
        Ledger::create_service(cluster.host(0), labels);

        let ledger = Ledger::start(cluster.client(), &[cluster.addr(1), cluster.addr(2)]);
        ledger.wait_for_progress("the start");
        Self {
            ledger,
            s3: None,
            cluster,
        }
    }

    pub(super) fn enable_backups(&mut self) {
        let s3 = S3::start(self.cluster.client(), self.cluster.client_addr());
        let manager = self.manager();
        let output = manager
            .in_network(cluster_tests::binary())
            .args(["--host", &manager.socket(), "backup", "init", &s3.target()])
            .args(["--keep", "all", "--recovery-file", &manager.path("key")])
            .envs(S3::CREDENTIALS)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");

        shoal(manager, "backup run");
        self.s3 = Some(s3);
    }

    pub(super) fn manager(&self) -> &Host {
        self.cluster.host(0)
    }

    /// Returns `Null` if the request fails. It starts no process, so it can observe short phases.
    pub(super) fn get(&self, path: &str) -> Value {
        let request = || {
            let mut stream = UnixStream::connect(self.manager().path("shoal.sock")).ok()?;
            let request = format!("GET {path} HTTP/1.0\r\nHost: shoal\r\n\r\n");
            stream.write_all(request.as_bytes()).ok()?;

            let mut response = String::new();
            stream.read_to_string(&mut response).ok()?;
            serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok()
        };
        request().unwrap_or_default()
    }

    #[track_caller]
    pub(super) fn wait(&self, what: &str, path: &str, good: impl Fn(&Value) -> bool) -> Value {
        let look = || {
            thread::sleep(Duration::from_millis(100));
            self.get(path)
        };
        wait_up_to(3 * DEADLINE, what, look, good)
    }

    /// Waits until the replica has all writes from before this call.
    #[track_caller]
    pub(super) fn wait_replicated(&self) {
        let began = Instant::now();
        self.wait("a current replica", VOLUME, |volume| {
            let lag = volume["Replicas"][0]["LagSeconds"].as_u64();
            volume["Status"] == "ready"
                && is_replicated(volume)
                && lag.is_some_and(|lag| lag < began.elapsed().as_secs())
        });
    }

    pub(super) fn node(&self, party: Party) -> usize {
        let volume = self.wait("the home", VOLUME, |volume| volume["Home"].is_object());
        let home = if volume["Home"]["ID"] == self.cluster.node_id(1) {
            1
        } else {
            2
        };
        match party {
            Party::Leader => 0,
            Party::Home => home,
            Party::Peer => 3 - home,
        }
    }

    /// Rewrites a file in the volume, so that the next copy takes long enough to interrupt.
    pub(super) fn write_ballast(&self) {
        let script = "head -c 24M /dev/urandom >/data/ballast";
        self.manager().shoal(&["exec", "db.1", "sh", "-c", script]);
    }

    /// Polls often enough to observe a phase that lasts only milliseconds.
    #[track_caller]
    pub(super) fn wait_for_phase(&self, is_due: impl Fn(&Self) -> bool) {
        let began = Instant::now();
        while !is_due(self) {
            assert!(
                began.elapsed() < 2 * DEADLINE,
                "missed the phase: {:#}",
                self.get(VOLUME)
            );
            thread::sleep(Duration::from_millis(2));
        }
    }

    /// Calls `start`, injects `fault` once `is_due` returns true, and then repairs the fault.
    #[track_caller]
    pub(super) fn interrupt(
        &mut self,
        fault: Fault,
        start: impl FnOnce(&Self),
        is_due: impl Fn(&Self) -> bool,
    ) {
        let node = match fault {
            Fault::Kill(party) | Fault::PowerCut(party) | Fault::FullDisk(party) => {
                self.node(party)
            }
            Fault::Target => 0,
        };

        start(self);
        self.wait_for_phase(is_due);

        // Injecting takes a moment, in which the phase must not end.
        let host = self.cluster.host_mut(node);
        send(host.daemon_pid(), Signal::SIGSTOP);
        match fault {
            Fault::Kill(_) => {
                host.kill_daemon();
                host.start();
            }
            Fault::PowerCut(_) => {
                host.cut_power();
                host.boot();
            }
            Fault::FullDisk(_) => {
                host.fill_disk();
                host.resume();
                thread::sleep(Duration::from_secs(3));
                host.free_disk();
            }
            Fault::Target => {
                self.s3.as_mut().unwrap().restart();
                host.resume();
            }
        }
        self.cluster.wait_ready(0, 3);
    }

    /// Waits until the volume is ready, checks the databases, and returns their loss.
    #[track_caller]
    pub(super) fn check(&self, case: &str) -> Loss {
        self.wait(case, VOLUME, |volume| volume["Status"] == "ready");
        let loss = self.ledger.check(self.manager(), case);
        eprintln!("{case}: {} rows lost", loss.rows);
        loss
    }
}
