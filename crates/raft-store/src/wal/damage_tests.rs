//! Distinguishing corruption from crash leftovers, and the handling of disk errors.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::{
    faulty::Faulty,
    record::{Head, Marks, Record},
    segment::{self, FILE_HEADER_BYTES},
    tests::{all, append, config, item, open, save_vote, segments},
    *,
};
use crate::{
    disk::DiskError,
    record::Location,
    seal::Nonces,
    stored::{Ballot, Item},
};

const SEGMENT: usize = 4096;

/// All files of a log, by name.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = fs::read_dir(dir).expect("it is there");
    let paths = entries.map(|entry| entry.expect("the read succeeds").path());
    paths
        .map(|path| (path.clone(), fs::read(path).expect("the read succeeds")))
        .collect()
}

fn put_back(dir: &Path, files: &BTreeMap<PathBuf, Vec<u8>>) {
    for path in segments(dir) {
        fs::remove_file(path).expect("remove the file");
    }
    for (path, bytes) in files {
        fs::write(path, bytes).expect("write the file");
    }
}

/// Asserts that opening the log fails without changing its directory, and returns the error.
#[track_caller]
fn refusal(config: WalConfig) -> DiskError {
    let dir = config.dir.clone();
    let before = files(&dir);
    let error = Wal::open(config).err().expect("the damage is detected");
    assert!(files(&dir) == before, "the directory changed: {error}");
    assert!(error.to_string().contains("docs/recover.md"), "{error}");
    error
}

/// A log of several segments.
fn long_log(dir: &Path) {
    let wal = open(dir);
    for index in 0..20 {
        append(&wal, [item(1, index, 500)]);
    }
    drop(wal);
    assert!(segments(dir).len() > 2);
}

#[test]
fn the_log_detects_any_truncation_of_its_last_segment() {
    let dir = tempfile::tempdir().expect("a directory");
    long_log(dir.path());
    let path = segments(dir.path()).pop().expect("there are some");
    let whole = fs::read(&path).expect("the read succeeds");
    assert_eq!(whole.len(), SEGMENT);
    for length in (0..SEGMENT).step_by(8).chain([SEGMENT - 1]) {
        fs::write(&path, &whole[..length]).expect("write the file");
        match refusal(config(dir.path())) {
            DiskError::Damaged { path: named, .. } => assert_eq!(named, path),
            other => panic!("cut to {length}: {other}"),
        }
    }
    fs::write(&path, &whole).expect("write the file");
    assert_eq!(all(&open(dir.path())).len(), 20);
}

#[test]
fn any_missing_segment_file_of_the_raft_log_is_detected() {
    let dir = tempfile::tempdir().expect("a directory");
    long_log(dir.path());
    let whole = files(dir.path());
    let paths = segments(dir.path());
    // Remove one segment, a suffix or a prefix of the log.
    for nth in 0..paths.len() {
        for lost in [&paths[nth..=nth], &paths[nth..], &paths[..=nth]] {
            for path in lost {
                fs::remove_file(path).expect("it is there");
            }
            let known = WalConfig {
                has_state: true,
                ..config(dir.path())
            };
            let error = refusal(known);
            assert!(
                matches!(
                    error,
                    DiskError::MissingSegment { .. }
                        | DiskError::MissingEntries { from: 0, .. }
                        | DiskError::Damaged { .. }
                        | DiskError::MissingLog { .. }
                ),
                "without {lost:?}: {error}"
            );
            put_back(dir.path(), &whole);
        }
    }
    assert_eq!(all(&open(dir.path())).len(), 20);
}

