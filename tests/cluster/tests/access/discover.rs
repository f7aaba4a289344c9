//! `shoal.socket=discover` gives a service a socket that lists objects and changes nothing.

use std::{fs, os::unix::fs::MetadataExt};

use cluster_tests::{
    Host,
    line::{contains_all, refused, shoal, try_shoal},
    wait_for,
};

pub(crate) const CREATE: &str =
    "service create -d --stop-grace-period 0s --label shoal.socket=discover";
pub(crate) const MOUNT: &str = "--mount type=bind,source=/var/run/docker.sock,target=/docker.sock";

/// Waits until the task with this process has the current discover socket of `host`. Returns its path from outside the task.
pub(crate) fn wait_mounted(host: &Host, pid: u32) -> String {
    let path = format!("/proc/{pid}/root/docker.sock");
    let identity = |path: &str| fs::metadata(path).ok().map(|data| (data.dev(), data.ino()));
    let own = identity(&host.path("run/engine/discover.sock"));
    assert!(own.is_some());
    wait_for(
        "the discover socket",
        || identity(&path),
        |found| *found == own,
    );
    path
}

#[test]
fn the_discovery_socket_exposes_no_sensitive_data() {
    let mut host = Host::local();
    let line = format!("{CREATE} --name none shoal/hello");
    refused(
        &try_shoal(&host, &line),
        "needs a bind mount of /var/run/docker.sock",
    );
    shoal(
        &host,
        &format!(
            "{CREATE} {MOUNT} --name proxy --label role=edge --label caddy.basic_auth.bob=Hash1 --env KEY=hunter2 shoal/hello"
        ),
    );
    let pid = host.wait_running("proxy", 1)[0];
    for is_restarted in [false, true] {
        if is_restarted {
            host.kill_daemon();
            host.start();
        }
        let socket = wait_mounted(&host, pid);
        assert_eq!(fs::metadata(&socket).unwrap().mode() & 0o777, 0o666);
        let request = |method: &str, path: &str| {
            let mut curl = host.in_network("curl");
            curl.args([
                "-sS",
                "-w",
                " %{http_code}",
                "--unix-socket",
                &socket,
                "-X",
                method,
            ]);
            let output = curl.arg(format!("http://shoal{path}")).output().unwrap();
            String::from_utf8(output.stdout).unwrap()
        };
        for path in [
            "/services",
            "/tasks",
            "/containers/json",
            "/containers/proxy.1/json",
        ] {
            let response = request("GET", path);
            assert!(
                response.ends_with(" 200") && !response.contains("hunter2"),
                "{path}: {response}"
            );
        }
        contains_all(&request("GET", "/services"), &[r#""role":"edge""#, "Hash1"]);
        for (method, path) in [
            ("GET", "/swarm"),
            ("GET", "/containers/proxy.1/archive?path=/"),
            ("GET", "/services/proxy/logs?stdout=1"),
            ("DELETE", "/services/proxy"),
        ] {
            let response = request(method, path);
            assert!(response.ends_with(" 403"), "{path}: {response}");
        }
    }
}
