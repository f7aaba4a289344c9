//! Versions of a build step share unchanged files, and each has exactly the contents of its
//! archive.

use std::{collections::BTreeMap, io::Write as _, sync::Arc};

use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use shoal_image::{Digest, Image};

use crate::common::{Tar, TestStore, listing};

async fn keep(t: &TestStore, key: &str, archive: Vec<u8>) -> Arc<Image> {
    let digest = Digest::of(&archive);
    let build_store = t.store.build_store();
    let kept = build_store.keep(key, Vec::new(), move |file| file.write_all(&archive));
    let image = kept.await.unwrap();
    assert_eq!(image.diff_ids(), [digest]);
    image
}

/// Returns the merged view of an image's layers, with file contents.
fn shown(t: &TestStore, image: &Image) -> BTreeMap<String, (String, Option<Vec<u8>>)> {
    let mut all = BTreeMap::new();
    for from_top in (0..image.lower.len()).rev() {
        let root = t.layer(image, from_top);
        for (path, look) in listing(&root) {
            let file = root.join(&path);
            let content = std::fs::read(&file).ok().filter(|_| !file.is_symlink());
            all.insert(path, (look, content));
        }
    }
    all
}

fn large() -> Tar {
    Tar::new().dir("d").file("d/large", &vec![7; 300_000])
}

#[tokio::test]
async fn storing_a_layer_as_a_delta_does_not_change_its_files() {
    let (patched, whole) = (TestStore::new().await, TestStore::new().await);
    let mut random = StdRng::seed_from_u64(1);
    let (mut forms, mut patches) = ([1; 5], 0);
    for version in 0..60 {
        forms[random.random_range(0..5)] = random.random_range(0..9);
        let mut tar = large().dir("d/e");
        for (number, form) in forms.iter().enumerate() {
            let path = format!("d/e/{number}");
            tar = match form {
                0 => tar,
                1..=3 => tar.file(&path, &[*form]),
                4 => tar.pax(&[("uid", b"5")]).file(&path, &[1]),
                5 => tar.symlink(&path, "elsewhere"),
                6 => tar.dir(&path).file(&format!("{path}/in"), b"x"),
                7 if version % 4 == 0 => tar.file(&path, &[version]).file(&path, &[1]),
                8 if version % 4 == 0 => tar.hardlink(&path, "d/large"),
                _ => tar.file(&path, b""),
            };
        }
        let archive = tar.done();
        let ours = keep(&patched, &format!("copy/{version}"), archive.clone()).await;
        let theirs = keep(&whole, &version.to_string(), archive).await;
        assert!(
            shown(&patched, &ours) == shown(&whole, &theirs),
            "{version}: {forms:?}"
        );
        assert_eq!((ours.size, theirs.lower.len()), (theirs.size, 1));
        patches += ours.lower.len() - 1;
    }
    assert!((10..50).contains(&patches), "{patches}");
}

#[tokio::test]
async fn a_layer_is_kept_while_an_incremental_layer_depends_on_it() {
    let t = TestStore::new().await;
    let first = keep(&t, "copy/1", large().file("d/a", b"1").done()).await;
    let second = keep(&t, "copy/2", large().file("d/a", b"2").done()).await;
    let own: Vec<String> = listing(&t.layer(&second, 0)).into_keys().collect();
    assert_eq!(own, ["d", "d/a"]);
    let before = shown(&t, &second);
    t.store.forget_steps(vec![first.id.clone()]).await.unwrap();
    assert!(shown(&t, &t.store.steps()[0]) == before);
    t.store.forget_steps(vec![second.id.clone()]).await.unwrap();
    assert!(!t.layer(&second, 0).exists() && !t.layer(&second, 1).exists());
}
