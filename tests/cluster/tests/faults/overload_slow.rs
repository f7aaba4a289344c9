//! A replica count beyond a node's memory or process IDs does not interrupt another site.

use std::{fs, net::SocketAddr};

use cluster_tests::{Host, Load, busybox_tar, wait_for};

/// Starts a node with a site, and gives all of its containers together these limits.
fn limited_host(limits: &[(&str, &str)]) -> Host {
    let mut host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox:1"]);
    let create = ["service", "create", "--detach", "--name", "site"];
    host.shoal(&[&create[..], &["--publish", "8080:80", "shoal/hello"]].concat());
    host.wait_running("site", 1);

    for group in host.parent_cgroups() {
        for (file, value) in limits.iter().filter(|(file, _)| group.join(file).exists()) {
            fs::write(group.join(file), value).unwrap();
        }
    }
    host.stop_daemon();
    host.start();
    let page = || host.get("http://127.0.0.1:8080/");
    wait_for("the site", page, Result::is_ok).unwrap();
    host
}

/// Runs `script` with too many replicas. Returns those that run once the others wait for `reason`.
fn overload(host: &Host, script: &str, reason: &str) -> Vec<u32> {
    let create = ["service", "create", "--detach", "--name", "typo"];
    let flags = ["--replicas", "100", "--stop-signal", "SIGKILL"];
    host.shoal(&[&create[..], &flags, &["busybox:1", "sh", "-c", script]].concat());

    let format = "{{.CurrentState}}: {{.Error}}";
    let tasks = || host.shoal(&["service", "ps", "--no-trunc", "--format", format, "typo"]);
    let is_settled = |line: &str| line.starts_with("Running") || line.contains("no room for more");
    wait_for("each task to run or to lack room", tasks, |tasks| {
        tasks.contains(reason) && tasks.lines().all(is_settled)
    });
    host.task_pids("typo")
}

fn visit(host: &Host) -> Load {
    Load::start(host, SocketAddr::from(([127, 0, 0, 1], 8080)))
}

/// Checks that another service starts, and that one command repairs the count.
fn check_repair(host: &Host, visitor: Load) {
    host.shoal(&[
        "service",
        "create",
        "--detach",
        "--name",
        "new",
        "shoal/hello",
    ]);
    host.wait_running("new", 1);
    host.shoal(&["service", "scale", "--detach", "typo=1"]);
    wait_for("one task", || host.tasks("typo").len(), |count| *count == 1);
    host.wait_running("typo", 1);

    let answers = visitor.finish();
    assert!(
        answers.answered > 0 && answers.failures.is_empty(),
        "{answers:?}"
    );
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn replicas_wait_when_the_memory_would_not_hold_another() {
    let host = limited_host(&[("memory.limit_in_bytes", "1G"), ("memory.max", "1G")]);
    let visitor = visit(&host);

    // The program grows late. The full pipe keeps the buffer of `dd` in use.
    let script = "sleep 2; dd if=/dev/zero bs=50M count=1 | sleep 9999";
    let running = overload(&host, script, "too little free memory");
    assert!((10..20).contains(&running.len()), "{running:?}");

    let score = |pid: &&u32| fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap();
    let surplus = running.iter().filter(|pid| score(pid).trim() == "900");
    assert_eq!(surplus.count(), running.len() - 4);

    check_repair(&host, visitor);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn replicas_wait_when_the_process_ids_would_not_hold_another() {
    let host = limited_host(&[("pids.max", "400")]);
    let visitor = visit(&host);

    let script = "for i in $(seq 19); do sleep 9999 & done; wait";
    let running = overload(&host, script, "too few free process IDs");
    assert!((10..20).contains(&running.len()), "{running:?}");

    check_repair(&host, visitor);
}

#[test]
#[ignore = "slow tier: tests/run.sh --full"]
fn a_service_gets_half_of_the_capacity_and_a_lower_limit_stops_no_task() {
    let mut host = limited_host(&[("pids.max", "160")]);
    let visitor = visit(&host);
    let mut running = overload(&host, "exec sleep 9999", "no room for more");
    assert_eq!(running.len(), 20);

    for limit in host
        .parent_cgroups()
        .iter()
        .map(|group| group.join("pids.max"))
    {
        if limit.exists() {
            fs::write(limit, "100").unwrap();
        }
    }
    host.stop_daemon();
    host.start();
    let containers = || host.shoal(&["ps", "--quiet"]).lines().count();
    wait_for("the adoption of all tasks", containers, |count| {
        *count == 21
    });
    let mut adopted = host.task_pids("typo");
    running.sort_unstable();
    adopted.sort_unstable();
    assert_eq!(adopted, running);

    check_repair(&host, visitor);
}
