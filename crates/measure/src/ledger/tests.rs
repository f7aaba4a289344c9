use std::{fs, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;

use super::*;
use crate::{
    Reading, VolumeSize,
    requests::Requests,
    shelf::{Name, Text},
};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;
const START: u64 = 20_000 * DAY;
const ALWAYS: Range<u64> = 0..u64::MAX;
const MIB: u64 = 1 << 20;

struct Node {
    directory: TempDir,
    ledger: Ledger,
}

impl Node {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut ledger = Ledger::open(directory.path()).unwrap();
        "n1".clone_into(&mut ledger.meter.node);
        Self { directory, ledger }
    }

    fn crash(&mut self) {
        self.ledger = Ledger::open(self.directory.path()).unwrap();
    }

    /// Measures a container that has used half a CPU and 1 MiB since [`START`].
    fn round(&mut self, now: u64) {
        self.ledger.advance(now).unwrap();
        let readings = vec![("c1".to_owned(), reading(now))];
        self.ledger.meter.round(readings, now * 1000, 35_000);
    }

    fn shop(&self, period: Range<u64>) -> Usage {
        let mut totals = self.ledger.usage(&period, Some("shop")).unwrap();
        totals.projects.remove("shop").unwrap_or_default()
    }

    fn copy_from(&mut self, other: &mut Self, id: &str) {
        loop {
            let batch = other.ledger.pull(id, &self.ledger.marks(), true).unwrap();
            self.ledger.push(batch.blocks).unwrap();
            if !batch.has_more {
                return;
            }
        }
    }
}

fn reading(now: u64) -> Reading {
    Reading {
        project: "shop".to_owned(),
        started_millis: START * 1000,
        at_millis: now * 1000,
        cpu_micros: (now - START) * 500_000,
        memory_bytes: MIB,
        sent_bytes: now - START,
        ..Reading::default()
    }
}

fn one_request(service: &str) -> Services {
    let mut requests = Requests::default();
    let counts = requests.paths.entry("GET /".to_owned()).or_default();
    counts.latency.record(Duration::from_millis(5));
    [(service.to_owned(), requests)].into()
}

#[test]
fn no_crash_or_repeated_copy_changes_the_usage() {
    for seed in 0..10 {
        let mut random = StdRng::seed_from_u64(seed);
        let (mut worker, mut leader, mut follower) = (Node::new(), Node::new(), Node::new());
        let mut now = START;
        worker.round(now);
        worker.ledger.save().unwrap();

        for _ in 0..60 {
            now += random.random_range(1..200);
            worker.round(now);
            match random.random_range(0..10) {
                0 => worker.crash(),
                1 => leader.crash(),
                2 => leader.copy_from(&mut worker, "worker"),
                3 => follower.copy_from(&mut leader, "leader"),
                _ => {}
            }
        }

        worker.round(now);
        leader.copy_from(&mut worker, "worker");
        follower.copy_from(&mut leader, "leader");
        let (usage, seconds) = (follower.shop(ALWAYS), now - START);
        assert_eq!(usage, worker.shop(ALWAYS), "seed {seed}");
        assert_eq!(usage.cpu_micros, seconds * 500_000, "seed {seed}");
        assert_eq!(usage.memory_kib_seconds, seconds * 1024, "seed {seed}");
        assert_eq!(usage.sent_bytes, seconds, "seed {seed}");
    }
}

#[test]
fn a_job_counts_once_although_no_round_or_a_late_one_sees_it() {
    let mut node = Node::new();
    node.ledger.advance(START).unwrap();
    let exit = Reading {
        has_exited: true,
        ..reading(START + 4)
    };
    node.ledger.meter.read("c1", exit.clone());
    node.round(START + 3);
    node.ledger.meter.read("c1", exit);
    assert_eq!(node.shop(ALWAYS).cpu_micros, 2_000_000);
}

#[test]
fn a_container_from_before_the_first_round_counts_only_from_then() {
    let mut node = Node::new();
    node.round(START + 90 * DAY);
    node.round(START + 90 * DAY + 10);
    assert_eq!(node.shop(ALWAYS).cpu_micros, 5_000_000);
}

#[test]
fn a_stopped_daemon_leaves_a_gap_and_a_lost_node_an_end() {
    let (mut worker, mut leader) = (Node::new(), Node::new());
    for seconds in [0, 10, 20, 320, 330] {
        worker.round(START + seconds);
    }
    leader.copy_from(&mut worker, "worker");

    let gap = Gap {
        from: START + 20,
        to: START + 320,
        node: "n1".to_owned(),
    };
    assert_eq!(leader.shop(ALWAYS).gaps, [gap]);
    let end = End {
        node: "n1".to_owned(),
        at: START + 330,
        running: ["shop".to_owned()].into(),
    };
    assert_eq!(
        leader.ledger.usage(&ALWAYS, None).unwrap().ends["worker"],
        end
    );
}

#[test]
fn a_damaged_file_is_a_gap_and_stops_nothing() {
    let mut node = Node::new();
    node.round(START);
    node.ledger.save().unwrap();
    for entry in shelf::entries(&node.directory.path().join("usage")).unwrap() {
        fs::write(entry.path(), "damaged").unwrap();
    }
    node.crash();

    node.round(START + HOUR);
    node.round(START + HOUR + 10);
    node.ledger.save().unwrap();
    let totals = node.ledger.usage(&ALWAYS, None).unwrap();
    assert_eq!(totals.projects[""].gaps[0].to, START + HOUR);
    assert_eq!(totals.projects["shop"].cpu_micros, 5_000_000);
}

