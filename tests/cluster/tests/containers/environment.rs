//! Containers get the same environment as under Docker.

use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
    process::{Child, Command},
};

use cluster_tests::{
    Host,
    line::{create, docker, load_busybox},
    wait_for,
};

/// A host process that is killed on drop.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn log(host: &Host, service: &str, expected: &str) {
    wait_for(
        &format!("the output of {service}"),
        || host.docker(&["service", "logs", "--raw", service]),
        |log| log == expected,
    );
}

#[test]
fn a_task_can_reach_its_host_at_the_host_gateway_address() {
    let host = Host::local();
    load_busybox(&host);
    let page = host.dir().join("page");
    fs::create_dir(&page).unwrap();
    fs::write(page.join("index.html"), "the host\n").unwrap();
    let serve = ["httpd", "-f", "-p", "8099", "-h", page.to_str().unwrap()];
    let _server = Program(host.in_network("busybox").args(serve).spawn().unwrap());
    create(
        &host,
        "--name guest --detach --host host.docker.internal:host-gateway",
        "until wget -qO- http://host.docker.internal:8099/; do sleep 0.1; done; ulimit -Sn; sleep 1000",
    );
    log(&host, "guest", "the host\n1024\n");

    // The swap limit equals the memory limit by default, and `--memory-swap` overrides it.
    let swap = |options: &str| {
        let name = format!("s{}", options.len());
        let line = format!(
            "service create --name {name} --detach --limit-memory 64m {options} busybox:1 sleep 1000"
        );
        host.shoal(&line.split_whitespace().collect::<Vec<_>>());
        let pid = host.wait_running(&name, 1)[0];
        let group = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
        let below = |controller: &str| {
            let mut lines = group.lines().filter_map(|line| line.split_once(':'));
            let line = lines.find(|(_, rest)| rest.split(':').next() == Some(controller));
            line.and_then(|(_, rest)| rest.split_once(':'))
                .map(|(_, path)| path.to_owned())
        };
        let v1 = below("memory")
            .map(|path| format!("/sys/fs/cgroup/memory{path}/memory.memsw.limit_in_bytes"));
        v1.and_then(|file| fs::read_to_string(file).ok())
            .and_then(|text| text.trim().parse::<u64>().ok())
    };
    // A kernel without swap accounting reports no limit.
    if let Some(usual) = swap("") {
        assert_eq!(usual, 128 << 20);
        assert_eq!(swap("--memory-swap 16m"), Some(80 << 20));
    }
}

#[test]
fn symlinks_in_a_volume_subpath_cannot_escape_the_volume() {
    let host = Host::local();
    load_busybox(&host);
    docker(&host, "volume create data");
    let fill = "mkdir -p /v/sub; echo part >/v/sub/file; ln -s /etc /v/out; ln -s sub /v/in";
    let mut words = vec!["run", "--rm", "--pull", "never", "--volume", "data:/v"];
    words.extend(["busybox:1", "sh", "-c", fill]);
    host.docker(&words);
    for (subpath, expected) in [("sub", "file\n"), ("in", "file\n")] {
        let name = format!("part-{subpath}");
        let mount = format!("type=volume,source=data,target=/part,volume-subpath={subpath}");
        create(
            &host,
            &format!("--name {name} --detach --mount {mount}"),
            "ls /part; sleep 1000",
        );
        log(&host, &name, expected);
    }
    let mount = "type=volume,source=data,target=/part,volume-subpath=out";
    let mut words = vec!["run", "--rm", "--pull", "never", "--mount", mount];
    words.extend(["busybox:1", "ls", "/part"]);
    let refused = host.try_docker(&words);
    // The link to `/etc` is resolved inside the volume, where that path does not exist.
    assert!(!refused.status.success(), "{refused:?}");
    assert!(refused.stdout.is_empty(), "{refused:?}");
}

