//! How stacked layers inherit, hide and replace each other's files.

use std::{io::Write as _, os::unix::fs::MetadataExt as _, process::Command};

use proptest::prelude::*;
use serde_json::json;
use shoal_image::{Digest, Platform};

use crate::common::{Tar, TestStore, docker_archive, image_config, listing, load_layers};

fn directory(path: &str, mode: u32, owner: u64) -> tar::Header {
    let mut header = Tar::header(b'5', path, 0);
    header.set_mode(mode);
    header.set_uid(owner);
    header
}

/// Returns a directory's mode and owner from the topmost layer that contains it.
fn shown(t: &TestStore, tag: &str, path: &str) -> (u32, u32) {
    let image = t.store.get(tag).unwrap();
    let layers = image
        .lower
        .iter()
        .map(|name| t.store.layers_dir().join(name));
    let mut found = layers.filter_map(|layer| std::fs::symlink_metadata(layer.join(path)).ok());
    let meta = found.next().unwrap();
    (meta.mode() & 0o7777, meta.uid())
}

#[tokio::test]
async fn an_implicit_parent_directory_inherits_its_metadata_from_lower_layers() {
    let t = TestStore::new().await;
    let base = Tar::new()
        .raw(directory("tmp", 0o1777, 0), b"")
        .raw(directory("srv", 0o750, 7), b"")
        .raw(directory("srv/data", 0o700, 8), b"")
        .done();
    let other = Tar::new().raw(directory("tmp", 0o700, 3), b"").done();
    let top = Tar::new()
        .file("tmp/new", b"x")
        .file("srv/data/new", b"x")
        .file("opt/new/file", b"x")
        .done();
    load_layers(&t, &[base.clone(), top.clone()], "a:1")
        .await
        .unwrap();
    assert_eq!(shown(&t, "a:1", "tmp"), (0o1777, 0));
    assert_eq!(shown(&t, "a:1", "srv"), (0o750, 7));
    assert_eq!(shown(&t, "a:1", "srv/data"), (0o700, 8));
    assert_eq!(shown(&t, "a:1", "opt/new"), (0o755, 0));
    // The same layer on a different base.
    load_layers(&t, &[other, top.clone()], "b:1").await.unwrap();
    assert_eq!(shown(&t, "b:1", "tmp"), (0o700, 3));
    assert_eq!(shown(&t, "b:1", "srv"), (0o755, 0));
    // An explicit entry or a whiteout overrides the lower layers.
    let own = Tar::new().raw(directory("tmp", 0o711, 0), b"").done();
    load_layers(&t, &[base.clone(), top.clone(), own], "c:1")
        .await
        .unwrap();
    assert_eq!(shown(&t, "c:1", "tmp"), (0o711, 0));
    let gone = Tar::new().file(".wh.tmp", b"").done();
    load_layers(&t, &[base, gone, top], "d:1").await.unwrap();
    assert_eq!(shown(&t, "d:1", "tmp"), (0o755, 0));
    // The generated layer that restores directory metadata is removed with its last image.
    let layers = t.count("layers");
    let nobody = |_: &shoal_image::ImageId| Vec::new();
    t.store
        .remove("b:1", shoal_image::Removal::default(), &nobody)
        .await
        .unwrap();
    assert_eq!(t.count("layers"), layers - 2);
}

#[tokio::test]
async fn whiteouts_can_hide_entire_directories_of_lower_layers() {
    let t = TestStore::new().await;
    let base = Tar::new().file("old", b"x").file("dir/old", b"x").done();
    let opaque = Tar::new()
        .file(".wh..wh..opq", b"")
        .file("new", b"x")
        .done();
    let image = load_layers(&t, &[base.clone(), opaque], "a:1")
        .await
        .unwrap();
    assert_eq!(image.lower.len(), 1);
    assert_eq!(listing(&t.layer(&image, 0)).len(), 1);
    let replaced = Tar::new().file(".wh.dir", b"").file("dir/new", b"x").done();
    let image = load_layers(&t, &[base, replaced], "b:1").await.unwrap();
    let directory = t.layer(&image, 0).join("dir");
    let mut mark = [0; 4];
    let length = rustix::fs::getxattr(&directory, "trusted.overlay.opaque", &mut mark);
    assert_eq!((length, &mark[..1]), (Ok(1), &b"y"[..]));
}

#[tokio::test]
async fn the_image_store_loads_archives_in_all_common_compression_formats() {
    let plain = Tar::new().file("a", b"1").done();
    let config = image_config(&[&plain]);
    for program in ["xz", "bzip2", "zstd", "gzip"] {
        let pack = |data: &[u8]| {
            let mut child = Command::new(program)
                .arg("-c")
                .stdin(std::process::Stdio::piped())
                .stdout(std::process::Stdio::piped())
                .spawn()
                .unwrap();
            let mut input = child.stdin.take().unwrap();
            input.write_all(data).unwrap();
            drop(input);
            child.wait_with_output().unwrap().stdout
        };
        let t = TestStore::new().await;
        // Compress both the layer and the enclosing archive.
        let archive = docker_archive(&config, &[pack(&plain)], &["t:1"]);
        t.load(pack(&archive)).await.unwrap();
        let image = t.store.get("t:1").unwrap();
        assert_eq!(listing(&t.layer(&image, 0))["a"], "file 1", "{program}");
        let imported = t
            .store
            .import(
                std::io::Cursor::new(pack(&plain)),
                Platform::host(),
                Some("i:1"),
                "by hand",
                &[],
            )
            .await
            .unwrap();
        assert_eq!(imported.diff_ids(), image.diff_ids(), "{program}");
        assert_eq!(imported.config.docker().comment.as_deref(), Some("by hand"));
    }
}

