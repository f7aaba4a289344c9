//! Options of services, networks and nodes, checked from inside a container.

use std::{fs, path::Path};

use cluster_tests::{Host, busybox_tar, wait_for};

const MTU: &str = "com.docker.network.driver.mtu";

const SCRIPT: &str = "\
trap 'echo stopped by USR1; exit 0' USR1; \
grep -E 'CapEff|NoNewPrivs|Groups' /proc/self/status; ulimit -Sn; ulimit -Hn; \
cat /proc/sys/net/ipv4/ip_unprivileged_port_start /etc/resolv.conf; hostname; cat /proc/self/oom_score_adj; \
echo pid $$; touch /file 2>&1; grep ' /scratch ' /proc/mounts; touch /scratch/file && echo written; \
env | grep DOCKER_RESOURCE; echo mtu $(cat /sys/class/net/eth0/mtu); echo END; \
while :; do sleep 1 & wait; done";

fn host() -> Host {
    let mut host = Host::new().unwrap().with_args(&[
        "--node-generic-resource=GPU=a",
        "--node-generic-resource=GPU=b",
        "--node-generic-resource=SSD=3",
    ]);
    host = host.into_local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    host
}

fn log_of(host: &Host, service: &str, end: &str) -> String {
    wait_for(
        "the container to write",
        || host.docker(&["service", "logs", "--raw", service]),
        |log| log.contains(end),
    )
}

#[test]
fn the_options_of_a_service_are_applied_to_its_containers() {
    let host = host();
    let option = format!("{MTU}=1400");
    let made = host.try_shoal(&[
        "network",
        "create",
        "--attachable",
        "-o",
        &option,
        "-o",
        "color=blue",
        "narrow",
    ]);
    assert!(made.status.success(), "{made:?}");
    assert_eq!(
        made.stderr.trim(),
        "WARNING: the option color has no effect"
    );
    assert_eq!(
        host.docker(&[
            "network",
            "ls",
            "--filter",
            "name=narrow",
            "--format",
            "{{.Driver}} {{.Scope}}"
        ]),
        "bridge local\n"
    );
    let format = format!("{{{{index .Options \"{MTU}\"}}}}");
    assert_eq!(
        host.docker(&["network", "inspect", "--format", &format, "narrow"]),
        "1400\n"
    );
    let option = format!("{MTU}=tiny");
    let refused = host.try_docker(&["network", "create", "-d", "overlay", "-o", &option, "bad"]);
    assert!(
        refused.stderr.contains("invalid MTU value: tiny"),
        "{refused:?}"
    );

    let words = "service create --detach --name all --network narrow --cap-drop CHOWN --cap-add NET_ADMIN \
                 --ulimit nofile=123:456 --sysctl net.ipv4.ip_unprivileged_port_start=81 --dns 192.0.2.9 \
                 --dns-search reef.test --dns-option ndots:3 --stop-signal USR1 --group www --oom-score-adj 77 --init \
                 --read-only --mount type=tmpfs,dst=/scratch,tmpfs-size=1048576,tmpfs-mode=0700 \
                 --hostname {{.Service.Name}}-{{.Task.Slot}} --generic-resource GPU=2 --generic-resource SSD=1 \
                 busybox sh -c";
    let words: Vec<&str> = words.split_whitespace().chain([SCRIPT]).collect();
    host.docker(&words);
    let log = log_of(&host, "all", "END\n");
    for expected in [
        // Docker's 14 default capabilities, minus CHOWN (bit 0), plus NET_ADMIN (bit 12).
        "CapEff:\t00000000a80435fa\n",
        "NoNewPrivs:\t0\n",
        "123\n456\n81\n",
        "nameserver 127.0.0.11\n",
        "search reef.test\n",
        "ndots:3",
        "all-1\n77\n",
        "Read-only file system",
        "size=1024k,mode=700",
        "written\n",
        "DOCKER_RESOURCE_GPU=a,b\n",
        "DOCKER_RESOURCE_SSD=1\n",
        // 1,400 bytes minus the VXLAN overhead.
        "mtu 1350\n",
    ] {
        assert!(log.contains(expected), "{expected:?} in {log}");
    }
    let line = |key: &str| log.lines().find_map(|l| l.strip_prefix(key)).unwrap_or("");
    assert!(
        line("Groups:").split_whitespace().any(|id| id == "33"),
        "{log}"
    );
    assert_ne!(line("pid "), "1", "PID 1 must be the init: {log}");

    let node = host.docker(&[
        "node",
        "inspect",
        "self",
        "--format",
        "{{json .Description.Resources}}",
    ]);
    for have in [
        r#"{"NamedResourceSpec":{"Kind":"GPU","Value":"a"}}"#,
        r#"{"DiscreteResourceSpec":{"Kind":"SSD","Value":3}}"#,
    ] {
        assert!(node.contains(have), "{have} in {node}");
    }
    // The task's GPUs stay reserved until it exits.
    host.shoal(&[
        "service",
        "create",
        "--detach",
        "--name",
        "more",
        "--generic-resource",
        "GPU=1",
        "busybox",
        "sleep",
        "1000",
    ]);
    wait_for(
        "the reason why it waits",
        || {
            host.docker(&[
                "service",
                "ps",
                "--no-trunc",
                "--format",
                "{{.Error}}",
                "more",
            ])
        },
        |text| text.contains("insufficient resources"),
    );
    host.shoal(&["service", "rm", "more"]);
    host.docker(&["service", "update", "--detach", "--force", "all"]);
    log_of(&host, "all", "stopped by USR1\n");

    let refused = host.try_docker(&["service", "create", "--isolation", "hyperv", "busybox"]);
    assert!(
        !refused.status.success() && refused.stderr.contains("solation"),
        "{refused:?}"
    );
}

