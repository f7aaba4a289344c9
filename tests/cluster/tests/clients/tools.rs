//! Unmodified tools that use the Engine API from a stack's container. They mount Docker's socket
//! and volume directory, which do not exist on this machine.

use std::{fmt::Write, fs};

use cluster_tests::{
    Host,
    line::{docker, load_busybox},
    wait_for,
};

/// The API calls of a reverse proxy with service discovery, and of a dashboard. Each must succeed.
const CALLS: [(&str, &str); 2] = [
    (
        "proxy",
        r"_ping version info services tasks?filters=%7B%22desired-state%22:%5B%22running%22%5D%7D networks?filters=%7B%22scope%22:%5B%22swarm%22%5D%7D
        containers/json containers/json?all=1&limit=0 events?since=0&until=1&filters=%7B%22type%22:%5B%22container%22%5D%7D",
    ),
    (
        "dashboard",
        r"_ping info version swarm nodes services tasks secrets configs images/json volumes networks containers/json?all=true
        system/df",
    ),
];

/// Returns a script that repeats the calls and prints the result of each round.
fn script(calls: &str) -> String {
    format!(
        "while sleep 0.2; do said=ok; for call in {}; do \
         curl -gsf --unix-socket /var/run/docker.sock \"http://docker/v1.41/$$call\" >/tmp/answer || said=\"no $$call\"; done; \
         echo \"$$said\"; done",
        calls
            .split_whitespace()
            .map(|call| format!("'{call}'"))
            .collect::<Vec<_>>()
            .join(" ")
    )
}

#[test]
fn tasks_can_still_use_the_docker_socket_after_the_daemon_restarts() {
    let mut host = Host::local();
    load_busybox(&host);
    docker(&host, "volume create notes");
    let mut stack = "services:\n".to_owned();
    for (name, calls) in CALLS {
        let script = serde_json::json!(["sh", "-c", script(calls)]);
        // Mount curl and its libraries from the test machine.
        let _ = write!(
            stack,
            "  {name}:\n    image: busybox:1\n    command: {script}\n    volumes:\n      - /var/run/docker.sock:/var/run/docker.sock:ro\n"
        );
        for path in ["/usr", "/lib", "/lib64"] {
            if fs::metadata(path).is_ok() {
                let _ = writeln!(stack, "      - {path}:{path}:ro");
            }
        }
        stack += "    environment: {PATH: \"/bin:/usr/bin\"}\n";
    }
    stack += "  backup:\n    image: busybox:1\n    command: sh -c 'ls /var/lib/docker/volumes; sleep 1000'\n    volumes: [\"/var/lib/docker/volumes:/var/lib/docker/volumes\"]\n";
    fs::write(host.path("tools.yml"), stack).unwrap();
    let file = host.path("tools.yml");
    host.shoal(&["stack", "deploy", "-c", &file, "tools"]);
    let last = |host: &Host, name: &str| {
        let service = format!("tools_{name}");
        host.docker(&["service", "logs", "--raw", "--tail", "1", &service])
    };
    for (name, _) in CALLS {
        wait_for(name, || last(&host, name), |said| said == "ok\n");
    }
    wait_for(
        "the volumes",
        || last(&host, "backup"),
        |said| said == "notes\n",
    );

    host.kill_daemon();
    host.start();
    host.docker(&["secret", "create", "-l", "new=1", "new", "/etc/hostname"]);
    let lines = |host: &Host, name: &str| {
        let service = format!("tools_{name}");
        let log = host.docker(&["service", "logs", "--raw", &service]);
        log.lines().count()
    };
    for (name, _) in CALLS {
        let before = lines(&host, name);
        wait_for(
            name,
            || (lines(&host, name) > before + 2, last(&host, name)),
            |(goes_on, said)| *goes_on && said == "ok\n",
        );
    }
    assert_eq!(host.tasks("tools_proxy").len(), 1, "the task was restarted");
}
