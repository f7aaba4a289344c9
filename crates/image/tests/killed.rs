//! A process that is killed while it pulls, pushes and removes.

use std::{
    path::Path,
    process::{Command, Stdio},
    time::Duration,
};

use shoal_image::{Extent, ImageId, ImageStore, ProgressSink, Removal};

use crate::common::{config, gzip, image_config, listing, registry::RealRegistry};

const DIRECTORY: &str = "SHOAL_TEST_STORE";
const REGISTRY: &str = "SHOAL_TEST_REGISTRY";

fn nobody(_: &ImageId) -> Vec<shoal_image::ImageUser> {
    Vec::new()
}

/// The child process's work, which repeats until it is killed.
async fn work(root: &Path, registry: &str) {
    let store = ImageStore::open(config(root)).await.unwrap();
    loop {
        for n in 0..3 {
            let name = format!("{registry}/app:{n}");
            let copy = format!("{registry}/copy:{n}");
            store.pull(&name, None, ProgressSink::none()).await.unwrap();
            store.tag(&name, &copy).await.unwrap();
            store
                .push(&copy, Extent::Whole, None, ProgressSink::none())
                .await
                .unwrap();
        }
        for image in store.list() {
            let how = Removal {
                force: true,
                ..Removal::default()
            };
            store.remove(image.id.as_str(), how, &nobody).await.unwrap();
        }
    }
}

/// Retries, because the background tasks of a dropped store keep it locked for a moment.
pub(crate) async fn open(root: &Path) -> ImageStore {
    for _ in 0..500 {
        if let Ok(store) = ImageStore::open(config(root)).await {
            return store;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    ImageStore::open(config(root)).await.unwrap()
}

#[tokio::test]
async fn the_image_store_stays_consistent_when_its_process_is_killed() {
    if let (Ok(root), Ok(registry)) = (std::env::var(DIRECTORY), std::env::var(REGISTRY)) {
        return work(Path::new(&root), &registry).await;
    }
    let registry = RealRegistry::start(false, false).await;
    for n in 0..3 {
        let shared = crate::registry::layer("shared", 400_000);
        let own = crate::registry::layer(&n.to_string(), 300_000);
        let image = image_config(&[&shared, &own]);
        let layers = [gzip(&shared), gzip(&own)];
        registry
            .push_image("app", &n.to_string(), &image, &layers)
            .await;
    }
    let dir = tempfile::tempdir().unwrap();
    let empty = tempfile::tempdir().unwrap();
    drop(ImageStore::open(config(empty.path())).await.unwrap());
    let kept = |root: &Path| {
        let count = |folder| std::fs::read_dir(root.join(folder)).unwrap().count();
        ["layers", "blobs/sha256", "tmp"].map(count)
    };
    for moment in [3, 20, 45, 80, 130, 190, 260, 400] {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args([
                "--exact",
                "killed::the_image_store_stays_consistent_when_its_process_is_killed",
            ])
            .env(DIRECTORY, dir.path())
            .env(REGISTRY, &registry.host)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        tokio::time::sleep(Duration::from_millis(moment)).await;
        child.kill().unwrap();
        child.wait().unwrap();
        let store = open(dir.path()).await;
        for image in store.list() {
            for layer in &image.lower {
                let files = listing(&store.layers_dir().join(layer));
                assert!(!files.is_empty(), "{moment}: {:?}", image.repo_tags);
            }
            let how = Removal {
                force: true,
                ..Removal::default()
            };
            let id = image.id.as_str();
            store.remove(id, how, &nobody).await.unwrap();
        }
        drop(store);
        // Opening the store recreates the built-in image.
        drop(open(dir.path()).await);
        assert_eq!(kept(dir.path()), kept(empty.path()), "{moment}");
    }
}
