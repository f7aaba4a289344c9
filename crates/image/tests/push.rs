//! Pushes to a real registry and to a faulty one.

use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::json;
use shoal_image::{Digest, Extent, ProgressSink, PushError, RegistryAuth};

use crate::common::{
    Tar, TestStore, chain, gzip, image_config, load_layers, recorder,
    registry::{Answer, CuttingProxy, RealRegistry, Scripted},
    statuses,
};

/// Returns an incompressible layer.
fn layer(name: &str, length: u32) -> Vec<u8> {
    let noise = (0..length).flat_map(|n| n.wrapping_mul(2_654_435_761).to_le_bytes());
    Tar::new().file(name, &noise.collect::<Vec<u8>>()).done()
}

#[tokio::test]
async fn pushing_an_image_uploads_only_the_layers_that_the_registry_lacks() {
    let registry = RealRegistry::start(true, false).await;
    let auth = || Some(RegistryAuth::basic("user", "secret"));
    let t = TestStore::new().await;
    let name = format!("{}/app:1", registry.host);
    let image = load_layers(&t, &[layer("a", 1000), layer("b", 300_000)], &name)
        .await
        .unwrap();
    let local = t.store.resolve_local(&name).unwrap();
    assert_eq!(local.descriptor.digest.as_str(), image.id.as_str());
    let (sink, lines) = recorder();
    let pushed = t
        .store
        .push(&name, Extent::Whole, auth(), sink)
        .await
        .unwrap();
    let said = statuses(&lines);
    assert_eq!(
        said[0],
        format!("The push refers to repository [{}/app]", registry.host)
    );
    assert_eq!(said.iter().filter(|line| *line == "Pushed").count(), 2);
    let last = format!("1: digest: {} size: {}", pushed.digest, pushed.size);
    assert_eq!(said.last(), Some(&last));
    let known = format!("{}/app@{}", registry.host, pushed.digest);
    assert_eq!(t.store.get(&name).unwrap().repo_digests, [known]);
    assert_eq!(t.store.resolve_local(&name), None);

    let elsewhere = TestStore::new().await;
    let pulled = elsewhere.store.pull(&name, auth(), ProgressSink::none());
    assert_eq!(pulled.await.unwrap().id, image.id);
    assert_eq!(elsewhere.store.resolve_local(&name), None);

    // A push to another repository of the same registry reuses the blobs.
    let copy = format!("{}/copy:2", registry.host);
    t.store.tag(&name, &copy).await.unwrap();
    assert_eq!(t.store.resolve_local(&copy), Some(local));
    let (sink, lines) = recorder();
    let again = t
        .store
        .push(&copy, Extent::Whole, auth(), sink)
        .await
        .unwrap();
    assert_eq!(again.digest, pushed.digest);
    let said = statuses(&lines);
    let mounted = said.iter().filter(|line| *line == "Mounted from app");
    assert_eq!(mounted.count(), 2, "{said:?}");
    let (sink, lines) = recorder();
    t.store
        .push(&copy, Extent::Whole, auth(), sink)
        .await
        .unwrap();
    let said = statuses(&lines);
    let there = said.iter().filter(|line| *line == "Layer already exists");
    assert_eq!(there.count(), 2, "{said:?}");

    let refused = t
        .store
        .push(&copy, Extent::Whole, None, ProgressSink::none())
        .await;
    let text = chain(&refused.unwrap_err());
    assert!(text.contains("push access denied for"), "{text}");
    let missing = t
        .store
        .push("no/such", Extent::Whole, None, ProgressSink::none())
        .await;
    assert!(matches!(missing, Err(PushError::NoTag(_))));
}

