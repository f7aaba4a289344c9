//! Transfers between stores, over in-process connections.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use base64::Engine as _;
use futures_util::future::BoxFuture;
use shoal_image::{
    Digest, Image, ImageStore, OpenError, ProgressSink,
    peer::{Access, FetchError, Peer, PeerServer, PeerStream},
};
use tokio::io::AsyncReadExt as _;

use crate::{
    common::{TestStore, config, gzip, image_config, listing, load_layers, registry::RealRegistry},
    registry::layer,
};

/// A store that serves one image.
struct Holder {
    server: PeerServer,
    reference: String,
    /// The registry credentials, if the holder pulls the image.
    auth: Option<String>,
    /// All connections break once the holder has sent this many bytes.
    limit: u64,
    sent: Arc<AtomicU64>,
}

impl Holder {
    fn new(t: &TestStore, reference: &str) -> Self {
        Self {
            server: PeerServer::new(t.store.clone()),
            reference: reference.to_owned(),
            auth: None,
            limit: u64::MAX,
            sent: Arc::default(),
        }
    }

    fn sent(&self) -> u64 {
        self.sent.load(Ordering::SeqCst)
    }
}

impl Peer for Holder {
    fn name(&self) -> &'static str {
        "holder"
    }

    fn connect(&self) -> BoxFuture<'_, io::Result<Box<dyn PeerStream>>> {
        let (client, near) = tokio::io::duplex(64 << 10);
        let (far, served) = tokio::io::duplex(64 << 10);
        let (server, reference) = (self.server.clone(), self.reference.clone());
        let access = match self.auth.clone() {
            None => Access::Stored,
            auth => Access::Registry { auth },
        };
        tokio::spawn(async move { server.serve(&reference, access, Box::new(served)).await });
        let (sent, left) = (self.sent.clone(), self.limit.saturating_sub(self.sent()));
        tokio::spawn(async move {
            let (mut requests, mut to_client) = tokio::io::split(near);
            let (answers, mut to_server) = tokio::io::split(far);
            let mut answers = tokio_util::io::InspectReader::new(answers.take(left), |bytes| {
                sent.fetch_add(bytes.len() as u64, Ordering::SeqCst);
            });
            tokio::select! {
                _ = tokio::io::copy(&mut requests, &mut to_server) => {}
                _ = tokio::io::copy(&mut answers, &mut to_client) => {}
            }
        });
        Box::pin(async move { Ok(Box::new(client) as Box<dyn PeerStream>) })
    }
}

async fn fetch(t: &TestStore, holders: &[&Holder]) -> Result<Arc<Image>, FetchError> {
    let mut peers: Vec<&dyn Peer> = Vec::new();
    for holder in holders {
        peers.push(*holder);
    }
    let reference = &holders[0].reference;
    t.store.fetch(reference, peers, ProgressSink::none()).await
}

/// Returns a store with an image of these layers, and the image's pinned reference.
async fn store_with(layers: &[Vec<u8>]) -> (TestStore, String) {
    let t = TestStore::new().await;
    let image = load_layers(&t, layers, "app:1").await.unwrap();
    (t, format!("app:1@{}", image.id))
}

fn large_blobs(t: &TestStore) -> Vec<PathBuf> {
    let blobs = std::fs::read_dir(t.dir.path().join("blobs/sha256")).unwrap();
    let paths = blobs.map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.metadata().unwrap().len() > 100_000)
        .collect()
}

/// Changes one byte in the middle of each large blob.
fn corrupt(t: &TestStore) {
    for path in large_blobs(t) {
        let mut bytes = std::fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0xff;
        std::fs::write(path, bytes).unwrap();
    }
}

