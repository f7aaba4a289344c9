//! The changes of API versions 1.52 to 1.55.

use cluster_tests::{Host, line::docker, wait_for};
use serde_json::{Value, json};

use crate::build::{host, run};

fn curl(host: &Host, path: &str, flags: &[&str]) -> String {
    run(host
        .in_network("curl")
        .args([
            "-sS",
            "--fail-with-body",
            "--unix-socket",
            &host.path("shoal.sock"),
        ])
        .args(flags)
        .arg(format!("http://shoal{path}")))
    .success(path)
}

#[test]
fn fields_added_in_api_1_52_are_omitted_for_older_api_versions() {
    let host = host();
    let get = |path: &str| serde_json::from_str::<Value>(&curl(&host, path, &[])).unwrap();
    docker(&host, "network create --subnet 10.77.0.0/24 net");
    docker(
        &host,
        "run -d --name web --network net -v data:/data busybox:1 sleep 600",
    );

    assert_eq!(get("/v1.51/containers/json")[0].get("Health"), None);
    let health = json!({"Status": "none", "FailingStreak": 0});
    assert_eq!(get("/v1.52/containers/json")[0]["Health"], health);
    assert!(get("/v1.55/containers/web/json")["NetworkSettings"]["IPAddress"].is_string());

    assert_eq!(get("/v1.51/networks/net").get("Status"), None);
    let subnets = json!({"10.77.0.0/24": {"IPsInUse": 4, "DynamicIPsAvailable": 252}});
    assert_eq!(
        get("/v1.52/networks/net")["Status"]["IPAM"]["Subnets"],
        subnets
    );

    assert_eq!(get("/v1.51/system/df").get("ImageUsage"), None);
    let (brief, verbose) = (get("/v1.52/system/df"), get("/v1.52/system/df?verbose=1"));
    assert_eq!(brief["ImageUsage"]["TotalSize"], brief["LayersSize"]);
    assert_eq!(brief["ContainerUsage"]["ActiveCount"], 1);
    assert_eq!(brief["VolumeUsage"].get("Items"), None);
    assert_eq!(verbose["VolumeUsage"]["Items"], brief["Volumes"]);
    assert_eq!(verbose.get("Volumes"), None);

    let events = || {
        let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let path = format!("/v1.52/events?since=1&until={until}");
        curl(
            &host,
            &path,
            &["-i", "-H", "Accept: text/html, application/json-seq"],
        )
    };
    let events = wait_for("an event", events, |text| text.contains("\x1e{"));
    assert!(
        events.contains("content-type: application/json-seq"),
        "{events}"
    );
}

#[test]
fn io_limits_can_be_removed_since_api_version_1_55() {
    let host = host();
    let device = "/dev/loop0";
    docker(
        &host,
        &format!("run -d --name web --device-read-bps {device}:1mb busybox:1 sleep 600"),
    );
    let script = "cat /sys/fs/cgroup/io.max /sys/fs/cgroup/blkio/blkio.throttle.read_bps_device 2>/dev/null; true";
    for (version, is_limited) in [("1.54", true), ("1.55", false)] {
        let body = [
            "-H",
            "Content-Type: application/json",
            "-d",
            r#"{"BlkioDeviceReadBps":[]}"#,
        ];
        curl(&host, &format!("/v{version}/containers/web/update"), &body);
        let rules = host.docker(&["exec", "web", "sh", "-c", script]);
        assert_eq!(rules.contains("1048576"), is_limited, "{version}: {rules}");
    }
}
