//! Crashes and service updates lose no request. Clients use the published port and the VIP, with
//! and without keep-alive.

use std::net::SocketAddr;

use cluster_tests::{Connections, Host, Load, another_build, busybox_tar, send, wait_for};
use nix::sys::signal::Signal;

const PUBLISHED: &str = "127.0.0.1:8080";

/// Without a health check, a new task gets connections as soon as its process runs. On a busy
/// machine, that can be before it listens.
const DOCKERFILE: &str = r#"FROM shoal/hello
HEALTHCHECK --interval=1h --start-period=1m --start-interval=100ms \
    CMD ["/hello", "--check", "20", "small=127.0.0.1:80"]
"#;

/// `web`, published and with a VIP in the network `net`, and `client` in the same network.
fn host_with_services() -> Host {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    let context = host.path("web");
    std::fs::create_dir(&context).unwrap();
    std::fs::write(format!("{context}/Dockerfile"), DOCKERFILE).unwrap();
    host.shoal(&["build", "--quiet", "--tag", "web", &context]);

    host.shoal(&["network", "create", "--driver", "overlay", "net"]);
    let web = ["--name", "web", "--replicas", "4", "--publish", "8080:80"];
    let update = ["--update-monitor", "200ms", "--restart-delay", "0s"];
    let head = ["service", "create", "--detach", "--network", "net"];
    host.shoal(&[&head[..], &web, &update, &["web"]].concat());
    host.shoal(
        &[
            &head[..],
            &["--name", "client", "busybox", "sleep", "10000"],
        ]
        .concat(),
    );
    host.wait_running("web", 4);
    host.wait_running("client", 1);
    host
}

/// Starts clients for the published port and the VIP, with and without keep-alive.
fn loads(host: &Host) -> Vec<Load> {
    let address = host.shoal(&[
        "service",
        "inspect",
        "web",
        "--format",
        "{{range .Endpoint.VirtualIPs}}{{println .Addr}}{{end}}",
    ]);
    let address = address.lines().find(|line| line.starts_with("10.0.1."));
    let vip = format!("{}:80", address.unwrap().split('/').next().unwrap());
    let (vip, port): (SocketAddr, SocketAddr) = (vip.parse().unwrap(), PUBLISHED.parse().unwrap());
    let client = host.wait_running("client", 1)[0];
    // A task becomes reachable shortly after it is reported as running.
    let _ = wait_for(
        "an answer",
        || host.get(&format!("http://{PUBLISHED}/")),
        Result::is_ok,
    );
    let loads: Vec<Load> = [Connections::New, Connections::Kept]
        .into_iter()
        .flat_map(|connections| {
            [
                Load::from_network(host.network(), port, connections),
                Load::from_container(client, vip, connections),
            ]
        })
        .collect();
    answer_more(&loads, 20);
    loads
}

/// Waits until each of the loads has got this many more answers.
#[track_caller]
fn answer_more(loads: &[Load], more: u64) {
    let before: Vec<u64> = loads.iter().map(Load::answered).collect();
    wait_for(
        "answers to every client",
        || loads.iter().map(Load::answered).collect::<Vec<_>>(),
        |now| {
            now.iter()
                .zip(&before)
                .all(|(now, before)| *now >= before + more)
        },
    );
}

/// Stops the clients and returns the number of responses. Fails the test if a request was lost.
#[track_caller]
fn finish(loads: Vec<Load>) -> u64 {
    let all: Vec<_> = loads.into_iter().map(Load::finish).collect();
    let failures: Vec<&String> = all.iter().flat_map(|answers| &answers.failures).collect();
    assert!(failures.is_empty(), "{failures:#?} of {all:?}");
    all.iter().map(|answers| answers.answered).sum()
}

#[test]
fn crashes_and_upgrades_lose_no_requests_or_logs() {
    let mut host = host_with_services();
    let pids = host.wait_running("web", 4);
    let loads = loads(&host);

    host.kill_daemon();
    answer_more(&loads, 50);
    host.start();
    answer_more(&loads, 50);

    let desk = host.dir().join("other");
    std::fs::create_dir(&desk).unwrap();
    host.set_binary(&another_build(&desk).unwrap());
    host.kill_daemon();
    answer_more(&loads, 50);
    host.start();
    answer_more(&loads, 50);

    let supervisor = host.supervisor_pid();
    send(supervisor, Signal::SIGKILL);
    answer_more(&loads, 50);
    wait_for(
        "another supervisor",
        || host.try_shoal(&["ps"]).status.success(),
        |ok| *ok,
    );
    let answered = finish(loads);
    assert_eq!(
        host.wait_running("web", 4),
        pids,
        "a container was restarted"
    );
    assert_ne!(host.supervisor_pid(), supervisor);
    // Every request was logged, even during the crashes. The readiness check adds a line.
    let log = || {
        let log = host.shoal(&["service", "logs", "--raw", "web"]);
        log.lines()
            .filter(|line| line.starts_with("GET / 200"))
            .count() as u64
    };
    let lines = wait_for("all log lines", log, |lines| *lines > answered);
    assert!(
        lines - answered < 10,
        "duplicates: {lines} lines for {answered} responses"
    );
}

#[test]
fn all_requests_succeed_while_a_service_is_updated_and_scaled() {
    let host = host_with_services();
    let loads = loads(&host);
    let update = |flags: &[&str]| {
        let before = host.wait_running("web", 4);
        host.shoal(&[&["service", "update", "--quiet"], flags, &["web"]].concat());
        let after = host.wait_running("web", 4);
        assert!(
            after.iter().all(|pid| !before.contains(pid)),
            "a task was not replaced"
        );
    };
    update(&["--update-order", "stop-first", "--env-add", "VERSION=2"]);
    update(&["--update-order", "start-first", "--env-add", "VERSION=3"]);
    update(&[
        "--update-order",
        "start-first",
        "--update-parallelism",
        "0",
        "--force",
    ]);
    host.shoal(&["service", "scale", "--detach", "web=1"]);
    host.wait_running("web", 1);
    answer_more(&loads, 20);
    host.shoal(&["service", "scale", "--detach", "web=6"]);
    host.wait_running("web", 6);
    answer_more(&loads, 20);
    finish(loads);
}
