//! Tests of the creation and removal of volumes.

use proptest::prelude::*;

use super::*;

fn store() -> (tempfile::TempDir, Volumes) {
    let directory = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(directory.path().join("volumes")).unwrap();
    (directory, volumes)
}

#[test]
fn a_volume_is_made_once_and_found_again() {
    let (directory, volumes) = store();
    let labels = [("a".to_owned(), "b".to_owned())].into();
    let made = volumes
        .ensure("data", &labels, &BTreeMap::new(), None)
        .unwrap();
    assert!(made.is_new);
    let made = Volume {
        is_new: false,
        ..made
    };
    fs::write(made.mountpoint.join("x"), "kept").unwrap();
    assert_eq!(
        volumes
            .ensure("data", &BTreeMap::new(), &BTreeMap::new(), None)
            .unwrap(),
        made
    );
    drop(volumes);
    let again = Volumes::open(directory.path().join("volumes")).unwrap();
    assert_eq!(again.list().unwrap(), std::slice::from_ref(&made));
    assert_eq!(fs::read(made.mountpoint.join("x")).unwrap(), b"kept");
}

#[test]
fn one_in_use_stays() {
    let (_directory, volumes) = store();
    volumes
        .ensure("data", &BTreeMap::new(), &BTreeMap::new(), None)
        .unwrap();
    let refused = volumes
        .remove("data", || vec!["c1".to_owned()])
        .unwrap_err();
    assert_eq!(refused.to_string(), "remove data: volume is in use - [c1]");
    volumes.remove("data", Vec::new).unwrap();
    let gone = volumes.remove("data", Vec::new).unwrap_err();
    assert_eq!(gone.to_string(), "get data: no such volume");
    assert!(volumes.list().unwrap().is_empty());
}

#[test]
fn anonymous_ones_go_with_their_owner() {
    let (_directory, volumes) = store();
    let owner = ContainerId::from_random([1; 32]);
    let anonymous = ContainerId::from_random([2; 32]).to_string();
    volumes
        .ensure("named", &BTreeMap::new(), &BTreeMap::new(), None)
        .unwrap();
    volumes
        .ensure(&anonymous, &BTreeMap::new(), &BTreeMap::new(), Some(owner))
        .unwrap();
    assert!(volumes.get(&anonymous).unwrap().is_anonymous());
    let (removed, errors) = volumes.remove_owned(|id| *id == owner);
    assert_eq!((removed, errors.len()), (vec![anonymous], 0));
    let left: Vec<_> = volumes
        .list()
        .unwrap()
        .into_iter()
        .map(|v| v.name)
        .collect();
    assert_eq!(left, ["named"]);
}

#[test]
fn what_a_crash_left_half_done_goes() {
    let (directory, volumes) = store();
    let dir = directory.path().join("volumes");
    fs::create_dir_all(dir.join(".making/half/_data")).unwrap();
    fs::create_dir_all(dir.join(".removing/old.1/_data")).unwrap();
    assert!(volumes.list().unwrap().is_empty());
    let volumes = Volumes::open(dir.clone()).unwrap();
    assert!(
        fs::read_dir(dir.join(".removing"))
            .unwrap()
            .next()
            .is_none()
    );
    volumes
        .ensure("half", &BTreeMap::new(), &BTreeMap::new(), None)
        .unwrap();
}

#[test]
fn options_are_checked_kept_and_go_with_the_volume() {
    let (_directory, volumes) = store();
    let ensure = |options: &[(&str, &str)]| {
        let options = options.iter().map(|(k, v)| ((*k).into(), (*v).into()));
        volumes.ensure("nas", &BTreeMap::new(), &options.collect(), None)
    };
    let refused = ensure(&[("type", "nfs")]).unwrap_err().to_string();
    assert!(
        refused.starts_with("missing required option: \"device\""),
        "{refused}"
    );
    assert!(volumes.list().unwrap().is_empty());
    let made = ensure(&[("type", "nfs"), ("device", ":/x")]).unwrap();
    assert_eq!(made.options["device"], ":/x");
    let found = ensure(&[]).unwrap();
    assert!(made.is_new && !found.is_new);
    assert_eq!(
        found.options, made.options,
        "one that exists stays as it is"
    );
    volumes.remove("nas", Vec::new).unwrap();
    assert!(volumes.list().unwrap().is_empty());
}

#[test]
fn names_are_dockers() {
    for good in ["ab", "a_1.b-c", "0a"] {
        assert!(check_name(good).is_ok(), "{good:?}");
    }
    for bad in ["", "a", ".a", "a/b", "../x", "a b", "-a"] {
        assert!(check_name(bad).is_err(), "{bad:?}");
    }
    assert!(check_name(&"a".repeat(255)).is_ok());
    let long = check_name(&"a".repeat(256)).unwrap_err().to_string();
    assert!(long.ends_with("the limit is 255"), "{long}");
}

proptest! {
    #[test]
    fn no_name_leads_out_of_the_store(name in ".{0,12}") {
        if check_name(&name).is_ok() {
            let path = Path::new("/v").join(&name);
            prop_assert_eq!(path.parent(), Some(Path::new("/v")));
            prop_assert!(path.components().count() == 3);
        }
    }
}
