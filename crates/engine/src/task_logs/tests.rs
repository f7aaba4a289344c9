use std::{fs, io::Write as _, path::PathBuf, sync::Arc, time::Duration};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use regex::RegexBuilder;
use shoal_image::DiskSpace;
use shoal_runtime::rotated;
use shoal_types::{
    ServiceId, TaskId, Timestamp,
    object::Task,
    spec::{ContainerSpec, STACK_LABEL, TaskSpec},
    wire::{LogSearch, SearchFrame},
};
use tokio::sync::mpsc::Receiver;

use super::{
    LogLimits, Pattern, TaskLogs,
    files::PIECE,
    name::{LogName, Outcome},
    retention::{Kept, MAX_FILES, MAX_FILES_PER_SERVICE, plan},
};
use crate::clock;

const DISK: DiskSpace = DiskSpace {
    total: 100 << 30,
    free: 50 << 30,
    inodes: 0,
    free_inodes: 0,
};

fn task(number: u8, stack: &str, service: &str) -> Arc<Task> {
    let spec = TaskSpec::new(ContainerSpec::new("busybox"));
    Arc::new(Task {
        service_name: format!("{stack}_{service}"),
        service_labels: [(STACK_LABEL.to_owned(), stack.to_owned())]
            .into_iter()
            .collect(),
        ..Task::new(
            TaskId::from_random([number; 17]),
            ServiceId::from_random([1; 17]),
            spec,
        )
    })
}

fn entry(at: i64, stream: &str, text: &str) -> String {
    let (text, time) = (serde_json::json!(text), clock::to_jiff(Timestamp(at)));
    format!("{{\"log\":{text},\"stream\":\"{stream}\",\"time\":\"{time}\"}}\n")
}

struct Node {
    dir: tempfile::TempDir,
    logs: Arc<TaskLogs>,
}

impl Node {
    fn new(tasks: &[Arc<Task>]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let logs = Arc::new(TaskLogs::new(dir.path().join("kept")));
        let node = Self { dir, logs };
        node.logs.assign(tasks, &|id| node.path(id));
        node
    }

    fn path(&self, task: &TaskId) -> PathBuf {
        self.dir.path().join(task.as_str())
    }

    fn write(&self, task: &Task, entries: &str) {
        let file = fs::File::options()
            .append(true)
            .create(true)
            .open(self.path(&task.id));
        file.unwrap().write_all(entries.as_bytes()).unwrap();
    }

    fn rotate(&self, task: &Task) {
        let path = self.path(&task.id);
        fs::rename(&path, rotated(&path, 1)).unwrap();
    }

    fn forget(&self, tasks: &[Arc<Task>]) {
        self.logs.assign(&[], &|id| self.path(id));
        for task in tasks {
            self.logs.keep(&task.id);
            fs::remove_file(self.path(&task.id)).unwrap();
        }
    }

    fn lines(&self, stack: &str) -> Vec<String> {
        let stack = Some(stack.to_owned());
        round(&mut self.logs.search(LogSearch {
            stack,
            ..LogSearch::default()
        }))
    }
}

fn round(frames: &mut Receiver<SearchFrame>) -> Vec<String> {
    let mut texts = Vec::new();
    loop {
        match frames.blocking_recv().unwrap() {
            SearchFrame::Lines(lines) => texts.extend(lines.into_iter().map(|line| line.text)),
            SearchFrame::CaughtUp(_) => return texts,
            SearchFrame::Failed(reason) => panic!("{reason}"),
            SearchFrame::Services(_) | SearchFrame::Count(_) => {}
        }
    }
}

/// Joins up to `most` of the words, which are separated by spaces.
fn sample(random: &mut StdRng, words: &str, most: usize) -> String {
    let words: Vec<&str> = words.split(' ').collect();
    let count = random.random_range(0..=most);
    (0..count)
        .map(|_| words[random.random_range(0..words.len())])
        .collect()
}

