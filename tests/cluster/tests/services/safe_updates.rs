//! Updates that keep the old task until the new one is ready, the restart back-off, and the cleanup of a full disk.

use std::{fs, process::Command};

use cluster_tests::{
    Host, REGISTRY, Registry,
    line::{contains_all, load_busybox, refused, shoal, try_shoal},
    wait_for,
};

const QUICK: &str = "--detach --stop-grace-period 0s --update-monitor 100ms";

/// Waits until the only running task of `service` has the image `app:TAG`.
#[track_caller]
fn wait_version(host: &Host, service: &str, tag: &str) {
    let line = format!(
        "service ps --filter desired-state=running --format {{{{.Image}}}}/{{{{.CurrentState}}}} {service}"
    );
    wait_for(
        &format!("version {tag} of {service} to run"),
        || shoal(host, &line),
        |tasks| tasks.lines().count() == 1 && tasks.contains(&format!("app:{tag}/Running")),
    );
}

#[test]
fn an_update_pulls_the_image_before_stopping_the_task() {
    let host = Host::local();
    let registry = Registry::start(&host, false);
    registry.push("app", "1");
    registry.push("app", "2");
    // These flags leave no room for the replacement while the old task runs.
    let place = "--publish mode=host,published=8080,target=80 --replicas-max-per-node 1";
    shoal(
        &host,
        &format!("service create {QUICK} --name web {place} {REGISTRY}/app:1 sleep 600"),
    );
    let old = host.wait_running("web", 1);

    registry.freeze();
    let update = format!("service update --no-resolve-image web --image {REGISTRY}/app");
    shoal(&host, &format!("{update}:2 --detach"));
    wait_for(
        "the pull to be reported",
        || host.tasks("web"),
        |tasks| {
            tasks
                .iter()
                .any(|task| task["Status"]["Message"] == "pulling image")
        },
    );
    assert_eq!(host.task_pids("web"), old);
    registry.resume();
    wait_version(&host, "web", "2");
    let new = host.wait_running("web", 1);

    refused(
        &try_shoal(&host, &format!("{update}:missing")),
        "update paused",
    );
    assert_eq!(host.task_pids("web"), new);
    shoal(&host, "service rollback web");
    assert_eq!(host.task_pids("web"), new);
}

fn created_millis(task: &serde_json::Value) -> u64 {
    let at = task["CreatedAt"].as_str().unwrap();
    let date = Command::new("date")
        .args(["+%s%3N", "--date", at])
        .output()
        .unwrap();
    String::from_utf8(date.stdout)
        .unwrap()
        .trim()
        .parse()
        .unwrap()
}

#[test]
fn the_restart_delay_grows_while_tasks_fail() {
    let host = Host::local();
    load_busybox(&host);
    let create = "service create --detach --no-resolve-image --name crash --restart-delay 200ms";
    refused(
        &try_shoal(
            &host,
            &format!("{create} --label shoal.restart.max-delay=soon busybox:1 false"),
        ),
        "shoal.restart.max-delay",
    );
    shoal(
        &host,
        &format!("{create} --restart-max-delay 1h busybox:1 false"),
    );
    let tasks = wait_for(
        "five tasks",
        || host.tasks("crash"),
        |tasks| tasks.len() >= 5,
    );
    let mut created: Vec<u64> = tasks.iter().map(created_millis).collect();
    created.sort_unstable();
    // The fourth task waits for 800 ms before it can fail. This is a lower bound, so it also holds
    // on a slow machine.
    assert!(created[4] - created[3] >= 800, "{created:?}");

    shoal(&host, "service update --detach --restart-max-delay 0 crash");
    let labels = shoal(
        &host,
        "service inspect --format {{json .Spec.Labels}} crash",
    );
    assert!(!labels.contains("max-delay"), "{labels}");
}

/// Leaves 10 of the disk's 200 MiB free.
fn nearly_fill(host: &Host) {
    let disk = host.path("disk");
    let df = Command::new("df")
        .args(["-B1", "--output=avail", &disk])
        .output()
        .unwrap();
    let df = String::from_utf8(df.stdout).unwrap();
    let free: usize = df.lines().last().unwrap().trim().parse().unwrap();
    fs::write(format!("{disk}/filler"), vec![0; free - (10 << 20)]).unwrap();
}

#[test]
fn disk_cleanup_removes_only_build_cache_and_unused_images() {
    let host = Host::new().unwrap().with_disk(200).unwrap();
    let host = host.with_args(&["--min-free-disk", "15"]).into_local();
    let registry = Registry::start(&host, false);
    let app = format!("{REGISTRY}/app");
    let tags = ["unused", "pulled", "tagged", "previous", "current"];
    for tag in tags {
        registry.push("app", tag);
        let line = match tag {
            "unused" => format!(
                "service create {QUICK} --name web --no-resolve-image {app}:{tag} sleep 600"
            ),
            _ => format!("service update --detach --no-resolve-image --image {app}:{tag} web"),
        };
        shoal(&host, &line);
        wait_version(&host, "web", tag);
    }
    shoal(&host, &format!("pull {app}:pulled"));
    shoal(&host, &format!("tag {app}:tagged mine:1"));
    shoal(&host, "volume create data");
    let context = host.path("context");
    fs::create_dir(&context).unwrap();
    fs::write(format!("{context}/file"), vec![1; 100_000]).unwrap();
    fs::write(
        format!("{context}/Dockerfile"),
        "FROM scratch\nCOPY file /\n",
    )
    .unwrap();
    shoal(&host, &format!("build --tag built:1 {context}"));
    shoal(&host, "image rm built:1");
    let cache = || {
        host.api("GET", "/system/df", None)["BuildCache"]
            .as_array()
            .map_or(0, Vec::len)
    };
    assert!(cache() > 0);

    nearly_fill(&host);
    wait_for(
        "the cleanup",
        || host.log(),
        |log| log.contains("failed to free disk space"),
    );
    assert_eq!(cache(), 0);
    let images = shoal(&host, "images --format {{.Repository}}:{{.Tag}}");
    assert!(!images.contains("app:unused"), "{images}");
    contains_all(
        &images,
        &[
            "app:pulled",
            "app:tagged",
            "mine:1",
            "app:previous",
            "app:current",
        ],
    );
    assert_eq!(shoal(&host, "volume ls --quiet"), "data\n");
}
