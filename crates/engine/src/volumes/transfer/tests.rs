use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File, Permissions},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink},
    },
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
};

use rand::{RngExt, SeedableRng, rngs::StdRng};
use rustix::fs::{CWD, FileType, Mode, XattrFlags};
use shoal_image::Digest;
use tempfile::{TempDir, tempdir};
use tokio::runtime::Runtime;
use tokio_util::{io::InspectWriter, sync::CancellationToken};

use super::{
    Channel, TransferError,
    message::{Attributes, BLOCK_SIZE, Inventory, Update},
    receive, send,
    tree::read_attributes,
};

mod changes;

const MIB: usize = 1 << 20;

/// Runs `sender` against a receiver in `to`. Returns the receiver's result and the number of bytes sent to it.
fn run(
    to: &Path,
    is_final: bool,
    sender: impl FnOnce(&mut Channel) + Send,
) -> (Result<(), TransferError>, usize) {
    let runtime = Runtime::new().unwrap();
    let _entered = runtime.enter();
    let (near, far) = tokio::io::duplex(MIB);
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = sent.clone();
    let near = InspectWriter::new(near, move |bytes: &[u8]| {
        counter.fetch_add(bytes.len(), Ordering::Relaxed);
    });
    let [mut near, mut far] = [
        Channel::new(near, CancellationToken::new()),
        Channel::new(far, CancellationToken::new()),
    ];
    let result = thread::scope(|scope| {
        scope.spawn(move || sender(&mut near));
        let result = receive(&mut far, to, is_final);
        drop(far);
        result
    });
    (result, sent.load(Ordering::Relaxed))
}

/// Runs a pass that must succeed, and returns the number of bytes sent.
fn pass(from: &TempDir, to: &TempDir, is_final: bool) -> usize {
    let sender = |channel: &mut Channel| send(channel, from.path(), is_final, || Ok(())).unwrap();
    let (result, sent) = run(to.path(), is_final, sender);
    result.unwrap();
    assert_eq!(snapshot(from.path()), snapshot(to.path()));
    sent
}

/// Returns the attributes, link count and content digest of every entry.
fn snapshot(root: &Path) -> BTreeMap<PathBuf, (Attributes, u64, Digest)> {
    let (mut found, mut open) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        let metadata = fs::symlink_metadata(&path).unwrap();
        let mut content = Vec::new();
        if metadata.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|e| e.unwrap().path()));
        } else if metadata.is_file() {
            content = fs::read(&path).unwrap();
        } else if metadata.is_symlink() {
            content.extend(fs::read_link(&path).unwrap().as_os_str().as_bytes());
        }
        let attributes = Attributes {
            // Reading changes it.
            accessed: (0, 0),
            ..read_attributes(&path, &metadata).unwrap()
        };
        let entry = (attributes, metadata.nlink(), Digest::of(&content));
        found.insert(path.strip_prefix(root).unwrap().to_owned(), entry);
    }
    found
}

fn open(path: &Path) -> File {
    let mut options = File::options();
    options.write(true).create(true).truncate(false);
    options.open(path).unwrap()
}

