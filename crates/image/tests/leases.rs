//! Removing an image does not race with the creation of a container or with a build.

use std::sync::Mutex;

use futures_util::FutureExt as _;
use shoal_image::{ImageId, ImageUser, Removal, RemoveError, Removed};

use crate::common::{Tar, TestStore, load_layers};

const FORCE: Removal = Removal {
    force: true,
    keep_parents: false,
};

fn nobody(_: &ImageId) -> Vec<ImageUser> {
    Vec::new()
}

async fn store_with_image() -> TestStore {
    let t = TestStore::new().await;
    let layer = Tar::new().file("a", b"a").done();
    load_layers(&t, &[layer], "app:1").await.unwrap();
    t
}

#[tokio::test]
async fn an_image_in_use_is_only_untagged_when_forcibly_removed() {
    let t = store_with_image().await;
    let lease = t.store.lease("app:1", "c1").await.unwrap();
    let id = lease.id.clone();
    drop(t.store.lease("app:1", "c1").await.unwrap());

    let by_name = t.store.remove("app:1", Removal::default(), &nobody).await;
    assert!(
        matches!(by_name, Err(RemoveError::ReferenceInUse { container, .. }) if container == "c1")
    );
    let by_id = t.store.remove(id.as_str(), FORCE, &nobody).await;
    assert!(matches!(by_id, Err(RemoveError::InUse { .. })));
    let forced = t.store.remove("app:1", FORCE, &nobody).await.unwrap();
    assert_eq!(forced, [Removed::Untagged("app:1".to_owned())]);
    assert!(t.layer(&lease, 0).join("a").exists());

    drop(lease);
    let removed = t.store.remove(id.as_str(), FORCE, &nobody).await.unwrap();
    assert_eq!(removed, [Removed::Deleted(id)]);
}

#[tokio::test]
async fn a_new_container_cannot_use_an_image_that_is_being_removed() {
    let t = store_with_image().await;
    let pending = Mutex::new(None);
    let create_meanwhile = |_: &ImageId| {
        let mut lease = t.store.lease("app:1", "c1").boxed();
        assert!((&mut lease).now_or_never().is_none());
        *pending.lock().unwrap() = Some(lease);
        Vec::new()
    };
    let removal = t
        .store
        .remove("app:1", Removal::default(), &create_meanwhile);
    removal.await.unwrap();
    let lease = pending.into_inner().unwrap().unwrap();
    assert!(lease.await.is_err());
}

#[tokio::test]
async fn image_removal_is_refused_when_it_races_with_container_creation() {
    let t = store_with_image().await;
    let lease = Mutex::new(t.store.lease("app:1", "c1").await.ok());
    // The race: just after the list of containers was read, a new container is added to it and
    // drops its lease.
    let stale_list = |_: &ImageId| {
        drop(lease.lock().unwrap().take());
        Vec::new()
    };
    let removal = t.store.remove("app:1", Removal::default(), &stale_list);
    assert!(matches!(
        removal.await,
        Err(RemoveError::ReferenceInUse { .. })
    ));
}

#[tokio::test]
async fn removing_an_image_keeps_its_layers_while_a_build_uses_it() {
    let t = TestStore::new().await;
    // The upper layer only implies `tmp`, so a generated layer on top restores its mode.
    let mut sticky = Tar::header(b'5', "tmp", 0);
    sticky.set_mode(0o1777);
    let layers = [
        Tar::new().raw(sticky, b"").done(),
        Tar::new().file("tmp/a", b"a").done(),
    ];
    let image = load_layers(&t, &layers, "app:1").await.unwrap();
    assert_eq!(image.lower.len(), 3);

    let build_store = t.store.build_store();
    build_store.hold(&image.id).unwrap();
    t.store.remove("app:1", FORCE, &nobody).await.unwrap();
    for from_top in 0..image.lower.len() {
        assert!(t.layer(&image, from_top).exists(), "{from_top}");
    }
}
