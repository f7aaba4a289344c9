//! Docker's clients run containers on a node outside any swarm, as they would with Docker's own engine.

use std::{
    fs,
    io::{Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    time::Duration,
};

use cluster_tests::{
    Host, docker_archive,
    line::{contains_all, docker, load_busybox, refused, try_docker},
    wait_for,
};

use crate::clients::{docker_cli::followed_lines, python_sdk::environment};

fn host() -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    host
}

#[test]
fn the_python_sdk_manages_containers() {
    let host = host();
    let archive = docker_archive(host.dir(), "busybox:sdk").unwrap();
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/containers/python_containers.py"
    );
    let output = host
        .in_network("timeout")
        .arg("100")
        .arg(environment("python"))
        .arg(script)
        .arg(&archive)
        .env("DOCKER_HOST", host.socket())
        .output()
        .unwrap();
    assert!(
        output.status.success() && output.stdout == b"done\n",
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
}

#[test]
fn compose_runs_an_application_of_five_services() {
    let host = host();
    let directory = host.dir().join("shop");
    fs::create_dir(&directory).unwrap();
    let file = include_str!("../../testdata/shop.yaml");
    fs::write(directory.join("compose.yaml"), file).unwrap();
    fs::write(directory.join("key.txt"), "secret\n").unwrap();
    let compose = |line: &str| {
        let output = host
            .in_network("timeout")
            .arg("60")
            .arg(environment("docker-compose"))
            .args(line.split_whitespace())
            .current_dir(&directory)
            .env("DOCKER_HOST", host.socket())
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {text}{errors}");
        text
    };
    compose("up --detach --pull never");
    contains_all(
        &compose("ps --all"),
        &["(healthy)", "Exited (0)", "0.0.0.0:8081->80/tcp"],
    );
    let page = || try_docker(&host, "exec shop-web-1 wget -qO- http://api/").stdout;
    wait_for("the api", page, |page| !page.is_empty());
    assert_eq!(
        compose("exec -T web wget -qO- http://api/"),
        "secret\nconf=1\n"
    );
    let front = || host.get("http://127.0.0.1:8081/").unwrap_or_default();
    wait_for("the front page", front, |page| page == "front\n");
    assert!(compose("logs job").contains("migrated"));
    // The command follows the logs until it is interrupted.
    let mut follow = host.in_network("timeout");
    follow
        .arg("60")
        .arg(environment("docker-compose"))
        .args(["logs", "--follow", "--tail=1", "--no-log-prefix", "cache"])
        .current_dir(&directory)
        .env("DOCKER_HOST", host.socket());
    assert_eq!(followed_lines(&mut follow, 6), ["tick"; 6]);
    assert_eq!(compose("run --rm -T cache echo once"), "once\n");
    compose("cp api:/w/index.html copy");
    assert_eq!(
        fs::read_to_string(directory.join("copy")).unwrap(),
        "secret\nconf=1\n"
    );
    compose("restart api");
    wait_for("the api after its restart", page, |page| {
        page == "secret\nconf=1\n"
    });
    compose("stop web");
    compose("up --detach --pull never --scale cache=2");
    assert_eq!(compose("ps --quiet cache").lines().count(), 2);
    compose("down --volumes --timeout 1");
    for what in [
        "ps --all --quiet",
        "volume ls --quiet",
        "network ls --quiet --filter type=custom",
    ] {
        assert_eq!(docker(&host, what), "", "{what}");
    }
}

#[test]
fn running_containers_can_join_and_leave_local_networks() {
    let host = host();
    docker(&host, "network create --subnet 10.9.0.0/24 back");
    docker(
        &host,
        "run -d --pull never --name one --network back busybox:1 sleep 1000",
    );
    docker(&host, "run -d --pull never --name two busybox:1 sleep 1000");
    let found = |name: &str| try_docker(&host, &format!("exec two nslookup {name}"));
    assert!(!found("one").status.success());
    docker(
        &host,
        "network connect --alias other --ip 10.9.0.77 back two",
    );
    contains_all(&found("one").stdout, &["10.9.0.2"]);
    contains_all(&docker(&host, "exec one nslookup other"), &["10.9.0.77"]);
    refused(
        &try_docker(&host, "network connect back two"),
        "already exists in network back",
    );
    refused(
        &try_docker(&host, "network rm back"),
        "has active endpoints",
    );
    docker(&host, "network disconnect back two");
    assert!(!found("one").status.success());
    let nowhere = try_docker(&host, "run --rm --pull never --network nope busybox:1 true");
    assert_eq!(nowhere.status.code(), Some(125));
    assert!(
        nowhere.stderr.contains("network nope not found"),
        "{nowhere:?}"
    );
    docker(&host, "rm --force one two");
    docker(&host, "network rm back");
}

