//! Log drivers. The tests act as the log servers.

use std::{
    fs::File,
    io::{BufRead, BufReader, Read},
    net::{TcpListener, UdpSocket},
    os::unix::net::{UnixDatagram, UnixListener},
    thread,
    time::Duration,
};

use cluster_tests::{
    Host,
    line::{docker, load_busybox, refused, try_docker},
    wait_for,
};
use nix::sched::{CloneFlags, setns};

const TIMEOUT: Duration = Duration::from_secs(20);

fn host() -> Host {
    let mut host = Host::new().unwrap();
    host.start();
    load_busybox(&host);
    host
}

/// Calls `open` in the host's network namespace.
fn in_network<T: Send>(host: &Host, open: impl FnOnce() -> T + Send) -> T {
    let network: &cluster_tests::Network = host.as_ref();
    let network = File::open(format!("/run/netns/{}", network.name())).unwrap();
    let inside = move || {
        setns(network, CloneFlags::CLONE_NEWNET).unwrap();
        open()
    };
    thread::scope(|scope| scope.spawn(inside).join().unwrap())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn each_log_driver_sends_messages_in_the_format_that_its_server_expects() {
    let host = host();
    let graylog = in_network(&host, || UdpSocket::bind("127.0.0.1:12201").unwrap());
    graylog.set_read_timeout(Some(TIMEOUT)).unwrap();
    let said = docker(
        &host,
        "run --rm --name one --label tier=front --log-driver gelf --log-opt gelf-address=udp://127.0.0.1:12201 \
         --log-opt gelf-compression-type=none --log-opt labels=tier --log-opt tag={{.Name}} busybox:1 echo hello",
    );
    assert_eq!(said, "hello\n");
    let mut message = vec![0; 65536];
    let length = graylog.recv(&mut message).unwrap();
    let message: serde_json::Value = serde_json::from_slice(&message[..length]).unwrap();
    assert_eq!(
        [
            &message["short_message"],
            &message["_tag"],
            &message["_tier"]
        ],
        ["hello", "one", "front"]
    );

    let path = host.dir().join("log");
    let local = UnixDatagram::bind(&path).unwrap();
    local.set_read_timeout(Some(TIMEOUT)).unwrap();
    let syslog = format!(
        "run --name two --log-driver syslog --log-opt syslog-address=unixgram://{} --log-opt tag=two busybox:1 ls /none",
        path.display()
    );
    assert!(!try_docker(&host, &syslog).status.success());
    let mut message = vec![0; 65536];
    let length = local.recv(&mut message).unwrap();
    let message = text(&message[..length]);
    assert!(
        message.starts_with("<27>") && message.contains(" two[") && message.contains("/none"),
        "{message}"
    );
    // Forwarded logs can still be read locally.
    assert!(try_docker(&host, "logs two").stderr.contains("/none"));

    let path = host.dir().join("fluentd");
    let fluentd = UnixListener::bind(&path).unwrap();
    let address = format!("--log-opt fluentd-address=unix://{}", path.display());
    let line = format!(
        "run --detach --log-driver fluentd {address} --log-opt tag=three busybox:1 echo hello"
    );
    docker(&host, &line);
    let (mut stream, _) = fluentd.accept().unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let mut message = vec![0; 4096];
    let length = stream.read(&mut message).unwrap();
    let message = text(&message[..length]);
    for part in ["three", "container_name", "log", "hello"] {
        assert!(message.contains(part), "{message:?}");
    }
    let drivers = docker(&host, "info --format {{.Plugins.Log}}");
    for name in ["fluentd", "gelf", "journald", "json-file", "syslog"] {
        assert!(drivers.contains(name), "{drivers}");
    }
}

#[test]
fn a_syslog_outage_neither_loses_nor_duplicates_logs() {
    let mut host = host();
    let options = "--log-driver syslog --log-opt syslog-address=tcp://127.0.0.1:601 --log-opt syslog-format=rfc5424";
    let script = "for n in 1 2 3; do echo line $n; done; while :; do [ -e /go ] && rm /go && echo line 4; sleep 0.1; done";
    let words: Vec<&str> = options.split(' ').collect();
    let run = ["run", "--detach", "--name", "talk"];
    let id = host.docker(&[&run[..], &words, &["busybox:1", "sh", "-c", script]].concat());
    wait_for(
        "three lines",
        || docker(&host, "logs talk"),
        |log| log.contains("line 3"),
    );
    host.kill_daemon();
    host.start();
    let server = in_network(&host, || TcpListener::bind("127.0.0.1:601").unwrap());
    let next = |server: &TcpListener| {
        let (stream, _) = server.accept().unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        BufReader::new(stream).lines().map(Result::unwrap)
    };
    let tag = &id[..12];
    let mut lines = next(&server);
    for n in 1..=3 {
        let line = lines.next().unwrap();
        let end = format!(" - line {n}");
        assert!(
            line.starts_with("<30>1 ") && line.contains(tag) && line.ends_with(&end),
            "{line}"
        );
    }
    // A restarted daemon resumes after the last line that was sent.
    host.stop_daemon();
    host.start();
    docker(&host, "exec talk touch /go");
    let line = next(&server).next().unwrap();
    assert!(line.ends_with(" - line 4"), "{line}");
    docker(&host, "rm --force talk");
}

#[test]
fn unknown_log_drivers_and_options_are_refused() {
    let host = host();
    for (options, words) in [
        ("splunk", "no log driver named 'splunk'"),
        ("gelf", "udp://HOST:12201"),
        ("syslog --log-opt syslog-facility=x", "local0"),
        ("syslog --log-opt tag={{.Colour}}", "{{.ImageName}}"),
        ("json-file --log-opt colour=blue", "max-size"),
    ] {
        let output = try_docker(
            &host,
            &format!("create --log-driver {options} busybox:1 true"),
        );
        refused(&output, words);
    }
    assert_eq!(docker(&host, "ps --all --quiet"), "");
}
