//! Real clients through the router: h2load, grpcurl and Chromium. `tests/run.sh --full` installs them.

use std::{fs, process::Command};

use cluster_tests::{
    Host, cache,
    line::{contains_all, load_busybox, shoal},
};

use crate::routing::commands::{save_ca, wait_ready};

const CREATE: &str = "service create -d --stop-grace-period 0s";

/// Returns the standard output and standard error of a command, which may fail.
fn printed(command: &mut Command) -> String {
    let output = command.output().unwrap();
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn the_router_answers_every_request_in_a_load_test() {
    let host = Host::local();
    shoal(
        &host,
        &format!("{CREATE} --replicas 2 --route web.test:80 shoal/hello"),
    );
    wait_ready(&host, 1);
    for (flag, protocol) in [("-m50", "h2"), ("--h1", "http/1.1")] {
        let mut h2load = host.in_network("h2load");
        h2load.args(["-n2000", "-c4", flag, "--connect-to=127.0.0.1:443"]);
        let report = printed(h2load.arg("https://web.test/bytes?n=20000"));
        let protocol = format!("Application protocol: {protocol}\n");
        contains_all(
            &report,
            &[&protocol, "2000 succeeded", "2000 2xx", "(40000000) data"],
        );
    }
}

#[test]
fn the_router_forwards_grpc_calls() {
    const HEALTH: &str = r#"syntax = "proto3";
        package grpc.health.v1;
        message Request { string service = 1; }
        message Response { int32 status = 1; }
        service Health {
            rpc Check(Request) returns (Response);
            rpc Watch(Request) returns (stream Response);
        }"#;
    let programs = cache().unwrap().join("grpc/bin");
    let host = Host::local();
    load_busybox(&host);
    let mount = format!(
        "--mount type=bind,source={},target=/grpc,readonly",
        programs.display()
    );
    let etcd = "/grpc/etcd --data-dir /tmp/etcd --listen-client-urls http://0.0.0.0:2379 \
                --advertise-client-urls http://127.0.0.1:2379";
    shoal(
        &host,
        &format!("{CREATE} --route rpc.test:2379,h2c {mount} busybox:1 {etcd}"),
    );
    wait_ready(&host, 1);
    let ca = save_ca(&host);
    fs::write(host.path("health.proto"), HEALTH).unwrap();
    let call = |method: &str, request: &str, seconds: &str| {
        let mut grpcurl = host.in_network(programs.join("grpcurl"));
        grpcurl
            .current_dir(host.dir())
            .args(["-proto", "health.proto", "-max-time", seconds]);
        grpcurl.args([
            "-cacert",
            &ca,
            "-authority",
            "rpc.test",
            "-d",
            request,
            "127.0.0.1:443",
        ]);
        printed(grpcurl.arg(format!("grpc.health.v1.Health/{method}")))
    };
    let serving = "{\n  \"status\": 1\n}\n";
    assert_eq!(call("Check", "{}", "30"), serving);
    contains_all(
        &call("Check", r#"{"service":"other"}"#, "30"),
        &["Code: NotFound"],
    );
    // The stream never ends, so its first message must not wait in a buffer.
    contains_all(&call("Watch", "{}", "5"), &[serving, "ERROR"]);
}

#[test]
fn chromium_can_reach_an_application_through_the_https_router() {
    let host = Host::local();
    load_busybox(&host);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/browser_app.sh");
    shoal(&host, &format!("config create app {script}"));
    let server = "nc -ll -p 8000 -e sh /app";
    shoal(
        &host,
        &format!("{CREATE} --route app.test:8000 --config app busybox:1 {server}"),
    );
    wait_ready(&host, 1);

    let home = host.path("browser");
    let database = format!("{home}/.pki/nssdb");
    fs::create_dir_all(&database).unwrap();
    let ca = save_ca(&host);
    for arguments in [
        &["-N", "--empty-password"][..],
        &["-A", "-n", "shoal", "-t", "C,,", "-i", &ca],
    ] {
        let mut certutil = Command::new("certutil");
        certutil.arg("-d").arg(format!("sql:{database}"));
        assert!(certutil.args(arguments).status().unwrap().success());
    }
    // Chromium's sandbox does not work as root, and the tests run as root.
    let flags = "--headless --no-sandbox --disable-gpu --no-first-run --no-proxy-server --disable-background-networking \
                 --disable-component-update --disable-sync --dump-dom http://app.test/page";
    let mut chromium = host.in_network("chromium");
    chromium.env("HOME", &home).args(flags.split_whitespace());
    chromium.arg("--host-resolver-rules=MAP app.test 127.0.0.1, MAP * ~NOTFOUND");
    contains_all(
        &printed(&mut chromium),
        &["<title>https://app.test/page h2 echo=x</title>"],
    );
}
