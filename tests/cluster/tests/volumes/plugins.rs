//! Volume plugins, with Debian's `rclone serve docker` as an external plugin and as an installed one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Child, Command},
};

use cluster_tests::{
    Cluster, Host, REGISTRY, Registry, busybox_tar, cache,
    line::{contains_all, docker, load_busybox, refused, same, shoal, try_docker, try_shoal},
    send, wait_for,
};
use nix::{
    sched::{CloneFlags, unshare},
    sys::signal::Signal,
};
use serde_json::{Value, json};

/// Returns a program of the packages that `tests/run.sh` unpacks.
fn program(name: &str) -> PathBuf {
    let unpacked = cache().unwrap().join("rclone");
    let mut paths = ["usr/bin", "bin"]
        .into_iter()
        .map(|directory| unpacked.join(directory).join(name));
    paths
        .find(|path| path.exists())
        .expect("run tests/run.sh --prepare")
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Gives this thread and its processes their own mount namespace with an empty `/run`.
fn use_private_mounts() {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    run(Command::new("mount").args(["--make-rprivate", "/"]));
    cluster_tests::release_other_mounts().unwrap();
    run(Command::new("mount").args(["-t", "tmpfs", "tmpfs", "/run"]));
}

#[track_caller]
fn wait_unmounted() {
    let count = || {
        let mounts = fs::read_to_string("/proc/thread-self/mountinfo").unwrap();
        mounts.matches("fuse.rclone").count()
    };
    wait_for("rclone's mounts to be gone", count, |count| *count == 0);
}

/// An external plugin, which is killed on drop.
struct Rclone(Child);

impl Rclone {
    /// Starts the plugin. Its state is in the private `/run`.
    fn start(host: &Host) -> Self {
        fs::create_dir_all("/run/docker/plugins").unwrap();
        let child = host
            .in_network("env")
            .arg(format!(
                "PATH={}",
                program("fusermount").parent().unwrap().display()
            ))
            .arg(program("rclone"))
            .args(["serve", "docker", "--base-dir", "/run/rclone/volumes"])
            .args(["--cache-dir", "/run/rclone/cache", "--config", "/dev/null"])
            .spawn();
        let rclone = Self(child.unwrap());
        let drivers = || shoal(host, "info --format {{.Plugins.Volume}}");
        wait_for("the plugin to be listed", drivers, |text| {
            text == "[local rclone]\n"
        });
        rclone
    }
}

impl Drop for Rclone {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn a_volume_from_an_external_plugin_stays_usable_after_the_daemon_is_killed() {
    use_private_mounts();
    let mut host = Host::local();
    load_busybox(&host);
    let rclone = Rclone::start(&host);
    let store = host.path("store");
    fs::create_dir(&store).unwrap();

    let without_remote = try_docker(&host, "volume create -d rclone data");
    refused(&without_remote, "must have either remote or backend type");
    let create = format!("volume create -d rclone -o remote={store} data");
    docker(&host, &create);
    shoal(&host, &create);
    refused(
        &try_docker(&host, "volume create data"),
        "driver rclone already has a volume named data",
    );
    assert_eq!(
        docker(&host, "volume ls --format {{.Driver}}:{{.Name}}"),
        "rclone:data\n"
    );

    // The volume is populated from the image, and two containers share one mount. rclone cannot store symbolic links.
    docker(
        &host,
        "run --name seed --network none busybox:1 cp /etc/passwd /root",
    );
    docker(&host, "commit seed seeded");
    docker(&host, "run -d --name first -v data:/root seeded sleep 1000");
    docker(
        &host,
        "run --rm -v data:/data busybox:1 cp /data/passwd /data/copy",
    );
    let copy = || fs::read_to_string(format!("{store}/copy")).unwrap_or_default();
    wait_for("rclone's upload", copy, |text| text.contains("www:x:33"));
    assert_eq!(
        docker(&host, "inspect first --format {{(index .Mounts 0).Driver}}"),
        "rclone\n"
    );
    refused(&try_docker(&host, "volume rm data"), "volume is in use");
    let events =
        "events --since 1h --until 0s --filter event=mount --format {{.Actor.Attributes.driver}}";
    wait_for(
        "the mount events",
        || docker(&host, events),
        |drivers| drivers.starts_with("rclone\n"),
    );

    host.kill_daemon();
    host.start();
    contains_all(&docker(&host, "exec first cat /root/copy"), &["www:x:33"]);
    docker(&host, "kill first");
    wait_unmounted();
    docker(
        &host,
        &format!("cp first:/root/copy {}", host.path("copied")),
    );
    docker(&host, "rm first");
    docker(&host, "run --name exited -v data:/data busybox:1 true");
    wait_unmounted();
    docker(&host, "rm exited");

    let anonymous = format!("type=volume,dst=/data,volume-driver=rclone,volume-opt=remote={store}");
    contains_all(
        &docker(
            &host,
            &format!("run --rm --mount {anonymous} busybox:1 ls /data"),
        ),
        &["copy"],
    );
    docker(&host, "volume prune --all --force");
    wait_for(
        "one volume",
        || docker(&host, "volume ls -q"),
        |names| names == "data\n",
    );
    docker(&host, "volume rm data");
    wait_unmounted();
    assert_eq!(docker(&host, "volume ls -q"), "");

    // A plugin that is gone affects only its own volumes.
    docker(&host, &create);
    drop(rclone);
    docker(&host, "run --rm -v other:/data busybox:1 true");
    contains_all(
        &try_shoal(&host, "volume ls").stderr,
        &["rclone did not answer"],
    );
    refused(
        &try_docker(&host, "volume rm data"),
        "volume plugin rclone did not answer",
    );
    docker(&host, "volume rm --force data");
    assert_eq!(docker(&host, "volume ls -q"), "other\n");
}

/// Packs rclone with its libraries, and returns the path of the archive.
fn plugin_layer(host: &Host) -> String {
    let (archive, root) = (host.path("plugin.tar"), host.dir().join("plugin"));
    let add = |file: &Path, path: &str| {
        let link = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(file, link).unwrap();
    };
    add(&program("rclone"), "usr/bin/rclone");
    add(&program("fusermount"), "usr/bin/fusermount");
    let libraries = run(Command::new("ldd").arg(program("rclone")));
    for path in libraries
        .split_whitespace()
        .filter(|word| word.starts_with('/'))
    {
        add(Path::new(path), path);
    }
    run(Command::new("tar")
        .args(["--dereference", "-cf", &archive, "-C"])
        .arg(root)
        .arg("."));
    archive
}

fn plugin_config() -> Value {
    json!({
        "description": "rclone for tests",
        "interface": {"socket": "rclone.sock", "types": ["docker.volumedriver/1.0"]},
        "entrypoint": ["rclone", "serve", "docker", "--base-dir", "/mnt", "--cache-dir", "/cache", "--config", "/dev/null"],
        "args": {"name": "args", "settable": ["value"]},
        "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
        "network": {"type": "host"},
        "mounts": [{"name": "store", "source": "", "destination": "/store", "type": "bind", "settable": ["source"]}],
        "propagatedMount": "/mnt",
    })
}

/// Returns the process of the plugin with this ID.
fn plugin_pid(id: &str) -> Option<u32> {
    fs::read_dir("/proc").unwrap().flatten().find_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let is_rclone = fs::read_to_string(entry.path().join("comm")).ok()? == "rclone\n";
        let mounts = || fs::read_to_string(entry.path().join("mountinfo")).unwrap_or_default();
        (is_rclone && mounts().contains(id)).then_some(pid)
    })
}

