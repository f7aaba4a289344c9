//! Malicious images cannot change the host, and are refused with an explanation.

use std::{fs, path::Path, process::Command};

use cluster_tests::{Host, busybox_tar, wait_for};

/// Creates an archive with these entries. `NAME -> TARGET` is a symlink, `NAME = TARGET` is a hard
/// link, and anything else is a regular file.
fn archive(host: &Host, entries: &[String]) -> String {
    let script = "import sys, tarfile, io\n\
        with tarfile.open(sys.argv[1], 'w') as tar:\n\
        \x20   for entry in sys.argv[2:]:\n\
        \x20       words = entry.split(' ')\n\
        \x20       info = tarfile.TarInfo(words[0])\n\
        \x20       if len(words) == 3:\n\
        \x20           info.type = tarfile.SYMTYPE if words[1] == '->' else tarfile.LNKTYPE\n\
        \x20           info.linkname = words[2]\n\
        \x20           tar.addfile(info)\n\
        \x20       else:\n\
        \x20           info.size = 4\n\
        \x20           tar.addfile(info, io.BytesIO(b'evil'))\n";
    let path = host.path("evil.tar");
    let made = Command::new("/usr/bin/python3")
        .args(["-c", script, &path])
        .args(entries)
        .status()
        .unwrap();
    assert!(made.success());
    path
}

#[test]
fn importing_an_image_fails_if_a_path_escapes_the_layer() {
    let host = Host::local();
    let outside = host.dir().join("outside");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("precious"), "mine").unwrap();
    let images = || files(&Path::new(&host.data_root()).join("image"));
    let before = images();
    let out = outside.display().to_string();
    let up = "../".repeat(20) + out.trim_start_matches('/');
    for (entries, words) in [
        (vec![format!("{up}/new")], "points outside the layer"),
        (
            vec![format!("a/../../{up}/new")],
            "points outside the layer",
        ),
        (
            vec![format!("l -> {out}"), "l/new".into()],
            "cannot open its parent directory",
        ),
        (
            vec![format!("l -> {up}"), "l/precious".into()],
            "cannot open its parent directory",
        ),
        (
            vec!["a -> b".into(), "b -> a".into(), "a/new".into()],
            "cannot open its parent directory",
        ),
        (
            vec![format!("stolen = {out}/precious")],
            "not in this layer",
        ),
        (
            vec![format!("stolen = {up}/precious")],
            "points outside the layer",
        ),
    ] {
        let path = archive(&host, &entries);
        for client in [Host::try_shoal, Host::try_docker] {
            let refused =
                client(&host, &["import", &path, "evil:1"]).refusal("import what reaches out");
            assert!(refused.contains(words), "{entries:?}: {refused}");
        }
    }
    assert_eq!(
        fs::read_to_string(outside.join("precious")).unwrap(),
        "mine"
    );
    assert_eq!(files(&outside).len(), 1, "a file was created outside");
    assert!(!host.shoal(&["images"]).contains("evil"));
    wait_for("nothing to be left", images, |now| *now == before);
}

/// Lists the regular files below `directory`.
fn files(directory: &Path) -> Vec<String> {
    let found = Command::new("find")
        .arg(directory)
        .args(["-type", "f"])
        .output()
        .unwrap();
    let found = String::from_utf8(found.stdout).unwrap();
    let mut files: Vec<String> = found.lines().map(str::to_owned).collect();
    files.sort();
    files
}

#[test]
fn device_nodes_in_an_image_cannot_be_opened() {
    let host = Host::local();
    busybox_tar(host.dir()).unwrap();
    let root = host.dir().join("rootfs");
    // The host's first disk, and kernel memory.
    let disks = fs::read_to_string("/proc/partitions").unwrap();
    let disk: Vec<&str> = disks
        .lines()
        .nth(2)
        .unwrap_or("8 0")
        .split_whitespace()
        .collect();
    for (name, kind, major, minor) in [("disk", "b", disk[0], disk[1]), ("mem", "c", "1", "1")] {
        let node = root.join(name);
        let made = Command::new("mknod")
            .arg(node)
            .args(["-m", "666", kind, major, minor])
            .status();
        assert!(made.unwrap().success());
    }
    let tar = host.path("devices.tar");
    let packed = Command::new("tar")
        .arg("-C")
        .arg(&root)
        .args(["-cf", &tar, "."])
        .status();
    assert!(packed.unwrap().success());
    host.shoal(&["import", &tar, "devices"]);
    let script = "ls -l /disk /mem; head -c 1 /disk && echo read; head -c 1 /mem && echo read; echo END; \
                  sleep 1000";
    let head = [
        "service", "create", "--detach", "--name", "thief", "devices",
    ];
    host.shoal(&[&head[..], &["sh", "-c", script]].concat());
    let log = wait_for(
        "the container's attempts to finish",
        || {
            let output = host.try_shoal(&["service", "logs", "--raw", "thief"]);
            output.stdout + &output.stderr
        },
        |log| log.contains("END") && log.matches("head: ").count() == 2,
    );
    assert_eq!(log.matches("peration not permitted").count(), 2, "{log}");
    assert!(!log.contains("read\n"), "{log}");
}
