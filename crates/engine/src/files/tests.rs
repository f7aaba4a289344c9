use std::{
    fs::{self as std_fs, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::Path,
};

use futures_util::StreamExt;
use proptest::prelude::*;
use rustix::fs::{CWD, Mode, XattrFlags};
use shoal_types::text::error_chain;

use super::{pack::pack, root::tests::open, stat::base, *};

fn packed_tree(path: &Path, name: Option<&str>, form: Form) -> Vec<u8> {
    let mut archive = Vec::new();
    let name = name.map(str::as_bytes);
    pack(&Root::new(open(path)), b"", name, form, &mut archive).unwrap();
    archive
}

fn listed(archive: &[u8]) -> Vec<String> {
    let mut archive = tar::Archive::new(archive);
    let path =
        |entry: tar::Entry<'_, &[u8]>| String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    archive
        .entries()
        .unwrap()
        .map(|entry| path(entry.unwrap()))
        .collect()
}

fn unpack_to(path: &Path, archive: &[u8], rules: Rules) -> Result<(), unpack::UnpackError> {
    unpack(&Root::new(open(path)), Vec::new(), archive, rules)
}

/// Describes the properties of a tree that a round trip must preserve.
fn described(path: &Path) -> Vec<String> {
    let mut all = Vec::new();
    let mut pending = vec![path.to_owned()];
    while let Some(at) = pending.pop() {
        let found = std_fs::symlink_metadata(&at).unwrap();
        let content = if found.is_file() {
            format!("{:?}", std_fs::read(&at).unwrap())
        } else {
            format!("{:?}", std_fs::read_link(&at).ok())
        };
        if found.is_dir() {
            pending.extend(
                std_fs::read_dir(&at)
                    .unwrap()
                    .map(|entry| entry.unwrap().path()),
            );
        }
        if at != path {
            let links = if found.is_dir() { 0 } else { found.nlink() };
            all.push(format!(
                "{:?} {:o} {}:{} {} {links} {} {content}",
                at.strip_prefix(path).unwrap(),
                found.mode(),
                found.uid(),
                found.gid(),
                found.mtime(),
                found.rdev(),
            ));
        }
    }
    all.sort();
    all
}

#[test]
#[ignore = "needs root"]
fn what_goes_in_comes_out_the_same() {
    let directory = tempfile::tempdir().unwrap();
    let (from, to) = (directory.path().join("from"), directory.path().join("to"));
    let long = "n".repeat(200);
    std_fs::create_dir_all(from.join("a/b").join(&long)).unwrap();
    std_fs::create_dir(&to).unwrap();
    std_fs::write(from.join("a/file"), "text").unwrap();
    std_fs::hard_link(from.join("a/file"), from.join("a/b/again")).unwrap();
    symlink(format!("../{long}/nowhere"), from.join("a/link")).unwrap();
    std_fs::set_permissions(from.join("a/file"), PermissionsExt::from_mode(0o4751)).unwrap();
    std::os::unix::fs::chown(from.join("a/b"), Some(3_000_000), Some(7)).unwrap();
    fs::mknodat(
        CWD,
        from.join("null"),
        FileType::CharacterDevice,
        Mode::RUSR,
        fs::makedev(1, 3),
    )
    .unwrap();
    fs::mknodat(CWD, from.join("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    let set = fs::setxattr(
        from.join("a/file"),
        "user.key",
        b"va\0lue",
        XattrFlags::empty(),
    );
    let at = fs::Timespec {
        tv_sec: 12,
        tv_nsec: 0,
    };
    let times = fs::Timestamps {
        last_access: at,
        last_modification: at,
    };
    fs::utimensat(CWD, from.join("a"), &times, fs::AtFlags::empty()).unwrap();

    unpack_to(&to, &packed_tree(&from, None, Form::Tree), Rules::default()).unwrap();
    assert_eq!(described(&from), described(&to));
    if set.is_ok() {
        let mut value = [0; 16];
        let length = fs::getxattr(to.join("a/file"), "user.key", &mut value[..]).unwrap();
        assert_eq!(&value[..length], b"va\0lue");
    }
}

#[test]
fn names_in_an_archive_are_dockers() {
    let directory = tempfile::tempdir().unwrap();
    std_fs::create_dir(directory.path().join("sub")).unwrap();
    let names = |name| listed(&packed_tree(directory.path(), name, Form::Tree));
    assert_eq!(names(Some("etc")), ["etc/", "etc/sub/"]);
    assert_eq!(names(Some(".")), ["./", "./sub/"]);
    assert_eq!(names(Some("")), ["/", "/sub/"]);
    assert_eq!(names(None), ["sub/"]);
    for (path, name) in [
        ("/", "/"),
        ("/a/b", "b"),
        ("/a/b/", "b"),
        ("/a/.", "."),
        ("x", "x"),
    ] {
        assert_eq!(base(path), name, "{path}");
    }
}

#[test]
fn a_file_that_shrinks_has_the_length_that_was_announced() {
    // Files in /proc report a size of zero, but have content.
    let mut archive = Vec::new();
    let root = Root::new(open(Path::new("/proc/self")));
    pack(&root, b"status", Some(b"status"), Form::Tree, &mut archive).unwrap();
    assert_eq!(archive.len(), 512 + 1024);
}

/// An overlay's layers: the writable one and one below it.
fn layers(directory: &Path) -> (std::path::PathBuf, std::path::PathBuf) {
    let (upper, lower) = (directory.join("upper"), directory.join("lower"));
    for path in ["etc/old", "etc/same", "opaque/lost", "opaque/kept"] {
        std_fs::create_dir_all(lower.join(path)).unwrap();
    }
    std_fs::write(lower.join("etc/file"), "a").unwrap();
    std_fs::create_dir_all(upper.join("etc/new")).unwrap();
    std_fs::create_dir_all(upper.join("opaque/kept")).unwrap();
    std_fs::write(upper.join("etc/file"), "b").unwrap();
    std_fs::write(upper.join("etc/new/x"), "").unwrap();
    let whiteout = |name: &str| {
        let path = upper.join(name);
        fs::mknodat(CWD, path, FileType::CharacterDevice, Mode::empty(), 0).unwrap();
    };
    whiteout("etc/old");
    whiteout("etc/never");
    let flags = XattrFlags::empty();
    fs::setxattr(upper.join("opaque"), "trusted.overlay.opaque", b"y", flags).unwrap();
    // The directory is in the layer only because of its contents.
    let found = std_fs::metadata(lower.join("etc")).unwrap();
    let at = fs::Timespec {
        tv_sec: found.mtime(),
        tv_nsec: found.mtime_nsec(),
    };
    let times = fs::Timestamps {
        last_access: at,
        last_modification: at,
    };
    fs::utimensat(CWD, upper.join("etc"), &times, fs::AtFlags::empty()).unwrap();
    (upper, lower)
}

#[test]
#[ignore = "needs root"]
fn changes_are_listed_with_their_parents() {
    let directory = tempfile::tempdir().unwrap();
    let (upper, lower) = layers(directory.path());
    let changes = changes::changes(&Root::new(open(&upper)), &[open(&lower)]).unwrap();
    let shown = |change: &Change| format!("{} {}", change.kind as u8, change.path);
    let shown: Vec<String> = changes.iter().map(shown).collect();
    assert_eq!(
        shown,
        [
            "0 /etc",
            "0 /etc/file",
            "1 /etc/new",
            "1 /etc/new/x",
            "2 /etc/old",
            "0 /opaque",
            "1 /opaque/kept",
            "2 /opaque/lost",
        ]
    );
}

#[test]
#[ignore = "needs root"]
fn a_layers_archive_says_what_is_gone() {
    let directory = tempfile::tempdir().unwrap();
    let (upper, _) = layers(directory.path());
    let names = listed(&packed_tree(&upper, None, Form::Layer { latest: None }));
    assert_eq!(
        names,
        [
            "etc/",
            "etc/file",
            "etc/.wh.never",
            "etc/new/",
            "etc/new/x",
            "etc/.wh.old",
            "opaque/",
            "opaque/.wh..wh..opq",
            "opaque/kept/",
        ]
    );
}

/// Builds an archive by hand, so that it can have invalid names.
fn archive(members: &[(tar::EntryType, &str, &str)]) -> Vec<u8> {
    let mut all = Vec::new();
    for (kind, name, link) in members {
        let mut header = pack::empty_header();
        header.set_entry_type(*kind);
        header.set_mode(0o755);
        let fields = header.as_old_mut();
        fields.name[..name.len()].copy_from_slice(name.as_bytes());
        fields.linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_cksum();
        all.extend_from_slice(header.as_bytes());
    }
    all.extend_from_slice(&[0; 1024]);
    all
}

#[test]
#[ignore = "needs root"]
fn kinds_are_kept_if_asked_for() {
    use tar::EntryType::{Directory, Regular};
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    std_fs::create_dir(path.join("directory")).unwrap();
    std_fs::write(path.join("file"), "").unwrap();
    let strict = Rules {
        keep_kinds: true,
        ..Rules::default()
    };
    for member in [(Regular, "directory", ""), (Directory, "file", "")] {
        let archive = archive(&[member]);
        let error = unpack_to(path, &archive, strict).unwrap_err();
        assert!(error.is_of_archive() && error_chain(&error).contains("cannot overwrite"));
        unpack_to(path, &archive, Rules::default()).unwrap();
    }
    assert!(path.join("directory").is_file() && path.join("file").is_dir());
}

#[test]
fn broken_archives_are_the_senders_fault() {
    let directory = tempfile::tempdir().unwrap();
    let tree = directory.path().join("tree");
    std_fs::create_dir(&tree).unwrap();
    std_fs::write(tree.join("file"), [7; 4096]).unwrap();
    let whole = packed_tree(&tree, None, Form::Tree);
    for broken in [
        &whole[..1000],
        &whole[..300],
        b"no archive at all".repeat(99).as_slice(),
    ] {
        let error = unpack_to(&tree, broken, Rules::default()).unwrap_err();
        assert!(error.is_of_archive(), "{error:?}");
    }
    let hostile = archive(&[(tar::EntryType::Regular, "a/../../b", "")]);
    let error = unpack_to(&tree, &hostile, Rules::default()).unwrap_err();
    assert!(error_chain(&error).contains("outside"), "{error:?}");
}

#[test]
fn users_are_those_of_the_container() {
    let directory = tempfile::tempdir().unwrap();
    let etc = directory.path().join("etc");
    std_fs::create_dir(&etc).unwrap();
    std_fs::write(etc.join("passwd"), "root:x:0:0::/:\nweb:x:33:44::/:\n").unwrap();
    std_fs::write(etc.join("group"), "staff:x:50:\n").unwrap();
    let root = Root::new(open(directory.path()));
    let owner = |user| owner::owner(&root, user);
    assert_eq!(owner("web"), Some((33, 44)));
    assert_eq!(owner("33:staff"), Some((33, 50)));
    assert_eq!(owner("5:6"), Some((5, 6)));
    assert_eq!(owner("5"), Some((5, 0)));
    assert_eq!(owner("nobody"), None);
}

proptest! {
    /// No archive can modify the directory next to the container's root, whatever its entries and their order.
    #[test]
    #[ignore = "needs root"]
    fn nothing_is_written_outside(
        members in proptest::collection::vec(
            (0..5_usize, "(/|\\.\\./|\\./|[ab]/){0,4}[ab]", "(/|\\.\\./|[ab]/){0,4}(outside/secret|outside|[ab])"),
            1..9,
        ),
    ) {
        use tar::EntryType::{Directory, Fifo, Link, Regular, Symlink};
        let directory = tempfile::tempdir().unwrap();
        let (inside, outside) = (directory.path().join("root"), directory.path().join("outside"));
        std_fs::create_dir(&inside).unwrap();
        std_fs::create_dir(&outside).unwrap();
        std_fs::write(outside.join("secret"), "kept").unwrap();
        let before = described(&outside);
        for (kind, name, link) in &members {
            let kind = [Directory, Fifo, Link, Regular, Symlink][*kind];
            // One archive per entry, because a rejected entry ends an archive.
            let unpacked = unpack_to(&inside, &archive(&[(kind, name, link)]), Rules::default());
            // Links in the root may cause other errors, but the archive itself is always readable.
            prop_assert!(!matches!(unpacked, Err(unpack::UnpackError::Archive(_))));
        }
        prop_assert_eq!(described(&outside), before);
        prop_assert_eq!(std_fs::read_dir(directory.path()).unwrap().count(), 2);
    }
}

#[test]
#[ignore = "needs root"]
fn a_program_that_swaps_directories_for_links_gains_nothing() {
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use tar::EntryType::{Directory, Regular};
    const SECRET: &[u8] = b"not for containers";
    let directory = tempfile::tempdir().unwrap();
    let (inside, outside) = (
        directory.path().join("root"),
        directory.path().join("outside"),
    );
    std_fs::create_dir_all(inside.join("a")).unwrap();
    std_fs::create_dir(&outside).unwrap();
    std_fs::write(outside.join("secret"), SECRET).unwrap();
    symlink(&outside, inside.join("b")).unwrap();
    let before = described(&outside);
    let members = [
        (Regular, "a/new", ""),
        (Directory, "a/sub", ""),
        (Regular, "a/sub/x", ""),
    ];
    let (over, mut leaked) = (AtomicBool::new(false), false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Relaxed) {
                let (a, b) = (inside.join("a"), inside.join("b"));
                fs::renameat_with(CWD, a, CWD, b, fs::RenameFlags::EXCHANGE).unwrap();
            }
        });
        for _ in 0..500 {
            // Either call may fail, because the path may disappear.
            let _ = unpack_to(&inside, &archive(&members), Rules::default());
            let mut packed = Vec::new();
            let root = Root::new(open(&inside));
            let _ = pack(&root, b"a", Some(b"a"), Form::Tree, &mut packed);
            leaked |= packed.windows(SECRET.len()).any(|bytes| bytes == SECRET);
        }
        over.store(true, Relaxed);
    });
    assert!(!leaked);
    assert_eq!(described(&outside), before);
}