#[test]
#[ignore = "needs root"]
fn every_file_type_is_copied_with_its_attributes() {
    let (from, to) = (tempdir().unwrap(), tempdir().unwrap());
    let path = |name: &str| from.path().join(name);
    fs::create_dir_all(path("a/empty")).unwrap();
    fs::write(path("a/program"), "text").unwrap();
    fs::write(from.path().join(OsStr::from_bytes(b"\xff\n")), "").unwrap();
    fs::hard_link(path("a/program"), path("link")).unwrap();
    symlink("../missing", path("a/symlink")).unwrap();
    rustix::fs::mknodat(CWD, path("fifo"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    for name in ["", "a", "a/program", "a/symlink"] {
        lchown(path(name), Some(70), Some(71)).unwrap();
    }
    fs::set_permissions(path("a/program"), Permissions::from_mode(0o6750)).unwrap();
    let flags = XattrFlags::empty();
    let has_xattrs = rustix::fs::setxattr(path("a"), "user.key", b"\0value", flags).is_ok();
    pass(&from, &to, false);
    if has_xattrs {
        let copied = snapshot(to.path()).remove(Path::new("a")).unwrap().0;
        assert_eq!(
            copied.extended,
            [(b"user.key".to_vec(), b"\0value".to_vec())]
        );
        rustix::fs::removexattr(path("a"), "user.key").unwrap();
    }
    pass(&from, &to, true);
}

#[test]
fn only_changed_blocks_are_sent_even_if_size_and_time_are_unchanged() {
    let (from, to) = (tempdir().unwrap(), tempdir().unwrap());
    let path = from.path().join("table");
    fs::write(&path, vec![7; 4 * MIB]).unwrap();
    fs::hard_link(&path, from.path().join("z")).unwrap();
    assert_eq!(pass(&from, &to, false) / MIB, 4);
    let file = open(&path);
    let modified = file.metadata().unwrap().modified().unwrap();
    file.write_all_at(b"row", 2 * BLOCK_SIZE + 5).unwrap();
    file.set_modified(modified).unwrap();
    assert_eq!(pass(&from, &to, true) / MIB, 1);
    // The receiver's copy is damaged between passes.
    open(&to.path().join("table"))
        .write_all_at(b"x", 0)
        .unwrap();
    assert_eq!(pass(&from, &to, true) / MIB, 1);
}

#[test]
fn holes_stay_holes_and_replace_older_data() {
    let (from, to) = (tempdir().unwrap(), tempdir().unwrap());
    let file = open(&from.path().join("sparse"));
    file.set_len(16 * BLOCK_SIZE).unwrap();
    file.write_all_at(b"data", 9 * BLOCK_SIZE + 1).unwrap();
    assert_eq!(pass(&from, &to, false) / MIB, 1);
    file.set_len(0).unwrap();
    file.write_all_at(b"end", 12 * BLOCK_SIZE).unwrap();
    pass(&from, &to, true);
    let allocated = fs::metadata(to.path().join("sparse")).unwrap().blocks() * 512;
    assert!(allocated < BLOCK_SIZE, "{allocated}");
}

fn change_randomly(from: &TempDir, rng: &mut StdRng) {
    let names = ["a", "b", "c", "a/a", "a/b", "b/a"];
    let [one, other] = [(); 2].map(|()| from.path().join(names[rng.random_range(0..6)]));
    let offset = rng.random_range(0..2 * BLOCK_SIZE);
    let file = || File::options().append(true).create(true).open(&one);
    // Many of these operations are invalid in the current tree.
    let _ = match rng.random_range(0..7) {
        0 => fs::create_dir(&one),
        1 => fs::remove_file(&one).or_else(|_| fs::remove_dir_all(&one)),
        2 => fs::rename(&one, &other),
        3 => fs::hard_link(&one, &other),
        4 => symlink("missing/file", &one),
        5 => file().and_then(|file| file.set_len(offset)),
        _ => file().and_then(|file| file.write_all_at(&offset.to_le_bytes(), offset)),
    };
}

#[test]
fn random_changes_between_passes_converge() {
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (from, to) = (tempdir().unwrap(), tempdir().unwrap());
        for is_final in [false, false, true] {
            for _ in 0..40 {
                change_randomly(&from, &mut rng);
            }
            pass(&from, &to, is_final);
        }
    }
}

/// Sends `updates` in a final pass, each block with the bytes `data`, and returns the receiver's error.
fn refusal(to: &Path, updates: &[Update]) -> TransferError {
    let sender = |channel: &mut Channel| {
        while !matches!(channel.receive().unwrap(), Inventory::End) {}
        let sent = updates.iter().try_for_each(|update| {
            channel.send(update)?;
            if matches!(update, Update::Block { .. }) {
                channel.send_bytes(b"data")?;
            }
            Ok(())
        });
        // The receiver may already have closed the stream.
        let _ = sent.and_then(|()| channel.flush());
    };
    run(to, true, sender).0.unwrap_err()
}

fn file(name: &str, size: u64) -> Update {
    Update::File {
        name: name.into(),
        size,
        is_sparse: false,
    }
}

fn block(content: &[u8]) -> Update {
    Update::Block {
        offset: 0,
        digest: Some(Digest::of(content)),
    }
}

#[test]
fn corrupt_and_truncated_streams_fail() {
    let to = tempdir().unwrap();
    let error = refusal(to.path(), &[file("f", 4), block(b"dada")]);
    assert!(matches!(error, TransferError::Corrupt(_)), "{error}");
    let error = refusal(to.path(), &[file("f", 3), block(b"data")]);
    assert!(matches!(error, TransferError::Protocol(_)), "{error}");
    let error = refusal(to.path(), &[file("f", 4), block(b"data")]);
    assert!(matches!(error, TransferError::Connection(_)), "{error}");
}

#[test]
#[ignore = "needs root"]
fn the_sender_cannot_reach_outside_of_the_directory() {
    let parent = tempdir().unwrap();
    let (to, outside) = (parent.path().join("to"), parent.path().join("outside"));
    fs::create_dir(&to).unwrap();
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("file"), "kept").unwrap();
    let before = snapshot(&outside);
    let link = |target: &str| Update::Symlink {
        name: "link".into(),
        target: target.into(),
        attributes: before[Path::new("")].0.clone(),
    };
    let hard_link = |original: &str| Update::HardLink {
        name: "hard".into(),
        original: original.into(),
    };
    let enter = |name: &str| Update::Enter { name: name.into() };
    for updates in [
        vec![file("../outside/file", 0)],
        vec![enter(".."), enter("outside"), file("file", 0)],
        vec![hard_link("../outside/file")],
        vec![link("../outside"), hard_link("link/file")],
        vec![link("../outside"), enter("link"), file("file", 0)],
        vec![link("../outside/file"), file("link", 0)],
    ] {
        refusal(&to, &updates);
        assert_eq!(snapshot(&outside), before, "{updates:?}");
    }
}
