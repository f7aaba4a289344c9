use std::{
    fs,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use parking_lot::Mutex;
use proptest::prelude::*;

use super::{segment::FILE_HEADER_BYTES, *};
use crate::{
    disk::DiskError,
    stored::{Ballot, Body, Item, Members, Point},
    tests::world::key,
};

pub(super) fn config(dir: &Path) -> WalConfig {
    WalConfig {
        dir: dir.to_owned(),
        member: 1,
        key: key(),
        segment_bytes: 4096,
        has_state: false,
        cache_bytes: 2000,
        device: Arc::new(Kernel),
    }
}

pub(super) fn open(dir: &Path) -> Wal {
    Wal::open(config(dir)).expect("the log opens")
}

pub(super) fn point(term: u64, index: u64) -> Point {
    Point {
        term,
        leader: 1,
        index,
    }
}

/// An entry of a size that depends on `size`.
pub(super) fn item(term: u64, index: u64, size: usize) -> Item {
    let addresses = [(index, "x".repeat(size))].into();
    Item {
        at: point(term, index),
        body: Body::Members(Members {
            configs: Vec::new(),
            addresses,
        }),
    }
}

/// Appends and waits until it is on disk.
pub(super) fn append(wal: &Wal, items: impl IntoIterator<Item = Item>) {
    let (done, told) = mpsc::channel();
    let tell = Done::new(move |result| done.send(result).expect("the receiver exists"));
    wal.append(items, tell).expect("the log takes entries");
    told.recv()
        .expect("receive the result")
        .expect("the write succeeds");
}

pub(super) fn save_vote(wal: &Wal, vote: Ballot) {
    let (done, told) = mpsc::channel();
    let tell = Done::new(move |result| done.send(result).expect("the receiver exists"));
    wal.save_vote(vote, tell).expect("the log takes votes");
    told.recv()
        .expect("receive the result")
        .expect("the write succeeds");
}

pub(super) fn all(wal: &Wal) -> Vec<Item> {
    wal.read(0, u64::MAX, usize::MAX)
        .or_else(|disk| disk.run().map_err(drop))
        .expect("all entries can be read")
}

pub(super) fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir)
        .expect("the directory is there")
        .map(|entry| entry.expect("the read succeeds").path())
        .filter(|path| path.extension().is_some_and(|e| e == "wal"))
        .collect();
    paths.sort();
    paths
}

#[derive(Debug, Clone)]
enum Step {
    Append { count: u64, size: usize },
    Truncate { back: u64 },
    Purge { ahead: u64 },
    Vote { term: u64 },
    Committed,
    Reopen,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (1u64..8, 0usize..1500).prop_map(|(count, size)| Step::Append { count, size }),
        1 => (0u64..9).prop_map(|back| Step::Truncate { back }),
        1 => (0u64..12).prop_map(|ahead| Step::Purge { ahead }),
        1 => (0u64..100).prop_map(|term| Step::Vote { term }),
        1 => Just(Step::Committed),
        2 => Just(Step::Reopen),
    ];
    proptest::collection::vec(step, 0..40)
}

/// The expected contents of the log.
#[derive(Default)]
struct Model {
    items: Vec<Item>,
    purged: Option<Point>,
    vote: Option<Ballot>,
    committed: Option<Point>,
}

impl Model {
    fn next(&self) -> u64 {
        let after_purge = self.purged.map_or(0, |purged| purged.index + 1);
        self.items
            .last()
            .map_or(after_purge, |item| item.at.index + 1)
    }

