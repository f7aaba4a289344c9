//! A service that appends lines to a replicated volume, and clients that write to it on every node.
//!
//! The clients are outside of the cluster, so they still reach an isolated home. They keep their
//! connections open, because a fence must also stop those.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, Write},
    net::{Ipv4Addr, TcpStream},
    path::PathBuf,
    sync::{Arc, Mutex, Weak},
    thread,
    time::Duration,
};

use cluster_tests::{Cluster, DEADLINE, busybox_tar, wait_for, wait_up_to};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;

/// Acknowledges each line with the machine's uptime at the start of the task.
const SERVER: &str = r"read started _ </proc/uptime; export started; trap exit TERM
nc -ll -p 7000 -e sh -c 'while read line; do echo $line >>/data/log && echo $line $started; done' &
wait";

/// An acknowledged line. Times are hundredths of a second since the machine booted.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    pub(super) line: String,
    pub(super) host: usize,
    pub(super) task_started: u64,
    pub(super) at: u64,
}

/// Writes until it is dropped.
pub(super) struct Journal(Arc<Mutex<Vec<Entry>>>);

impl Journal {
    /// Creates the service `db` with the volume `data`, which gets these `shoal.protect` options.
    pub(super) fn start(cluster: &Cluster, options: &[&str]) -> Self {
        cluster.import("busybox", busybox_tar);
        let mount = [
            "source=data,target=/data,volume-label=shoal.protect=true",
            "every=1s",
        ];
        // An interval is invalid without replicas.
        let count = if options.contains(&"copies=1") { 1 } else { 2 };
        let mount = [&mount[..count], options]
            .concat()
            .join(",volume-label=shoal.protect.");
        let create = "service create --detach --no-resolve-image --name db --restart-delay 200ms \
                      --publish mode=host,published=7000,target=7000 --mount";
        let mut words: Vec<&str> = create.split_whitespace().collect();
        words.extend([&mount, "busybox", "sh", "-c", SERVER]);
        cluster.host(0).shoal(&words);

        let entries = Arc::new(Mutex::new(Vec::new()));
        for host in 0..cluster.len() {
            let namespace = File::open(format!("/run/netns/{}", cluster.client().name())).unwrap();
            let (entries, addr) = (Arc::downgrade(&entries), cluster.addr(host));
            thread::spawn(move || {
                setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
                while entries.strong_count() > 0 && write_lines(host, addr, &entries).is_err() {
                    thread::sleep(Duration::from_millis(100));
                }
            });
        }
        Self(entries)
    }

    pub(super) fn entries(&self) -> Vec<Entry> {
        self.0.lock().unwrap().clone()
    }

    /// Waits for a new acknowledgement that meets `condition`.
    #[track_caller]
    pub(super) fn wait(&self, what: &str, condition: impl Fn(&Entry) -> bool) -> Entry {
        let began = uptime();
        let last = || self.0.lock().unwrap().last().cloned();
        let is_met = |last: &Option<Entry>| {
            last.as_ref()
                .is_some_and(|entry| entry.at > began && condition(entry))
        };
        wait_up_to(2 * DEADLINE, what, last, is_met).unwrap()
    }

    /// Fails if a task has acknowledged a line after a later task started.
    #[track_caller]
    pub(super) fn assert_one_writer(&self) {
        let entries = self.entries();
        let starts: BTreeSet<u64> = entries.iter().map(|entry| entry.task_started).collect();
        for entry in entries {
            let next = starts.range(entry.task_started + 1..).next();
            assert!(
                next.is_none_or(|next| entry.at <= *next),
                "{entry:?} after {next:?}"
            );
        }
    }
}

fn write_lines(host: usize, addr: Ipv4Addr, entries: &Weak<Mutex<Vec<Entry>>>) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&(addr, 7000).into(), Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut answers = BufReader::new(stream.try_clone()?).lines();

    while let Some(entries) = entries.upgrade() {
        stream.write_all(format!("{host}-{}\n", uptime()).as_bytes())?;
        let answer = answers.next().ok_or(io::ErrorKind::UnexpectedEof)??;
        let (line, started) = answer.split_once(' ').ok_or(io::ErrorKind::InvalidData)?;
        let entry = Entry {
            line: line.to_owned(),
            host,
            task_started: hundredths(started),
            at: uptime(),
        };
        entries.lock().unwrap().push(entry);
        thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

pub(super) fn uptime() -> u64 {
    hundredths(&fs::read_to_string("/proc/uptime").unwrap())
}

fn hundredths(text: &str) -> u64 {
    text.split(' ')
        .next()
        .unwrap()
        .replace('.', "")
        .parse()
        .unwrap()
}

/// Returns the directory of a volume on a host.
pub(super) fn directory(cluster: &Cluster, host: usize, volume: &str) -> PathBuf {
    PathBuf::from(cluster.host(host).data_root())
        .join("volumes")
        .join(volume)
}

/// Returns the lines in a host's copy of a volume.
pub(super) fn lines(cluster: &Cluster, host: usize, volume: &str) -> BTreeSet<String> {
    let log = fs::read_to_string(directory(cluster, host, volume).join("_data/log"));
    log.unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Waits until the API's description of the volume `data` meets `condition`.
#[track_caller]
pub(super) fn wait_volume(
    cluster: &Cluster,
    via: usize,
    what: &str,
    condition: impl Fn(&Value) -> bool,
) {
    let look = || {
        let mut curl = cluster.host(via).in_network("curl");
        curl.args([
            "-sm5",
            "--unix-socket",
            &cluster.host(via).path("shoal.sock"),
        ]);
        let output = curl
            .arg("http://shoal/swarm/volumes/data")
            .output()
            .unwrap();
        serde_json::from_slice::<Value>(&output.stdout).unwrap_or_default()
    };
    wait_for(what, look, condition);
}

/// Returns whether the volume has replicas, and all of them are current.
pub(super) fn is_replicated(volume: &Value) -> bool {
    let replicas = volume["Replicas"].as_array().map_or(&[][..], Vec::as_slice);
    !replicas.is_empty()
        && replicas
            .iter()
            .all(|replica| replica["State"] == "eligible")
}