#[tokio::test]
async fn unpacking_a_layer_drops_only_the_overlayfs_xattrs() {
    let list = |of_user: u8| {
        let entry = |tag: u8, rights: u8, id: [u8; 4]| [&[tag, 0, rights, 0], &id[..]].concat();
        let none = [0xff; 4];
        [
            vec![2, 0, 0, 0],
            entry(0x01, 6, none),
            entry(0x02, of_user, [0xe8, 3, 0, 0]),
            entry(0x04, 4, none),
            entry(0x10, 6, none),
            entry(0x20, 0, none),
        ]
        .concat()
    };
    let (access, default) = (list(4), list(6));
    let plain = Tar::new()
        .pax(&[("SCHILY.xattr.system.posix_acl_default", &default)])
        .dir("d")
        .file("d/plain", b"x")
        .pax(&[
            ("SCHILY.xattr.system.posix_acl_access", &access),
            ("SCHILY.xattr.trusted.overlay.redirect", b"/etc"),
            ("SCHILY.xattr.trusted.reef", b"1"),
        ])
        .file("f", b"x")
        .done();
    let t = TestStore::new().await;
    let image = load_layers(&t, &[plain], "a:1").await.unwrap();
    let read = |path: &str, name: &str| {
        let mut value = vec![0; 256];
        let length = rustix::fs::getxattr(t.layer(&image, 0).join(path), name, &mut value).ok()?;
        value.truncate(length);
        Some(value)
    };
    assert_eq!(read("f", "system.posix_acl_access"), Some(access));
    assert_eq!(read("f", "trusted.reef").as_deref(), Some(&b"1"[..]));
    assert_eq!(read("f", "trusted.overlay.redirect"), None);
    assert_eq!(read("d", "system.posix_acl_default"), Some(default));
    assert_eq!(read("d/plain", "system.posix_acl_access"), None);
}

#[tokio::test]
async fn loading_a_multi_platform_oci_archive_selects_the_host_platform_by_default() {
    let t = TestStore::new().await;
    let mut tar = Tar::new();
    let mut entries = Vec::new();
    for (architecture, kind) in [("amd64", ""), ("arm64", ""), ("unknown", "attestation")] {
        let plain = Tar::new().file(architecture, b"1").done();
        let config = String::from_utf8(image_config(&[&plain])).unwrap();
        let config = config.replace("amd64", architecture).into_bytes();
        let manifest = json!({
            "schemaVersion": 2,
            "config": {"mediaType": "application/vnd.oci.image.config.v1+json", "digest": Digest::of(&config), "size": config.len()},
            "layers": [{"mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": Digest::of(&plain), "size": plain.len()}],
        })
        .to_string()
        .into_bytes();
        let os = if kind.is_empty() { "linux" } else { "unknown" };
        entries.push(json!({
            "mediaType": "application/vnd.oci.image.manifest.v1+json",
            "digest": Digest::of(&manifest),
            "size": manifest.len(),
            "platform": {"os": os, "architecture": architecture},
            "annotations": {"io.containerd.image.name": "docker.io/library/x:1"},
        }));
        for data in [&plain, &config, &manifest] {
            let path = format!("blobs/sha256/{}", Digest::of(data).hex());
            tar = tar.file(&path, data);
        }
    }
    let index = json!({"schemaVersion": 2, "manifests": entries}).to_string();
    let archive = tar.file("index.json", index.as_bytes()).done();
    let loaded = t.load(archive.clone()).await.unwrap();
    assert_eq!(loaded.len(), 1);
    let of = |t: &TestStore| t.store.get("x:1").unwrap().config.platform().architecture;
    assert_eq!(of(&t), "amd64");
    let other = Some("linux/arm64".parse().unwrap());
    let reader = std::io::Cursor::new(archive);
    let sink = shoal_image::ProgressSink::none();
    t.store.load(reader, other, sink).await.unwrap();
    assert_eq!(of(&t), "arm64");
}

/// Generates a malicious entry: its type, path and link target.
fn entry() -> impl Strategy<Value = (u8, String, String)> {
    let path =
        "(/|\\.\\./|\\./|[ab]/|outside/){0,4}(\\.wh\\.)?(\\.wh\\.\\.opq|[ab]|outside|\\.\\.)?";
    let link = "(/|\\.\\./|[ab]/){0,4}(outside|[ab])?";
    let kinds = prop::sample::select(b"0123456SxgLKZ".to_vec());
    (kinds, path, link)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Any archive is either unpacked inside its layer, or refused without leaving files.
    #[test]
    fn malicious_layers_cannot_escape_their_directory(
        entries in prop::collection::vec(entry(), 0..12),
        size in prop::sample::select(vec![0_u64, 3, 511, 1 << 40]),
    ) {
        let mut tar = Tar::new();
        for (kind, path, link) in entries {
            let mut header = Tar::header(kind, &path, if kind == b'0' { 1 } else { size });
            header.as_mut_bytes()[157..157 + link.len()].copy_from_slice(link.as_bytes());
            tar = tar.raw(header, b"x");
        }
        let layer = tar.done();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let t = TestStore::new().await;
            let beside = || {
                let mut names: Vec<_> = std::fs::read_dir(t.dir.path())
                    .unwrap()
                    .map(|entry| entry.unwrap().file_name())
                    .collect();
                names.sort();
                names
            };
            let before = (beside(), t.count("layers"));
            let loaded = load_layers(&t, &[layer], "evil:1").await;
            prop_assert_eq!(beside(), before.0);
            if loaded.is_err() {
                prop_assert_eq!(t.count("layers"), before.1);
            }
            t.assert_clean();
            Ok(())
        })?;
    }
}