#[test]
fn volumes_count_while_no_container_runs() {
    let mut node = Node::new();
    let volume = VolumeSize {
        project: "shop".to_owned(),
        bytes: 2 * MIB,
        backup_bytes: MIB,
    };
    node.ledger.meter.volumes.insert("data".to_owned(), volume);
    for now in [START, START + 300] {
        node.ledger.advance(now).unwrap();
        node.ledger.meter.round(Vec::new(), now * 1000, 35_000);
    }

    let usage = node.shop(ALWAYS);
    assert_eq!(usage.disk_kib_seconds, 300 * 2048);
    assert_eq!(usage.backup_kib_seconds, 300 * 1024);
    assert_eq!(usage.gaps, []);
}

#[test]
fn merging_old_hours_keeps_the_sums_even_if_it_is_interrupted() {
    let (mut worker, mut late) = (Node::new(), Node::new());
    for step in 0..=6 * 30 {
        worker.round(START + step * 590);
        if step == 20 {
            late.copy_from(&mut worker, "worker");
        }
    }
    worker.ledger.save().unwrap();
    let before = [ALWAYS, START..START + DAY].map(|period| worker.shop(period).cpu_micros);
    let hour = worker.ledger.own.within(ALWAYS)[3];
    let text = worker.ledger.own.read(hour).unwrap();

    worker.ledger.advance(START + 70 * DAY).unwrap();
    assert_eq!(worker.ledger.own.within(ALWAYS).len(), 2);
    // The daemon was killed before it had deleted this hour.
    worker.ledger.own.write(hour, &text).unwrap();
    worker.crash();
    late.copy_from(&mut worker, "worker");

    for node in [worker, late] {
        let after = [ALWAYS, START..START + DAY].map(|period| node.shop(period).cpu_micros);
        assert_eq!(after, before);
    }
}

#[test]
fn old_blocks_are_deleted_but_not_because_the_clock_has_jumped() {
    let mut node = Node::new();
    for hour in 0..16 * 24 {
        node.ledger.advance(START + hour * HOUR).unwrap();
        node.ledger.add_requests("shop", one_request("web"));
    }
    node.ledger.save().unwrap();
    let hours = |node: &Node| node.ledger.requests.within(ALWAYS).len();
    assert!((14 * 24..15 * 24).contains(&hours(&node)));

    node.ledger.advance(START + 5000 * DAY).unwrap();
    assert_eq!(hours(&node), 14 * 24);
    assert_eq!(node.shop(ALWAYS).requests, 16 * 24);
}

#[test]
fn requests_are_selected_by_project_service_and_minute() {
    let mut node = Node::new();
    for (seconds, project, service) in [
        (0, "shop", "web"),
        (70, "shop", "web"),
        (70, "shop", "api"),
        (80, "blog", "web"),
        (130, "shop", "web"),
    ] {
        node.ledger.advance(START + seconds).unwrap();
        node.ledger.add_requests(project, one_request(service));
    }

    let points = |period: Range<u64>, services: &[String]| -> Vec<(u64, u64)> {
        let traffic = node.ledger.traffic(&period, "shop", services, 60).unwrap();
        let points = traffic.points.into_iter();
        (points.map(|(time, counts)| (time - START, counts.latency.count()))).collect()
    };
    assert_eq!(points(ALWAYS, &[]), [(0, 1), (60, 2), (120, 1)]);
    assert_eq!(points(START + 60..START + 150, &[]), [(60, 2)]);
    assert_eq!(points(ALWAYS, &["api".to_owned()]), [(60, 1)]);
}

mod size_slow {
    use super::*;

    /// Every project runs on each of three nodes. With `--no-capture`, this prints the query's time.
    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn a_year_of_a_hundred_projects_fits_into_100_mib() {
        let (mut leader, mut random) = (Node::new(), StdRng::seed_from_u64(1));
        let now = START + 396 * DAY;
        let mut block = |start: u64, span: u64| {
            let rows = (0..100).map(|number| {
                let mut some = |most: u64| random.random_range(0..most * span);
                let usage = Usage {
                    first: start,
                    last: start + span,
                    cpu_micros: some(1_000_000),
                    memory_kib_seconds: some(1 << 20),
                    disk_kib_seconds: some(10 << 20),
                    backup_kib_seconds: some(10 << 20),
                    received_bytes: some(100_000),
                    sent_bytes: some(1_000_000),
                    requests: span,
                    gaps: Vec::new(),
                };
                (format!("project-{number}"), usage)
            });
            let name = Name {
                start,
                span,
                revision: start,
            };
            (name, Text::new(&(), &rows.collect()).unwrap())
        };

        let days = (0..332).map(|day| (START + day * DAY, DAY));
        let hours = (0..64 * 24).map(|hour| (START + 332 * DAY + hour * HOUR, HOUR));
        for (start, span) in days.chain(hours) {
            let (name, text) = block(start, span);
            for node in ["a", "b", "c"] {
                let (node, text) = (node.to_owned(), text.clone());
                leader
                    .ledger
                    .push(vec![Block { node, name, text }])
                    .unwrap();
            }
        }

        let began = std::time::Instant::now();
        let totals = leader.ledger.usage(&(START..now), None).unwrap();
        let duration = began.elapsed();
        let bytes = shoal_fs::tree_size(leader.directory.path()).unwrap();
        eprintln!("{} MiB, queried in {duration:?}", bytes / MIB);

        assert!(bytes < 100 * MIB, "{bytes}");
        assert_eq!(totals.projects.len(), 100);
        assert_eq!(totals.projects["project-7"].requests, 3 * 396 * DAY);
    }
}