    fn check(&self, wal: &Wal) {
        assert_eq!(all(wal), self.items);
        let marks = wal.marks();
        assert_eq!(marks.vote, self.vote);
        assert_eq!(marks.purged, self.purged);
        assert_eq!(marks.committed, self.committed);
        let last = self.items.last().map(|item| item.at);
        assert_eq!(wal.last(), last.or(self.purged));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn the_raft_log_matches_a_reference_model_after_any_sequence_of_operations(steps in steps()) {
        let dir = tempfile::tempdir().expect("a directory");
        let mut wal = open(dir.path());
        let mut model = Model::default();
        for (term, step) in (1..).zip(steps) {
            match step {
                Step::Append { count, size } => {
                    let next = model.next();
                    let items = (next..next + count).map(|index| item(term, index, size));
                    let items: Vec<_> = items.collect();
                    append(&wal, items.clone());
                    model.items.extend(items);
                }
                Step::Truncate { back } => {
                    let keep = model.items.len().saturating_sub(usize::try_from(back).expect("small"));
                    let last = model.items[..keep].last().map(|item| item.at);
                    model.items.truncate(keep);
                    let last = last.or(model.purged).map(|point| point.index);
                    wal.truncate_after(last).expect("the log takes truncations");
                }
                Step::Purge { ahead } => {
                    let first = model.purged.map_or(0, |purged| purged.index + 1);
                    let upto = point(term, first + ahead);
                    model.items.retain(|item| item.at.index > upto.index);
                    model.purged = Some(upto);
                    wal.purge(upto).expect("the log takes purges");
                }
                Step::Vote { term } => {
                    let vote = Ballot { term, candidate: 2, committed: false };
                    save_vote(&wal, vote);
                    model.vote = Some(vote);
                }
                Step::Committed => {
                    if let Some(last) = wal.last() {
                        wal.save_committed(last).expect("the log takes marks");
                        model.committed = Some(last);
                    }
                }
                Step::Reopen => {
                    wal.close();
                    wal = open(dir.path());
                }
            }
            model.check(&wal);
        }
        drop(wal);
        model.check(&open(dir.path()));
    }
}

#[test]
fn compaction_preserves_the_metadata_of_the_raft_log() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = open(dir.path());
    let vote = Ballot {
        term: 7,
        candidate: 3,
        committed: true,
    };
    save_vote(&wal, vote);
    for index in 0..50 {
        append(&wal, [item(1, index, 500)]);
    }
    let before = segments(dir.path()).len();
    assert!(before > 5, "{before} segments");
    wal.purge(point(1, 48)).expect("the log takes purges");
    append(&wal, [item(1, 50, 500)]);
    drop(wal);
    assert!(segments(dir.path()).len() <= 3);
    let wal = open(dir.path());
    assert_eq!(all(&wal), [item(1, 49, 500), item(1, 50, 500)]);
    assert_eq!(wal.marks().vote, Some(vote));
    assert_eq!(wal.marks().purged, Some(point(1, 48)));
}

#[test]
fn the_raft_log_can_store_a_record_that_exceeds_the_normal_segment_size() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = open(dir.path());
    let items = [item(1, 0, 10), item(1, 1, 100_000), item(1, 2, 10)];
    append(&wal, items.clone());
    drop(wal);
    assert_eq!(all(&open(dir.path())), items);
}

#[test]
fn old_log_entries_are_evicted_from_memory_and_read_from_disk() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = open(dir.path());
    let items: Vec<_> = (0..100).map(|index| item(1, index, 50)).collect();
    append(&wal, items.clone());
    assert!(wal.read(0, 1, usize::MAX).is_err(), "it is only on disk");
    assert!(wal.read(99, 100, usize::MAX).is_ok(), "it is in memory");
    assert_eq!(all(&wal), items);
    let disk = wal.read(10, 90, 300).expect_err("it is only on disk");
    let some = disk.run().expect("the read succeeds");
    assert!(!some.is_empty() && some.len() < 10);
    assert_eq!(some, items[10..10 + some.len()]);
}

#[test]
fn queued_log_entries_are_flushed_to_disk_in_batches() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = Wal::open(WalConfig {
        segment_bytes: 1 << 20,
        ..config(dir.path())
    })
    .expect("the log opens");
    let (done, told) = mpsc::channel();
    for index in 0..1000 {
        let done = done.clone();
        let tell = Done::new(move |result| done.send(result).expect("the receiver exists"));
        wal.append([item(1, index, 10)], tell).expect("it is taken");
    }
    drop(done);
    assert_eq!(told.iter().flatten().count(), 1000);
    assert!(wal.flushes() < 200, "{} flushes", wal.flushes());
}

/// A log of two whole batches and a last one of several entries, and where the last batch starts.
fn three_batches(dir: &Path) -> (PathBuf, usize, usize) {
    let wal = open(dir);
    append(&wal, [item(1, 0, 30), item(1, 1, 30)]);
    append(&wal, [item(1, 2, 30)]);
    let before = used(&segments(dir)[0]);
    append(&wal, [item(1, 3, 30), item(1, 4, 60), item(1, 5, 5)]);
    drop(wal);
    let path = segments(dir).remove(0);
    let after = used(&path);
    (path, before, after)
}

