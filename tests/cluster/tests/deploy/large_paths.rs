//! A change to a large shipped directory sends, stores and writes only a part of it.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use cluster_tests::{
    Cluster, Host,
    line::{contains_all, load_busybox, shoal},
};

const COMPOSE: &str = r"
services:
  web:
    image: busybox:1
    command: sleep 1000
    restart: always
    stop_grace_period: 0s
    volumes: [./site:/fixed:ro, ./theme:/edited]
    deploy:
      update_config: {monitor: 100ms}
      placement: {constraints: [node.role==worker]}
x-shoal-mounts: {./site: files, ./theme: replace}
";
const FILES: u8 = 40;
const FILE_SIZE: usize = 450_000;
const LIST: &str = "find . -type f ! -name '.shoal*' | sort | while read name; do \
    stat -c '%a %n' $name; md5sum $name; done";

fn write(host: &Host, name: &str, content: &[u8]) {
    for directory in ["site", "theme"] {
        fs::create_dir_all(host.path(&format!("shop/{directory}/sub"))).unwrap();
        fs::write(host.path(&format!("shop/{directory}/{name}")), content).unwrap();
    }
}

/// Returns the bytes of all parts that a node has stored.
fn stored(host: &Host) -> usize {
    let mut find = Command::new("find");
    find.args([&host.data_root(), "-name", "part.tar", "-printf", "%s\n"]);
    let sizes = String::from_utf8(find.output().unwrap().stdout).unwrap();
    sizes
        .lines()
        .map(|size| size.parse::<usize>().unwrap())
        .sum()
}

#[test]
fn the_versions_of_a_large_directory_share_their_unchanged_files() {
    let cluster = Cluster::formed(1, 1);
    let (host, worker) = (cluster.host(0), cluster.host(1));
    load_busybox(host);
    for number in 0..FILES {
        write(
            host,
            &format!("sub/{number}"),
            &vec![b'0' + number; FILE_SIZE],
        );
    }
    fs::write(host.path("shop/compose.yaml"), COMPOSE).unwrap();
    let file = host.path("shop/compose.yaml");
    let deploy = |name: &str| shoal(host, &format!("deploy --yes -p {name} -f {file}"));
    let inside = |name: &str, script: &str| {
        host.shoal(&["exec", &format!("{name}_web"), "sh", "-c", script])
    };
    let list = |name: &str, path: &str| inside(name, &format!("cd {path}; {LIST}"));
    let local = || {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", LIST])
            .env("LC_ALL", "C")
            .current_dir(host.path("shop/site"));
        String::from_utf8(shell.output().unwrap().stdout).unwrap()
    };
    let inodes = || inside("shop", "stat -c %i /fixed/sub/7 /edited/sub/7");

    deploy("shop");
    let (first, kept, before) = (local(), inodes(), [stored(host), stored(worker)]);
    assert_eq!(
        [list("shop", "/fixed"), list("shop", "/edited")],
        [&*first; 2]
    );
    contains_all(&deploy("shop"), &["No changes"]);

    // The same size and the same time do not hide a change.
    write(host, "sub/30", &vec![b'x'; FILE_SIZE]);
    for directory in ["site", "theme"] {
        let path = |name| host.path(&format!("shop/{directory}/sub/{name}"));
        fs::remove_file(path("31")).unwrap();
        fs::set_permissions(path("32"), fs::Permissions::from_mode(0o755)).unwrap();
    }
    deploy("shop");
    assert_eq!(
        [list("shop", "/fixed"), list("shop", "/edited")],
        [&*local(); 2]
    );
    assert_eq!(inodes(), kept);
    for (node, before) in [host, worker].into_iter().zip(before) {
        let added = stored(node) - before;
        assert!(
            (FILE_SIZE..before / 2).contains(&added),
            "{added} of {before}"
        );
    }

    shoal(host, "deploy -p shop --rollback --yes");
    assert_eq!(
        [list("shop", "/fixed"), list("shop", "/edited")],
        [&*first; 2]
    );

    deploy("shop");
    shoal(
        host,
        &format!("project -p shop -f {file} rename store --yes"),
    );
    assert_eq!(
        [list("store", "/fixed"), list("store", "/edited")],
        [&*local(); 2]
    );
    contains_all(&deploy("store"), &["No changes"]);
}