#[tokio::test]
async fn an_archive_that_cannot_be_finished_ends_in_an_error() {
    let pieces: Vec<_> = packed(Watchdog::default(), |out| {
        out.write_all(b"half")?;
        Err(io::Error::other("no more"))
    })
    .collect()
    .await;
    assert_eq!(pieces[0].as_ref().unwrap(), &b"half"[..]);
    assert!(pieces[1].is_err() && pieces.len() == 2);
}

#[test]
#[ignore = "needs root"]
fn holes_of_files_stay_holes() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    // GNU tar's form 1.0: a map of data, then the data.
    let map = "1\n1048576\n4\n";
    let mut body = map.as_bytes().to_vec();
    body.resize(512, 0);
    body.extend_from_slice(b"data");
    let mut builder = tar::Builder::new(Vec::new());
    let records: [(&str, &[u8]); 4] = [
        ("GNU.sparse.major", b"1"),
        ("GNU.sparse.minor", b"0"),
        ("GNU.sparse.name", b"holes"),
        ("GNU.sparse.realsize", b"67108864"),
    ];
    builder.append_pax_extensions(records).unwrap();
    let mut header = pack::empty_header();
    header.set_size(body.len() as u64);
    builder.append_data(&mut header, "x", &body[..]).unwrap();
    unpack_to(path, &builder.into_inner().unwrap(), Rules::default()).unwrap();
    let found = std_fs::metadata(path.join("holes")).unwrap();
    assert_eq!(found.len(), 64 << 20);
    assert!(found.blocks() * 512 < 1 << 20);
    let mut text = String::new();
    let mut file = File::open(path.join("holes")).unwrap();
    std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(1 << 20)).unwrap();
    file.take(4).read_to_string(&mut text).unwrap();
    assert_eq!(text, "data");
}
