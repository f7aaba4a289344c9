//! Traefik finds services through the discover socket. `tests/run.sh --full` installs it.

use std::fs;

use cluster_tests::{
    Host, cache,
    line::{load_busybox, shoal},
    wait_for,
};

use crate::access::discover::{CREATE, MOUNT, wait_mounted};

/// Traefik needs no libraries, but it is started by the dynamic loader.
const LOADER: &str = "/lib64/ld-linux-x86-64.so.2";

#[test]
fn traefik_finds_swarm_services_through_the_mounted_discovery_socket() {
    let host = Host::local();
    load_busybox(&host);
    shoal(&host, "network create --driver overlay edge");
    let program = cache().unwrap().join("traefik/bin/traefik");
    // Traefik waits until the test has verified which socket it will use.
    let script = "until [ -e /tmp/go ]; do sleep 0.1; done; exec /traefik --entrypoints.web.address=:80 \
                  --global.checknewversion=false --providers.swarm.endpoint=unix:///docker.sock \
                  --providers.swarm.exposedbydefault=false --providers.swarm.refreshseconds=1";
    let line = format!(
        "{CREATE} {MOUNT} --name traefik --user www --network edge --publish 8000:80 \
         --mount type=bind,source={LOADER},target={LOADER},readonly \
         --mount type=bind,source={},target=/traefik,readonly busybox:1 sh -c",
        program.display()
    );
    let mut words: Vec<&str> = line.split(' ').collect();
    words.push(script);
    host.shoal(&words);
    let pid = host.wait_running("traefik", 1)[0];
    wait_mounted(&host, pid);
    fs::write(format!("/proc/{pid}/root/tmp/go"), "").unwrap();

    shoal(
        &host,
        "service create -d --stop-grace-period 0s --name web --network edge --label traefik.enable=true \
         --label traefik.http.routers.web.rule=Host(`web.test`) \
         --label traefik.http.services.web.loadbalancer.server.port=80 shoal/hello",
    );
    let status = || {
        let mut curl = host.in_network("curl");
        curl.args([
            "-s",
            "-m",
            "2",
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            "-H",
            "Host: web.test",
        ]);
        String::from_utf8(curl.arg("http://127.0.0.1:8000/").output().unwrap().stdout).unwrap()
    };
    wait_for("Traefik to route to the service", status, |status| {
        status == "200"
    });
    shoal(&host, "service rm web");
    wait_for("Traefik to remove the route", status, |status| {
        status == "404"
    });
    let audit = shoal(&host, "audit");
    assert!(!audit.contains("denied"), "{audit}");
}
