use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::*;
use crate::{
    blueprint::MountSource,
    for_tests::fake_engine,
    image::Image,
    owner::{Command, Owner, WaitFor},
    runtime::ContainerState,
    standalone::{Desired, Observed},
};

fn data() -> VolumeUse {
    VolumeUse {
        name: "data".to_owned(),
        ..VolumeUse::default()
    }
}

/// A task that mounts the volume `data`.
struct Task {
    stage: Stage,
    is_listed: bool,
}

impl Owner for Task {
    fn describe(&self) -> Option<Desired> {
        None
    }

    fn observe(&self, _: Option<&ContainerState>) -> Option<Observed> {
        self.is_listed.then(Observed::default)
    }

    fn image(&self) -> Option<Arc<Image>> {
        None
    }

    fn mounts(&self) -> Vec<MountPoint> {
        vec![MountPoint {
            source: MountSource::Volume(data()),
            target: "/data".into(),
            read_only: false,
        }]
    }

    fn stage(&self) -> Stage {
        self.stage
    }

    fn execute(self: Arc<Self>, _: Command) -> BoxFuture<'static, Result<(), EngineError>> {
        Box::pin(std::future::pending())
    }

    fn wait(self: Arc<Self>, _: WaitFor) -> BoxFuture<'static, i32> {
        Box::pin(std::future::pending())
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_task_uses_its_volume_until_its_container_is_no_longer_listed() {
    for (stage, is_listed, is_in_use) in [
        (Stage::Active, false, true),
        (Stage::Active, true, true),
        (Stage::Ended, true, true),
        (Stage::Ended, false, false),
        (Stage::Removed, false, false),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let engine = fake_engine(dir.path()).await;
        engine.create_volume(data()).await.unwrap();
        let task = Arc::new(Task { stage, is_listed });
        let id = ContainerId::from_random([1; 32]);
        let _registration = engine.register(id, "db.1".to_owned(), task);
        let removed = engine.remove_volume("data", false).await;
        let is_refused = matches!(removed, Err(EngineError::Conflict(_)));
        assert_eq!(is_refused, is_in_use, "{stage:?} {is_listed}: {removed:?}");
        assert_eq!(engine.inspect_volume("data").await.is_ok(), is_in_use);
    }
}