#[test]
fn restarting_a_container_does_not_trigger_its_automatic_removal() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    docker(
        &host,
        "run --detach --rm --pull never --name short busybox:1 sleep 1000",
    );
    docker(&host, "exec short touch /kept");
    docker(&host, "restart --timeout 0 short");
    docker(&host, "exec short ls /kept");
    docker(&host, "stop --timeout 0 short");
    wait_for(
        "the container's removal",
        || docker(&host, "ps --all --quiet"),
        String::is_empty,
    );
}

#[test]
fn attach_works_over_a_websocket() {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    docker(
        &host,
        "run --detach --interactive --pull never --name echo busybox:1 cat",
    );
    let socket = host.socket();
    let mut stream = UnixStream::connect(socket.strip_prefix("unix://").unwrap()).unwrap();
    stream
        .write_all(
            b"GET /v1.41/containers/echo/attach/ws?stream=1&stdin=1&stdout=1 HTTP/1.1\r\nHost: docker\r\n\
              Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
              Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        )
        .unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    let head = String::from_utf8(head).unwrap().to_lowercase();
    assert!(head.starts_with("http/1.1 101"), "{head}");
    // The expected value for the example key in RFC 6455, section 1.3.
    assert!(head.contains("s3pplmbitxaq9kygzzhzrbk+xoo="), "{head}");
    // A text frame of three bytes, with a zero mask.
    stream
        .write_all(&[0x81, 0x83, 0, 0, 0, 0, b'h', b'i', b'\n'])
        .unwrap();
    let mut answer = [0; 5];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(answer, [0x82, 3, b'h', b'i', b'\n']);
}

#[test]
fn long_log_lines_are_not_split() {
    let host = Host::local();
    load_busybox(&host);
    let script = "echo first; head -c 40000 /dev/zero | tr '\\0' x; echo; echo last; sleep 1000";
    create(&host, "--name long --detach", script);
    let logs = |options: &[&str]| {
        let words = [&["service", "logs", "--raw"], options, &["long"]].concat();
        host.docker(&words)
    };
    wait_for("its output", || logs(&[]), |log| log.ends_with("last\n"));
    let two = logs(&["--tail", "2"]);
    assert_eq!((two.lines().count(), two.len()), (2, 40_006));
    let stamped = logs(&["--timestamps"]);
    assert_eq!(stamped.matches('Z').count(), 3);
}

#[test]
fn containers_stop_gracefully_when_the_machine_shuts_down() {
    let host = Host::new().unwrap();
    // The daemon runs as PID 1, so its exit kills all other processes.
    let start = "mount -t proc proc /proc && exec \"$0\" \"$@\"";
    let daemon = host.daemon_command();
    let mut first = Command::new("nsenter");
    first
        .arg(format!("--net=/run/netns/{}", host.netns()))
        .args(["unshare", "--pid", "--fork", "--mount", "sh", "-c", start])
        .args(daemon);
    let mut daemon = Program(first.spawn().unwrap());
    wait_for(
        "the daemon",
        || host.try_docker(&["version"]).status.success(),
        |answers| *answers,
    );
    load_busybox(&host);
    let words = "run --detach --pull never --stop-signal USR1 --volume";
    let mut words: Vec<&str> = words.split(' ').collect();
    let volume = format!("{}:/out", host.dir().display());
    let script = "trap 'sleep 1; echo bye >/out/said; exit' USR1; touch /out/ready; while :; do sleep 0.1; done";
    words.extend([&volume, "busybox:1", "sh", "-c", script]);
    host.docker(&words);
    wait_for(
        "the signal handler",
        || host.dir().join("ready").exists(),
        |is_set| *is_set,
    );
    let first = fs::read_to_string(format!("/proc/{0}/task/{0}/children", daemon.0.id())).unwrap();
    let first: u32 = first.split_whitespace().next().unwrap().parse().unwrap();
    cluster_tests::send(first, nix::sys::signal::Signal::SIGTERM);
    daemon.0.wait().unwrap();
    assert_eq!(fs::read_to_string(host.path("said")).unwrap(), "bye\n");
}
