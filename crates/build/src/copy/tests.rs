//! Hostile contexts, from their archive to the files of a layer.

use std::fs;

use proptest::{prelude::*, test_runner::RngSeed};
use shoal_engine::{Bundle, unpack_archive};
use tar::{Builder, EntryType, Header};

use super::*;

const PATH: &str = r"(/|\.\./|[ab]/|[ab]/|OUT/){0,3}[ab]";
const KINDS: [EntryType; 4] = [
    EntryType::Regular,
    EntryType::Directory,
    EntryType::Symlink,
    EntryType::Link,
];
const SECRET: &str = "not of the context";

fn member(kind: EntryType, path: &str, link: &str) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    let names = [("path", path.as_bytes()), ("linkpath", link.as_bytes())];
    archive.append_pax_extensions(names).unwrap();
    let mut header = Header::new_ustar();
    header.set_entry_type(kind);
    header.set_mode(0o755);
    header.set_size(0);
    header.set_cksum();
    archive.append(&header, io::empty()).unwrap();
    archive.into_inner().unwrap()
}

fn bundle() -> Bundle {
    Bundle::new(tempfile::tempfile().unwrap())
}

#[test]
fn a_path_without_end_is_refused_and_the_deepest_one_is_taken() {
    let deep = |names| member(EntryType::Regular, &("a/".repeat(names) + "b"), "");
    let error = bundle()
        .add_archive(&deep(400_000)[..])
        .unwrap_err()
        .to_string();
    assert!(error.len() < 200 && error.contains("4095"), "{error}");
    bundle().add_archive(&deep(2047)[..]).unwrap();
}

#[test]
fn wildcards_do_not_multiply_their_matches() {
    let mut files = bundle();
    let file = shoal_engine::NewFile::default;
    files
        .add_file(("d/".repeat(30) + "f").as_bytes(), file())
        .unwrap();
    for number in 0..400 {
        let link = format!("loop/{number}");
        files.add_link(link.as_bytes(), file(), b".").unwrap();
    }
    let files = Tree::bundle(files);
    assert_eq!(names(&files, &("**/".repeat(20) + "f")).unwrap().len(), 1);
    let error = names(&files, &format!("loop{}", "/*".repeat(30))).unwrap_err();
    assert!(error.to_string().contains("limit is 100000"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn nothing_outside_a_context_is_read_or_written(
        members in prop::collection::vec((0..KINDS.len(), PATH, PATH), 1..12),
        source in prop_oneof![PATH, r"\.|\*|\*\*/a|\*/\*"],
        target in PATH,
        parents: bool,
    ) {
        let place = tempfile::tempdir().unwrap();
        let (root, secret) = (place.path().join("root"), place.path().join("a"));
        fs::create_dir(&root).unwrap();
        fs::write(&secret, SECRET).unwrap();
        let real = |path: &str| path.replace("OUT", place.path().to_str().unwrap());
        let mut files = bundle();
        for (kind, path, link) in members {
            // A member that is refused must leave the others usable.
            let _ = files.add_archive(&member(KINDS[kind], &real(&path), &real(&link))[..]);
        }
        // The image below has the same links.
        let files = Tree::bundle(files);
        let args = CopyArgs {
            sources: &[real(&source)],
            target: &real(&target),
            parents,
            has_several: false,
            exclude: &Ignored::default(),
        };
        let mut layer = LayerWriter::new(Vec::new(), &files, (0, 0), 0);
        let _ = select(&files, &files, &args).and_then(|items| write(&files, &items, Overrides::default(), &mut layer));
        let archive = layer.finish().unwrap();
        prop_assert!(!String::from_utf8_lossy(&archive).contains(SECRET));
        let _ = unpack_archive(&root, &archive[..]);
        prop_assert_eq!(fs::read_dir(place.path()).unwrap().count(), 2);
        prop_assert_eq!(fs::read_to_string(&secret).unwrap(), SECRET);
    }
}