#[test]
fn user_defined_bridge_networks_support_ipv6() {
    let mut host = host();
    docker(
        &host,
        "network create --ipv6 --subnet fd00:9::/64 --subnet 10.9.0.0/24 --aux-address x=fd00:9::2 six",
    );
    let addresses = |name: &str| {
        let format = "{{.EnableIPv6}}{{range .IPAM.Config}} {{.Subnet}} {{.Gateway}}{{end}}";
        host.docker(&["network", "inspect", "--format", format, name])
    };
    let expected = "true 10.9.0.0/24 10.9.0.1 fd00:9::/64 fd00:9::1\n";
    assert_eq!(addresses("six"), expected);
    // The subnets come from the node's unique local prefix.
    docker(&host, "network create --ipv6 first");
    docker(&host, "network create --ipv6 second");
    let chosen = ["first", "second"].map(|name| {
        let all = addresses(name);
        all.split(' ').nth(3).unwrap().to_owned()
    });
    let site = |subnet: &str| subnet.split(':').take(3).collect::<Vec<_>>().join(":");
    assert!(
        chosen[0].starts_with("fd") && chosen[0] != chosen[1],
        "{chosen:?}"
    );
    assert_eq!(site(&chosen[0]), site(&chosen[1]));

    let page = "echo page >/index.html; exec httpd -f";
    let run = "run -d --pull never --name web --network six --ip6 fd00:9::77 -p [::1]:8083:80";
    let run: Vec<&str> = run.split(' ').collect();
    host.docker(&[&run[..], &["busybox:1", "sh", "-c", page]].concat());
    docker(
        &host,
        "run -d --pull never --name two --network six busybox:1 sleep 1000",
    );
    let of = |name: &str| {
        let format = "{{with .NetworkSettings.Networks.six}}{{.GlobalIPv6Address}}/{{.GlobalIPv6PrefixLen}} {{.IPv6Gateway}}{{end}}";
        host.docker(&["inspect", "--format", format, name])
    };
    assert_eq!(of("web"), "fd00:9::77/64 fd00:9::1\n");
    assert_eq!(of("two"), "fd00:9::3/64 fd00:9::1\n");
    let inside = docker(&host, "network inspect --format {{json .Containers}} six");
    contains_all(&inside, &["\"IPv6Address\":\"fd00:9::77/64\""]);
    let answers = |host: &Host| {
        contains_all(
            &docker(host, "exec two nslookup -type=aaaa web"),
            &["fd00:9::77"],
        );
        for url in ["http://[fd00:9::77]/", "http://web/"] {
            assert_eq!(docker(host, &format!("exec two wget -qO- {url}")), "page\n");
        }
        for url in ["http://[::1]:8083/", "http://[fd00:9::77]/"] {
            assert_eq!(host.get(url).unwrap(), "page\n");
        }
        host.get("http://127.0.0.1:8083/").unwrap_err();
    };
    let served = || host.get("http://[::1]:8083/");
    wait_for("the server", served, Result::is_ok).unwrap();
    answers(&host);

    refused(
        &try_docker(&host, "network connect --ip6 fd00:9::77 first two"),
        "Invalid address fd00:9::77",
    );
    for (address, why) in [
        ("fd00:9::77", "Address already in use"),
        ("fd00:9::2", "Address already in use"),
        ("fd00:8::2", "Invalid address fd00:8::2"),
    ] {
        let line = format!("run --rm --pull never --network six --ip6 {address} busybox:1 true");
        let run = try_docker(&host, &line);
        assert!(run.stderr.contains(why), "{run:?}");
    }
    refused(
        &try_docker(&host, "network create --ipv6 --subnet fd00:9::/80 other"),
        "Pool overlaps",
    );

    host.stop_daemon();
    host.start();
    answers(&host);
    docker(&host, "restart --time 0 web");
    let served = || host.get("http://[::1]:8083/");
    wait_for("the server", served, Result::is_ok).unwrap();
    answers(&host);
    docker(&host, "rm --force web two");
    docker(&host, "network rm six first second");
}

#[test]
fn a_standalone_container_keeps_running_when_its_node_leaves_the_swarm() {
    let mut host = host();
    docker(&host, "network create app");
    docker(
        &host,
        "run -d --pull never --name kept --network app -p 8082:80 busybox:1 httpd -f",
    );
    let pid = docker(&host, "inspect --format {{.State.Pid}} kept");
    host.stop_daemon();
    host.start();
    assert_eq!(docker(&host, "inspect --format {{.State.Pid}} kept"), pid);
    docker(&host, "swarm init --advertise-addr 127.0.0.1");
    docker(
        &host,
        "service create --quiet --update-monitor 500ms --stop-grace-period 1s --name web --network app busybox:1 sleep 1000",
    );
    host.wait_running("web", 1);
    contains_all(&docker(&host, "ps"), &["kept", "web.1."]);
    docker(&host, "swarm leave --force");
    wait_for(
        "the tasks to end",
        || docker(&host, "ps --quiet"),
        |ids| ids.lines().count() == 1,
    );
    assert_eq!(docker(&host, "inspect --format {{.State.Pid}} kept"), pid);
    docker(&host, "rm --force kept");
}