#[test]
fn a_search_equals_filtering_the_decoded_lines() {
    const TEXTS: &str = "a b A n t é É \" \\ \t \x1b \r , ] 0 time u001b \",\"stream\":\"";
    const SYNTAX: &str = r#"a b n t é " \\ \t \x1b \r \n . .* ^ $ (?-u:\b) \b \B \s \S [^a] [a"] []\\] [[:cntrl:]] + ? {2} | (a|") (?i) (?s) (?x) (?:^|b) (?<x>\\) stream time (b|time) 0 xa"#;

    let mut random = StdRng::seed_from_u64(1);
    let tasks = [task(1, "s", "web"), task(2, "s", "db")];
    let node = Node::new(&tasks);
    let mut all = Vec::new();
    for step in 1..=1200 {
        let (at, text) = (step * 10, sample(&mut random, TEXTS, 5));
        let task = &tasks[random.random_range(0..2)];
        let mut whole = String::new();
        if step == 100 || step == 110 {
            whole = "x".repeat(PIECE);
            node.write(task, &entry(at - 2, "stdout", &whole));
            node.write(task, &entry(at - 1, "stderr", "between\n"));
            all.push((Timestamp(at - 1), "between".to_owned()));
        }
        if step == 100 {
            node.rotate(task);
        }
        node.write(task, &entry(at, "stdout", &format!("{text}\n")));
        whole.push_str(text.strip_suffix('\r').unwrap_or(&text));
        all.push((Timestamp(at), whole));
    }

    for _ in 0..400 {
        let mut time = || {
            let times = [1000, 1099, random.random_range(0..12_500)];
            times
                .get(random.random_range(0..8_usize))
                .copied()
                .map(Timestamp)
        };
        let query = LogSearch {
            since: time(),
            until: time(),
            tail: [0, 1, 7, 900]
                .get(random.random_range(0..10_usize))
                .copied(),
            grep: sample(&mut random, SYNTAX, 4),
            ignore_case: random.random(),
            ..LogSearch::default()
        };
        let Ok(regex) = RegexBuilder::new(&query.grep)
            .case_insensitive(query.ignore_case)
            .build()
        else {
            continue;
        };

        let times = query.since.unwrap_or_default()..=query.until.unwrap_or(Timestamp(i64::MAX));
        let matches = all
            .iter()
            .filter(|(at, text)| times.contains(at) && regex.is_match(text));
        let mut expected: Vec<String> = matches.map(|(_, text)| text.clone()).collect();
        expected.drain(
            ..expected
                .len()
                .saturating_sub(query.tail.unwrap_or(usize::MAX)),
        );

        let found = round(&mut node.logs.search(query.clone()));
        assert_eq!(found.len(), expected.len(), "{query:?}");
        assert_eq!(found, expected, "{query:?}");
    }
}

#[test]
fn common_patterns_skip_entries_without_decoding_them() {
    let other = entry(1, "stdout", "a GET \"/\" 200\n");
    for text in [
        "error",
        "^GET",
        r#"" 5\d\d$"#,
        r"(?i)\bfail.*\s[^ ]+",
        "x|y",
    ] {
        let filter = Pattern::new(text, false).unwrap().encoded.unwrap();
        assert!(!filter.is_match(other.as_bytes()), "{text}");
    }
    assert!(
        Pattern::check("a(", false)
            .unwrap_err()
            .contains("unclosed group")
    );
}

#[test]
fn following_continues_through_rotation_and_removal() {
    let tasks = [task(1, "s", "web")];
    let node = Node::new(&tasks);
    node.write(&tasks[0], &entry(1, "stdout", "1\n"));
    let mut frames = node.logs.search(LogSearch {
        follow: true,
        ..LogSearch::default()
    });
    let mut lines = round(&mut frames);

    node.write(&tasks[0], &entry(2, "stdout", "2\n"));
    node.rotate(&tasks[0]);
    node.write(&tasks[0], &entry(3, "stdout", "3"));
    node.forget(&tasks);

    for _ in 0..5 {
        lines.extend(round(&mut frames));
    }
    assert_eq!(lines, ["1", "2", "3"]);
}

#[test]
fn removing_a_stack_deletes_only_its_logs() {
    let tasks = [
        task(1, "a", "b_c"),
        task(2, "a_b", "c"),
        task(3, "../x", "c"),
    ];
    let node = Node::new(&tasks);
    for task in &tasks {
        node.write(task, &entry(1, "stdout", "line\n"));
    }
    assert!(node.logs.remove(Some("a")).is_err());

    node.forget(&tasks);
    let counts = || ["a", "a_b", "../x"].map(|stack| node.lines(stack).len());
    assert_eq!(counts(), [1, 1, 1]);
    node.logs.remove(Some("a")).unwrap();
    assert_eq!(counts(), [0, 1, 1]);
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_stack_has_tasks_until_its_logs_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let engine = crate::for_tests::fake_engine(dir.path()).await;
    let path_of = |id: &TaskId| dir.path().join(id.as_str());

    engine.task_logs().assign(&[task(1, "a", "web")], &path_of);
    engine.remove_stack_logs("a").await.unwrap_err();
    assert!(engine.has_tasks_of("a") && !engine.has_tasks_of("b"));

    engine.task_logs().assign(&[], &path_of);
    assert!(!engine.has_tasks_of("a"));
    engine.remove_stack_logs("a").await.unwrap();
}

