//! An acknowledged change is stored, or the command fails; output is delivered, or its loss is reported; and no client can
//! block others.

use std::{
    fs,
    io::{Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::Path,
    thread,
};

use cluster_tests::{
    Host, busybox_tar,
    line::{contains_all, shoal, try_shoal},
    send, wait_for,
};
use nix::sys::signal::Signal;

/// Imports busybox as `app`, with `files` files in `/www`.
fn import(host: &Host, files: usize) {
    let www = host.dir().join("rootfs/www");
    fs::create_dir_all(&www).unwrap();
    for number in 0..files {
        fs::write(www.join(number.to_string()), "x").unwrap();
    }
    let tar = busybox_tar(host.dir()).unwrap();
    shoal(host, &format!("import {} app", tar.display()));
}

/// Runs `shoal WORDS app sh -c SCRIPT`.
#[track_caller]
fn sh(host: &Host, words: &str, script: &str) -> String {
    let mut words: Vec<&str> = words.split(' ').collect();
    words.extend(["app", "sh", "-c", script]);
    host.shoal(&words).trim().to_owned()
}

fn inspect(host: &Host, name: &str, field: &str) -> String {
    let format = format!("{{{{{field}}}}}");
    host.shoal(&["inspect", "--format", &format, name])
        .trim()
        .to_owned()
}

/// Sends a request and reads the head of its answer.
fn request(host: &Host, line: &str, headers: &str) -> UnixStream {
    let mut socket = UnixStream::connect(host.path("shoal.sock")).unwrap();
    write!(socket, "{line} HTTP/1.1\r\nHost: shoal\r\n{headers}\r\n").unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    assert!(
        matches!(head[9], b'1' | b'2'),
        "{}",
        String::from_utf8_lossy(&head)
    );
    socket
}

fn attach(host: &Host, name: &str) -> UnixStream {
    let line = format!("POST /containers/{name}/attach?stream=1&stdout=1");
    request(host, &line, "Connection: Upgrade\r\nUpgrade: tcp\r\n")
}

#[test]
fn image_files_are_copied_into_a_new_volume_atomically() {
    const FILES: usize = 2000;
    let mut host = Host::new().unwrap().with_disk(300).unwrap().into_local();
    import(&host, FILES);
    let count = |host: &Host, mount: &str| {
        sh(
            host,
            &format!("run --rm --network none {mount}"),
            "ls -A /www | wc -l",
        )
    };

    // The daemon is killed during the copy. On restart, it removes a `--rm` container that never
    // started.
    let data = Path::new(&host.data_root()).join("volumes/www/_data");
    let daemon = host.daemon_pid();
    thread::scope(|scope| {
        let create = scope.spawn(|| try_shoal(&host, "create --rm -v www:/www app true"));
        while !create.is_finished() && !data.read_dir().is_ok_and(|mut all| all.next().is_some()) {
            thread::yield_now();
        }
        send(daemon, Signal::SIGKILL);
    });
    host.kill_daemon();
    host.start();
    assert_eq!(count(&host, "-v www:/www"), FILES.to_string());
    wait_for(
        "no container",
        || shoal(&host, "ps --all --quiet"),
        String::is_empty,
    );

    // Start two containers at once. Test both a plain volume and a volume with its own file system.
    shoal(
        &host,
        "volume create --opt type=tmpfs --opt device=tmpfs memory",
    );
    for mount in ["-v both:/www", "-v memory:/www"] {
        thread::scope(|scope| {
            for run in [(); 2].map(|()| scope.spawn(|| count(&host, mount))) {
                assert_eq!(run.join().unwrap(), FILES.to_string(), "{mount}");
            }
        });
    }

    sh(
        &host,
        "run --rm -v parts:/parts",
        "mkdir /parts/empty; ln -s / /parts/out; ln -s empty /parts/in",
    );
    let part = |name: &str| format!("--mount type=volume,src=parts,dst=/www,volume-subpath={name}");
    assert_eq!(count(&host, &part("empty")), FILES.to_string());
    assert_eq!(count(&host, &part("in")), FILES.to_string());
    let refusal = try_shoal(&host, &format!("run --rm {} app true", part("out"))).refusal("run");
    contains_all(&refusal, &["leads out of the volume"]);

    // `cp` sees the same mounts in a created container as in a running one.
    let file = host.path("file");
    fs::write(&file, "copied\n").unwrap();
    let words = format!(
        "create --name new -w /work/here -v {file}:/run/secrets/first:ro {}",
        part("empty")
    );
    sh(&host, &words, "cat /run/secrets/file /www/file file");
    for target in ["/run/secrets/", "/www/", "/work/here/"] {
        shoal(&host, &format!("cp {file} new:{target}"));
    }
    assert_eq!(shoal(&host, "start --attach new"), "copied\n".repeat(3));
}

#[test]
fn container_state_survives_a_full_disk() {
    let mut host = Host::new().unwrap().with_disk(300).unwrap().into_local();
    import(&host, 0);
    for name in ["stopped", "killed", "running"] {
        sh(
            &host,
            &format!("run -d --name {name} --restart unless-stopped -m 64m"),
            "exec sleep 1000",
        );
    }
    sh(
        &host,
        "run -d --name talker",
        "trap 'seq 1 100; exit 7' USR1; touch /ready; while sleep 0.05; do :; done",
    );
    wait_for(
        "the trap",
        || try_shoal(&host, "exec talker ls /ready"),
        |ls| ls.status.success(),
    );
    let pid = inspect(&host, "running", ".State.Pid");

    host.fill_disk();
    for line in [
        "rename running other",
        "update -m 32m running",
        "restart -t 0 running",
        "network create more",
    ] {
        let refusal = try_shoal(&host, line).refusal(line).to_lowercase();
        contains_all(&refusal, &["no space left on device"]);
    }
    let limit =
        "exec running cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes";
    assert_eq!(try_shoal(&host, limit).stdout, "67108864\n");
    shoal(&host, "kill --signal USR1 talker");
    assert_eq!(shoal(&host, "wait talker"), "7\n");
    let is_counted = |log: &String| log.contains("dropped_lines=100");
    wait_for("the count of dropped lines", || host.log(), is_counted);
    shoal(&host, "stop -t 0 stopped");
    shoal(&host, "kill killed");

    host.kill_daemon();
    host.free_disk();
    host.start();
    // Run another container, to give the daemon time to apply its restart policies.
    sh(&host, "run --rm", "true");
    for (name, code) in [("stopped", "137"), ("killed", "137"), ("talker", "7")] {
        assert_eq!(inspect(&host, name, ".State.Status"), "exited", "{name}");
        assert_eq!(inspect(&host, name, ".State.ExitCode"), code, "{name}");
    }
    assert_eq!(inspect(&host, "running", ".State.Pid"), pid);

    // Once there is room, the record is written, and the container starts again without a restart of the daemon.
    host.fill_disk();
    shoal(&host, "stop -t 0 running");
    host.free_disk();
    let id = inspect(&host, "running", ".Id");
    let record = Path::new(&host.data_root()).join(format!("engine/containers/{id}.json"));
    wait_for(
        "the record",
        || fs::read_to_string(&record).unwrap(),
        |text| text.contains("Stopped"),
    );
    shoal(&host, "start running stopped");
}

#[test]
fn an_attached_client_loses_no_output_when_the_supervisor_is_killed() {
    let host = Host::local();
    import(&host, 0);

    // Kill the supervisor while a client is attached with a half-closed connection.
    sh(
        &host,
        "run -d --rm --name brief",
        "until test -e /go; do sleep 0.05; done; printf hello",
    );
    let mut client = attach(&host, "brief");
    client.shutdown(Shutdown::Write).unwrap();
    let root = inspect(&host, "brief", ".GraphDriver.Data.MergedDir");
    send(host.supervisor_pid(), Signal::SIGKILL);
    fs::write(format!("{root}/go"), "").unwrap();
    let mut output = Vec::new();
    client.read_to_end(&mut output).unwrap();
    assert_eq!(output, b"\x01\0\0\0\0\0\0\x05hello");

    // Clients attach to a quiet container, or to one that never starts, and go away.
    sh(
        &host,
        "run -d --name quiet",
        "head -c 20000000 /dev/zero >/big; touch /ready; exec sleep 1000",
    );
    sh(&host, "create --name idle", "true");
    wait_for(
        "the file",
        || try_shoal(&host, "exec quiet ls /ready"),
        |ls| ls.status.success(),
    );
    let descriptors = || {
        fs::read_dir(format!("/proc/{}/fd", host.daemon_pid()))
            .unwrap()
            .count()
    };
    let before = descriptors();
    for name in ["quiet", "idle"].repeat(20) {
        drop(attach(&host, name));
    }
    wait_for("the descriptors to close", descriptors, |count| {
        *count < before + 10
    });

    // A stalled export does not block a restart, and the client can tell that its archive is
    // incomplete.
    let mut stalled = request(&host, "GET /containers/quiet/export", "");
    shoal(&host, "restart -t 0 quiet");
    let mut archive = Vec::new();
    stalled.read_to_end(&mut archive).unwrap();
    assert!(!archive.ends_with(b"\r\n0\r\n\r\n"));
}

#[test]
fn log_options_and_log_files_match_docker() {
    let host = Host::local();
    import(&host, 0);
    let options = "--log-opt env=A --log-opt labels-regex=^ti --log-opt tag={{.Name}}";
    sh(
        &host,
        &format!("run --name talk -e A=1,2 -e B=3 -l tier=web {options}"),
        "echo hello",
    );
    let details = shoal(&host, "logs --details --tail word talk");
    assert_eq!(details, "A=1%2C2,tag=talk,tier=web hello\n");
    let entry = fs::read_to_string(inspect(&host, "talk", ".LogPath")).unwrap();
    contains_all(
        &entry,
        &[r#""stream":"stdout","attrs":{"A":"1,2","tag":"talk","tier":"web"},"time""#],
    );

    // If the host has Docker containers, Docker's real directory is mounted instead.
    let dockers = fs::read_dir("/var/lib/docker/containers");
    let has_docker = dockers.is_ok_and(|mut all| all.next().is_some());
    let id = inspect(&host, "talk", ".Id");
    let script = format!("cat /logs/{id}/{id}-json.log || true");
    let shipped = sh(
        &host,
        "run --rm -v /var/lib/docker/containers:/logs:ro",
        &script,
    );
    assert_eq!(shipped, if has_docker { "" } else { entry.trim() });
}

#[test]
fn a_mount_of_dockers_directory_shows_only_logs() {
    // On a host with Docker, the container would get Docker's real files.
    if fs::read_dir("/var/lib/docker").is_ok_and(|mut all| all.next().is_some()) {
        return;
    }
    let host = Host::local();
    import(&host, 0);
    let exec = |name: &str, script: &str| host.shoal(&["exec", name, "sh", "-c", script]);
    let start = |options: &str| {
        sh(
            &host,
            &format!("run -d --stop-timeout 0 {options}"),
            "sleep 900",
        )
    };
    let say = |name: &str, line: &str| {
        exec(name, &format!("echo {line} >/proc/1/fd/1"));
        wait_for(
            "the line",
            || host.shoal(&["logs", name]),
            |log| log.contains(line),
        )
    };
    let store = start("--name store -l tier=db -e PASSWORD=hunter2");
    exec("store", "echo row >/000003.log");
    say("store", "before");
    start("--name shipper -v /var/lib/docker/containers:/logs -v /var/lib/docker:/parent:ro");

    shoal(&host, "rename store db");
    let shown = exec("shipper", &format!("cat /parent/containers/{store}/*"));
    contains_all(&shown, &["before", r#""Name":"/db""#, r#""tier":"db""#]);
    assert!(!shown.contains("hunter2"));

    exec(
        "shipper",
        "busybox find /logs -name '*.log' -exec busybox truncate -s0 {} +",
    );
    assert_eq!(exec("db", "cat /000003.log"), "row\n");
    assert_eq!(say("db", "after"), "after\n");

    let later = start("--name later --log-opt max-size=1k --log-opt max-file=2");
    exec("later", "busybox seq 300 >/proc/1/fd/1");
    say("later", "newest");
    let log = inspect(&host, "later", ".LogPath");
    let files = [log.clone(), log + ".1"].map(|path| fs::read_to_string(path).unwrap());
    assert_eq!(
        exec("shipper", &format!("cat /logs/{later}/*-json.log*")),
        files.concat()
    );

    exec(
        "shipper",
        &format!("busybox ln -s {later}-json.log /logs/{later}/link"),
    );
    let mount = format!("/var/lib/docker/containers/{later}/link:/link:ro");
    let refused = host.try_shoal(&["run", "--rm", "-v", &mount, "app", "true"]);
    contains_all(&refused.stderr, &["without links"]);

    shoal(&host, "rm -f later");
    assert!(!exec("shipper", "ls /logs").contains(&later));
}
