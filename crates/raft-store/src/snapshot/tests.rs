use shoal_types::Version;

use super::*;
use crate::tests::world::{create, key};

fn state(count: u64) -> State {
    let mut state = State::default();
    for number in 1..=count {
        let applied = state.apply(Version(number), &create(number));
        applied.expect("the name is free");
    }
    state
}

fn head(index: u64) -> SnapshotHead {
    SnapshotHead {
        last: Some(Point {
            term: 1,
            leader: 1,
            index,
        }),
        ..SnapshotHead::default()
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).expect("it is there");
    let names = entries.map(|entry| entry.expect("the read succeeds").file_name());
    names
        .map(|name| name.to_string_lossy().into_owned())
        .collect()
}

#[test]
fn the_two_newest_snapshots_are_kept() {
    let dir = tempfile::tempdir().expect("a directory");
    let (snapshots, found) =
        Snapshots::open(dir.path(), &key(), InLog::default()).expect("open the store");
    assert!(found.is_none());
    for index in [3, 5, 9] {
        let written = snapshots.write(&head(index), &state(index));
        written.expect("the write succeeds");
    }
    // Writing an older snapshot has no effect.
    snapshots
        .write(&head(4), &state(4))
        .expect("it is not needed");
    assert_eq!(names(dir.path()).len(), 2);
    fs::write(dir.path().join("7.tmp"), "half a snapshot").expect("write the file");
    let (snapshots, found) =
        Snapshots::open(dir.path(), &key(), InLog::default()).expect("open the store");
    assert_eq!(found, Some((head(9), state(9))));
    assert_eq!(names(dir.path()).len(), 2, "a temporary file remains");
    let (current, _) = snapshots.current().expect("there is one");
    assert_eq!(current, head(9));
}

#[test]
fn the_store_loads_the_previous_snapshot_if_the_newest_is_damaged() {
    let dir = tempfile::tempdir().expect("a directory");
    let (snapshots, _) =
        Snapshots::open(dir.path(), &key(), InLog::default()).expect("open the store");
    snapshots
        .write(&head(2), &state(2))
        .expect("the write succeeds");
    snapshots
        .write(&head(3), &state(3))
        .expect("the write succeeds");
    drop(snapshots);
    let newest = list(dir.path()).expect("the read succeeds").remove(0);
    let whole = fs::read(&newest).expect("the read succeeds");
    let purged = |index| InLog {
        purged: head(index).last,
        last: head(3).last,
    };
    for at in 0..whole.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 1 << (at % 8);
        // In every third case, truncate the file instead.
        if at % 3 == 0 {
            damaged = whole[..at].to_vec();
        }
        fs::write(&newest, &damaged).expect("write the file");
        let error = Snapshots::open(dir.path(), &key(), purged(3)).err();
        let error = error.expect("the log does not continue the previous snapshot");
        assert!(
            matches!(error, DiskError::Damaged { .. } | DiskError::Record { .. }),
            "byte {at}: {error}"
        );
        let (_, found) = Snapshots::open(dir.path(), &key(), purged(2))
            .expect("fall back to the previous snapshot");
        assert_eq!(found, Some((head(2), state(2))));
        // A snapshot from the leader contains entries that were never in the local log.
        let behind = InLog {
            purged: None,
            last: head(2).last,
        };
        let error = Snapshots::open(dir.path(), &key(), behind).err();
        assert!(error.is_some(), "byte {at}");
    }
}

#[test]
fn deleting_a_snapshot_file_does_not_break_a_transfer_in_progress() {
    let dir = tempfile::tempdir().expect("a directory");
    let (snapshots, _) =
        Snapshots::open(dir.path(), &key(), InLog::default()).expect("open the store");
    let (_, file) = snapshots
        .write(&head(5), &state(5))
        .expect("the write succeeds");
    for name in names(dir.path()) {
        fs::remove_file(dir.path().join(name)).expect("remove the file");
    }
    let other = tempfile::tempdir().expect("a directory");
    let (others, _) =
        Snapshots::open(other.path(), &key(), InLog::default()).expect("open the store");
    let installed = others.install(&file).expect("it is whole");
    assert_eq!(installed, (head(5), state(5)));
    let (_, found) =
        Snapshots::open(other.path(), &key(), InLog::default()).expect("open the store");
    assert_eq!(found, Some((head(5), state(5))));
}

#[test]
fn the_store_deletes_a_partly_received_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let (snapshots, _) =
        Snapshots::open(dir.path(), &key(), InLog::default()).expect("open the store");
    let mut incoming = snapshots
        .receive(FileKey::generate())
        .expect("the disk has space");
    incoming
        .write(b"not a snapshot")
        .expect("the disk has space");
    assert!(incoming.finish().is_err());
    drop(
        snapshots
            .receive(FileKey::generate())
            .expect("the disk has space"),
    );
    assert_eq!(names(dir.path()), Vec::<String>::new());
}
