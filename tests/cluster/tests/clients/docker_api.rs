//! Results that Docker's clients rely on, and that the differential test cannot compare.

use cluster_tests::{
    Host,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
};
use serde_json::{Value, json};

/// Returns the status of a POST request.
fn status(host: &Host, path: &str, body: &Value) -> String {
    let mut curl = host.in_network("curl");
    curl.args([
        "-s",
        "-o",
        "/dev/null",
        "-w",
        "%{http_code}",
        "--unix-socket",
    ])
    .arg(host.path("shoal.sock"))
    .args(["-H", "Content-Type: application/json", "--data"])
    .args([body.to_string(), format!("http://shoal{path}")]);
    String::from_utf8(curl.output().unwrap().stdout).unwrap()
}

#[test]
fn invalid_requests_get_the_same_http_status_codes_as_in_docker() {
    let host = Host::local();
    load_busybox(&host);
    shoal(&host, "create --rm --tty --name once busybox:1 true");
    shoal(&host, "network create --driver bridge app");
    shoal(&host, "run --detach --name stopped busybox:1 sleep 600");
    let exec = host.api(
        "POST",
        "/containers/stopped/exec",
        Some(&json!({"Cmd": ["true"]})),
    );
    let exec = format!("/exec/{}/start", exec["Id"].as_str().unwrap());
    shoal(&host, "stop -t 0 stopped");

    let container = |config: Value| json!({"Image": "shoal/hello", "HostConfig": config});
    let no_driver = container(json!({"VolumeDriver": "missing:1", "Binds": ["data:/data"]}));
    let no_name = container(json!({"NetworkMode": "container"}));
    let restart = json!({"RestartPolicy": {"Name": "always"}});
    let overlay = |labels: Value| json!({"Name": "app", "Driver": "overlay", "Labels": labels});
    let of_stack = overlay(json!({"com.docker.stack.namespace": "shop"}));
    for (path, body, expected) in [
        ("/containers/create", json!({}), "400"),
        ("/containers/create", no_driver, "404"),
        ("/containers/create", no_name, "400"),
        ("/containers/once/update", restart, "409"),
        ("/containers/once/attach?detachKeys=ab", json!({}), "400"),
        (exec.as_str(), json!({"Detach": true}), "404"),
        ("/networks/create", overlay(json!({})), "409"),
        ("/networks/create", of_stack, "201"),
    ] {
        assert_eq!(status(&host, path, &body), expected, "{path} {body}");
    }

    shoal(&host, "create --name me --network container:me shoal/hello");
    refused(&try_shoal(&host, "start me"), "cannot join own network");
}

#[test]
fn inspecting_a_container_shows_the_default_ulimits_of_the_daemon() {
    let flags = ["--debug", "--default-ulimit", "nofile=99:99"];
    let mut host = Host::new().unwrap().with_args(&flags);
    host.start();
    load_busybox(&host);
    assert_ne!(host.api("GET", "/info", None)["NFd"], 0);

    shoal(&host, "create --name app --ulimit core=1 busybox:1 true");
    let container = host.api("GET", "/containers/app/json", None);
    contains_all(
        &container["HostConfig"]["Ulimits"].to_string(),
        &["core", "nofile"],
    );

    shoal(&host, "commit app new");
    let created = shoal(&host, "inspect --format {{.Created}} new");
    let older = format!("images -q --filter until={} new", created.trim());
    assert_eq!(shoal(&host, &older), "");

    shoal(&host, "tag busybox:1 busybox:spare");
    shoal(&host, "image prune --all --force");
    assert_eq!(shoal(&host, "images --format {{.Tag}} busybox"), "1\n");
}
