//! Every way to copy a volume keeps the same files and attributes.

use std::{fs, os::unix::fs::MetadataExt as _, path::Path, process::Command};

use cluster_tests::{
    Cluster, Host, cache,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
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

/// Returns what a successful command has printed on both streams.
#[track_caller]
fn all_output(host: &Host, line: &str) -> String {
    let output = try_shoal(host, line);
    assert!(output.status.success(), "{output:?}");
    output.stdout + &output.stderr
}

/// Backs up `volume`, and restores it as the volume `restored`.
fn back_up_and_restore(host: &Host, volume: &str) {
    let outside = tempfile::tempdir().unwrap();
    let [target, key] =
        ["target", "key"].map(|name| format!("{}/{name}", outside.path().display()));
    fs::create_dir(&target).unwrap();
    shoal(host, &format!("backup init {target} --recovery-file {key}"));
    let saved = shoal(host, &format!("backup run {volume}"));
    let id = saved.split_whitespace().last().unwrap();
    shoal(
        host,
        &format!("volume restore {volume} --from {id} --as restored"),
    );
}

#[test]
fn the_restic_of_a_distribution_keeps_all_attributes_too() {
    let host = Host::local();
    load_busybox(&host);
    let file = host.path("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();
    shoal(&host, &format!("deploy -f {file} --yes --no-check"));
    let data = |name: &str| format!("{}/volumes/{name}/_data", host.data_root());
    fill(&data("shop_data"));

    back_up_and_restore(&host, "shop_data");
    assert_same(&data("shop_data"), &data("restored"), &[]);
}

#[test]
fn data_that_git_may_ignore_is_not_sent_while_git_fails() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    load_busybox(host);
    let script =
        "mkdir uploads; echo a >uploads/users.json; echo uploads >.gitignore; echo broken >.git";
    output_of(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(host.dir()),
    );
    let file = host.path("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();

    let output = try_shoal(host, &format!("deploy -f {file} --plan"));
    refused(&output, "./uploads may be your development data");
}

#[test]
fn every_copy_of_a_volume_keeps_its_files_and_attributes() {
    let search = std::env::var("PATH").unwrap();
    let search = format!("{}/backups/bin:{search}", cache().unwrap().display());
    let cluster = Cluster::with_hosts(2, |_, host| Ok(host.with_daemon_variable("PATH", &search)));
    cluster.form(2);
    cluster.hosts().iter().for_each(load_busybox);
    let host = cluster.host(0);
    let on = |index: usize, name: &str| {
        format!("{}/volumes/{name}/_data", cluster.host(index).data_root())
    };
    let find = |name: &str| on(usize::from(!Path::new(&on(0, name)).exists()), name);
    let (original, file) = (host.path("seed"), host.path("compose.yaml"));
    fill(&original);
    fs::write(&file, COMPOSE).unwrap();
    let uploads = host.path("uploads");
    fill(&uploads);

    // A fill reports the files that it leaves out. Without a setting, it adds its manifest.
    let deploy = format!("deploy -f {file} --yes --no-check");
    contains_all(
        &all_output(host, &deploy),
        &[
            "devices in ./seed (5, such as device)",
            "devices in ./uploads (5,",
        ],
    );
    let names = shoal(host, "volume ls --cluster --quiet");
    let filled = |path| find(names.lines().find(|name| name.contains(path)).unwrap());
    let reported = ["--no-devices", "--no-specials", "--info=nonreg0"];
    let updated = [&reported[..], &["--exclude=/.shoal-shipped"]].concat();
    assert_same(&original, &filled("seed"), &reported);
    assert_same(&uploads, &filled("uploads"), &updated);

    // A later deployment keeps the attributes of new files. Other times alone are no change.
    let script = "cp -a sparse new-sparse; cp -a program new-program; mv new-program shared; touch -d 2001-01-01 new-*";
    let change = |script| {
        output_of(
            Command::new("sh")
                .args(["-ec", script])
                .current_dir(&uploads),
        )
    };
    change(script);
    shoal(host, &deploy);
    let store = filled("uploads");
    assert_same(
        &uploads,
        &store,
        &[&updated[..], &["--omit-dir-times"]].concat(),
    );
    assert!(
        fs::metadata(format!("{store}/new-sparse"))
            .unwrap()
            .blocks()
            < 100
    );
    change("touch plain");
    contains_all(&all_output(host, &deploy), &["No changes"]);
    let elsewhere = all_output(cluster.host(1), &format!("deploy -f {file} --plan"));
    assert!(!elsewhere.contains("new content"), "{elsewhere}");

    let (first, original) = (find("shop_data"), host.path("original"));
    fill(&first);
    output_of(Command::new("cp").args(["-a", &first, &original]));
    let archive = host.path("data.tar");
    let exported = all_output(host, &format!("volume export --output {archive} shop_data"));
    contains_all(&exported, &["leaves out the volume's sockets (2, such as"]);
    output_of(Command::new("tar").args(["-tf", &archive]));
    shoal(host, &format!("volume import --input {archive} imported"));
    assert_same(&original, &find("imported"), &["--exclude=*socket"]);

    shoal(host, &format!("project -f {file} fork copy"));
    assert_same(&original, &find("copy_data"), &[]);
    shoal(host, "project -p copy rm --volumes --yes");

    back_up_and_restore(host, "shop_data");
    assert_same(&original, &find("restored"), &[]);

    let other = usize::from(first == on(0, "shop_data"));
    shoal(
        host,
        &format!("volume move shop_data {}", Cluster::hostname(other)),
    );
    assert_same(&original, &on(other, "shop_data"), &[]);

    shoal(host, &format!("project -f {file} rename --yes store"));
    assert_same(&original, &find("store_data"), &[]);
}
