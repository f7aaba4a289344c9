//! The daemon on a real host: its configuration file, reloads, access to its directories, and the host's firewall.

use std::{fs, os::unix::fs::PermissionsExt, process::Command};

use cluster_tests::{
    Host, binary,
    line::{contains_all, load_busybox, shoal, try_shoal},
    send, wait_for,
};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

/// Prints what the daemon's defaults change in a container.
const PROBE: &str = "echo nofile=$(ulimit -n) procs=$(ulimit -u) mtu=$(cat /sys/class/net/eth0/mtu); \
    grep NoNewPrivs /proc/self/status; grep ' /dev/shm ' /proc/mounts; cat /etc/resolv.conf /etc/hosts; \
    mkdir /tmp/new || echo mkdir denied";

fn configure(host: &Host, config: &Value) {
    fs::write(host.path("daemon.json"), config.to_string()).unwrap();
}

fn configured_host() -> Host {
    let host = Host::new().unwrap();
    let file = host.path("daemon.json");
    host.with_args(&["--config-file", &file])
}

/// Runs `shoal` with the words of `line`, followed by a shell script for busybox.
#[track_caller]
fn sh(host: &Host, line: &str, script: &str) -> String {
    let mut words: Vec<&str> = line.split_whitespace().collect();
    words.extend(["busybox:1", "sh", "-c", script]);
    host.shoal(&words)
}

#[test]
fn containers_use_the_defaults_from_the_daemon_config_file() {
    let mut host = configured_host().with_args(&["--local"]);
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW",
        "syscalls": [{"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO"}]});
    fs::write(host.path("seccomp.json"), profile.to_string()).unwrap();
    let mut config = json!({
        "labels": ["zone=a"], "exec-opts": ["native.cgroupdriver=systemd"],
        "bip": "10.201.0.9/24", "mtu": 1400, "default-address-pools": [{"base": "10.201.0.0/16", "size": 24}],
        "default-network-opts": {"bridge": {"com.docker.network.driver.mtu": "1300"}},
        "dns-search": ["corp.test"], "dns-opts": ["timeout:1"], "host-gateway-ip": "10.1.2.3",
        "default-ulimits": {"nofile": {"Soft": 321, "Hard": 321}, "nproc": {"Soft": 4321, "Hard": 4321}},
        "default-shm-size": "8M", "no-new-privileges": true, "init": true, "seccomp-profile": host.path("seccomp.json"),
        "proxies": {"https-proxy": "http://user:secret@127.0.0.1:9"},
    });
    configure(&host, &config);
    host.start();
    load_busybox(&host);
    contains_all(&host.log(), &["\"exec-opts\" has no effect"]);

    let everywhere = [
        "nofile=321 procs=4321",
        "NoNewPrivs:\t1",
        "size=8192k",
        "corp.test",
        "timeout:1",
        "10.1.2.3\tup",
        "mkdir denied",
    ];
    let script = format!("{PROBE}; echo pid=$$; ip route");
    let seen = sh(
        &host,
        "run --name first --add-host up:host-gateway",
        &script,
    );
    contains_all(&seen, &everywhere);
    contains_all(&seen, &["mtu=1400", "default via 10.201.0.9"]);
    assert!(!seen.contains("pid=1\n"), "{seen}");

    sh(
        &host,
        "service create -d --name probe --restart-condition none --host up:host-gateway",
        PROBE,
    );
    let logs = || try_shoal(&host, "service logs --raw probe").stdout;
    contains_all(
        &wait_for("the task's output", logs, |logs| {
            logs.contains("mkdir denied")
        }),
        &everywhere,
    );

    let context = host.path("context");
    fs::create_dir(&context).unwrap();
    fs::write(
        format!("{context}/Dockerfile"),
        format!("FROM busybox:1\nRUN ({PROBE}) >/seen\n"),
    )
    .unwrap();
    shoal(
        &host,
        &format!("build -q -t built --add-host up:host-gateway {context}"),
    );
    contains_all(&shoal(&host, "run --rm built cat /seen"), &everywhere);

    let sbin = try_shoal(&host, "run --rm --init=false built ls /sbin/docker-init");
    contains_all(&sbin.stderr, &["No such file"]);

    // A container's own options win.
    shoal(&host, "network create own");
    let own = "run --rm --network own --ulimit nofile=99 --shm-size 1m --init=false --dns-search own.test \
        --security-opt no-new-privileges=false --security-opt seccomp=builtin";
    let seen = sh(&host, own, &script);
    contains_all(
        &seen,
        &[
            "nofile=99 procs=4321 mtu=1300",
            "NoNewPrivs:\t0",
            "size=1024k",
            "pid=1\n",
            "via 10.201.1.1",
        ],
    );
    assert!(
        !seen.contains("denied") && !seen.contains("corp.test"),
        "{seen}"
    );

    let info = |host: &Host| host.api("GET", "/info", None);
    assert_eq!(info(&host)["HttpsProxy"], "http://xxxxx:xxxxx@127.0.0.1:9");
    config["labels"] = json!(["zone=b"]);
    config["debug"] = json!(true);
    config["default-shm-size"] = json!("4M");
    config["insecure-registries"] = json!(["registry.test:5000"]);
    config["bip"] = json!("10.202.0.1/24");
    configure(&host, &config);
    send(host.daemon_pid(), Signal::SIGHUP);
    let reloaded = wait_for("the reload", || info(&host), |info| info["Debug"] == true);
    assert!(reloaded["RegistryConfig"]["IndexConfigs"]["registry.test:5000"].is_object());
    let label = || {
        shoal(
            &host,
            "node inspect self -f {{.Description.Engine.Labels.zone}}",
        )
    };
    wait_for("the node's new label", label, |label| label == "b\n");
    contains_all(
        &sh(&host, "run --rm", &script),
        &["size=4096k", "via 10.201.0.9"],
    );
    contains_all(
        &host.log(),
        &["\"bip\" takes effect when the daemon restarts"],
    );

    let events = || shoal(&host, "events --since 1h --until 0s --filter type=daemon");
    wait_for("the reload event", events, |events| {
        events.contains("daemon reload")
    });

    configure(
        &host,
        &json!({"labels": ["zone=c"], "selinux-enabled": true}),
    );
    send(host.daemon_pid(), Signal::SIGHUP);
    let has_failed = || host.log().contains("failed to reload the configuration");
    wait_for("the failed reload", has_failed, |has_failed| *has_failed);
    assert_eq!(info(&host)["Labels"], json!(["zone=b"]));

    // An existing container follows the bridge to its new subnet, and keeps the size that it was created with.
    configure(&host, &config);
    host.stop_daemon();
    host.start();
    contains_all(
        &shoal(&host, "start -a first"),
        &["default via 10.202.0.1", "size=8192k"],
    );
}

