//! Kills the daemon or the supervisor during container commands. Acknowledged changes must persist,
//! and nothing may leak.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    process::Stdio,
    thread,
    time::Duration,
};

use cluster_tests::{
    Host,
    line::{docker, load_busybox, shoal, try_docker},
    send, wait_for,
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use serde_json::json;

/// Returns the number of kills. `SHOAL_CRASHES` overrides it.
pub(crate) fn rounds() -> u64 {
    let asked = std::env::var("SHOAL_CRASHES").ok();
    asked.and_then(|text| text.parse().ok()).unwrap_or(30)
}

/// A container's acknowledged state. `None` means that a command was interrupted, so either outcome
/// is valid.
#[derive(Debug, Default)]
struct Known {
    state: Option<&'static str>,
    name: Option<String>,
}

/// The effect of a successful command on its container.
enum Effect {
    State(&'static str),
    /// Has no effect on a container that has never started.
    Stopped,
    Name(String),
    Removed,
    Nothing,
}

/// Every command that changes something, for a container that runs `sleep`.
fn commands(old: &str, round: u64) -> Vec<(String, Effect)> {
    use Effect::{Name, Nothing, Removed, State, Stopped};
    let at = |words: &str, effect| (format!("{words} {old}"), effect);
    let made = |words: &str, effect| (format!("{words} busybox:1 sleep 1000"), effect);
    vec![
        made("create --pull never", State("created")),
        made(
            "run --detach --pull never --publish 80 -v /data",
            State("running"),
        ),
        made(
            "run --detach --pull never --init --pids-limit 50",
            State("running"),
        ),
        (
            "run --detach --pull never --restart always busybox:1 sleep 0.05".to_owned(),
            Nothing,
        ),
        ("run --rm --pull never busybox:1 true".to_owned(), Nothing),
        at("rm --force --volumes", Removed),
        at("restart --time 0", State("running")),
        at("start", State("running")),
        at("stop --time 0", Stopped),
        at("kill", State("exited")),
        at("pause", State("paused")),
        at("unpause", State("running")),
        (
            format!("rename {old} renamed-{round}"),
            Name(format!("renamed-{round}")),
        ),
        at("update --memory 64m --memory-swap 64m", Nothing),
        (format!("exec {old} true"), Nothing),
        (format!("cp /etc/hostname {old}:/tmp/copied"), Nothing),
        (format!("commit {old} committed:{round}"), Nothing),
        (format!("network create made-{round}"), Nothing),
        (format!("network connect crashes {old}"), Nothing),
        (format!("network disconnect crashes {old}"), Nothing),
        (format!("volume create made-{round}"), Nothing),
        (
            "network prune --force --filter label!=kept".to_owned(),
            Nothing,
        ),
        ("volume prune --all --force".to_owned(), Nothing),
    ]
}

/// All containers with state and name, running or not.
fn all(host: &Host) -> BTreeMap<String, (String, String)> {
    let format = "{{.ID}} {{.State}} {{.Names}}";
    let lines = host.docker(&["ps", "--all", "--no-trunc", "--format", format]);
    let parts = |line: &str| {
        let mut words = line.split(' ').map(str::to_owned);
        let mut word = || words.next().unwrap_or_default();
        (word(), (word(), word()))
    };
    lines.lines().map(parts).collect()
}

#[test]
fn completed_container_operations_survive_a_daemon_crash() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    docker(&host, "run --rm --pull never busybox:1 true");
    let clean = host.inventory();
    docker(&host, "network create --label kept crashes");
    let mut known = BTreeMap::<String, Known>::new();
    let mut gone = BTreeSet::new();
    for round in 0..rounds() {
        let mut random = StdRng::seed_from_u64(round);
        if known.is_empty() {
            let id = docker(
                &host,
                "run --detach --pull never --network crashes busybox:1 sleep 1000",
            );
            let state = Some("running");
            known.insert(id.trim().to_owned(), Known { state, name: None });
        }
        let old = random.random_range(0..known.len());
        let old = known.keys().nth(old).unwrap().clone();
        let mut lines = commands(&old, round);
        // Cycle through the commands, so that coverage does not depend on the seed.
        let turn = usize::try_from(round).unwrap() * 7 % lines.len();
        let (line, effect) = lines.swap_remove(turn);
        let client = host
            .in_network("docker")
            .args(["--host", &host.socket()])
            .args(line.split_whitespace())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        thread::sleep(Duration::from_micros(random.random_range(0..60_000)));
        if random.random_bool(0.3) {
            let supervisor = i32::try_from(host.supervisor_pid()).unwrap();
            kill(Pid::from_raw(supervisor), Signal::SIGKILL).unwrap();
        }
        host.kill_daemon();
        let output = client.wait_with_output().unwrap();
        host.start();

        let told = String::from_utf8(output.stdout).unwrap().trim().to_owned();
        let is_new = line.starts_with("run --detach") || line.starts_with("create");
        let subject = if is_new { told } else { old };
        let acknowledged = output.status.success();
        if is_new && subject.len() != 64 {
            // The container may or may not exist.
        } else if line.contains(&subject) || is_new {
            let it = known.entry(subject.clone()).or_default();
            match effect {
                Effect::State(state) => it.state = acknowledged.then_some(state),
                Effect::Stopped => {
                    let ran = it.state.filter(|state| *state != "created");
                    it.state = match ran {
                        Some(_) => acknowledged.then_some("exited"),
                        None => it.state,
                    };
                }
                Effect::Name(name) => it.name = acknowledged.then_some(name),
                Effect::Nothing => {}
                Effect::Removed => {
                    known.remove(&subject);
                    if acknowledged {
                        gone.insert(subject);
                    }
                }
            }
        }
        let now = all(&host);
        for (id, it) in &known {
            let found = now.get(id);
            let (state, name) = found.unwrap_or_else(|| panic!("lost by {line} ({round}): {id}"));
            let states = it.state.is_none_or(|expected| expected == state);
            let names = it.name.as_ref().is_none_or(|expected| expected == name);
            assert!(states && names, "{line} ({round}): {id} {it:?}: {found:?}");
        }
        let back = gone.iter().find(|id| now.contains_key(*id));
        assert!(
            back.is_none(),
            "reappeared after {line} ({round}): {back:?}"
        );
    }
    // Every container can still be removed without leaks.
    for id in all(&host).into_keys() {
        let removed = try_docker(&host, &format!("rm --force --volumes {id}"));
        assert!(removed.status.success(), "{removed:?}");
    }
    wait_for("no container", || all(&host), BTreeMap::is_empty);
    docker(&host, "volume prune --all --force");
    docker(&host, "network prune --force");
    let images = "images --filter reference=committed --format {{.Repository}}:{{.Tag}}";
    for image in docker(&host, images).lines() {
        docker(&host, &format!("rmi {image}"));
    }
    // The first container creates the default bridge.
    docker(&host, "run --rm --pull never busybox:1 true");
    host.wait_clean(&clean);
}

#[test]
fn containers_recover_after_a_power_cut() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    let run = |options: &str| {
        let script = "date >>/starts; sync; exec sleep 1000";
        let mut words = vec!["run", "--detach", "--pull", "never"];
        words.extend(options.split_whitespace());
        words.extend(["busybox:1", "sh", "-c", script]);
        host.docker(&words);
    };
    run("--name web --restart always --publish 8083:80 --volume data:/data");
    run("--name left --restart unless-stopped");
    run("--name once");
    docker(&host, "stop --time 0 left");
    let starts = |host: &Host, name: &str| try_docker(host, &format!("exec {name} wc -l /starts"));
    for name in ["web", "once"] {
        wait_for(
            "the first start",
            || starts(&host, name).stdout,
            |out| out.starts_with('1'),
        );
    }

    host.cut_power();
    host.boot();
    wait_for(
        "the second start",
        || starts(&host, "web").stdout,
        |out| out.starts_with('2'),
    );
    let running = "ps --format {{.Names}}:{{.Ports}}";
    assert_eq!(
        docker(&host, running),
        "web:0.0.0.0:8083->80/tcp, [::]:8083->80/tcp\n"
    );
    docker(&host, "start once");
    wait_for(
        "the manual start",
        || starts(&host, "once").stdout,
        |out| out.starts_with('2'),
    );
    docker(&host, "rm --force --volumes web left once");
    assert_eq!(docker(&host, "ps --all --quiet"), "");
}