#[test]
fn a_raft_log_that_lost_all_its_entries_is_refused() {
    let dir = tempfile::tempdir().expect("a directory");
    long_log(dir.path());
    let wal = open(dir.path());
    let before = segments(dir.path()).len();
    // Fill the next segment with votes.
    for term in 0.. {
        save_vote(
            &wal,
            Ballot {
                term,
                candidate: 1,
                committed: false,
            },
        );
        if segments(dir.path()).len() > before {
            break;
        }
    }
    drop(wal);
    for path in &segments(dir.path())[..before] {
        fs::remove_file(path).expect("it is there");
    }
    let error = refusal(config(dir.path()));
    assert!(
        matches!(
            error,
            DiskError::MissingEntries {
                from: 0,
                to: 19,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn a_raft_log_segment_full_of_zeros_is_reported_as_damaged() {
    let dir = tempfile::tempdir().expect("a directory");
    long_log(dir.path());
    let whole = files(dir.path());
    for path in segments(dir.path()) {
        fs::write(&path, vec![0; whole[&path].len()]).expect("write the file");
        let error = refusal(config(dir.path()));
        assert!(matches!(error, DiskError::Damaged { .. }), "{error}");
        put_back(dir.path(), &whole);
    }
    // The same applies if it is the only segment.
    let other = tempfile::tempdir().expect("a directory");
    drop(open(other.path()));
    fs::write(&segments(other.path())[0], [0; SEGMENT]).expect("write the file");
    let known = WalConfig {
        has_state: true,
        ..config(other.path())
    };
    let error = refusal(known);
    assert!(matches!(error, DiskError::Damaged { .. }), "{error}");
}

#[test]
fn the_raft_log_stays_usable_after_a_crash_while_creating_a_segment_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let wal = open(dir.path());
    append(&wal, [item(1, 0, 10)]);
    drop(wal);
    let whole = files(dir.path());
    let next = segment::path_of(dir.path(), 2);
    let mut header = segment::new_header(2, &config(dir.path()).key).0.to_vec();
    header.resize(SEGMENT, 0);
    let mut part = header.clone();
    part[40..].fill(0);
    for content in [vec![0; SEGMENT], header, part] {
        fs::write(&next, &content).expect("the segment can be written");
        let wal = open(dir.path());
        assert_eq!(all(&wal), [item(1, 0, 10)]);
        append(&wal, [item(1, 1, 10)]);
        drop(wal);
        assert_eq!(all(&open(dir.path())), [item(1, 0, 10), item(1, 1, 10)]);
        put_back(dir.path(), &whole);
    }
}

/// Writes a segment in the first release's format, whose header lacks the last entry's index.
fn first_release(dir: &Path, sequence: u64, previous_end: Option<u64>, indices: &[u64]) -> u64 {
    let (header, sealer) = segment::new_header(sequence, &config(dir).key);
    let mut bytes = header.to_vec();
    let mut nonces = Nonces::new();
    let head = Record::Head(Head {
        member: 1,
        previous_end,
        marks: Marks::default(),
    });
    let items = indices
        .iter()
        .map(|index| Record::Item(item(1, *index, 10)));
    for (nth, record) in (0..).zip(std::iter::once(head).chain(items)) {
        let place = Location {
            context: sequence,
            offset: bytes.len() as u64,
        };
        let start = bytes.len();
        let batch = sequence * 100 + nth;
        crate::record::append(&mut bytes, place, batch, &record, &sealer, nonces.next())
            .expect("it is small");
        crate::record::mark_last(&mut bytes[start..], sequence);
    }
    let end = bytes.len();
    assert!(end > FILE_HEADER_BYTES && end < SEGMENT);
    bytes.resize(SEGMENT, 0);
    fs::write(segment::path_of(dir, sequence), bytes).expect("write the file");
    end as u64
}

fn cut(dir: &Path, sequence: u64, end: u64) {
    let file = fs::File::options()
        .write(true)
        .open(segment::path_of(dir, sequence));
    file.and_then(|file| file.set_len(end))
        .expect("it is there");
}

#[test]
fn a_raft_log_written_by_the_first_release_is_readable_after_a_crash() {
    let dir = tempfile::tempdir().expect("a directory");
    let end = first_release(dir.path(), 1, None, &[0, 1]);
    let expected = [0, 1].map(|index| item(1, index, 10));
    assert_eq!(all(&open(dir.path())), expected);
    // That release truncated a segment before it wrote the next one's header.
    for sequence in [1, 2] {
        put_back(dir.path(), &BTreeMap::new());
        first_release(dir.path(), 1, None, &[0, 1]);
        cut(dir.path(), 1, end);
        fs::write(segment::path_of(dir.path(), 2), [0; SEGMENT]).expect("write the file");
        let wal = open(dir.path());
        assert_eq!(all(&wal), expected);
        append(&wal, [item(1, 2, 10)]);
        drop(wal);
        assert_eq!(all(&open(dir.path())).len(), 3);
        // Once the log has been opened, the loss of either segment is detected.
        fs::remove_file(segment::path_of(dir.path(), sequence)).expect("it is there");
        refusal(config(dir.path()));
    }
    put_back(dir.path(), &BTreeMap::new());
    first_release(dir.path(), 1, None, &[0, 1]);
    cut(dir.path(), 1, end);
    first_release(dir.path(), 2, Some(end), &[2]);
    assert_eq!(all(&open(dir.path())).len(), 3);
}

/// Repeatedly opens and writes a log on a failing disk. Entries that are visible after opening
/// count as acknowledged, because other members rely on them.
fn live(seed: u64) {
    // Use a tmpfs for speed. The disk's behaviour is simulated.
    let dir = tempfile::tempdir_in("/dev/shm").expect("a directory");
    let mut chance = StdRng::seed_from_u64(seed);
    let device = Arc::new(Faulty::new(seed));
    let config = || WalConfig {
        device: device.clone(),
        ..config(dir.path())
    };
    let mut kept: Vec<Item> = Vec::new();
    let mut vote = None;
    for life in 0..12 {
        device.fail(if chance.random() { 20 } else { 0 });
        let wal = match Wal::open(config()) {
            Ok(wal) => wal,
            Err(DiskError::Io { .. }) => {
                if chance.random() {
                    device.cut_power(dir.path());
                }
                continue;
            }
            Err(error) => panic!("seed {seed}, life {life}: {error}"),
        };
        let found = all(&wal);
        assert!(found.len() >= kept.len(), "seed {seed}, life {life}: lost");
        assert_eq!(found[..kept.len()], kept, "seed {seed}, life {life}");
        let term = |vote: Option<Ballot>| vote.map(|vote| vote.term);
        let found_vote = wal.marks().vote;
        assert!(
            term(found_vote) >= term(vote),
            "seed {seed}, life {life}: vote"
        );
        (kept, vote) = (found, found_vote);
        for step in 0..chance.random_range(0..20) {
            let next = kept.len() as u64;
            let count = chance.random_range(1..4);
            let size = chance.random_range(0..700);
            let items: Vec<Item> = (next..next + count)
                .map(|index| item(life, index, size))
                .collect();
            let ballot = Ballot {
                term: life * 100 + step,
                candidate: 1,
                committed: false,
            };
            let (done, told) = mpsc::channel();
            let tell = Done::new(move |result| done.send(result).expect("the receiver exists"));
            let votes = chance.random_range(0..4) == 0;
            let taken = if votes {
                wal.save_vote(ballot, tell)
            } else {
                wal.append(items.clone(), tell)
            };
            if taken.is_err() || told.recv().expect("receive the result").is_err() {
                assert!(
                    wal.truncate_after(None).is_err(),
                    "a failed log accepted a write"
                );
                break;
            }
            if votes {
                vote = Some(ballot);
            } else {
                kept.extend(items);
            }
        }
        drop(wal);
        if chance.random() {
            device.cut_power(dir.path());
        }
    }
}

#[test]
fn acknowledged_entries_survive_disk_errors_and_power_failures() {
    match std::env::var("SHOAL_SEED") {
        Ok(seed) => live(seed.parse().expect("a number")),
        Err(_unset) => (0..100).for_each(live),
    }
}
