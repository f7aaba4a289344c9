use std::{fs, os::unix::fs::symlink};

use tempfile::{TempDir, tempdir};

use super::*;

/// Writes files that are given as `PATH=CONTENT`. `#` is a zero byte, and `@` SQLite's header.
fn write(directory: &Path, files: &str) {
    for (name, text) in files.split(' ').filter_map(|file| file.split_once('=')) {
        let path = directory.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(
            path,
            text.replace('@', "SQLite format 3#").replace('#', "\0"),
        )
        .unwrap();
    }
}

struct Site(TempDir);

impl Site {
    fn new(shipped: &str, written: &str) -> Self {
        let site = Self(tempdir().unwrap());
        fs::create_dir(site.path("")).unwrap();
        write(&site.path(""), shipped);
        site.open().record_all(shipped.to_owned()).unwrap();
        write(&site.path(""), written);
        site
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.0.path().join(REPLICA_FILES).join(name)
    }

    fn open(&self) -> Shipped {
        Shipped::open(self.0.path(), b"", REPLICA_FILES).unwrap()
    }

    /// Returns the conflicts.
    fn deploy(&self, files: &str, update: Update) -> String {
        let (staging, mut shipped) = (tempdir().unwrap(), self.open());
        write(staging.path(), files);
        let incoming = shipped
            .compare(staging.path(), Unchanged::default(), update)
            .unwrap();
        shipped.apply(&incoming, files, &[]).unwrap();
        assert!(self.open().is_at(files));
        incoming.conflicts().join(" ")
    }

    fn files(&self) -> String {
        let mut all = Vec::new();
        walk_all(&self.open().files, b"", |path, _, _| {
            let text = fs::read_to_string(self.path(&key(path)));
            all.extend(text.map(|text| format!("{}={text}", key(path))));
            Ok(())
        })
        .unwrap();
        all.sort();
        all.join(" ")
            .replace('\0', "#")
            .replace("SQLite format 3#", "@")
    }
}

#[test]
fn a_file_for_which_the_service_has_left_no_place_is_a_conflict() {
    for update in [Update::Stop, Update::Replace] {
        let site = Site::new("a/sub/x=1 b/x=1 c/x=1 d=1", "a/sub/upload=own");
        fs::remove_dir_all(site.path("b")).unwrap();
        fs::remove_dir_all(site.path("c")).unwrap();
        symlink("a", site.path("c")).unwrap();

        let conflicts = site.deploy("a=2 b/x=1 b/y=2 c/x=1 c/y=2 d=2", update);
        assert_eq!(conflicts, "a b/y c/y");
        assert_eq!(site.files(), "a/sub/upload=own a/sub/x=1 d=2");
    }
}

#[test]
fn updates_and_rollbacks_change_only_what_the_service_has_not_written() {
    let first = "a=1 db=1 edited=1 old/x=1 swap/x=1 up/x=1";
    let site = Site::new(first, "db=own edited=own up/photo=own");

    assert_eq!(site.deploy("a=2 db=1 new/x=2 swap=2", Update::Stop), "");
    assert_eq!(
        site.files(),
        "a=2 db=own edited=own new/x=2 swap=2 up/photo=own"
    );
    assert!(!site.path("old").exists());

    assert_eq!(site.deploy(first, Update::Stop), "");
    assert_eq!(
        site.files(),
        "a=1 db=own edited=own old/x=1 swap/x=1 up/photo=own up/x=1"
    );
}

#[test]
fn a_conflict_keeps_the_services_version_unless_the_user_replaces_it() {
    let site = Site::new("a=1 gone=1", "a=x b=x");
    fs::remove_file(site.path("gone")).unwrap();

    assert_eq!(site.deploy("a=2 b=2 gone=2", Update::Keep), "a b gone");
    assert_eq!(site.files(), "a=x b=x");

    assert_eq!(site.deploy("a=2 b=2 gone=2", Update::Replace), "");
    assert_eq!(site.files(), "a=2 b=2 gone=2");
}

#[test]
fn a_local_database_is_never_mixed_into_the_services() {
    for update in [Update::Stop, Update::Replace] {
        let site = Site::new(
            "a=@1 b=@1 kv/1=#1 kv/head=#1 logo=#1",
            "a-wal=#x b=@x kv/head=#x",
        );
        let new = "a=@2 b=@2 b-wal=#2 kv/head=#2 kv/log/2=#2 logo=#2";

        assert_eq!(site.deploy(new, update), "a b b-wal kv/head kv/log/2");
        assert_eq!(
            site.files(),
            "a-wal=#x a=@1 b=@x kv/1=#1 kv/head=#x logo=#2"
        );
    }
}

#[test]
fn a_checkout_without_the_initial_data_does_not_delete_it() {
    let site = Site::new("code=1 notes/.keep= notes/a=1 old=1 photo=#1", "");
    site.deploy("code=2 notes/.keep=", Update::Data);
    assert_eq!(site.files(), "code=2 notes/.keep= notes/a=1 photo=#1");
}

#[test]
fn any_version_can_follow_an_interrupted_update() {
    let (first, second) = ("a=1 b=1 z=1", "a=2 b=2 c=2");
    for (done, next) in (0..4).flat_map(|done| [first, second, "a=3"].map(|next| (done, next))) {
        let (site, staging) = (Site::new(first, ""), tempdir().unwrap());
        write(staging.path(), second);
        let mut shipped = site.open();
        let incoming = shipped
            .compare(staging.path(), Unchanged::default(), Update::Stop)
            .unwrap();
        shipped.announce(&incoming, &[]).unwrap();
        fs::remove_file(site.path("z")).unwrap();
        for (path, new) in incoming.entries.iter().take(done) {
            shipped.install(&incoming.files, path, new, None).unwrap();
        }

        assert!(!site.open().is_at(first));
        assert_eq!(site.deploy(next, Update::Stop), "");
        assert_eq!(site.files(), next);
    }
}

