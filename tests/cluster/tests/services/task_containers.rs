//! Container commands on the containers of tasks.

use cluster_tests::{
    Host,
    line::{create, docker, docker_json, load_busybox, refused, shoal, try_docker},
    wait_for,
};
use serde_json::{Value, json};

const SCRIPT: &str = "trap 'echo reloaded' HUP; echo up; while :; do sleep 0.1; done";

/// Waits for a running container of `service` that has installed its signal handlers, and returns its id.
fn running(host: &Host, service: &str) -> String {
    let list = format!("ps -q --no-trunc --filter label=com.docker.swarm.service.name={service}");
    let id = wait_for("a container", || docker(host, &list), |id| !id.is_empty());
    let id = id.trim().to_owned();
    wait_for("its output", || logs(host, &id), |log| log.contains("up"));
    id
}

fn logs(host: &Host, id: &str) -> String {
    docker(host, &format!("logs {id}"))
}

fn inspect(host: &Host, id: &str) -> Value {
    docker_json(host, &format!("inspect {id}"))[0].take()
}

/// Waits until the task of container `id` is in `state` with the exit code `code`.
#[track_caller]
fn wait_task(host: &Host, id: &str, state: &str, code: i32) {
    let is_it = |task: &Value| {
        let (status, container) = (&task["Status"], &task["Status"]["ContainerStatus"]);
        container["ContainerID"] == id && status["State"] == state && container["ExitCode"] == code
    };
    wait_for(state, || host.tasks("web"), |all| all.iter().any(is_it));
}

/// Waits until the events of container `id` are `expected`.
#[track_caller]
fn wait_events(host: &Host, id: &str, expected: &str) {
    let line = format!(
        "events --since 1 --until 0s --filter type=container --filter container={id} --format {{{{.Action}}}}"
    );
    let actions = || docker(host, &line).trim().replace('\n', " ");
    wait_for(expected, actions, |actions| actions == expected);
}

#[test]
fn container_commands_work_on_service_tasks() {
    let mut host = Host::local();
    load_busybox(&host);
    let options = "--detach --name web --mount src=data-{{.Task.Slot}},dst=/data --reserve-memory 8m --limit-pids 50";
    create(&host, options, SCRIPT);

    // Signals, pauses and new limits leave the task running.
    let id = running(&host, "web");
    docker(&host, "kill --signal HUP web.1");
    wait_for(
        "the signal",
        || logs(&host, &id),
        |log| log.contains("reloaded"),
    );
    docker(&host, &format!("start {id}"));
    shoal(&host, &format!("pause {id}"));
    assert_eq!(inspect(&host, &id)["State"]["Status"], "paused");
    assert_eq!(docker(&host, "info --format {{.ContainersPaused}}"), "1\n");
    refused(&try_docker(&host, &format!("pause {id}")), "already paused");
    refused(
        &try_docker(&host, &format!("rm {id}")),
        "container is paused",
    );
    wait_task(&host, &id, "running", 0);
    docker(&host, &format!("unpause {id}"));
    docker(&host, &format!("update --pids-limit 40 {id}"));
    refused(
        &try_docker(&host, &format!("update --restart always {id}")),
        "service update",
    );
    refused(
        &try_docker(&host, &format!("rename {id} other")),
        "service update",
    );
    wait_events(&host, &id, "create start kill pause unpause update");
    host.kill_daemon();
    host.start();
    wait_for(
        "the container",
        || docker(&host, "ps -q"),
        |ids| !ids.is_empty(),
    );
    let config = inspect(&host, &id)["HostConfig"].take();
    let mount = json!({"Type": "volume", "Source": "data-1", "Target": "/data"});
    assert_eq!(config["Mounts"], json!([mount]));
    assert_eq!(config["MemoryReservation"], 8 << 20);
    assert_eq!(config["PidsLimit"], 40);
    let limit = "cat /sys/fs/cgroup/pids.max /sys/fs/cgroup/pids/pids.max";
    let limit = try_docker(&host, &format!("exec {id} {limit}"));
    assert_eq!(limit.stdout, "40\n");

    // The exit code decides how the task ends, and a replacement follows.
    docker(&host, &format!("pause {id}"));
    shoal(&host, &format!("stop -t 60 {id}"));
    wait_task(&host, &id, "complete", 0);
    docker(&host, &format!("stop {id}"));
    refused(&try_docker(&host, &format!("kill {id}")), "is not running");
    refused(
        &try_docker(&host, &format!("start {id}")),
        "service update --force web",
    );
    docker(&host, &format!("rm {id}"));
    refused(&try_docker(&host, &format!("rm {id}")), "No such container");

    let id = running(&host, "web");
    assert_eq!(inspect(&host, &id)["HostConfig"]["PidsLimit"], 50);
    shoal(&host, &format!("kill {id}"));
    assert_eq!(docker(&host, &format!("wait {id}")), "137\n");
    wait_task(&host, &id, "failed", 137);

    let id = running(&host, "web");
    docker(&host, &format!("restart --signal HUP -t 0 {id}"));
    wait_events(&host, &id, "create start kill kill die stop restart");

    let id = running(&host, "web");
    refused(
        &try_docker(&host, &format!("rm {id}")),
        "container is running",
    );
    docker(&host, &format!("rm --force {id}"));
    assert!(!docker(&host, "ps -aq --no-trunc").contains(&id));
    wait_events(&host, &id, "create start kill die destroy");
    wait_task(&host, &id, "failed", 137);
    running(&host, "web");
}

#[test]
fn the_volume_of_a_removed_task_is_kept_while_in_use() {
    let host = Host::local();
    load_busybox(&host);
    let options =
        "--detach --name once --restart-condition none --mount dst=/data --stop-grace-period 60s";
    create(&host, options, &format!("echo kept >/data/file; {SCRIPT}"));
    let id = running(&host, "once");
    // The restart is refused, because the service's restart policy would not replace the task.
    let restart = try_docker(&host, &format!("restart {id}"));
    refused(&restart, "restart condition");
    assert_eq!(inspect(&host, &id)["State"]["Status"], "running");

    let read = "--volumes-from once.1 busybox:1 cat /data/file";
    assert_eq!(docker(&host, &format!("run --rm {read}")), "kept\n");
    shoal(&host, &format!("create --name backup {read}"));
    docker(&host, "service rm once");
    wait_events(&host, &id, "create start kill die stop destroy");
    assert_eq!(docker(&host, "start --attach backup"), "kept\n");
}
