//! The output and exit status of commands that wait for a rollout.

use std::{fs, process::Command, time::Instant};

use cluster_tests::{Host, Output, binary, docker_archive, line::contains_all, send, wait_for};
use nix::sys::signal::Signal;

use crate::build::Child;

/// Runs `shoal` through a shell, and returns its output and duration in seconds.
#[track_caller]
pub(crate) fn run(host: &Host, line: &str) -> (Output, u64) {
    let begun = Instant::now();
    let mut command: Command = host.in_network("sh");
    let output = command
        .args([
            "-c",
            &format!("exec timeout 100 \"$0\" --host \"$1\" {line}"),
        ])
        .arg(binary())
        .arg(host.socket())
        .current_dir(host.dir())
        .output()
        .unwrap();
    let output = Output {
        status: output.status,
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    };
    (output, begun.elapsed().as_secs())
}

#[track_caller]
pub(crate) fn ends(host: &Host, line: &str, status: i32, said: &str) {
    let (output, _) = run(host, line);
    assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
    let all = format!("{}{}", output.stdout, output.stderr);
    assert!(all.contains(said), "{line}: {said:?} is not in {output:?}");
}

pub(crate) fn with_busybox() -> Host {
    let host = Host::local();
    let tar = docker_archive(host.dir(), "busybox:1").unwrap();
    host.shoal(&["load", "--quiet", "--input", &tar.to_string_lossy()]);
    host
}

#[test]
fn deploying_a_stack_reports_whether_its_tasks_succeeded() {
    let host = with_busybox();
    let file = host.path("stack.yml");
    let write = |command: &str, condition: &str| {
        let text = format!(
            "name: once\nservices:\n  migrate:\n    image: busybox:1\n    command: {command}\n    deploy: {{restart_policy: {{condition: {condition}, max_attempts: 1, delay: 0s}}}}\n"
        );
        fs::write(&file, text).unwrap();
    };
    let deploy = "stack deploy --resolve-image never --detach=false -c stack.yml";
    write("'true'", "on-failure");
    ends(&host, deploy, 0, "all tasks are complete");
    write("sh -c 'exit 7'", "none");
    ends(&host, deploy, 1, "task: non-zero exit (7)");
    ends(
        &host,
        "stack deploy --plan -c stack.yml",
        0,
        "Nothing would change.",
    );
    write("sleep 5", "any");
    ends(
        &host,
        "stack deploy --plan -c stack.yml",
        0,
        "Update service once_migrate\n  command: changed\n",
    );
}

#[test]
fn ctrl_c_stops_the_cli_from_waiting_for_a_service() {
    let host = with_busybox();
    let line = "service create --no-resolve-image --name slow --stop-signal KILL --health-interval 200ms --health-retries 1000";
    let mut command = host.in_network("timeout");
    command
        .args([
            "--foreground",
            "--preserve-status",
            "--signal",
            "INT",
            "100",
        ])
        .arg(binary())
        .args(["--host", &host.socket()])
        .args(line.split(' '))
        .args([
            "--health-cmd",
            "echo no database; false",
            "busybox:1",
            "sleep",
            "1000",
        ]);
    let file = host.path("output");
    let mut child = Child(
        command
            .stdout(fs::File::create(&file).unwrap())
            .spawn()
            .unwrap(),
    );
    let printed = || fs::read_to_string(&file).unwrap();
    for part in [
        "1/1: the health check has not passed yet: no database",
        "waiting for their first successful health check",
    ] {
        wait_for(part, printed, |text| text.contains(part));
    }

    send(child.0.id(), Signal::SIGINT);
    assert_eq!(child.0.wait().unwrap().code(), Some(130));
    contains_all(&printed(), &["continuing in background"]);
}