#[test]
fn an_update_does_not_follow_the_services_links() {
    let (site, outside) = (Site::new("d/a=1", ""), tempdir().unwrap());
    fs::rename(site.path("d"), outside.path().join("d")).unwrap();
    symlink(outside.path().join("d"), site.path("d")).unwrap();

    site.deploy("d/b=2", Update::Replace);
    assert!(site.path("d/a").exists() && !site.path("d/b").exists());
}

#[test]
fn an_undone_update_returns_to_the_single_file_that_is_still_mounted() {
    let site = Site::new(".shoal-file=1", "");
    let mounted = File::options().append(true).open(site.path(SINGLE_FILE));

    site.deploy(".shoal-file=2", Update::Stop);
    mounted.as_ref().unwrap().write_all(b"x").unwrap();
    site.deploy(".shoal-file=1", Update::Stop);
    mounted.unwrap().write_all(b"y").unwrap();
    site.open().carry_writes().unwrap();

    assert_eq!(site.files(), ".shoal-file=1xy .shoal-replaced=2");
    assert_eq!(site.deploy(".shoal-file=2", Update::Stop), SINGLE_FILE);
}

#[test]
fn writes_to_a_replaced_single_file_reach_the_new_task() {
    for (appends, text, expected) in [(true, "", "new"), (true, "x", "newx"), (false, "x", "x")] {
        let site = Site::new(".shoal-file=1", "");
        let old = File::options()
            .write(true)
            .append(appends)
            .open(site.path(SINGLE_FILE));
        site.deploy(".shoal-file=new", Update::Stop);
        let new = File::open(site.path(SINGLE_FILE)).unwrap();

        old.unwrap().write_all(text.as_bytes()).unwrap();
        for _ in 0..2 {
            site.open().carry_writes().unwrap();
        }
        assert_eq!(io::read_to_string(new).unwrap(), expected);
    }
}

#[test]
fn added_files_are_told_from_state() {
    for (written, expected) in [
        ("mount/point=", Writes::None),
        ("d/b=own c.png=#", Writes::AddedFiles),
        ("d/a=own", Writes::State),
        ("store=#", Writes::State),
    ] {
        assert_eq!(
            Site::new("d/a=1", written).open().writes().unwrap(),
            expected
        );
    }
}

#[test]
fn files_that_were_copied_from_the_service_stay_its_own() {
    let site = Site::new("db=1", "db=own up/a=own");
    assert_eq!(site.deploy("db=own up/a=own", Update::Stop), "");

    site.deploy("db=1", Update::Stop);
    assert_eq!(site.files(), "db=own up/a=own");
}

#[test]
fn a_placeholder_replaces_no_data() {
    let site = Site::new("", "a=@rows b=rows c=#rows d=edited");
    assert_eq!(site.deploy("a= b= c=text d=new", Update::Replace), "c");
    assert_eq!(site.files(), "a=@rows b=rows c=#rows d=new");
}

#[test]
fn a_forged_manifest_with_too_much_in_it_is_ignored() {
    let site = Site::new("a=1", "");
    let (mut long, mut large) = (site.open(), site.open());
    long.manifest.versions.resize(MAX_LISTED + 1, String::new());
    large.manifest.files.get_mut("a").unwrap().size = 1 << 40;

    for forged in [long, large] {
        forged.save().unwrap();
        assert!(!site.open().has_had("a=1"));
    }
}

#[test]
fn a_picture_conflicts_and_is_replaced_like_text() {
    let site = Site::new("a.png=#1 b.png=#1", "a.png=#x");
    assert_eq!(site.deploy("a.png=#2 b.png=#2", Update::Data), "a.png");
    assert_eq!(site.deploy("a.png=#2 b.png=#2", Update::Replace), "");
    assert_eq!(site.files(), "a.png=#2 b.png=#2");
}

#[test]
fn the_old_tasks_database_is_kept_beside_the_new_tasks() {
    let site = Site::new(".shoal-file=@1", "");
    site.deploy(".shoal-file=@2", Update::Stop);
    write(&site.path(""), ".shoal-file=@new .shoal-replaced=@old");

    site.open().carry_writes().unwrap();
    assert_eq!(
        site.files(),
        ".shoal-file=@new .shoal-replaced=@old .shoal-unmerged=@old"
    );
}

#[test]
fn migrated_files_are_updated_unless_a_task_has_written_them() {
    let site = Site::new("", "code=1 db=@1 private=1 written=own");
    for name in ["code", "db", "private"] {
        File::open(site.path(name))
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
    }
    let (staging, mut shipped) = (tempdir().unwrap(), site.open());
    write(staging.path(), "code=22 db=@2 written=2");

    shipped.migrated_at = Some(1);
    let incoming = shipped
        .compare(staging.path(), Unchanged::default(), Update::Stop)
        .unwrap();
    shipped.apply(&incoming, "2", &[]).unwrap();
    assert_eq!(incoming.conflicts(), ["db", "written"]);
    assert_eq!(site.files(), "code=22 db=@1 private=1 written=own");
}
