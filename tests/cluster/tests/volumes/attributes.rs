//! Every way to copy a volume keeps the same files and attributes.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Command};

use cluster_tests::{
    Cluster, cache,
    line::{load_busybox, shoal},
};

const COMPOSE: &str = "
name: shop
x-shoal-mounts: {./seed: data}
services:
  app:
    image: busybox:1
    command: sleep 1000
    stop_grace_period: 0s
    volumes: ['data:/data', './seed:/seed', './uploads:/store']
    deploy: {update_config: {monitor: 200ms}}
volumes: {data: }
";

fn output_of(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn fill(directory: &str) {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/programs/every_kind_of_file.py"
    );
    output_of(Command::new("/usr/bin/python3").args([script, directory]));
}

#[track_caller]
fn assert_same(original: &str, copy: &str, flags: &[&str]) {
    let mut rsync = Command::new("rsync");
    rsync.args([
        "-naHAXc",
        "--delete",
        "--itemize-changes",
        "--modify-window=-1",
    ]);
    rsync
        .args(flags)
        .args([original, copy].map(|path| format!("{path}/")));
    assert_eq!(output_of(&mut rsync), "", "{copy}");

    let sparse = fs::metadata(format!("{copy}/sparse")).unwrap();
    assert!(
        sparse.blocks() * 512 < sparse.len() / 4,
        "{copy} has no holes"
    );
}

#[test]
fn every_copy_of_a_volume_keeps_its_files_and_attributes() {
    let search = std::env::var("PATH").unwrap();
    let search = format!("{}/backups/bin:{search}", cache().unwrap().display());
    let cluster = Cluster::with_hosts(2, |_, host| Ok(host.with_daemon_variable("PATH", &search)));
    cluster.form(1);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    let on = |index: usize, name: &str| {
        format!("{}/volumes/{name}/_data", cluster.host(index).data_root())
    };
    let find = |name: &str| on(usize::from(!Path::new(&on(0, name)).exists()), name);
    let (original, file) = (host.path("seed"), host.path("compose.yaml"));
    fill(&original);
    fs::write(&file, COMPOSE).unwrap();
    let upload = |name: &str| {
        let script = "import os, sys; open(sys.argv[1], 'w').write('a'); os.setxattr(sys.argv[1], 'user.type', b'png')";
        let path = host.path(&format!("uploads/{name}"));
        output_of(Command::new("/usr/bin/python3").args(["-c", script, &path]));
    };
    fs::create_dir(host.path("uploads")).unwrap();
    upload("first.bin");

    shoal(host, &format!("deploy -f {file} --yes --no-check"));
    let names = shoal(host, "volume ls --cluster --quiet");
    let seeded = names.lines().find(|name| name.contains("seed")).unwrap();
    assert_same(
        &original,
        &find(seeded),
        &["--no-devices", "--no-specials", "--info=nonreg0"],
    );

    // Without a setting, each deployment sends the directory's changes.
    upload("second.bin");
    shoal(host, &format!("deploy -f {file} --yes --no-check"));
    let store = find(names.lines().find(|name| name.contains("uploads")).unwrap());
    let script = "import os, sys; print(*(os.getxattr(own, 'user.type') for own in sys.argv[1:]))";
    let files = ["first", "second"].map(|name| format!("{store}/{name}.bin"));
    let types = output_of(
        Command::new("/usr/bin/python3")
            .args(["-c", script])
            .args(files),
    );
    assert_eq!(types, "b'png' b'png'\n");

    let first = find("shop_data");
    fill(&first);
    let archive = host.path("data.tar");
    shoal(host, &format!("volume export --output {archive} shop_data"));
    shoal(host, &format!("volume import --input {archive} imported"));
    assert_same(&first, &find("imported"), &[]);
    let original = find("imported");

    shoal(host, &format!("project -f {file} fork copy"));
    assert_same(&original, &find("copy_data"), &[]);
    shoal(host, "project -p copy rm --volumes --yes");

    let outside = tempfile::tempdir().unwrap();
    let [target, key] =
        ["target", "key"].map(|name| format!("{}/{name}", outside.path().display()));
    fs::create_dir(&target).unwrap();
    shoal(host, &format!("backup init {target} --recovery-file {key}"));
    let saved = shoal(host, "backup run shop_data");
    let id = saved.split_whitespace().last().unwrap();
    shoal(
        host,
        &format!("volume restore shop_data --from {id} --as restored"),
    );
    // restic restores each name of a pipe as a separate one.
    assert_same(&original, &find("restored"), &["--exclude=second-pipe"]);

    let other = usize::from(first == on(0, "shop_data"));
    shoal(
        host,
        &format!("volume move shop_data {}", Cluster::hostname(other)),
    );
    assert_same(&original, &on(other, "shop_data"), &[]);

    shoal(host, &format!("project -f {file} rename --yes store"));
    assert_same(&original, &find("store_data"), &[]);
}