#[test]
fn a_service_reserves_a_generic_resource_by_name() {
    let host = host();
    let create = "service create --detach --name one --stop-signal USR1 --generic-resource GPU=b busybox sh -c";
    host.shoal(&create.split(' ').chain([SCRIPT]).collect::<Vec<_>>());
    log_of(&host, "one", "DOCKER_RESOURCE_GPU=b\n");
    let update = "service update --detach --generic-resource-add GPU=a one";
    host.shoal(&update.split(' ').collect::<Vec<_>>());
    log_of(&host, "one", "DOCKER_RESOURCE_GPU=a\n");
}

/// Uses the API directly, because the CLI has no flags for these privileges.
#[test]
fn a_task_can_be_prevented_from_gaining_new_privileges() {
    let host = host();
    let body = r#"{"Name":"bare","TaskTemplate":{"ContainerSpec":{"Image":"busybox",
        "Command":["sh","-c","head -c 100000 /dev/zero >/file; grep NoNewPrivs /proc/self/status; echo END; sleep 1000"],
        "Privileges":{"NoNewPrivileges":true}}}}"#;
    let post = |body: &str| {
        let mut curl = host.in_network("curl");
        curl.args([
            "-sS",
            "--unix-socket",
            &host.path("shoal.sock"),
            "-H",
            "Content-Type: application/json",
        ]);
        let answer = curl
            .args(["-d", body, "http://api/services/create"])
            .output()
            .unwrap();
        String::from_utf8(answer.stdout).unwrap()
    };
    let refused = post(&body.replace(
        r#""NoNewPrivileges":true"#,
        r#""AppArmor":{"Mode":"strict"}"#,
    ));
    assert!(refused.contains("AppArmor"), "{refused}");
    post(body);
    let log = log_of(&host, "bare", "END\n");
    assert!(log.contains("NoNewPrivs:\t1\n"), "{log}");

    let shown = host.docker(&["ps", "--size", "--format", "{{.Size}}"]);
    assert!(shown.starts_with("100kB (virtual "), "{shown}");
    assert_eq!(
        shown,
        host.shoal(&["ps", "--size", "--format", "{{.Size}}"])
    );
    let id = host.docker(&["ps", "-q"]);
    let sizes = host.docker(&[
        "inspect",
        "--size",
        "--format",
        "{{.SizeRw}} {{.SizeRootFs}}",
        id.trim(),
    ]);
    let sizes: Vec<u64> = sizes
        .split_whitespace()
        .map(|n| n.parse().unwrap())
        .collect();
    assert!(sizes[0] == 100_000 && sizes[1] > sizes[0], "{sizes:?}");
    let plain = host.docker(&["inspect", id.trim()]);
    assert!(
        !plain.contains("SizeRw"),
        "sizes were not requested: {plain}"
    );

    // The expected result depends on this kernel's features.
    let groups = fs::read_dir("/sys/fs/cgroup").unwrap().flatten();
    let counts_swap = Path::new("/sys/fs/cgroup/memory/memory.memsw.limit_in_bytes").exists()
        || groups
            .into_iter()
            .any(|group| group.path().join("memory.swap.max").exists());
    let format = "{{.SwapLimit}} {{.MemoryLimit}} {{.PidsLimit}}";
    assert_eq!(
        host.docker(&["info", "--format", format]),
        format!("{counts_swap} true true\n")
    );
}

#[test]
fn the_service_list_shows_how_many_tasks_of_a_job_have_completed() {
    let host = host();
    host.docker(&[
        "service",
        "create",
        "--detach",
        "--name",
        "three",
        "--mode",
        "replicated-job",
        "--replicas",
        "3",
        "--max-concurrent",
        "2",
        "busybox",
        "true",
    ]);
    host.shoal(&[
        "service",
        "create",
        "--detach",
        "--name",
        "each",
        "--mode",
        "global-job",
        "busybox",
        "true",
    ]);
    for (name, whole) in [("three", "(3/3 completed)"), ("each", "(1/1 completed)")] {
        let filter = format!("name={name}");
        let list = [
            "service",
            "ls",
            "--filter",
            &filter,
            "--format",
            "{{.Replicas}}",
        ];
        let line = wait_for(
            "the job to be done",
            || host.docker(&list),
            |line| line.contains(whole),
        );
        assert_eq!(line, host.shoal(&list));
        let format = "{{.DesiredState}} {{.CurrentState}}";
        let tasks = host.docker(&["service", "ps", "--format", format, name]);
        assert!(
            tasks
                .lines()
                .all(|task| task.starts_with("Complete Complete")),
            "{tasks}"
        );
        assert_eq!(tasks.lines().count(), if name == "three" { 3 } else { 1 });
    }
}
