//! Replays the saved inputs without a fuzzer.

use std::{fs, path::Path};

#[test]
fn every_target_passes_its_saved_inputs() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let directories = fs::read_dir(&corpus).unwrap().count();
    assert_eq!(directories, shoal_fuzz::TARGETS.len());

    for (name, target) in shoal_fuzz::TARGETS {
        for entry in fs::read_dir(corpus.join(name)).unwrap() {
            let path = entry.unwrap().path();
            println!("{}", path.display());
            target(&fs::read(path).unwrap());
        }
    }
}
