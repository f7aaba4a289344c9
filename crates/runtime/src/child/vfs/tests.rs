use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, symlink};
use std::path::{Path, PathBuf};

use proptest::prelude::*;
use rustix::fs::XattrFlags;

use super::{INDEX, ROOT, index, layers, merge, write_changes};

/// Describes every file below `root`.
fn list(root: &Path) -> BTreeMap<PathBuf, String> {
    let (mut found, mut pending) = (BTreeMap::new(), vec![root.to_owned()]);
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let status = fs::symlink_metadata(&path).unwrap();
            let content = match fs::read_link(&path) {
                Ok(target) => format!("-> {}", target.display()),
                Err(_) if status.is_file() => fs::read_to_string(&path).unwrap(),
                Err(_) => String::new(),
            };
            let name = path.strip_prefix(root).unwrap().to_owned();
            found.insert(name, format!("{:o} {content}", status.mode()));
            pending.extend(status.is_dir().then_some(path));
        }
    }
    found
}

fn write_files(root: &Path, files: &[&str]) {
    for name in files {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        // All files have the same length and modification time, as in a reproducible build.
        fs::write(&path, format!("{name:>9}")).unwrap();
        File::open(path)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
    }
}

#[test]
fn the_vfs_driver_gives_upper_layers_precedence_over_lower_layers() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    write_files(&at("outside"), &["kept"]);
    write_files(&at("lower"), &["gone/a", "opaque/a", "merged/a", "file"]);
    symlink(at("outside"), at("lower/link")).unwrap();
    write_files(&at("upper"), &["opaque/b", "merged/b", "file/b", "link/b"]);
    fs::hard_link(at("upper/merged/b"), at("upper/same")).unwrap();
    let upper = File::open(at("upper")).unwrap().into();
    layers::create_whiteout(&upper, &CString::new("gone").unwrap()).unwrap();
    rustix::fs::setxattr(
        at("upper/opaque"),
        "user.overlay.opaque",
        b"y",
        XattrFlags::empty(),
    )
    .unwrap();

    merge(vec![at("lower"), at("upper")], &at("root")).unwrap();
    let expected = "file file/b link link/b merged merged/a merged/b opaque opaque/b same";
    let expected: Vec<PathBuf> = expected.split(' ').map(PathBuf::from).collect();
    assert_eq!(list(&at("root")).into_keys().collect::<Vec<_>>(), expected);
    assert_eq!(fs::metadata(at("root/same")).unwrap().nlink(), 2);
    assert_eq!(list(&at("outside")).len(), 1);
}

#[test]
fn sparse_files_stay_sparse_when_layers_are_copied() {
    let directory = tempfile::tempdir().unwrap();
    let at = |name: &str| directory.path().join(name);
    fs::create_dir(at("image")).unwrap();
    let file = File::create(at("image/sparse")).unwrap();
    file.write_all_at(b"first", 0).unwrap();
    file.write_all_at(b"second", 4 << 20).unwrap();
    file.set_len(8 << 20).unwrap();
    merge(vec![at("image")], &at("root")).unwrap();
    assert!(fs::metadata(at("root/sparse")).unwrap().blocks() < 1024);
    let [copy, original] = ["root/sparse", "image/sparse"].map(|name| fs::read(at(name)).unwrap());
    assert!(copy.iter().eq(&original));
}

const PATHS: [&str; 8] = ["a", "a/f", "a/d", "a/d/f", "b", "b/f", "f", "new"];

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: proptest::test_runner::RngSeed::Fixed(60), ..ProptestConfig::default() })]

    #[test]
    fn applying_a_container_diff_to_its_image_reproduces_the_container_rootfs(
        steps in prop::collection::vec((0..6_u8, 0..PATHS.len(), 0..PATHS.len()), 0..10),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        write_files(&at("image"), &["a/f", "a/d/f", "b/f", "f", "untouched/f"]);
        let (copy, root) = (at("copy"), at("copy").join(ROOT));
        fs::create_dir(&copy).unwrap();
        index::write(&merge(vec![at("image")], &root).unwrap(), &copy.join(INDEX)).unwrap();
        for (step, first, second) in steps {
            let (first, second) = (root.join(PATHS[first]), root.join(PATHS[second]));
            // A step that is impossible in the current tree changes nothing.
            let _ = match step {
                0 => fs::write(&first, "rewritten")
                    .and_then(|()| File::open(&first)?.set_modified(std::time::UNIX_EPOCH)),
                1 => fs::remove_dir_all(&first).or_else(|_| fs::remove_file(&first)),
                2 => fs::create_dir(first),
                3 => fs::hard_link(first, second),
                4 => symlink("/nonexistent/target", first),
                _ => fs::remove_dir_all(&second).and_then(|()| fs::rename(first, second)),
            };
        }
        fs::create_dir(at("layer")).unwrap();
        write_changes(&copy, &at("layer"), true).unwrap();
        prop_assert!(!at("layer/untouched").exists());
        merge(vec![at("image"), at("layer")], &at("rebuilt")).unwrap();
        prop_assert_eq!(list(&at("rebuilt")), list(&root));
    }
}
