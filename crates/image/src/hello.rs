//! The built-in image `shoal/hello`: a web server that reports which task responded, so that Shoal
//! can be tried on a machine without a registry. The program is in `hello/main.rs`.
//!
//! The store acts as the registry for this repository. No remote registry is contacted, so the
//! image cannot be substituted. Its digest is the image's id.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::{
    digest::{Digest, ImageId},
    image::Image,
    import::{ImportError, document, import_archive},
    platform::Platform,
    reference::{HELLO_REFERENCE, Reference},
    registry::RegistryError,
    store::{ImageStore, Inner},
};

/// The fully qualified name, without the tag.
const REPOSITORY: &str = "docker.io/shoal/hello";

/// Built by `build.rs`: static, so that it runs in an otherwise empty root.
const PROGRAM: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/hello"));
/// Marks the image as built in, so that a release with a different program can replace it.
pub const HELLO_LABEL: &str = "shoal.builtin";
/// A fixed date, so that the same program produces the same image on every node.
const CREATED: &str = "2026-01-01T00:00:00Z";
const MTIME: u64 = 1_767_225_600;

/// Whether `reference` is served by the store instead of a registry.
pub(crate) fn serves(reference: &Reference) -> bool {
    reference.name() == REPOSITORY
}

/// Returns the built-in image that `reference` names, recreating it if it was removed.
pub(crate) async fn pull(
    store: &ImageStore,
    reference: &Reference,
) -> Result<Arc<Image>, RegistryError> {
    let name = reference.familiar();
    if let Ok(image) = store.get(&name) {
        return Ok(image);
    }
    let made = store.blocking(ensure).await;
    made.map_err(|source| RegistryError::Builtin(Box::new(source)))?;
    store
        .get(&name)
        .map_err(|_| RegistryError::ManifestUnknown {
            reference: name.clone(),
            cause: "manifest unknown".to_owned(),
        })
}

/// Creates the image if it is missing. A user's own image of that name is not replaced. Blocks.
pub(crate) fn ensure(inner: &Arc<Inner>) -> Result<(), ImportError> {
    let reference = Reference::parse(HELLO_REFERENCE)?;
    let key = reference.tag_key().expect("the reference has a tag");
    let config = config();
    let archive = archive().map_err(|source| ImportError::Io("build archive", source))?;
    let expected = document(
        &Platform::host(),
        &config,
        CREATED,
        "built into shoal",
        &Digest::of(&archive),
    );
    let expected = serde_json::to_vec(&expected).expect("a JSON value is serializable");
    let id = ImageId(Digest::of(&expected));

    let catalog = inner.catalog();
    if let Some(current) = catalog.tag(&key) {
        let image = catalog.stored(current);
        let labels = image.and_then(|image| image.document.labels_of_config());
        let is_builtin = labels.is_some_and(|labels| labels.contains_key(HELLO_LABEL));
        if *current == id || !is_builtin {
            return Ok(());
        }
    }
    let spooled = inner.blobs.temporary_path("hello");
    std::fs::write(spooled.path(), &archive)
        .map_err(|source| ImportError::Io("write archive", source))?;
    import_archive(inner, spooled, Some(key), |_| expected)?;
    Ok(())
}

fn config() -> Value {
    json!({
        "Entrypoint": ["/hello"],
        "Env": [
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            // The agent fills these in.
            "SHOAL_TASK_NAME=",
            "SHOAL_NODE_HOSTNAME=",
        ],
        "ExposedPorts": {"80/tcp": {}},
        "Labels": {HELLO_LABEL: "hello"},
        "StopSignal": "SIGTERM",
        "WorkingDir": "/",
    })
}

fn archive() -> std::io::Result<Vec<u8>> {
    let mut tar = tar::Builder::new(Vec::new());
    let mut add = |path: &str, kind, mode, data: &[u8]| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(MTIME);
        header.set_size(data.len() as u64);
        tar.append_data(&mut header, path, data)
    };
    let (directory, file) = (tar::EntryType::Directory, tar::EntryType::Regular);
    add("etc/", directory, 0o755, b"")?;
    let passwd = b"root:x:0:0:root:/:/hello\nnobody:x:65534:65534:nobody:/:/hello\n";
    add("etc/passwd", file, 0o644, passwd)?;
    add("etc/group", file, 0o644, b"root:x:0:\nnogroup:x:65534:\n")?;
    add("tmp/", directory, 0o1777, b"")?;
    add("hello", file, 0o755, PROGRAM)?;
    tar.into_inner()
}