#[tokio::test]
async fn pushing_a_multi_platform_image_preserves_all_its_platforms() {
    let registry = RealRegistry::start(false, false).await;
    let t = TestStore::new().await;
    let mut tar = Tar::new();
    let mut blob = |data: &[u8]| {
        let digest = Digest::of(data);
        let path = format!("blobs/sha256/{}", digest.hex());
        tar = std::mem::take(&mut tar).file(&path, data);
        json!({"digest": digest, "size": data.len()})
    };
    let mut entries = Vec::new();
    for architecture in ["amd64", "s390x"] {
        let plain = layer(architecture, 100);
        let config = String::from_utf8(image_config(&[&plain])).unwrap();
        let config = config.replace("amd64", architecture);
        let mut of_config = blob(config.as_bytes());
        of_config["mediaType"] = json!("application/vnd.oci.image.config.v1+json");
        let mut of_layer = blob(&gzip(&plain));
        of_layer["mediaType"] = json!("application/vnd.oci.image.layer.v1.tar+gzip");
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "config": of_config,
            "layers": [of_layer],
        });
        let mut entry = blob(manifest.to_string().as_bytes());
        entry["mediaType"] = json!("application/vnd.oci.image.manifest.v1+json");
        entry["platform"] = json!({"os": "linux", "architecture": architecture});
        entries.push(entry);
    }
    let kind = "application/vnd.oci.image.index.v1+json";
    let index = json!({"schemaVersion": 2, "mediaType": kind, "manifests": entries}).to_string();
    let name = format!("{}/app:1", registry.host);
    let mut top = blob(index.as_bytes());
    top["mediaType"] = json!(kind);
    top["annotations"] = json!({"io.containerd.image.name": name});
    let layout = json!({"schemaVersion": 2, "manifests": [top]}).to_string();
    let archive = tar.file("index.json", layout.as_bytes()).done();
    t.load(archive).await.unwrap();
    assert_eq!(
        t.store.get(&name).unwrap().config.platform().architecture,
        "amd64"
    );
    let pushed = t
        .store
        .push(&name, Extent::Whole, None, ProgressSink::none())
        .await
        .unwrap();
    assert_eq!(pushed.digest, Digest::of(index.as_bytes()));

    // Another store pulls only its own platform, and pushes the whole index under a new name.
    let other = TestStore::new().await;
    let pulled = other.store.pull(&name, None, ProgressSink::none()).await;
    pulled.unwrap();
    for copy in ["app:stable", "moved/app:1"] {
        let copy = format!("{}/{copy}", registry.host);
        other.store.tag(&name, &copy).await.unwrap();
        let again = other
            .store
            .push(&copy, Extent::Whole, None, ProgressSink::none())
            .await;
        assert_eq!(again.unwrap().digest, pushed.digest, "{copy}");
    }
    let foreign = format!("{}/moved/app:1", registry.host);
    let platform = "linux/s390x".parse().unwrap();
    let pulled = t
        .store
        .pull_for(&foreign, platform, true, None, ProgressSink::none())
        .await;
    assert_eq!(pulled.unwrap().config.platform().architecture, "s390x");
}

#[tokio::test]
async fn a_push_survives_a_dropped_connection() {
    let registry = RealRegistry::start(false, false).await;
    let t = TestStore::new().await;
    // The proxy counts response bytes, so it drops the connection after a few responses.
    let proxy = CuttingProxy::start(&registry.host, 700, 2).await;
    let name = format!("{}/app:1", proxy.host);
    load_layers(&t, &[layer("a", 500_000)], &name)
        .await
        .unwrap();
    let pushed = t
        .store
        .push(&name, Extent::Whole, None, ProgressSink::none())
        .await;
    let pushed = pushed.unwrap();
    assert!(proxy.cut.load(Ordering::SeqCst) > 0);
    let direct = format!("{}/app@{}", registry.host, pushed.digest);
    let other = TestStore::new().await;
    let pulled = other.store.pull(&direct, None, ProgressSink::none()).await;
    pulled.unwrap();
}

#[tokio::test]
async fn a_push_fails_if_the_registry_returns_the_wrong_manifest_digest() {
    let uploads = AtomicUsize::new(0);
    let wrong = format!("sha256:{}", "0".repeat(64));
    let server = Scripted::start(move |asked, address| match asked.method.as_str() {
        "POST" => {
            let number = uploads.fetch_add(1, Ordering::SeqCst);
            let place = format!("http://{address}/upload/{number}?state=x");
            Answer::new(202, "").with("location", &place)
        }
        "PUT" if asked.target.contains("/manifests/") => {
            Answer::new(201, "").with("docker-content-digest", &wrong)
        }
        "PUT" => Answer::new(201, ""),
        _ if asked.target == "/v2/" => Answer::new(200, "{}"),
        _ => Answer::new(404, ""),
    })
    .await;
    let t = TestStore::new().await;
    let name = format!("{}/app:1", server.host);
    load_layers(&t, &[layer("a", 10)], &name).await.unwrap();
    let error = t
        .store
        .push(&name, Extent::Whole, None, ProgressSink::none())
        .await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("the registry stored sha256:0000"), "{text}");
    // The upload URL keeps its existing query parameters.
    let asked = server.asked();
    let put = asked
        .iter()
        .find(|asked| asked.target.starts_with("/upload"));
    assert!(put.unwrap().target.contains("?state=x&digest=sha256"));
}