fn used(path: &Path) -> usize {
    let bytes = fs::read(path).expect("the segment can be read");
    let end = bytes
        .iter()
        .rposition(|b| *b != 0)
        .map_or(0, |last| last + 1);
    end.next_multiple_of(8)
}

#[test]
fn an_interrupted_write_never_damages_earlier_log_entries() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, before, after) = three_batches(dir.path());
    let whole = fs::read(&path).expect("the segment can be read");
    for cut in before..after {
        let mut torn = whole.clone();
        torn[cut..].fill(0);
        fs::write(&path, &torn).expect("the segment can be written");
        let wal = open(dir.path());
        let found = all(&wal);
        assert!(
            found.len() >= 3 && found.len() < 6 || torn[..after] == whole[..after],
            "cut at {cut}"
        );
        assert_eq!(found[..3], [item(1, 0, 30), item(1, 1, 30), item(1, 2, 30)]);
        // The log accepts new entries, and they survive a reopen.
        let next = item(2, found.len() as u64, 20);
        append(&wal, [next.clone()]);
        drop(wal);
        let wal = open(dir.path());
        assert_eq!(all(&wal)[..found.len()], found);
        assert_eq!(all(&wal)[found.len()..], [next]);
        drop(wal);
        fs::write(&path, &whole).expect("the segment can be written");
        for extra in &segments(dir.path())[1..] {
            fs::remove_file(extra).expect("remove the file");
        }
    }
}

#[test]
fn forcing_a_new_cluster_is_atomic_across_a_crash() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = open(dir.path());
    let ballot = |term| Ballot {
        term,
        candidate: 1,
        committed: true,
    };
    wal.join_group(5, Done::new(drop)).expect("it is fresh");
    append(&wal, [item(1, 0, 30), item(1, 1, 30)]);
    save_vote(&wal, ballot(1));
    let path = segments(dir.path()).remove(0);
    let before = used(&path);
    assert!(
        !wal.join_group(6, Done::new(drop)).expect("it is asked"),
        "it has a group"
    );
    let (done, told) = mpsc::channel();
    let tell = Done::new(move |result| done.send(result).expect("the receiver exists"));
    let alone = item(2, 2, 40);
    wal.leave_alone(6, ballot(2), alone.clone(), tell)
        .expect("it is taken");
    told.recv()
        .expect("receive the result")
        .expect("the write succeeds");
    assert!(wal.join_group(6, Done::new(drop)).expect("it is the same"));
    drop(wal);
    let after = used(&path);
    let whole = fs::read(&path).expect("the segment can be read");
    let mut seen = [0, 0];
    for cut in before..=after {
        let mut torn = whole.clone();
        torn[cut..].fill(0);
        fs::write(&path, &torn).expect("the segment can be written");
        let wal = open(dir.path());
        let found = (wal.marks().group, wal.marks().vote, all(&wal).len());
        let old = (Some(5), Some(ballot(1)), 2);
        let new = (Some(6), Some(ballot(2)), 3);
        assert!(found == old || found == new, "cut at {cut}: {found:?}");
        seen[usize::from(found == new)] += 1;
        drop(wal);
        for extra in &segments(dir.path())[1..] {
            fs::remove_file(extra).expect("remove the file");
        }
    }
    assert!(seen[0] > 50 && seen[1] > 0, "{seen:?}");
    fs::write(&path, &whole).expect("the segment can be written");
    assert_eq!(all(&open(dir.path()))[2], alone);
}

#[test]
fn recovery_discards_a_partly_written_final_batch() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, before, after) = three_batches(dir.path());
    let mut torn = fs::read(&path).expect("the segment can be read");
    // The first frame of the last batch is missing, the others are there.
    torn[before..before + 16].fill(0);
    fs::write(&path, &torn).expect("the segment can be written");
    let wal = open(dir.path());
    assert_eq!(all(&wal).len(), 3);
    drop(wal);
    assert!(
        used(&path) <= after,
        "data remains after the end of the log"
    );
    assert_eq!(all(&open(dir.path())).len(), 3);
}