#[test]
fn a_container_can_be_stopped_with_a_realtime_signal() {
    let host = host();
    // 37 is SIGRTMIN+3, the stop signal of systemd.
    let script = "trap 'exit 9' 37; echo ready; while :; do sleep 0.05; done";
    let start = |name: &str, flags: &str| {
        let mut words = vec!["run", "--detach", "--pull", "never", "--name", name];
        words.extend(flags.split_whitespace());
        host.docker(&[&words[..], &["busybox:1", "sh", "-c", script]].concat());
        let log = || docker(&host, &format!("logs {name}"));
        wait_for("the trap", log, |log| log == "ready\n");
    };
    start("stopped", "--stop-signal SIGRTMIN+3");
    docker(&host, "stop stopped");
    start("killed", "--init");
    docker(&host, "kill --signal RTMIN+3 killed");
    for name in ["stopped", "killed"] {
        assert_eq!(docker(&host, &format!("wait {name}")), "9\n", "{name}");
    }
}

#[test]
fn inspecting_a_container_shows_its_actual_paths_and_health() {
    let host = host();
    let script = "echo said; echo written > /file; exec sleep 100";
    let run = ["run", "--detach", "--name", "up", "busybox:1"];
    host.docker(&[&run[..], &["sh", "-c", script]].concat());
    let path = |field: &str| docker(&host, &format!("inspect --format {{{{{field}}}}} up"));
    let read = |field: &str, file: &str| {
        let path = format!("{}{file}", path(field).trim());
        fs::read_to_string(path).unwrap_or_default()
    };
    wait_for(
        "the file",
        || read(".GraphDriver.Data.MergedDir", "/file"),
        |text| text == "written\n",
    );
    assert_eq!(read(".GraphDriver.Data.UpperDir", "/file"), "written\n");
    wait_for(
        "the log entry",
        || read(".LogPath", ""),
        |log| log.contains(r#"{"log":"said\n","#),
    );
    assert!(read(".HostsPath", "").contains("localhost"));
    assert!(read(".ResolvConfPath", "").contains("nameserver"));
    let hostname = docker(&host, "exec up hostname");
    assert_eq!(read(".HostnamePath", ""), hostname);
    let network = format!("--net={}", path(".NetworkSettings.SandboxKey").trim());
    let inside = host
        .in_network("nsenter")
        .args([&network, "ip", "-br", "addr"])
        .output();
    let inside = String::from_utf8_lossy(&inside.unwrap().stdout).into_owned();
    assert!(
        inside.contains(path(".NetworkSettings.IPAddress").trim()),
        "{inside}"
    );

    // Clients that wait for a healthy state must be able to stop waiting.
    let check = "run --name ended --health-cmd true --health-interval 1s busybox:1 true";
    docker(&host, check);
    let health = "inspect --format {{.State.Health.Status}} ended";
    assert_eq!(docker(&host, health), "unhealthy\n");
    docker(&host, "rm --force up");
}

/// Sends a plain HTTP request followed by `input`, and returns the response.
fn raw(host: &Host, path: &str, body: &str, input: &str) -> String {
    let socket = host.socket();
    let mut stream = UnixStream::connect(socket.trim_start_matches("unix://")).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    let length = body.len();
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n"
    );
    stream
        .write_all(format!("{head}{body}").as_bytes())
        .unwrap();
    if input.is_empty() {
        let mut answer = vec![0; 4096];
        let length = stream.read(&mut answer).unwrap();
        return String::from_utf8_lossy(&answer[..length]).into_owned();
    }
    stream.write_all(input.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8_lossy(&answer).into_owned()
}

#[test]
fn an_exec_session_can_stream_without_an_http_upgrade() {
    let host = host();
    docker(&host, "run --detach --name up busybox:1 sleep 100");
    let exec = r#"{"AttachStdin":true,"AttachStdout":true,"Cmd":["cat"]}"#;
    let made = raw(&host, "/v1.40/containers/up/exec", exec, "");
    let id = made.split(r#""Id":""#).nth(1).unwrap();
    let id = id.split('"').next().unwrap();
    let answer = raw(&host, &format!("/v1.40/exec/{id}/start"), "{}", "typed\n");
    assert!(
        answer.starts_with("HTTP/1.1 200 OK\r\n")
            && !answer.contains("chunked")
            && answer.ends_with("\0\0\0\u{6}typed\n"),
        "{answer:?}"
    );

    host.docker(&["exec", "--detach", "--tty", "up", "sh", "-c", "tty > /tty"]);
    wait_for(
        "a terminal",
        || try_docker(&host, "exec up cat /tty").stdout,
        |tty| tty.starts_with("/dev/pts/"),
    );
}
