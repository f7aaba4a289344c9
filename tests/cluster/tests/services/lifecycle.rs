//! Services on one node, driven by `shoal`.

use std::collections::BTreeSet;

use cluster_tests::{Host, busybox_tar, wait_for};

const HELLO: &str = "http://127.0.0.1:8080/";

fn tasks_that_answer(host: &Host, requests: usize) -> BTreeSet<String> {
    (0..requests)
        .filter_map(|_| host.get(HELLO).ok())
        .filter_map(|body| {
            body.lines()
                .find_map(|l| l.strip_prefix("task: ").map(str::to_owned))
        })
        .collect()
}

fn create_hello(host: &Host, extra: &[&str]) {
    let mut args = vec![
        "service",
        "create",
        "--quiet",
        "--name",
        "hello",
        "--replicas",
        "3",
    ];
    args.extend(["--publish", "8080:80", "--restart-delay", "0s"]);
    args.extend(["--update-monitor", "500ms"]);
    args.extend(extra);
    args.push("shoal/hello");
    host.shoal(&args);
}

#[test]
fn a_service_replaces_a_killed_replica() {
    let host = Host::local();
    create_hello(&host, &[]);
    let before = host.wait_running("hello", 3);
    let seen = wait_for(
        "all three to answer",
        || tasks_that_answer(&host, 12),
        |s| s.len() == 3,
    );
    let slots: BTreeSet<&str> = seen.iter().map(|name| &name[..7]).collect();
    assert_eq!(slots, ["hello.1", "hello.2", "hello.3"].into());

    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(i32::try_from(before[0]).unwrap()),
        nix::sys::signal::Signal::SIGKILL,
    )
    .unwrap();
    let after = wait_for(
        "a replacement",
        || host.task_pids("hello"),
        |pids| pids.len() == 3 && !pids.contains(&before[0]),
    );
    assert_eq!(
        before.iter().filter(|pid| after.contains(pid)).count(),
        2,
        "other tasks were replaced"
    );
    let history = host.shoal(&["service", "ps", "hello", "--format", "{{.Name}} {{.Error}}"]);
    assert!(history.contains("task: non-zero exit (137)"), "{history}");
    let again = wait_for(
        "three to answer",
        || tasks_that_answer(&host, 12),
        |s| s.len() == 3,
    );
    let slots: BTreeSet<&str> = again.iter().map(|name| &name[..7]).collect();
    assert_eq!(
        slots,
        ["hello.1", "hello.2", "hello.3"].into(),
        "the slot is filled again"
    );
}

#[test]
fn removing_an_updated_service_leaves_nothing_behind() {
    let host = Host::local();
    host.warm_up();
    let before = host.inventory();
    create_hello(&host, &[]);
    let first = host.wait_running("hello", 3);

    host.shoal(&["service", "scale", "hello=5"]);
    let five = host.wait_running("hello", 5);
    assert!(
        first.iter().all(|pid| five.contains(pid)),
        "scaling up touches no running task"
    );

    host.shoal(&[
        "service",
        "update",
        "--quiet",
        "--env-add",
        "COLOUR=blue",
        "hello",
    ]);
    let updated = host.wait_running("hello", 5);
    assert!(
        updated.iter().all(|pid| !five.contains(pid)),
        "an update replaces every task"
    );

    host.shoal(&[
        "service",
        "update",
        "--quiet",
        "--label-add",
        "a=b",
        "hello",
    ]);
    assert_eq!(
        host.wait_running("hello", 5),
        updated,
        "a label change replaced a task"
    );

    host.shoal(&["service", "scale", "hello=1"]);
    let last = host.wait_running("hello", 1);
    assert!(updated.contains(&last[0]));

    host.shoal(&["service", "rm", "hello"]);
    host.wait_clean(&before);
}

#[test]
fn a_task_that_cannot_run_reports_the_cause() {
    let host = Host::local();
    let reason = |service: &str| {
        host.shoal(&[
            "service",
            "ps",
            "--no-trunc",
            "--format",
            "{{.CurrentState}} {{.Error}}",
            service,
        ])
    };
    host.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "elsewhere",
        "--constraint",
        "node.role==worker",
        "shoal/hello",
    ]);
    wait_for(
        "the reason",
        || reason("elsewhere"),
        |text| text.contains("no suitable node (scheduling constraints not satisfied on 1 node)"),
    );
    host.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "greedy",
        "--reserve-memory",
        "900g",
        "shoal/hello",
    ]);
    wait_for(
        "the reason",
        || reason("greedy"),
        |text| text.contains("no suitable node (insufficient resources on 1 node)"),
    );
    host.shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "missing",
        "--restart-condition",
        "none",
        "--entrypoint",
        "/no/such/program",
        "shoal/hello",
    ]);
    wait_for(
        "the reason",
        || reason("missing"),
        |text| text.contains("/no/such/program"),
    );
}