#[test]
fn any_flipped_bit_in_acknowledged_log_entries_is_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    let (path, before, _) = three_batches(dir.path());
    let whole = fs::read(&path).expect("the segment can be read");
    for byte in 0..before {
        let mut flipped = whole.clone();
        flipped[byte] ^= 1 << (byte % 8);
        fs::write(&path, &flipped).expect("the segment can be written");
        let padding = (76..FILE_HEADER_BYTES).contains(&byte);
        match Wal::open(config(dir.path())) {
            Err(DiskError::Damaged {
                path: named,
                offset,
                ..
            }) => {
                assert_eq!(named, path);
                assert!(offset <= byte as u64, "{offset} for a bit in {byte}");
            }
            Err(DiskError::Format { .. }) => panic!("byte {byte}: the checksum covers the format"),
            Err(other) => panic!("byte {byte}: {other}"),
            Ok(_) => panic!("byte {byte} was not noticed, padding: {padding}"),
        }
    }
}

#[test]
fn the_raft_log_refuses_a_directory_with_unrelated_files() {
    let dir = tempfile::tempdir().expect("a directory");
    drop(open(dir.path()));
    let other = Wal::open(WalConfig {
        member: 2,
        ..config(dir.path())
    });
    let error = other.err().expect("member 1 owns the directory");
    assert!(matches!(
        error,
        DiskError::OtherMember {
            found: 1,
            expected: 2,
            ..
        }
    ));
    fs::write(dir.path().join("notes.txt"), "x").expect("write the file");
    let error = Wal::open(config(dir.path()))
        .err()
        .expect("the damage is detected");
    assert!(matches!(error, DiskError::Foreign { .. }), "{error}");
}

#[test]
fn the_raft_log_stops_accepting_entries_after_a_disk_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = open(dir.path());
    append(&wal, [item(1, 0, 10)]);
    // Moving the directory makes the creation of the next segment fail.
    let moved = dir.path().with_extension("gone");
    fs::rename(dir.path(), &moved).expect("it can be renamed");
    let told = Arc::new(Mutex::new(Vec::new()));
    for index in 1..30 {
        let told = told.clone();
        let tell = Done::new(move |result| told.lock().push((index, result)));
        if wal.append([item(1, index, 500)], tell).is_err() {
            break;
        }
    }
    wal.close();

    // Successes are reported in log order. Failures are not: a refused append reports its own failure immediately, while
    // the writer may still be reporting those of the queued appends.
    let mut told = std::mem::take(&mut *told.lock());
    let successes = told.iter().filter(|(_, result)| result.is_ok());
    assert!(successes.map(|(index, _)| index).is_sorted());

    told.sort_by_key(|(index, _)| *index);
    let indices: Vec<u64> = told.iter().map(|(index, _)| *index).collect();
    assert_eq!(indices, (1..=indices.len() as u64).collect::<Vec<_>>());
    let written = told.iter().take_while(|(_, result)| result.is_ok()).count();
    assert!(written < 20 && told[written..].iter().all(|(_, r)| r.is_err()));
    let error = wal.failure().expect("it has failed");
    assert!(
        error.to_string().contains("write the log at offset"),
        "{error}"
    );
    assert!(wal.purge(point(1, 0)).is_err());
    assert_eq!(all(&open(&moved)).len(), written + 1);
    fs::remove_dir_all(&moved).expect("remove the file");
}

#[test]
fn a_purge_deletes_a_segment_that_is_not_full() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = WalConfig {
        segment_bytes: 4 << 20,
        ..config(dir.path())
    };
    let wal = Wal::open(config.clone()).expect("the log opens");
    append(&wal, [item(1, 0, 300 << 10)]);
    let first = segments(dir.path()).remove(0);

    // The next segment is allocated in the background.
    let last = (1..5000).find(|index| {
        wal.purge(point(1, index - 1)).expect("the log is open");
        append(&wal, [item(1, *index, 0)]);
        std::thread::sleep(std::time::Duration::from_millis(10));
        !first.exists()
    });
    let last = last.expect("the segment is deleted");

    wal.close();
    assert_eq!(
        all(&Wal::open(config).expect("the log opens")),
        [item(1, last, 0)]
    );
}