#[tokio::test]
async fn a_node_fetches_only_missing_layers_from_a_peer() {
    let base = layer("base", 1_000_000);
    let (source, first) = store_with(&[base.clone(), layer("one", 100)]).await;
    let target = TestStore::new().await;
    let image = fetch(&target, &[&Holder::new(&source, &first)])
        .await
        .unwrap();
    let original = source.store.get("app:1").unwrap();
    assert_eq!(target.store.get(&first).unwrap().id, original.id);
    assert!(image.repo_tags.is_empty());
    assert_eq!(
        listing(&target.layer(&image, 1)),
        listing(&source.layer(&original, 1))
    );

    let second = load_layers(&source, &[base, layer("second", 100)], "app:1")
        .await
        .unwrap();
    let holder = Holder::new(&source, &format!("app:1@{}", second.id));
    assert_eq!(fetch(&target, &[&holder]).await.unwrap().id, second.id);
    assert!(holder.sent() < 10_000, "{} bytes", holder.sent());
    target.assert_clean();
}

#[tokio::test]
async fn a_node_tries_another_peer_after_downloading_a_corrupt_layer() {
    let layers = [layer("data", 500_000)];
    let (damaged, reference) = store_with(&layers).await;
    let (intact, _) = store_with(&layers).await;
    corrupt(&damaged);
    let (bad, good) = (
        Holder::new(&damaged, &reference),
        Holder::new(&intact, &reference),
    );
    let target = TestStore::new().await;

    let error = fetch(&target, &[&bad]).await.unwrap_err();
    assert!(matches!(error, FetchError::Unavailable(ref failures) if failures.len() == 1));
    assert!(target.store.get(&reference).is_err());
    target.assert_clean();

    let image = fetch(&target, &[&bad, &good]).await.unwrap();
    let original = intact.store.get("app:1").unwrap();
    assert_eq!(
        listing(&target.layer(&image, 0)),
        listing(&intact.layer(&original, 0))
    );
}

#[tokio::test]
async fn the_image_store_repairs_a_corrupt_layer_from_an_intact_copy() {
    let layers = [layer("data", 500_000), layer("other", 50_000)];
    let (holder, reference) = store_with(&layers).await;
    let (intact, _) = store_with(&layers).await;
    let image = holder.store.get(&reference).unwrap();
    let source = Holder::new(&holder, &reference);
    for loads in [false, true] {
        corrupt(&holder);
        let mut changes = holder.store.watch();
        let target = TestStore::new().await;
        fetch(&target, &[&source]).await.unwrap_err();
        let marked = changes.wait_for(|()| holder.store.is_damaged(&image));
        let marked = tokio::time::timeout(Duration::from_secs(30), marked).await;
        drop(marked.unwrap().unwrap());

        if loads {
            load_layers(&holder, &layers, "app:1").await.unwrap();
        } else {
            let other = Holder::new(&intact, &reference);
            fetch(&holder, &[&other]).await.unwrap();
            assert!(other.sent() < 520_000, "{} bytes", other.sent());
        }
        assert!(!holder.store.is_damaged(&image));
        fetch(&target, &[&source]).await.unwrap();
    }
}

#[tokio::test]
async fn an_image_is_marked_as_damaged_if_a_requested_layer_is_missing() {
    let (holder, reference) = store_with(&[layer("data", 500_000)]).await;
    for path in large_blobs(&holder) {
        std::fs::remove_file(path).unwrap();
    }
    let (source, target) = (Holder::new(&holder, &reference), TestStore::new().await);
    fetch(&target, &[&source]).await.unwrap_err();
    let image = holder.store.get(&reference).unwrap();
    assert!(holder.store.is_damaged(&image));
}

#[tokio::test]
async fn an_interrupted_transfer_continues_from_the_next_peer() {
    let layers = [layer("data", 3_000_000)];
    let (first, reference) = store_with(&layers).await;
    let (second, _) = store_with(&layers).await;
    for (is_damaged, expected) in [(false, 900_000..1_100_000), (true, 3_900_000..4_100_000)] {
        if is_damaged {
            corrupt(&first);
        }
        let mut breaking = Holder::new(&first, &reference);
        breaking.limit = 2_000_000;
        let next = Holder::new(&second, &reference);
        let target = TestStore::new().await;
        fetch(&target, &[&breaking, &next]).await.unwrap();
        assert!(expected.contains(&next.sent()), "{} bytes", next.sent());
    }
}