#[test]
fn the_validate_flag_checks_daemon_json_without_creating_files() {
    let directory = tempfile::tempdir().unwrap();
    let validate = |config: Value| {
        fs::write(directory.path().join("daemon.json"), config.to_string()).unwrap();
        let mut command = Command::new(binary());
        command.args(
            "daemon --validate --config-file daemon.json --data-root data --exec-root run"
                .split(' '),
        );
        let output = command.current_dir(directory.path()).output().unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    assert_eq!(
        validate(json!({})),
        (Some(0), "configuration OK\n".to_owned())
    );
    for (config, expected) in [
        (json!({"no-such-key": 1}), "no-such-key"),
        (json!({"data-root": "/elsewhere"}), "both as a flag"),
        (json!({"hosts": ["fd://"]}), "invalid --host"),
        (
            json!({"log-driver": "syslog", "log-opts": {"paper": "1"}}),
            "paper",
        ),
        (
            json!({"seccomp-profile": "missing.json"}),
            "seccomp-profile missing.json",
        ),
        (
            json!({"bip": "10.0.0.1/24", "fixed-cidr": "10.1.0.0/25"}),
            "fixed-cidr",
        ),
    ] {
        let (code, error) = validate(config);
        assert!(
            code == Some(1) && error.contains(expected),
            "{code:?}: {error}"
        );
    }
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn unprivileged_users_cannot_read_files_in_the_data_root_or_exec_root() {
    let host = Host::new().unwrap();
    fs::set_permissions(host.dir(), fs::Permissions::from_mode(0o755)).unwrap();
    let socket = format!("unix://{}", host.path("run/api.sock"));
    let mut host = host.with_args(&["--local", "--group", "daemon", "-H", &socket, "-H", &socket]);
    host.start();
    load_busybox(&host);
    sh(
        &host,
        "run -v db:/v",
        "echo secret | tee /v/table; chmod 777 /v",
    );
    assert_eq!(
        sh(&host, "run --rm -u www -v db:/v", "cat /v/table"),
        "secret\n"
    );

    let roots = [host.data_root(), host.path("run")];
    // Returns the files below the roots that a user without privileges can read or execute.
    let exposed = || {
        let all = Command::new("find")
            .args(&roots)
            .args(["-mindepth", "1"])
            .output();
        let all = String::from_utf8(all.unwrap().stdout).unwrap();
        assert!(all.contains("/db/_data/table"), "{all}");
        let script = r#"for f; do if test -r "$f" || test -x "$f"; then echo "$f"; fi; done"#;
        let mut command = Command::new("setpriv");
        command.args([
            "--reuid=65534",
            "--regid=65534",
            "--clear-groups",
            "sh",
            "-c",
            script,
            "sh",
        ]);
        let output = command.args(all.lines()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(exposed(), "");

    // Restore the permissions that earlier releases used.
    host.stop_daemon();
    let mut open = Command::new("find");
    open.args(&roots)
        .args("-maxdepth 1 ! -type s -exec chmod go+rX {} +".split(' '));
    assert!(open.status().unwrap().success());
    assert_ne!(exposed(), "");
    host.start();
    assert_eq!(exposed(), "");

    let mut member = Command::new("setpriv");
    member.args("--reuid=65534 --regid=65534 --groups=daemon curl -sS --unix-socket".split(' '));
    let output = member
        .args([&host.path("run/api.sock"), "http://localhost/_ping"])
        .output();
    assert_eq!(output.unwrap().stdout, b"OK");
}

#[test]
fn containers_keep_running_when_the_internal_address_pool_is_changed() {
    let mut host = configured_host();
    // Use the default pool of earlier releases, whose packets Tailscale's firewall rule drops.
    configure(&host, &json!({"uplink-pool": "100.77.0.0/16"}));
    host.start();
    load_busybox(&host);
    sh(
        &host,
        "run -d --name web -p 8080:80",
        "echo hi >/tmp/index.html; exec httpd -f -h /tmp",
    );
    let page = |host: &Host| host.get("http://127.0.0.1:8080/");
    wait_for("the page", || page(&host), Result::is_ok).unwrap();
    let pid = shoal(&host, "inspect -f {{.State.Pid}} web");

    let rule = r#"table ip vpn { chain in { type filter hook input priority 0; iifname != "tailscale0" ip saddr 100.64.0.0/10 drop; }; }"#;
    assert!(host.in_network("nft").arg(rule).status().unwrap().success());
    let doctor = |host: &Host| {
        let output = try_shoal(host, "doctor");
        output.stdout + &output.stderr
    };
    contains_all(
        &doctor(&host),
        &["chain vpn in drops packets from 100.64.0.0/10"],
    );

    host.stop_daemon();
    configure(&host, &json!({}));
    host.start();
    wait_for("the page beside the rule", || page(&host), Result::is_ok).unwrap();
    assert_eq!(shoal(&host, "inspect -f {{.State.Pid}} web"), pid);
    assert!(!doctor(&host).contains("drops packets"));
}

#[test]
fn a_container_cannot_have_two_network_interfaces_with_the_same_name() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    for network in ["a", "b", "c"] {
        shoal(&host, &format!("network create {network}"));
    }
    let name = "com.docker.network.endpoint.ifname";
    sh(
        &host,
        &format!("run -d --name one --network name=a,driver-opt={name}=eth1 --network b"),
        "exec sleep 600",
    );
    let taken = try_shoal(
        &host,
        &format!("network connect --driver-opt {name}=eth0 c one"),
    );
    contains_all(&taken.stderr, &["already has an interface named eth0"]);
    shoal(&host, "network connect c one");
    assert_eq!(
        shoal(&host, "exec one ls /sys/class/net"),
        "eth0\neth1\neth2\nlo\n"
    );
    let taken = try_shoal(
        &host,
        &format!("run --rm --network name=a,driver-opt={name}=lo busybox:1 true"),
    );
    contains_all(&taken.stderr, &["already has an interface named lo"]);
}

mod one_host_slow {
    use std::process::Stdio;

    use super::*;

    /// A second daemon in the network namespace of a host.
    struct Second<'a>(&'a Host, std::process::Child);

    fn roots(host: &Host) -> [String; 2] {
        ["data", "exec"]
            .map(|kind| format!("--{kind}-root={}", host.path(&format!("second-{kind}"))))
    }

    impl Drop for Second<'_> {
        fn drop(&mut self) {
            let _ = self.1.kill();
            let _ = self.1.wait();
            let _ = self
                .0
                .in_network(binary())
                .arg("purge")
                .args(roots(self.0))
                .status();
        }
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn an_overlay_network_connects_two_nodes_with_loopback_addresses() {
        let mut host = Host::new().unwrap();
        host.start();
        load_busybox(&host);
        let socket = format!("unix://{}", host.path("second.sock"));
        let mut daemon = host.in_network(binary());
        daemon
            .args(["daemon", "-H", &socket, "-p", &host.path("second.pid")])
            .args(roots(&host));
        let _second = Second(&host, daemon.stderr(Stdio::null()).spawn().unwrap());
        let second = |line: &str| {
            let mut command = host.in_network(binary());
            command
                .args(["-H", &socket])
                .args(line.split_whitespace())
                .output()
                .unwrap()
        };
        wait_for(
            "the second daemon",
            || second("info"),
            |info| info.status.success(),
        );

        shoal(
            &host,
            "swarm init --advertise-addr 127.0.0.11 --listen-addr 127.0.0.11",
        );
        let token = shoal(&host, "swarm join-token -q worker");
        let joined = second(&format!(
            "swarm join --advertise-addr 127.0.0.12 --token {token} 127.0.0.11:2377"
        ));
        assert!(joined.status.success(), "{joined:?}");
        shoal(&host, "network create -d overlay --attachable shared");
        shoal(
            &host,
            "service create -d --name far --network shared --constraint node.role==worker shoal/hello",
        );
        let state = || shoal(&host, "service ps far --format {{.CurrentState}}");
        wait_for("the task to run", state, |state| {
            state.starts_with("Running")
        });
        let ping = || {
            try_shoal(
                &host,
                "run --rm --network shared busybox:1 ping -c 1 -W 2 tasks.far",
            )
        };
        wait_for("a reply from the other node", ping, |ping| {
            ping.status.success()
        });
    }
}