#[test]
fn creating_an_invalid_service_fails_with_the_reason() {
    let host = Host::local();
    host.warm_up();
    let before = host.inventory();
    for (args, message) in [
        (
            &["--name", "a.b", "shoal/hello"][..],
            "name must be valid as a DNS name component",
        ),
        (
            &["--network", "nowhere", "shoal/hello"][..],
            "network nowhere not found",
        ),
        (
            &["--limit-memory", "1m", "shoal/hello"][..],
            "Must be at least 4MiB",
        ),
        (
            &["--constraint", "node.role=worker", "shoal/hello"][..],
            "constraint",
        ),
        (&["UPPER/case"][..], "is not a valid repository/tag"),
    ] {
        let mut all = vec!["service", "create", "-d"];
        all.extend(args);
        let output = host.try_shoal(&all);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {output:?}");
        assert!(
            output.stderr.contains(message),
            "{args:?}: {}",
            output.stderr
        );
    }
    create_hello(&host, &[]);
    let output = host.try_shoal(&["service", "create", "-d", "--name", "Hello", "shoal/hello"]);
    assert!(
        output
            .stderr
            .contains("name conflicts with an existing object"),
        "{}",
        output.stderr
    );
    let output = host.try_shoal(&[
        "service",
        "create",
        "-d",
        "--name",
        "b",
        "-p",
        "8080:80",
        "shoal/hello",
    ]);
    assert!(
        output
            .stderr
            .contains("port '8080' is already in use by service 'hello'"),
        "{}",
        output.stderr
    );
    assert_eq!(
        host.shoal(&["service", "ls", "--format", "{{.Name}}"]),
        "hello\n"
    );
    host.shoal(&["service", "rm", "hello"]);
    host.wait_clean(&before);
}

#[test]
fn a_service_name_resolves_to_a_virtual_ip_that_reaches_every_task() {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    host.shoal(&["network", "create", "--driver", "overlay", "net"]);
    host.shoal(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--network",
        "net",
        "--update-monitor",
        "500ms",
        "--replicas",
        "3",
        "shoal/hello",
    ]);
    let script = "nslookup web; nslookup tasks.web; \
                  i=0; while [ $i -lt 60 ]; do wget -qO- http://web/ | grep task; i=$((i+1)); done; \
                  nslookup no-such-name; echo END; sleep 1000";
    host.shoal(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "client",
        "--network",
        "net",
        "--update-monitor",
        "500ms",
        "--stop-grace-period",
        "0s",
        "busybox",
        "/bin/sh",
        "-c",
        script,
    ]);
    let log = wait_for(
        "the client to finish",
        || host.shoal(&["service", "logs", "--raw", "client"]),
        |log| log.contains("END"),
    );
    let vip = host.shoal(&[
        "service",
        "inspect",
        "web",
        "--format",
        "{{range .Endpoint.VirtualIPs}}{{.Addr}}{{end}}",
    ]);
    let vip = vip.trim().split('/').next().unwrap().to_owned();
    assert!(log.contains(&vip), "the name must resolve to {vip}: {log}");
    let addresses = log
        .lines()
        .filter(|l| l.contains("10.0.1."))
        .collect::<BTreeSet<_>>();
    assert!(addresses.len() >= 4, "the VIP and three tasks: {log}");
    let answered: BTreeSet<&str> = log
        .lines()
        .filter_map(|l| l.strip_prefix("task: "))
        .collect();
    assert_eq!(answered.len(), 3, "the VIP must reach all tasks: {log}");
}

#[test]
fn a_global_service_runs_one_task_per_undrained_node() {
    let host = Host::local();
    host.shoal(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "everywhere",
        "--mode",
        "global",
        "shoal/hello",
    ]);
    host.wait_running("everywhere", 1);
    assert!(host.shoal(&["service", "ls"]).contains("global"));
    let node = host.shoal(&["node", "ls", "-q"]);
    host.shoal(&["node", "update", "--availability", "drain", node.trim()]);
    host.wait_running("everywhere", 0);
    host.shoal(&["node", "update", "--availability", "active", node.trim()]);
    host.wait_running("everywhere", 1);
}