#[test]
fn a_task_reports_that_the_registry_is_throttling_its_image_pull() {
    let host = Host::local();
    let answer = "while read -r line && [ ${#line} -gt 1 ]; do :; done; \
        printf 'HTTP/1.1 429 Busy\\r\\nRetry-After: 50\\r\\nContent-Length: 0\\r\\n\\r\\n'";
    // Refuse a TLS handshake at once, so that the client falls back to HTTP.
    let script = format!(
        "[ \"$(dd bs=1 count=1 2>/dev/null | tr -dc A-Z)\" ] || {{ echo HTTP/1.1 400 No; exit; }}; {answer}"
    );
    let serve = ["nc", "-ll", "-p", "5999", "-e", "sh", "-c", &script];
    let _registry = Child(host.in_network("busybox").args(serve).spawn().unwrap());
    let line = "service create -d --no-resolve-image --name busy 127.0.0.1:5999/a:1";
    ends(&host, line, 0, "");
    let errors = || {
        let tasks = host.tasks("busy");
        tasks
            .iter()
            .map(|task| task["Status"]["Err"].to_string())
            .collect::<String>()
    };
    wait_for("the reason", errors, |said| {
        said.contains("asks to wait for 50s")
    });
}

#[test]
fn checking_a_stack_file_reveals_invalid_settings() {
    let host = Host::local();
    let file = "services:\n  a:\n    image: a\n    networks: [frnt]\n  b:\n    image: b\n    deploy:\n      \
        restart_policy: {condition: always}\nnetworks: {front: {}}\n";
    fs::write(host.path("s.yml"), file).unwrap();
    for (line, status) in [("stack config -c s.yml", 0), ("stack deploy -c s.yml s", 1)] {
        ends(
            &host,
            line,
            status,
            "undefined network \"frnt\"; did you mean front?",
        );
        ends(
            &host,
            line,
            status,
            "s.yml:8: services.b.deploy.restart_policy",
        );
    }
    let file = "services: {a: {image: a, deploy: {placement: {constraints: [node.rol==worker]}}}}";
    fs::write(host.path("s.yml"), file).unwrap();
    ends(
        &host,
        "stack deploy --plan -c s.yml s",
        1,
        "no node can match",
    );
    fs::write(host.path("s.yml"), "services: {a: {image: a, replicas: 2}}").unwrap();
    ends(&host, "stack config -c s.yml", 1, "it belongs under deploy");
}

mod services_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_exit_code_shows_whether_a_rollout_succeeded() {
        let host = with_busybox();
        let create = "service create --no-resolve-image";
        let once = "--restart-condition on-failure --restart-max-attempts 1 --restart-delay 0s";
        for (line, status, said) in [
            // One-shot tasks.
            (
                format!("{create} --name done {once} busybox:1 true"),
                0,
                "all tasks are complete",
            ),
            (
                format!("{create} --name lost {once} --replicas 2 busybox:1 sh -c 'exit 3'"),
                1,
                "2 of 2 tasks failed and will not be restarted: task: non-zero exit (3)",
            ),
            (
                format!(
                    "{create} --name job --mode replicated-job --restart-condition none busybox:1 sh -c 'exit 4'"
                ),
                1,
                "1 of 1 tasks failed and will not be restarted: task: non-zero exit (4)",
            ),
            // A service without replicas has no task to wait for.
            (
                format!("{create} --name none --replicas 0 busybox:1 true"),
                0,
                "nothing to run",
            ),
            (
                format!(
                    "{create} --name nowhere --mode global --constraint node.labels.x==y busybox:1 true"
                ),
                0,
                "nothing to run: no node fits the constraints (node.labels.x==y)",
            ),
            (
                "service ps nowhere".into(),
                0,
                "constraints (node.labels.x==y)",
            ),
            ("service ls".into(), 0, "nowhere has no tasks"),
            (
                format!(
                    "{create} --name web --stop-grace-period 0s --update-monitor 1s --update-failure-action rollback busybox:1 sleep 100000"
                ),
                0,
                "converged",
            ),
            ("service scale web=2".into(), 0, "converged"),
            // An automatic rollback is a failure, but a requested rollback is not.
            (
                "service update --args 'sh -c \"exit 5\"' web".into(),
                1,
                "task: non-zero exit (5)",
            ),
            ("service update --env-add A=1 web".into(), 0, "converged"),
            ("service rollback web".into(), 0, "converged"),
            (
                "service update --update-failure-action pause --args 'sh -c \"exit 6\"' web".into(),
                1,
                "service update paused",
            ),
        ] {
            ends(&host, &line, status, said);
        }
    }
}