#[tokio::test]
async fn a_download_is_not_retried_if_the_disk_is_full() {
    let (source, reference) = store_with(&[layer("data", 1000)]).await;
    let (first, second) = (
        Holder::new(&source, &reference),
        Holder::new(&source, &reference),
    );
    // A new store needs space for the built-in image, so the limit applies when it is reopened.
    let TestStore { store, dir } = TestStore::new().await;
    drop(store);
    let mut full = config(dir.path());
    full.limits.keep_free = u64::MAX;
    // The first store's background sweep may still hold the index.
    let mut opened = ImageStore::open(full.clone()).await;
    for _ in 0..500 {
        if !matches!(opened, Err(OpenError::Index { .. })) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
        opened = ImageStore::open(full.clone()).await;
    }
    let store = opened.unwrap();
    let target = TestStore { store, dir };
    let error = fetch(&target, &[&first, &second]).await.unwrap_err();
    assert!(matches!(error, FetchError::Disk(_)), "{error}");
    assert_eq!(second.sent(), 0);
    target.assert_clean();
}

#[tokio::test]
async fn a_peer_serves_only_layers_of_the_requested_image() {
    let (source, public) = store_with(&[layer("public", 10)]).await;
    let private = load_layers(&source, &[layer("private", 100_000)], "private:1")
        .await
        .unwrap();
    // The first holder sends the private image's configuration, and then fails.
    let mut documents = Holder::new(&source, &format!("private@{}", private.id));
    documents.limit = 2_000;
    let other = Holder::new(&source, &public);
    let target = TestStore::new().await;
    let error = fetch(&target, &[&documents, &other]).await.unwrap_err();
    assert!(
        error.to_string().contains("the image has no layer"),
        "{error}"
    );
}

#[tokio::test]
async fn fetching_a_private_image_from_a_peer_needs_valid_registry_credentials() {
    let registry = RealRegistry::start(true, false).await;
    let plain = layer("data", 1000);
    let config = image_config(&[&plain]);
    let (digest, _) = registry
        .push_image("app", "1", &config, &[gzip(&plain)])
        .await;
    let reference = format!("{}/app:1@{digest}", registry.host);
    let header = |password: &str| {
        let auth = serde_json::json!({"username": "user", "password": password});
        Some(base64::engine::general_purpose::URL_SAFE.encode(auth.to_string()))
    };
    let hub = TestStore::new().await;
    let mut holder = Holder::new(&hub, &reference);

    holder.auth = header("secret");
    fetch(&TestStore::new().await, &[&holder]).await.unwrap();
    holder.auth = header("wrong");
    let target = TestStore::new().await;
    fetch(&target, &[&holder]).await.unwrap_err();

    drop(registry);
    holder.auth = header("secret");
    let image = fetch(&target, &[&holder]).await.unwrap();
    assert_eq!(target.store.get(&reference).unwrap().id, image.id);
}

#[tokio::test]
async fn an_uncompressed_layer_fetched_from_a_peer_is_stored_unchanged() {
    let registry = RealRegistry::start(false, false).await;
    let plain = layer("data", 1000);
    let config = image_config(&[&plain]);
    let (digest, _) = registry
        .push_image("app", "1", &config, std::slice::from_ref(&plain))
        .await;
    let hub = TestStore::new().await;
    let mut holder = Holder::new(&hub, &format!("{}/app:1@{digest}", registry.host));
    holder.auth = Some(String::new());
    let target = TestStore::new().await;
    fetch(&target, &[&holder]).await.unwrap();
    let blobs = target.dir.path().join("blobs/sha256");
    assert!(blobs.join(Digest::of(&plain).hex()).exists());
}