#[test]
fn limits_apply_only_after_the_task_has_left() {
    let tasks = [task(1, "s", "web")];
    let node = Node::new(&tasks);
    for at in 1..=2000 {
        node.write(&tasks[0], &entry(at, "stdout", &format!("{at}\n")));
    }
    let limits = LogLimits {
        size: Some(40_000),
        ..LogLimits::default()
    };
    let after = |days: u64| {
        let now = clock::now().after(Duration::from_hours(24 * days));
        node.logs.prune(limits, DISK, now).unwrap();
        node.lines("s")
    };
    assert_eq!(after(99).len(), 2000);

    node.forget(&tasks);
    let lines = after(29);
    assert!((300..600).contains(&lines.len()), "{}", lines.len());
    assert_eq!(lines.last().unwrap(), "2000");
    assert!(after(31).is_empty());
}

fn kept(stack: &str, service: &str, at: i64, bytes: u64) -> Kept {
    Kept {
        name: LogName::of(&task(1, stack, service)),
        written_at: Timestamp(at),
        bytes,
        files: 1,
    }
}

fn cuts(logs: &[Kept], bytes: u64) -> Vec<(i64, u64)> {
    let cuts = plan(logs, Timestamp::EPOCH, bytes, MAX_FILES);
    cuts.iter()
        .map(|(log, bytes)| (log.written_at.0, *bytes))
        .collect()
}

#[test]
fn a_chatty_service_evicts_only_its_own_logs() {
    let logs = [
        kept("a", "db", 1, 30),
        kept("b", "db", 2, 10),
        kept("b", "web", 3, 500),
        kept("b", "web", 4, 500),
    ];
    assert_eq!(cuts(&logs, 100), [(3, 0), (4, 60)]);
    assert!(cuts(&logs, 1040).is_empty());
}

#[test]
fn a_crash_loop_keeps_its_first_failure() {
    let count = MAX_FILES_PER_SERVICE.cast_signed() + 2;
    let mut logs: Vec<Kept> = (0..count).map(|at| kept("s", "web", at, 10)).collect();
    for log in &mut logs[1..] {
        log.name.outcome = Outcome::Failed;
    }
    assert_eq!(cuts(&logs, u64::MAX), [(2, 0), (3, 0)]);
    assert_eq!(cuts(&logs[..5], 30), [(2, 0), (3, 0)]);
}

#[test]
fn kept_logs_give_way_on_a_full_disk() {
    let budget = |free| LogLimits::default().budget(DiskSpace { free, ..DISK }, 2 << 30);
    assert_eq!(
        [50 << 30, 1 << 30, 0].map(budget),
        [4 << 30, 1 << 30, 512 << 20]
    );
}

#[test]
fn a_search_ignores_colors() {
    let tasks = [task(1, "s", "web")];
    let node = Node::new(&tasks);
    node.write(
        &tasks[0],
        &entry(1, "stdout", "\x1b[1;31mERROR\x1b[m\x1b[K: x\n"),
    );

    for (grep, count) in [("^ERROR: x$", 1), ("ERROR: y", 0)] {
        let query = LogSearch {
            grep: grep.to_owned(),
            ..LogSearch::default()
        };
        assert_eq!(round(&mut node.logs.search(query)).len(), count, "{grep}");
    }
}

#[test]
fn the_number_of_kept_logs_follows_the_disk() {
    let files = |total, inodes| {
        LogLimits::default().max_files(DiskSpace {
            total,
            inodes,
            ..DISK
        })
    };
    assert_eq!(files(1 << 30, 65_536), 524);
    assert_eq!(files(1 << 30, 1000), 100);
    assert_eq!(files(40 << 30, 0), MAX_FILES);
}

#[test]
fn a_tail_does_not_open_older_logs() {
    let tasks = [1, 2, 3].map(|number| task(number, "s", "web"));
    let node = Node::new(&tasks);
    for (at, task) in (1..).zip(&tasks) {
        node.write(task, &entry(at, "stdout", &format!("{at}\n")));
    }
    node.forget(&tasks);
    node.logs
        .prune(LogLimits::default(), DISK, clock::now())
        .unwrap();

    // A search that opened the oldest log would find this line.
    let oldest = node.logs.dir.join(LogName::of(&tasks[0]).file_name());
    fs::write(oldest, entry(9, "stdout", "9\n")).unwrap();

    let query = LogSearch {
        tail: Some(2),
        ..LogSearch::default()
    };
    assert_eq!(round(&mut node.logs.search(query)), ["2", "3"]);
}
