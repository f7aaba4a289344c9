//! A registry on a loopback port. Every repository holds the same image, with these exceptions: `missing` does not exist,
//! `broken` has a manifest but no blobs, and `endless` never sends its blobs.

use std::sync::{Arc, atomic::AtomicUsize};

use axum::{
    Router,
    http::{StatusCode, Uri},
    response::IntoResponse,
};
use serde_json::json;
use shoal_engine::image::{Digest, Platform};
use tokio::net::TcpListener;

use super::node::Counted;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";

pub struct Registry {
    pub host: String,
    /// The number of requests that are waiting for a blob of `endless`.
    pub waiting: Arc<AtomicUsize>,
}

/// Returns a tar archive with one file.
pub fn layer() -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_size(2);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    let mut archive = tar::Builder::new(Vec::new());
    archive
        .append_data(&mut header, "file", &b"hi"[..])
        .unwrap();
    archive.into_inner().unwrap()
}

impl Registry {
    /// Serves until the test's runtime ends.
    pub async fn start() -> Self {
        let layer = layer();
        let config = json!({
            "architecture": Platform::host().architecture,
            "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [Digest::of(&layer).to_string()]},
        });
        let config = config.to_string().into_bytes();
        let descriptor = |kind: &str, blob: &[u8]| json!({"mediaType": format!("application/vnd.oci.image.{kind}"), "digest": Digest::of(blob).to_string(), "size": blob.len()});
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": descriptor("config.v1+json", &config),
            "layers": [descriptor("layer.v1.tar", &layer)],
        });
        let waiting = Arc::<AtomicUsize>::default();
        let counter = waiting.clone();
        let answer = move |uri: Uri| async move {
            let path = uri.path();
            if path.contains("/missing/") || path.contains("/broken/blobs/") {
                return StatusCode::NOT_FOUND.into_response();
            }
            if path.contains("/endless/blobs/") {
                let _counted = Counted::new(&counter);
                std::future::pending::<()>().await;
            }
            let mut blobs = [config, layer].into_iter();
            match blobs.find(|blob| path.ends_with(&Digest::of(blob).to_string())) {
                Some(blob) => blob.into_response(),
                None => ([("content-type", MANIFEST)], manifest.to_string()).into_response(),
            }
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let host = listener.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
        Self { host, waiting }
    }

    pub fn reference(&self, name: &str) -> String {
        format!("{}/{name}", self.host)
    }
}