#[test]
fn tasks_run_on_nodes_that_have_their_volume_plugin() {
    use_private_mounts();
    let mut cluster = Cluster::formed(1, 1);
    cluster.import("busybox", busybox_tar);
    let (manager, host) = (cluster.host(0), cluster.host(1));
    let store = host.path("store");
    fs::create_dir(&store).unwrap();
    fs::write(format!("{store}/greeting"), "hello\n").unwrap();

    let mount = "type=volume,src=data,dst=/data,volume-driver=rclone,volume-opt=remote=/store";
    let options = "--detach --no-resolve-image --name web --replicas 2 --stop-grace-period 0s";
    docker(
        manager,
        &format!("service create {options} --mount {mount} busybox sleep 1000"),
    );
    wait_for(
        "the tasks to wait for the plugin",
        || shoal(manager, "service ps --no-trunc --format {{.Error}} web"),
        |errors| {
            errors.contains("(missing plugin on 2 nodes): no node has the volume plugin rclone")
        },
    );

    let registry = Registry::start(host, false);
    registry.push_plugin("storage/rclone", &plugin_config(), &plugin_layer(host));
    let install = format!("plugin install --alias rclone {REGISTRY}/storage/rclone");
    let asked = try_shoal(host, &install);
    refused(&asked, "--grant-all-permissions");
    contains_all(
        &asked.stdout,
        &[
            "network: [host]",
            "device: [/dev/fuse]",
            "capabilities: [CAP_SYS_ADMIN]",
        ],
    );
    let install = format!("{install} --grant-all-permissions --disable args=--no-such-flag");
    contains_all(&docker(host, &install), &["Installed plugin"]);
    refused(
        &try_shoal(host, &install),
        "plugin rclone:latest already exists",
    );
    refused(
        &try_shoal(host, "plugin enable rclone"),
        "unknown flag: --no-such-flag",
    );
    refused(
        &try_docker(host, "plugin set rclone other=1"),
        "not found in the plugin configuration",
    );
    // rclone 1.60 deadlocks when it restores a mount from its saved state.
    shoal(
        host,
        &format!("plugin set rclone args=--forget-state store.source={store}"),
    );
    docker(host, "plugin enable rclone");
    same(host, "plugin ls");
    same(
        host,
        "plugin inspect rclone --format {{.Name}}:{{.Enabled}}:{{.Config.Interface.Socket}}",
    );

    let tasks = cluster.wait_running(0, "web", 2);
    let node = Cluster::hostname(1);
    assert!(tasks.iter().all(|task| task.node == node), "{tasks:?}");
    let greeting = format!("/proc/{}/root/data/greeting", tasks[0].pid);
    assert_eq!(fs::read_to_string(&greeting).unwrap(), "hello\n");
    refused(
        &try_docker(host, "plugin disable rclone"),
        "in use by volume data",
    );
    refused(&try_shoal(host, "plugin rm rclone"), "is enabled");

    let id = shoal(host, "plugin inspect rclone --format {{.Id}}");
    let pid = plugin_pid(id.trim()).unwrap();
    cluster.host_mut(1).kill_daemon();
    cluster.host_mut(1).start();
    let (manager, host) = (cluster.host(0), cluster.host(1));
    let read = "run --rm --network none -v data:/data busybox cat /data/greeting";
    assert_eq!(docker(host, read), "hello\n");
    assert_eq!(plugin_pid(id.trim()), Some(pid));

    // After a crash of the plugin, new containers get a working mount although the tasks still hold the broken one.
    send(pid, Signal::SIGKILL);
    wait_for(
        "the plugin to restart",
        || plugin_pid(id.trim()),
        |now| now.is_some_and(|now| now != pid),
    );
    assert_eq!(docker(host, read), "hello\n");

    docker(manager, "service rm web");
    wait_for(
        "the volume to be removed",
        || try_docker(host, "volume rm data"),
        |output| output.status.success(),
    );
    wait_unmounted();
    shoal(host, "plugin disable rclone");
    assert_eq!(plugin_pid(id.trim()), None);
    docker(host, "plugin rm rclone");
    assert_eq!(shoal(host, "plugin ls --quiet"), "");
    let files = fs::read_dir(format!("{}/engine/plugins", host.data_root()));
    assert_eq!(files.unwrap().count(), 0);
}

#[test]
fn the_daemon_rejects_storage_options_that_it_cannot_provide() {
    let host = Host::new()
        .unwrap()
        .with_file_system("ext4", "")
        .unwrap()
        .into_local();
    let registry = Registry::start(&host, false);
    registry.push("image", "latest");
    for (line, message) in [
        (format!("plugin install {REGISTRY}/image"), "not a plugin"),
        ("plugin enable missing".to_owned(), "not found"),
        (
            "create --volume-driver missing:1 -v data:/data shoal/hello".to_owned(),
            "plugin \"missing:1\" not found",
        ),
        (
            "volume create -o size=10m data".to_owned(),
            "no quota support",
        ),
        (
            "create --storage-opt size=10m shoal/hello".to_owned(),
            "no quota support",
        ),
        (
            "create --storage-opt size=big shoal/hello".to_owned(),
            "invalid size",
        ),
    ] {
        refused(&try_shoal(&host, &line), message);
    }
    assert_eq!(shoal(&host, "volume ls -q") + &shoal(&host, "ps -aq"), "");
}
