//! A disk that fails while the member leads.

use std::{fs, time::Duration};

use shoal_types::object::kind;

use super::world::{config, create, create_sized, lone};
use crate::{ProposeError, StorageError, StoreConfig};

#[tokio::test]
async fn a_leader_that_cannot_write_its_raft_log_steps_down_without_losing_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let config = StoreConfig {
        dir: dir.path().join("store"),
        ..config(dir.path())
    };
    let store = lone(config.clone()).await;
    store
        .propose(create(0))
        .await
        .expect("the write is accepted");
    // Moving the directory makes the creation of the segment after the next one fail.
    let (log, away) = (config.dir.join("log"), dir.path().join("away"));
    while !log.join("next.tmp").exists() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    fs::rename(&log, &away).expect("it is there");
    let mut accepted = 1;
    let error = loop {
        match store.propose(create_sized(accepted, 8000)).await {
            Ok(_) => accepted += 1,
            Err(error) => break error,
        }
        assert!(accepted < 100, "the log never failed");
    };
    let is_log = |error: &StorageError| matches!(error, StorageError::Log(_));
    assert!(
        matches!(&error, ProposeError::Storage(error) if is_log(error)),
        "{error:?}"
    );
    let failed = tokio::time::timeout(Duration::from_secs(10), store.failed()).await;
    assert!(is_log(&failed.expect("receive the result")));
    let mut leadership = store.leadership();
    let lost = leadership.wait_for(|now| !now.is_leader()).await;
    drop(lost.expect("the store is open"));
    let refused = store.propose(create(1000)).await;
    assert!(matches!(refused, Err(ProposeError::Storage(_))));
    store.shutdown().await;

    fs::rename(&away, &log).expect("it is there");
    let known = StoreConfig {
        has_state: true,
        ..config
    };
    let store = lone(known).await;
    let state = store.read().await.expect("the store is the leader");
    assert!(state.list::<kind::Config>().count() as u64 >= accepted);
    store.shutdown().await;
}
