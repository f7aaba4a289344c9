//! Clients that read configs, and change a label on the condition that the version is unchanged.

use std::{
    mem,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use cluster_tests::{DEADLINE, wait_for};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::json;

use super::{
    api::{self, Answer, Failure},
    history::{History, Operation, Outcome, Record},
};

/// Each client keeps to one manager, so that a manager that hangs does not stop the others' clients.
const CLIENTS_PER_MANAGER: usize = 2;
/// The checker's work grows with the square of an object's history, so the clients move on.
const OPERATIONS_PER_OBJECT: usize = 200;
/// The short timeouts keep requests arriving during a fault. The long one outlasts the detection of
/// a lost quorum.
const TIMEOUT_MILLISECONDS: [u64; 4] = [400, 400, 1500, 8000];

struct Shared {
    /// The start of the objects' names.
    prefix: &'static str,
    sockets: Vec<PathBuf>,
    began: Instant,
    next_value: AtomicU64,
    is_stopped: AtomicBool,
    history: Mutex<History>,
}

struct Seen {
    /// The value and the version, if the object exists.
    found: Option<(u64, u64)>,
    is_stale: bool,
}

impl Seen {
    fn of(answer: Answer) -> Option<Self> {
        let Answer {
            status,
            is_stale,
            body,
        } = answer;
        let found = match status {
            200 => {
                let value = body["Spec"]["Labels"]["value"].as_str()?.parse().ok()?;
                Some((value, body["Version"]["Index"].as_u64()?))
            }
            404 => None,
            _ => return None,
        };
        Some(Self { found, is_stale })
    }
}

impl Shared {
    fn name(&self, object: usize) -> String {
        format!("{}-{object:06}", self.prefix)
    }

    /// Returns the first of the two objects that the clients currently use.
    fn current_object(&self) -> usize {
        self.history.lock().unwrap().records.len() / OPERATIONS_PER_OBJECT
    }

    fn record(&self, host: usize, object: usize, began: Duration, operation: Operation) {
        let record = Record {
            object,
            host,
            began,
            ended: self.began.elapsed(),
            operation,
        };
        self.history.lock().unwrap().records.push(record);
    }

    fn read(&self, host: usize, object: usize, timeout: Duration) -> Option<Seen> {
        let path = format!("/configs/{}", self.name(object));
        let began = self.began.elapsed();
        let answer = api::send(&self.sockets[host], &path, None, timeout);

        let seen = answer.ok().and_then(Seen::of);
        match &seen {
            None => self.history.lock().unwrap().failed_reads += 1,
            Some(seen) if seen.is_stale => self.history.lock().unwrap().stale_reads += 1,
            Some(seen) => {
                let content = seen.found.map(|(value, _)| value);
                self.record(host, object, began, Operation::Read(content));
            }
        }
        seen
    }

    /// Creates or updates the object, on the condition that it is still as it was `seen`.
    fn write(&self, host: usize, object: usize, seen: &Seen, timeout: Duration) {
        let name = self.name(object);
        let to = self.next_value.fetch_add(1, Ordering::Relaxed);
        let spec = json!({"Name": name, "Labels": {"value": to.to_string()}, "Data": "eA=="});
        let path = match seen.found {
            Some((_, version)) => format!("/configs/{name}/update?version={version}"),
            None => "/configs/create".to_owned(),
        };

        let began = self.began.elapsed();
        let outcome = match api::send(&self.sockets[host], &path, Some(&spec), timeout) {
            Err(Failure::NotSent) => return,
            Ok(answer) if matches!(answer.status, 200 | 201) => Outcome::Done,
            Ok(answer) if answer.status == 409 || answer.body["code"] == "out_of_sequence" => {
                Outcome::Conflict
            }
            Ok(_) | Err(Failure::NoAnswer) => Outcome::Unknown,
        };
        let from = seen.found.map(|(value, _)| value);
        self.record(host, object, began, Operation::Write { from, to, outcome });
    }

    fn run_client(&self, host: usize, mut random: StdRng) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            let object = self.current_object() + random.random_range(0..2);
            let timeout = TIMEOUT_MILLISECONDS[random.random_range(0..TIMEOUT_MILLISECONDS.len())];
            let timeout = Duration::from_millis(timeout);
            let writes = random.random_bool(0.5);

            if let Some(seen) = self.read(host, object, timeout).filter(|_| writes) {
                // This gives another client the chance to write first.
                thread::sleep(Duration::from_millis(random.random_range(0..50)));
                self.write(host, object, &seen, timeout);
            }
            thread::sleep(Duration::from_millis(random.random_range(50..250)));
        }
    }
}

/// The running clients. Dropping them stops them.
pub(super) struct Clients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Clients {
    pub(super) fn start(prefix: &'static str, sockets: &[PathBuf], seed: u64) -> Self {
        let shared = Arc::new(Shared {
            prefix,
            sockets: sockets.to_vec(),
            began: Instant::now(),
            next_value: AtomicU64::new(1),
            is_stopped: AtomicBool::new(false),
            history: Mutex::default(),
        });

        let mut seeds = StdRng::seed_from_u64(seed);
        let threads = (0..sockets.len() * CLIENTS_PER_MANAGER).map(|client| {
            let (shared, random) = (shared.clone(), StdRng::seed_from_u64(seeds.random()));
            thread::spawn(move || shared.run_client(client / CLIENTS_PER_MANAGER, random))
        });
        let threads = threads.collect();
        Self { shared, threads }
    }

    /// Waits until `count` further writes are acknowledged.
    #[track_caller]
    pub(super) fn wait_for_writes(&self, count: usize) {
        let done = || self.shared.history.lock().unwrap().writes(Outcome::Done);
        let wanted = done() + count;
        wait_for("acknowledged writes", done, |done| *done >= wanted);
    }

    /// Stops the clients, and reads every object through every manager. That reveals a lost write
    /// to an object that the clients had left.
    #[track_caller]
    pub(super) fn finish(mut self) -> History {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        for client in self.threads.drain(..) {
            client.join().unwrap();
        }

        let shared = &self.shared;
        for object in 0..shared.current_object() + 2 {
            for host in 0..shared.sockets.len() {
                let is_stale = || shared.read(host, object, DEADLINE).map(|own| own.is_stale);
                wait_for("a confirmed read", is_stale, |own| *own == Some(false));
            }
        }
        mem::take(&mut *shared.history.lock().unwrap())
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}
