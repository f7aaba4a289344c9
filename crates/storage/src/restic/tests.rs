//! Tests with a real restic and a directory as the target.

use std::time::Duration;

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use shoal_types::{object::Sensitive, wire::backup::Target};
use tokio::{io::Sink, time};

use super::*;

async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = time::timeout(Duration::from_mins(2), wait).await;
    result.expect(what);
}

/// Omits the temporary file of a lock that is still being written.
fn count_locks(directory: &Path) -> usize {
    let files = fs::read_dir(directory.join("shop/locks")).unwrap();
    let names = files.map(|file| file.unwrap().file_name());
    names.filter(|name| name.len() == 64).count()
}

async fn prepared(directory: &Path) -> Repository {
    let repository = Repository {
        target: Target {
            address: directory.display().to_string(),
            marker: "0123456789abcdef".to_owned(),
            ..Target::default()
        },
        path: "shop".to_owned(),
        password: Sensitive("password".to_owned()),
    };
    prepare(&repository.target).await.unwrap();
    repository
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_cancelled_or_killed_backup_leaves_no_lock() {
    let [directory, scratch] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let repository = prepared(directory.path()).await;

    for is_cancelled in [true, false] {
        let restic = Restic::open(&repository, scratch.path()).await.unwrap();
        restic.init(None).await.unwrap();

        // The upload takes minutes at one KiB per second.
        let call = Call::writing(&["backup", "--limit-upload=1", "/restic"]);
        let mut backup = Box::pin(restic.pipe(&call, None::<Sink>));
        tokio::select! {
            result = &mut backup => panic!("the backup ended: {:?}", result.err()),
            () = wait_until("a lock exists", || count_locks(directory.path()) == 1) => {}
        }

        if is_cancelled {
            drop(backup);
        } else {
            let pid = *restic.lock_owners.lock().first().unwrap();
            kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL).unwrap();
            assert!(backup.await.is_err());
        }
        drop(restic);

        let is_clean = || fs::read_dir(scratch.path()).unwrap().count() == 0;
        wait_until("the temporary directory is removed", is_clean).await;
        assert_eq!(
            count_locks(directory.path()),
            0,
            "cancelled: {is_cancelled}"
        );
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_backup_fails_if_the_target_loses_or_damages_its_snapshot() {
    let [directory, scratch, data] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let repository = prepared(directory.path()).await;
    let restic = Restic::open(&repository, scratch.path()).await.unwrap();
    restic.init(None).await.unwrap();

    let tags = Tags {
        cluster: shoal_types::ClusterId::from_random([1; 17]),
        epoch: 1,
        run: "run".to_owned(),
        time: shoal_types::Timestamp(1_000_000_000),
    };
    let id = restic.backup(data.path(), &tags).await.unwrap().id;
    let read_back = || restic.settle(&tags, Ok(id[..8].to_owned()));
    assert_eq!(read_back().await.unwrap(), id);

    let file = directory.path().join("shop/snapshots").join(&id);
    fs::write(&file, [0; 200]).unwrap();
    assert!(read_back().await.is_err());

    fs::remove_file(&file).unwrap();
    let message = read_back().await.unwrap_err().message;
    assert!(message.contains("does not return it"), "{message}");
}

fn read_keys(directory: &Path) -> Vec<serde_json::Value> {
    let files = fs::read_dir(directory.join("shop/keys")).unwrap();
    let read = |file: fs::DirEntry| serde_json::from_slice(&fs::read(file.path()).unwrap());
    files.map(|file| read(file.unwrap()).unwrap()).collect()
}

#[tokio::test]
#[ignore = "needs root"]
async fn an_interrupted_creation_is_completed_with_cheap_keys() {
    let [directory, scratch] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let repository = prepared(directory.path()).await;
    let restic = Restic::open(&repository, scratch.path()).await.unwrap();
    restic.init(None).await.unwrap();
    fs::remove_file(directory.path().join("shop/config")).unwrap();

    for _ in 0..2 {
        restic
            .init(Some(&Sensitive("second".to_owned())))
            .await
            .unwrap();
    }
    let costs: Vec<_> = read_keys(directory.path())
        .iter()
        .map(|key| key["N"].clone())
        .collect();
    assert_eq!(costs, [16, 16]);
    restic.check(1, 1).await.unwrap();
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_repository_that_restic_has_created_gets_no_file_with_another_master_key() {
    let [directory, scratch] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let repository = prepared(directory.path()).await;
    let restic = Restic::open(&repository, scratch.path()).await.unwrap();
    restic.run(&Call::writing(&["init"])).await.unwrap();
    let second = Sensitive("second".to_owned());
    let has_our_key = || read_keys(directory.path()).iter().any(|key| key["N"] == 16);

    restic.init(Some(&second)).await.unwrap();
    assert_eq!(read_keys(directory.path()).len(), 2);
    assert!(!has_our_key());

    fs::remove_file(directory.path().join("shop/config")).unwrap();
    let failure = restic.init(Some(&second)).await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Damaged, "{failure}");
    assert!(!has_our_key());
}
