//! The store on a disk that fills up.

use std::{io::Write as _, path::Path, process::Command};

use shoal_image::{HELLO_REFERENCE, Removal};

use crate::{
    common::{TestStore, config, load_layers},
    registry::layer,
};

struct Tmpfs<'a>(&'a Path);

impl<'a> Tmpfs<'a> {
    fn mount(path: &'a Path) -> Self {
        let arguments = ["-t", "tmpfs", "-o", "size=32m", "tmpfs"];
        let status = Command::new("mount").args(arguments).arg(path).status();
        assert!(status.unwrap().success());
        Self(path)
    }
}

impl Drop for Tmpfs<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

#[tokio::test]
async fn the_image_store_recovers_from_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Tmpfs::mount(dir.path());
    let mut config = config(&disk.0.join("store"));
    config.limits.keep_free = 0;
    let t = TestStore::with(|own| *own = config.clone()).await;

    load_layers(&t, &[layer("old", 1000)], "old").await.unwrap();
    let filler = disk.0.join("filler");
    let mut file = std::fs::File::create(&filler).unwrap();
    while file.write_all(&[1; 4096]).is_ok() {}
    drop(file);
    let mut names = (0..2000).map(|number| format!("{}:{number}", "a".repeat(200)));
    let refused = loop {
        let name = names.next().expect("the index needs more space");
        if t.store.tag(HELLO_REFERENCE, &name).await.is_err() {
            break name;
        }
    };
    // Removing images is the way to make space, so it must work now.
    let removed = t.store.remove("old", Removal::default(), &|_| Vec::new());
    removed.await.unwrap();
    std::fs::remove_file(filler).unwrap();

    t.store.tag(HELLO_REFERENCE, "again").await.unwrap();
    load_layers(&t, &[layer("x", 1000)], "loaded")
        .await
        .unwrap();
    let tags = t.store.get(HELLO_REFERENCE).unwrap().repo_tags.clone();
    assert!(!tags.contains(&refused));
    drop(t);
    let reopened = crate::killed::open(&config.root).await;
    assert_eq!(reopened.get("again").unwrap().repo_tags, tags);
    assert_eq!(reopened.get("loaded").unwrap().size, 1000);
}