#[test]
fn a_service_with_host_networking_shares_the_ports_and_hostname_of_its_host() {
    let host = Host::local();
    host.warm_up();
    let before = host.inventory();
    let create = ["service", "create", "--detach", "--quiet", "--name"];
    let own = ["own", "--env", "HELLO_PORT=8085", "--network", "host"];
    host.docker(&[&create[..], &own, &["shoal/hello"]].concat());
    let pid = host.wait_running("own", 1)[0];
    let namespace = |pid: u32| std::fs::read_link(format!("/proc/{pid}/ns/net")).unwrap();
    assert_eq!(namespace(pid), namespace(host.daemon_pid()));
    let body = wait_for(
        "the host's port to answer",
        || host.get("http://127.0.0.1:8085/"),
        Result::is_ok,
    );
    let node = host.shoal(&["node", "ls", "--format", "{{.Hostname}}"]);
    let hostname = format!("hostname: {}\n", node.trim());
    assert!(body.clone().unwrap().contains(&hostname), "{body:?}");
    let read = |path: String| std::fs::read(path).unwrap();
    for file in ["/etc/resolv.conf", "/etc/hosts"] {
        let theirs = read(format!("/proc/{pid}/root{file}"));
        assert_eq!(theirs, read(file.to_owned()), "{file}");
    }

    let list = [
        "network",
        "ls",
        "--format",
        "{{.Name}} {{.Driver}} {{.Scope}}",
    ];
    let networks = host.docker(&list);
    for line in ["host host local", "none null local"] {
        assert!(networks.lines().any(|l| l == line), "{networks}");
    }
    let container = host.shoal(&["ps", "--quiet"]);
    let shown = [
        "inspect",
        "--format",
        "{{.HostConfig.NetworkMode}} {{.Config.Hostname}}",
    ];
    assert_eq!(
        host.docker(&[&shown[..], &[container.trim()]].concat()),
        format!("host {}\n", node.trim())
    );
    host.shoal(&["network", "create", "--driver", "overlay", "other"]);
    for more in [["--network", "other"], ["--publish", "80:80"]] {
        let both = [
            &create[..],
            &["both", "--network", "host"],
            &more,
            &["shoal/hello"],
        ]
        .concat();
        for refused in [host.try_docker(&both), host.try_shoal(&both)] {
            let said = refused.refusal("more than the host's network");
            assert!(
                said.contains("container cannot be disconnected from host network"),
                "{said}"
            );
        }
    }
    let removed = host.try_docker(&["network", "rm", "host"]);
    let said = removed.refusal("remove the host's network");
    assert!(
        said.contains("host is a pre-defined network and cannot be removed"),
        "{said}"
    );
    host.shoal(&["network", "rm", "other"]);

    // Move the service out of the host network, and deploy a stack there instead.
    let update = [
        "service",
        "update",
        "--quiet",
        "--detach",
        "--network-rm",
        "host",
        "own",
    ];
    host.docker(&update);
    let moved = wait_for(
        "a task in a network of its own",
        || host.task_pids("own"),
        |pids| pids.len() == 1 && pids[0] != pid,
    )[0];
    assert_ne!(namespace(moved), namespace(host.daemon_pid()));
    let file = host.path("host.yml");
    let service = "services: {web: {image: shoal/hello, environment: {HELLO_PORT: '8085'}, networks: [outside]}}";
    let network = "networks: {outside: {external: true, name: host}}";
    std::fs::write(&file, format!("{service}\n{network}\n")).unwrap();
    host.shoal(&[
        "stack",
        "deploy",
        "--detach=true",
        "--compose-file",
        &file,
        "stack",
    ]);
    let pid = host.wait_running("stack_web", 1)[0];
    assert_eq!(namespace(pid), namespace(host.daemon_pid()));
    host.shoal(&["stack", "rm", "stack"]);
    host.shoal(&["service", "rm", "own"]);
    host.wait_clean(&before);
}

#[test]
fn a_task_can_publish_only_on_a_free_host_port() {
    let host = Host::local();
    let create = |name: &str, port: &str| {
        let flags = ["--restart-condition", "none", "--publish", port];
        let create = ["service", "create", "--detach", "--name", name];
        host.docker(&[&create[..], &flags, &["shoal/hello"]].concat());
    };
    let line = |name: &str, state: &str| {
        let format = "{{.CurrentState}} {{.Error}} {{.Ports}}";
        let ps = ["service", "ps", "--no-trunc", "--format", format, name];
        wait_for(name, || host.docker(&ps), |line| line.starts_with(state))
    };
    create("free", "mode=host,target=80");
    let running = line("free", "Running");
    let port = running
        .split("*:")
        .nth(1)
        .and_then(|port| port.split("->").next());
    let url = format!("http://127.0.0.1:{}/", port.expect(&running));
    let answers = || host.get(&url);
    wait_for("a response on the allocated port", answers, Result::is_ok).unwrap();

    let mut server = host.in_network("busybox");
    let mut server = server.args(["httpd", "-f", "-p", "8090"]).spawn().unwrap();
    let listening = || host.get("http://127.0.0.1:8090/").unwrap_err();
    wait_for("the server", listening, |error| error.contains("404"));
    create("taken", "mode=host,target=80,published=8090");
    let failed = line("taken", "Failed");
    for words in [
        "host port 0.0.0.0:8090/tcp: Address already in use",
        "busybox",
    ] {
        assert!(failed.contains(words), "{failed}");
    }
    assert!(listening().contains("404"));
    server.kill().and_then(|()| server.wait()).unwrap();
}