#[test]
fn a_container_has_its_network_if_the_supervisor_dies_during_its_creation() {
    let host = Host::new().unwrap();
    let (specs, marker) = (host.path("cdi"), host.path("hooked"));

    // This device's hook blocks the first attempt to create the container.
    let script = format!("! mkdir {marker} || exec sleep 600");
    let hook =
        json!({"hookName": "createContainer", "path": "/bin/sh", "args": ["sh", "-c", script]});
    let device = json!({"name": "slow", "containerEdits": {"hooks": [hook]}});
    let spec = json!({"cdiVersion": "0.6.0", "kind": "example.com/test", "devices": [device]});
    fs::create_dir(&specs).unwrap();
    fs::write(format!("{specs}/test.json"), spec.to_string()).unwrap();
    let mut host = host.with_args(&["--cdi-spec-dir", &specs]);
    host.start();
    load_busybox(&host);

    thread::scope(|scope| {
        let line = "run --device example.com/test=slow busybox:1 ls /sys/class/net";
        let run = scope.spawn(|| shoal(&host, line));
        let is_attached = || {
            let links = host
                .in_network("ip")
                .args(["link", "show", "type", "veth"])
                .output();
            fs::exists(&marker).unwrap() && !links.unwrap().stdout.is_empty()
        };
        wait_for("the first attempt", is_attached, |is_attached| *is_attached);

        send(host.supervisor_pid(), Signal::SIGKILL);
        assert!(run.join().unwrap().contains("eth0"));
    });
}
