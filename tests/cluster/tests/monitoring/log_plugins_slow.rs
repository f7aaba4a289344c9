//! Log plugins, with one that is built on Docker's own decoder.

use std::{
    fs,
    process::{Child, Stdio},
    time::{Duration, Instant},
};

use cluster_tests::{
    Cluster, Host, REGISTRY, Registry, busybox_tar, cache,
    line::{contains_all, create, docker, load_busybox, refused, shoal, try_docker, try_shoal},
    send, wait_for, wait_up_to,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const COUNT: &str = "i=0; while :; do i=$((i + 1)); echo $i; usleep 50000; done";

/// Writes the directory of a plugin, and returns its path. Its argument tells it from those of other tests.
fn context(host: &Host, version: &str) -> String {
    let path = host.path("context");
    fs::create_dir_all(format!("{path}/rootfs")).unwrap();
    fs::create_dir_all(host.path("out")).unwrap();
    let program = cache().unwrap().join("log-plugin/plugin");
    fs::copy(program, format!("{path}/rootfs/plugin")).expect("run tests/run.sh --slow");
    fs::write(format!("{path}/rootfs/version"), version).unwrap();
    let config = json!({
        "description": "Writes log entries to files",
        "entrypoint": ["/plugin", host.netns()],
        "interface": {"types": ["docker.logdriver/1.0"], "socket": "log.sock"},
        "env": [{"name": "LEVEL", "value": "info", "settable": ["value"]}],
        "mounts": [{"name": "out", "source": host.path("out"), "destination": "/out", "type": "bind", "options": ["rbind"]}],
    });
    fs::write(format!("{path}/config.json"), config.to_string()).unwrap();
    path
}

fn install(host: &Host) {
    shoal(host, &format!("plugin create files {}", context(host, "1")));
    shoal(host, "plugin enable files");
}

fn entries(host: &Host, container: &str) -> Vec<Value> {
    let text = fs::read_to_string(host.path(&format!("out/{container}"))).unwrap_or_default();
    text.lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect()
}

fn numbers(host: &Host, container: &str) -> Vec<usize> {
    let all = entries(host, container);
    all.iter()
        .filter_map(|own| own["line"].as_str()?.parse().ok())
        .collect()
}

fn plugin_pid(host: &Host) -> u32 {
    let pattern = format!("^/plugin {}$", host.netns());
    let found = || {
        host.in_network("pgrep")
            .args(["-f", &pattern])
            .output()
            .unwrap()
            .stdout
    };
    let pid = wait_for("the plugin", found, |pid| !pid.is_empty());
    String::from_utf8(pid).unwrap().trim().parse().unwrap()
}

/// Returns what the plugin has received for two containers, which the Docker CLI runs.
fn sample(host: &Host, name: &str) -> Vec<Value> {
    let run = format!(
        "run --name {name} --network none --label tier=web --log-driver {REGISTRY}/files --log-opt any=thing busybox:1 sh -c"
    );
    let script = "echo one; echo; sleep 0.3; echo two >&2; sleep 0.3; head -c 40000 /dev/zero | tr '\\0' x; echo; printf unfinished";
    host.docker(&[&run.split(' ').collect::<Vec<_>>()[..], &[script]].concat());
    let is_whole = |all: &Vec<Value>| all.last().is_some_and(|own| own["line"] == "unfinished");
    let mut all = wait_for("the last entry", || entries(host, name), is_whole);
    all[0]["info"]["ContainerName"].take();
    all
}

/// Debian's dockerd in the place of a host's daemon. It stops on drop.
struct Dockerd(Child, String);

impl Dockerd {
    fn start(host: &Host) -> Self {
        let script = "mount -t tmpfs tmpfs /run; export PATH=$0/usr/sbin:$0/usr/bin:$PATH; \
            exec dockerd --host $1 --data-root $2 --bridge none --iptables=false --group root";
        let mut command = host.in_network("unshare");
        command
            .args(["--mount", "sh", "-ec", script])
            .arg(cache().unwrap().join("docker"));
        command
            .args([host.socket(), host.path("docker")])
            .stderr(Stdio::null());
        let dockerd = Self(command.spawn().unwrap(), host.path("docker"));
        wait_for(
            "dockerd",
            || try_docker(host, "info"),
            |output| output.status.success(),
        );
        dockerd
    }
}

impl Drop for Dockerd {
    fn drop(&mut self) {
        send(self.0.id(), Signal::SIGTERM);
        let _ = self.0.wait();
        let _ = fs::remove_dir_all(&self.1);
    }
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_plugin_that_shoal_has_pushed_receives_the_same_entries_under_dockerd() {
    let mut host = Host::local();
    let (_registry, name) = (Registry::start(&host, false), format!("{REGISTRY}/files"));
    load_busybox(&host);
    docker(
        &host,
        &format!("plugin create {name} {}", context(&host, "1")),
    );
    docker(&host, &format!("plugin enable {name}"));
    let ours = sample(&host, "ours");
    assert_eq!(ours.len(), 8, "{ours:?}");
    contains_all(&shoal(&host, "logs ours"), &["one\n"]);
    docker(&host, &format!("plugin push {name}"));
    docker(&host, &format!("plugin rm -f {name}"));
    host.stop_daemon();

    let _dockerd = Dockerd::start(&host);
    docker(
        &host,
        &format!(
            "import {} busybox:1",
            busybox_tar(host.dir()).unwrap().display()
        ),
    );
    docker(
        &host,
        &format!("plugin install --grant-all-permissions {name}"),
    );
    assert_eq!(ours, sample(&host, "theirs"));
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_frozen_or_killed_plugin_blocks_no_container_and_is_a_problem() {
    let mut host = Host::local();
    load_busybox(&host);
    install(&host);
    host.shoal(&[
        "run",
        "-d",
        "--name",
        "count",
        "--log-driver",
        "files",
        "busybox:1",
        "sh",
        "-c",
        COUNT,
    ]);
    let progress = |host: &Host| {
        let written = shoal(host, "logs count").lines().count();
        wait_for(
            "the plugin to catch up",
            || numbers(host, "count"),
            |all| all.last() > Some(&written),
        )
    };
    let problems = |host: &Host| try_shoal(host, "status").stdout;
    progress(&host);

    let plugin = plugin_pid(&host);
    send(plugin, Signal::SIGSTOP);
    let began = Instant::now();
    shoal(&host, "run --rm --log-driver files busybox:1 seq 100000");
    assert!(began.elapsed() < Duration::from_secs(30));
    let status = wait_up_to(
        Duration::from_mins(2),
        "the problem",
        || problems(&host),
        |text| text.contains("log plugin files"),
    );
    contains_all(&status, &["does not take the output"]);
    send(plugin, Signal::SIGCONT);
    let all = progress(&host);
    assert_eq!(
        all,
        (1..=all.len()).collect::<Vec<_>>(),
        "a stall neither loses nor repeats a line"
    );
    wait_for(
        "the problem to end",
        || problems(&host),
        |text| !text.contains("log plugin"),
    );

    // Frozen first, so that it has read no line that it has not written.
    send(plugin, Signal::SIGSTOP);
    send(plugin, Signal::SIGKILL);
    progress(&host);
    host.kill_daemon();
    host.start();
    let mut all = progress(&host);
    all.sort_unstable();
    all.dedup();
    assert!(all.len() + 1 >= all[all.len() - 1], "{all:?}");

    shoal(
        &host,
        "run -d --name wrong --log-driver files --log-opt refuse=hunter2 busybox:1 echo line",
    );
    let status = wait_up_to(
        Duration::from_mins(2),
        "the problem",
        || problems(&host),
        |text| text.contains("wrong"),
    );
    contains_all(&status, &["invalid value <refuse>"]);
    refused(
        &try_shoal(&host, "plugin disable files"),
        "is in use by container",
    );
    shoal(&host, "rm -f count wrong");
    shoal(&host, "plugin rm -f files");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn an_upgrade_keeps_the_settings_and_the_output_of_the_meantime() {
    let host = Host::local();
    let (_registry, name) = (Registry::start(&host, false), format!("{REGISTRY}/files"));
    load_busybox(&host);
    for version in ["1", "2"] {
        shoal(
            &host,
            &format!("plugin create {name}:{version} {}", context(&host, version)),
        );
        shoal(&host, &format!("plugin push {name}:{version}"));
        shoal(&host, &format!("plugin rm {name}:{version}"));
    }
    shoal(
        &host,
        &format!("plugin install --grant-all-permissions --alias files {name}:1 LEVEL=debug"),
    );
    host.shoal(&[
        "run",
        "-d",
        "--name",
        "count",
        "--log-driver",
        "files",
        "busybox:1",
        "sh",
        "-c",
        COUNT,
    ]);
    wait_for("a line", || numbers(&host, "count"), |all| !all.is_empty());
    let identity = || shoal(&host, "plugin inspect -f {{.Id}}{{.Settings.Env}} files");
    let before = identity();

    let upgrade = |rest: &str| try_shoal(&host, &format!("plugin upgrade files {name}:{rest}"));
    refused(&upgrade("2"), "Disable it first");
    shoal(&host, "plugin disable -f files");
    refused(&upgrade("2"), "--grant-all-permissions");
    assert!(!upgrade("3 --grant-all-permissions").status.success());
    upgrade("2 --grant-all-permissions").success("upgrade");
    shoal(&host, "plugin enable files");
    assert_eq!(identity(), before);

    let written = shoal(&host, "logs count").lines().count();
    let all = wait_for(
        "the new version",
        || numbers(&host, "count"),
        |all| all.last() > Some(&written),
    );
    assert!(all.len() + 1 >= all[all.len() - 1], "{all:?}");
    assert!(
        entries(&host, "count")
            .iter()
            .any(|own| own["version"] == "2")
    );
    shoal(&host, "rm -f count");
    shoal(&host, "plugin rm -f files");
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_service_runs_only_on_the_nodes_that_have_its_plugin() {
    let cluster = Cluster::formed(1, 1);
    let (manager, worker) = (cluster.host(0), cluster.host(1));
    [manager, worker].into_iter().for_each(load_busybox);
    let options = "--name web --replicas 2 --log-driver files";
    refused(
        &try_shoal(manager, &format!("service create {options} busybox:1")),
        "no log driver named 'files' is registered on any node",
    );
    contains_all(
        &try_shoal(manager, "run --log-driver files busybox:1 true").stderr,
        &["no log driver named 'files'"],
    );

    install(manager);
    create(manager, options, COUNT);
    manager.wait_running("web", 2);
    let files = || fs::read_dir(manager.path("out")).unwrap().count();
    wait_for("the output of both tasks", files, |count| *count == 2);
    shoal(manager, "service rm web");
    shoal(manager, "plugin rm -f files");
}
