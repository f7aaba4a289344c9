//! Containers under an external OCI runtime. `shoal oci`, invoked as `runc`, plays that role.

use std::{os::unix::fs::symlink, path::Path};

use cluster_tests::{
    Host, binary,
    line::{contains_all, docker, load_busybox, try_docker},
    wait_for,
};

fn host() -> Host {
    let host = Host::new().unwrap();
    let program = host.path("runc");
    symlink(binary(), &program).unwrap();
    let known = format!("--add-runtime=other={program}");
    let mut host = host.with_args(&[&known]);
    host.start();
    load_busybox(&host);
    // The first container creates the default bridge.
    docker(&host, "run --rm --pull never busybox:1 true");
    host
}

const RUN: &str = "run --pull never --runtime other";

#[test]
fn container_commands_work_with_an_external_runtime() {
    let mut host = host();
    let before = host.inventory();
    contains_all(
        &docker(&host, "info --format {{json .Runtimes}}"),
        &["\"other\":{\"path\":", "/runc\"", "\"shoal\""],
    );

    let script = "id -u; id -g; echo $A $HOME; hostname; ulimit -n; cat /etc/hostname; exit 3";
    let words: Vec<&str> = RUN.split(' ').collect();
    let more = [
        "--rm",
        "--user",
        "7:8",
        "--env",
        "A=b",
        "--hostname",
        "inside",
        "busybox:1",
    ];
    let run = [&words[..], &more, &["sh", "-c", script]].concat();
    let output = host.try_docker(&run);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    assert_eq!(output.stdout, "7\n8\nb /\ninside\n1024\ninside\n");

    let line = format!(
        "{RUN} --detach --name one --publish 18080:80 --volume data:/data --memory 64m busybox:1 sleep 1000"
    );
    docker(&host, &line);
    // The supervisor enters the container directly, through its namespaces, cgroups and root.
    contains_all(&docker(&host, "exec one ps"), &["sleep 1000"]);
    contains_all(&docker(&host, "top one"), &["sleep 1000"]);
    assert!(!docker(&host, "top one").contains("supervisor"));
    docker(&host, "exec one touch /data/file /own");
    let (file, copy) = (host.path("file"), host.path("copy"));
    std::fs::write(&file, "copied").unwrap();
    docker(&host, &format!("cp {file} one:/data/copied"));
    docker(&host, &format!("cp one:/data/copied {copy}"));
    assert_eq!(std::fs::read_to_string(&copy).unwrap(), "copied");
    contains_all(&docker(&host, "diff one"), &["A /own"]);
    contains_all(&docker(&host, "stats --no-stream one"), &["64MiB"]);
    docker(&host, "pause one");
    docker(&host, "unpause one");

    // The container survives the loss of the daemon and of the supervisor.
    let pid = docker(&host, "inspect --format {{.State.Pid}} one");
    host.kill_daemon();
    host.start();
    assert_eq!(docker(&host, "inspect --format {{.State.Pid}} one"), pid);
    contains_all(&docker(&host, "exec one ls /data"), &["copied", "file"]);

    docker(&host, "stop --time 0 one");
    docker(&host, "start one");
    contains_all(&docker(&host, "exec one ls /"), &["own"]);
    docker(&host, "kill --signal KILL one");
    assert_eq!(docker(&host, "wait one").trim(), "137");
    docker(&host, "rm --volumes one");
    docker(&host, "volume rm data");
    host.wait_clean(&before);
}

#[test]
fn startup_errors_from_an_external_runtime_include_the_cause() {
    let host = host();
    let before = host.inventory();
    for (flags, command, code, reason) in [
        ("", "nothing-there", 127, "nothing-there"),
        ("", "/etc", 126, "/etc"),
        ("--init", "true", 125, "cannot be used with --runtime other"),
        (
            "--user nobody-knows",
            "true",
            125,
            "unable to find user nobody-knows",
        ),
        (
            "--runtime kata",
            "true",
            125,
            "unknown or invalid runtime name: kata",
        ),
    ] {
        let line = format!("{RUN} --rm {flags} busybox:1 {command}").replace("  ", " ");
        let output = try_docker(&host, &line);
        assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
        assert!(output.stderr.contains(reason), "{line}: {}", output.stderr);
    }
    docker(
        &host,
        &format!("{RUN} --detach --name one busybox:1 sleep 1000"),
    );
    docker(&host, "rm --force one");
    wait_for(
        "everything to go",
        || docker(&host, "ps --all --quiet"),
        String::is_empty,
    );
    host.wait_clean(&before);
    assert!(Path::new(&host.path("runc")).exists());
}
