//! Following, filtering, timestamps and rotation of logs, with `shoal` and `docker`.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
};

use cluster_tests::{
    Cluster, Host, binary, busybox_tar,
    line::{contains_all, docker, load_busybox, shoal, try_shoal},
    wait_for,
};

/// A host whose service `talk` has logged `line 1` to `line 6`. [`Talk::say`] makes it log another
/// line.
struct Talk {
    host: Host,
    container: String,
    pid: u32,
}

impl Talk {
    fn start() -> Self {
        let host = Host::local();
        let tar = busybox_tar(host.dir()).unwrap();
        host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
        // Pause after each line, so that the timestamps are distinct even on a busy machine.
        let script = "trap 'exit 0' TERM; for i in 1 2 3 4 5 6; do echo line $i; sleep 0.3; done; \
                      while :; do for said in /tmp/say-*; do [ -e $said ] && cat $said && rm $said; done; \
                      sleep 0.02; done";
        let head = ["service", "create", "--detach", "--name", "talk", "busybox"];
        host.shoal(&[&head[..], &["sh", "-c", script]].concat());
        let pid = host.wait_running("talk", 1)[0];
        let container = host
            .shoal(&["ps", "--quiet", "--no-trunc"])
            .trim()
            .to_owned();
        let talk = Self {
            host,
            container,
            pid,
        };
        wait_for(
            "six lines",
            || talk.log("shoal", &["service", "logs", "--raw", "talk"]),
            |log| log.contains("line 6\n"),
        );
        talk
    }

    fn say(&self, line: &str) {
        let path = |name: &str| format!("/proc/{}/root/tmp/{name}", self.pid);
        std::fs::write(path("new"), format!("{line}\n")).unwrap();
        std::fs::rename(path("new"), path(&format!("say-{line}"))).unwrap();
    }

    #[track_caller]
    fn log(&self, program: &str, args: &[&str]) -> String {
        match program {
            "shoal" => self.host.shoal(args),
            _ => self.host.docker(args),
        }
    }

    fn command(&self, program: &str, args: &[&str]) -> Command {
        let path = if program == "shoal" {
            binary()
        } else {
            program.into()
        };
        let mut command = self.host.in_network(path);
        command.args(["--host", &self.host.socket()]).args(args);
        command
    }
}

#[test]
fn the_shoal_and_docker_clis_can_filter_and_follow_logs() {
    let talk = Talk::start();
    let id = talk.container.as_str();
    let dated = talk.log("docker", &["logs", "--timestamps", id]);
    let times: Vec<&str> = dated
        .lines()
        .map(|line| line.split(' ').next().unwrap())
        .collect();
    assert_eq!(times.len(), 6, "{dated}");
    let all: Vec<String> = (1..=6).map(|i| format!("line {i}\n")).collect();
    for program in ["shoal", "docker"] {
        let container = |flags: &[&str]| talk.log(program, &[&["logs"], flags, &[id]].concat());
        let service = |flags: &[&str]| {
            talk.log(
                program,
                &[&["service", "logs", "--raw"], flags, &["talk"]].concat(),
            )
        };
        assert_eq!(container(&[]), all.concat());
        assert_eq!(container(&["--tail", "2"]), all[4..].concat());
        assert_eq!(container(&["--tail", "0"]), "");
        assert_eq!(container(&["--since", times[3]]), all[3..].concat());
        assert_eq!(container(&["--until", times[2]]), all[..3].concat());
        assert_eq!(
            container(&["--since", times[1], "--until", times[3]]),
            all[1..4].concat()
        );
        assert_eq!(container(&["--since", times[1], "--tail", "1"]), all[5]);
        assert_eq!(container(&["--since", "1h"]), all.concat());
        assert_eq!(container(&["--until", "1h"]), "");
        assert_eq!(service(&["--since", times[4]]), all[4..].concat());
        assert_eq!(service(&["--tail", "3"]), all[3..].concat());
        assert_eq!(container(&["--timestamps"]), dated);
    }

    for (program, args) in [
        (
            "shoal",
            [
                "service", "logs", "--raw", "--follow", "--tail", "1", "talk",
            ]
            .as_slice(),
        ),
        (
            "docker",
            &[
                "service", "logs", "--raw", "--follow", "--tail", "1", "talk",
            ],
        ),
        ("shoal", &["logs", "--follow", "--tail", "1", id]),
        ("docker", &["logs", "--follow", "--tail", "1", id]),
    ] {
        let mut command = talk.command(program, args);
        let mut follower = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(follower.stdout.take().unwrap()).lines();
        lines.next().unwrap().unwrap();
        let said = format!("{program}-{}", args.len());
        talk.say(&said);
        // If this blocks, the test runner's timeout ends the test.
        assert_eq!(lines.next().unwrap().unwrap(), said);
        follower.kill().unwrap();
        follower.wait().unwrap();
    }
    // Following a container's log ends when the container exits.
    let mut follower = talk.command("docker", &["logs", "--follow", "--tail", "1", id]);
    let mut follower = follower
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let output = BufReader::new(follower.stdout.as_mut().unwrap());
    output.lines().next().unwrap().unwrap();
    talk.host.shoal(&["service", "scale", "--detach", "talk=0"]);
    let ended = follower.wait_with_output().unwrap();
    assert!(ended.status.success(), "{ended:?}");
}

#[test]
fn the_logs_of_a_service_include_rotated_files() {
    let flags = ["--log-opt=max-size=8k", "--log-opt=max-file=3"];
    let host = Host::new().unwrap().with_args(&flags).into_local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    let script = "trap 'exit 0' TERM; seq 2000 | sed 's/^/line /'; while :; do sleep 0.1; done";
    let head = ["service", "create", "--detach", "--name", "talk", "busybox"];
    host.shoal(&[&head[..], &["sh", "-c", script]].concat());
    host.wait_running("talk", 1);
    let read = |program: &str| {
        let words = ["service", "logs", "--raw", "talk"];
        if program == "shoal" {
            host.shoal(&words)
        } else {
            host.docker(&words)
        }
    };
    // The log may rotate between the two reads.
    let (log, _same) = wait_for(
        "the last line, and both clients to read the same",
        || (read("shoal"), read("docker")),
        |(log, docker)| log.contains("line 2000\n") && log == docker,
    );
    let kept: Vec<u32> = log
        .lines()
        .map(|line| line.strip_prefix("line ").unwrap().parse().unwrap())
        .collect();
    assert!(kept.windows(2).all(|pair| pair[1] == pair[0] + 1), "{log}");
    // There are three files of about 8 KiB, and each JSON line has about 75 bytes.
    assert!(
        kept.len() > 100 && kept.len() < 1000,
        "{} lines are kept",
        kept.len()
    );
}

/// Returns the number of retained lines of a service that logged `line 1` to `line 2000`.
fn kept_lines(host: &Host, service: &str) -> usize {
    let log = wait_for(
        "the last line",
        || host.docker(&["service", "logs", "--raw", service]),
        |log| log.contains("line 2000\n"),
    );
    let kept: Vec<u32> = log
        .lines()
        .map(|line| line.strip_prefix("line ").unwrap().parse().unwrap())
        .collect();
    assert!(kept.windows(2).all(|pair| pair[1] == pair[0] + 1), "{log}");
    kept.len()
}

#[test]
fn containers_use_the_log_options_of_their_service() {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    let script = "trap 'exit 0' TERM; i=0; while [ $i -lt 2000 ]; do i=$((i+1)); echo line $i; \
                  [ $((i % 100)) != 0 ] || sleep 0.05; done; while :; do sleep 0.1; done";
    let create = |program: &str, name: &str, flags: &str| {
        let words = format!("service create --detach --name {name} {flags} busybox sh -c");
        let mut words: Vec<&str> = words.split_whitespace().collect();
        words.push(script);
        match program {
            "shoal" => host.try_shoal(&words),
            _ => host.try_docker(&words),
        }
    };
    let json = |name: &str| {
        let template = "{{json .Spec.TaskTemplate.LogDriver}}";
        host.docker(&["service", "inspect", "--format", template, name])
    };

    let small = "--log-driver json-file --log-opt max-size=8k --log-opt max-file=3";
    for program in ["shoal", "docker"] {
        create(program, program, small).success(program);
    }
    create("docker", "all", "--log-driver json-file").success("create");
    create("docker", "none", "--log-driver none").success("create");
    // There are three files of about 8 kB, and each JSON line has about 75 bytes.
    for name in ["shoal", "docker"] {
        let kept = kept_lines(&host, name);
        assert!(kept > 100 && kept < 1000, "{kept} lines are kept");
        let options = r#"{"Name":"json-file","Options":{"max-file":"3","max-size":"8k"}}"#;
        assert_eq!(json(name), format!("{options}\n"));
        let pretty = |text: String| {
            let from = text.find("Log Driver:").unwrap();
            text[from..].lines().take(5).collect::<Vec<_>>().join("\n")
        };
        let inspect = ["service", "inspect", "--pretty", name];
        let shown = pretty(host.docker(&inspect));
        assert!(shown.contains("max-size:       8k"), "{shown}");
        assert_eq!(pretty(host.shoal(&inspect)), shown);
    }
    assert_eq!(kept_lines(&host, "all"), 2000);

    // Timestamps are unique, even for lines that were written together.
    let dated = host.docker(&["service", "logs", "--raw", "--timestamps", "all"]);
    let times: Vec<&str> = dated
        .lines()
        .map(|line| line.split(' ').next().unwrap())
        .collect();
    assert!(times.windows(2).all(|pair| pair[0] < pair[1]), "{dated}");
    let from = ["service", "logs", "--raw", "--since", times[1000], "all"];
    assert_eq!(host.docker(&from).lines().count(), 1000);
    assert_eq!(host.shoal(&from), host.docker(&from));

    host.wait_running("none", 1);
    let container = host.shoal(&["ps", "--quiet", "--filter", "name=none"]);
    for args in [
        &["service", "logs", "none"][..],
        &["logs", container.trim()],
    ] {
        for output in [host.try_shoal(args), host.try_docker(args)] {
            assert!(!output.status.success(), "{args:?}: {output:?}");
            let words = "configured logging driver does not support reading";
            assert!(output.stderr.contains(words), "{args:?}: {output:?}");
        }
    }
    let template = "{{.HostConfig.LogConfig.Type}}";
    let of_container = ["inspect", "--format", template, container.trim()];
    assert_eq!(host.docker(&of_container), "none\n");

    for (flags, words) in [
        (
            "--log-driver splunk",
            "no log driver named 'splunk' is registered",
        ),
        (
            "--log-driver local --log-opt colour=blue",
            "unknown log opt 'colour' for local log driver",
        ),
        (
            "--log-driver json-file --log-opt max-size=much",
            "max-size must be a positive number",
        ),
    ] {
        let refused = create("docker", "refused", flags);
        assert!(!refused.status.success(), "{flags}");
        assert!(refused.stderr.contains(words), "{refused:?}");
    }

    // Changing the driver replaces the task. The old task's log can still be read.
    let update = [
        "service",
        "update",
        "--detach",
        "--log-driver",
        "none",
        "all",
    ];
    host.docker(&update);
    assert_eq!(json("all"), "{\"Name\":\"none\"}\n");
    wait_for(
        "another task",
        || host.tasks("all").len(),
        |tasks| *tasks == 2,
    );
    host.wait_running("all", 1);
    assert_eq!(kept_lines(&host, "all"), 2000);
}

#[test]
fn a_service_with_a_tty_keeps_logging_after_a_daemon_crash() {
    let mut host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    host.warm_up();
    let before = host.inventory();
    let script = "trap 'echo bye; exit 0' TERM; busybox tty; echo $TERM; \
                  while :; do [ -s /tmp/say ] && cat /tmp/say && rm /tmp/say; sleep 0.02; done";
    let flags = ["--tty", "--detach", "--name", "screen", "busybox"];
    host.docker(&[&["service", "create"], &flags[..], &["sh", "-c", script]].concat());
    let pid = host.wait_running("screen", 1)[0];
    let raw = ["service", "logs", "--raw", "screen"];
    let wait_for_log = |host: &Host, log: &str| {
        wait_for("the output", || host.docker(&raw), |said| said == log);
        assert_eq!(host.shoal(&raw), log);
    };
    wait_for_log(&host, "/dev/pts/0\r\nxterm\r\n");
    for refused in [
        host.try_docker(&["service", "logs", "screen"]),
        host.try_shoal(&["service", "logs", "screen"]),
    ] {
        let said = refused.refusal("neatly formatted logs of a terminal");
        assert!(
            said.contains("tty service logs only supported with --raw"),
            "{said}"
        );
    }
    let container = host.shoal(&["ps", "--quiet"]);
    let shown = ["inspect", "--format", "{{.Config.Tty}}", container.trim()];
    assert_eq!(host.docker(&shown), "true\n");

    let supervisor = i32::try_from(host.supervisor_pid()).unwrap();
    host.kill_daemon();
    let supervisor = nix::unistd::Pid::from_raw(supervisor);
    nix::sys::signal::kill(supervisor, nix::sys::signal::Signal::SIGKILL).unwrap();
    std::fs::write(format!("/proc/{pid}/root/tmp/say"), "still here\n").unwrap();
    host.start();
    assert_eq!(host.wait_running("screen", 1), [pid]);
    wait_for_log(&host, "/dev/pts/0\r\nxterm\r\nstill here\r\n");
    host.shoal(&["service", "rm", "screen"]);
    host.wait_clean(&before);
}

#[test]
fn log_files_stay_near_their_size_limit_during_bursts_of_output() {
    let host = crate::build::host();
    let run =
        "run --name burst --log-opt max-size=100k --log-opt max-file=2 busybox:1 seq 1 100000";
    assert_eq!(
        cluster_tests::line::shoal(&host, run).lines().count(),
        100_000
    );
    let path = host.shoal(&["inspect", "--format", "{{.LogPath}}", "burst"]);
    let full = std::fs::metadata(format!("{}.1", path.trim()))
        .unwrap()
        .len();
    assert!((100_000..120_000).contains(&full), "{full}");
    assert_eq!(host.shoal(&["logs", "--tail", "1", "burst"]), "100000\n");
}

#[test]
fn the_swarms_log_limit_applies_to_logs_without_their_own() {
    let host = Host::local();
    let tar = busybox_tar(host.dir()).unwrap();
    host.shoal(&["import", tar.to_str().unwrap(), "busybox"]);
    assert!(
        !host
            .try_shoal(&["swarm", "update", "--log-limit", "30"])
            .status
            .success()
    );
    host.shoal(&["swarm", "update", "--log-limit", "1m"]);
    // Docker's client omits the field.
    host.docker(&["swarm", "update", "--task-history-limit", "4"]);

    let script = "busybox seq 30000; echo end; exec sleep 1000";
    for (name, option, is_complete) in [
        ("limited", "mode=blocking", false),
        ("own", "max-size=50m", true),
    ] {
        let create = format!(
            "service create -d --name {name} --log-driver json-file --log-opt {option} busybox sh -c"
        );
        host.shoal(&create.split(' ').chain([script]).collect::<Vec<_>>());
        wait_for(
            "the last line",
            || {
                host.try_shoal(&["service", "logs", "--raw", "-n1", name])
                    .stdout
            },
            |log| log == "end\n",
        );

        let log = host.shoal(&["service", "logs", "--raw", name]);
        assert_eq!(log.starts_with("1\n2\n"), is_complete, "{name}");

        for options in ["--raw", "--grep nothing"] {
            let said = try_shoal(&host, &format!("service logs {options} {name}")).stderr;
            assert_eq!(said.contains(DROPPED), !is_complete, "{name} {options}");
        }
    }
}

const DROPPED: &str = "earlier lines were dropped";

#[test]
fn a_log_is_limited_by_default_and_says_when_it_has_lost_lines() {
    let host = Host::new().unwrap().with_disk(200).unwrap().into_local();
    load_busybox(&host);
    let flood = |name: &str| {
        // About 16 MB, of which a twentieth of the disk stays.
        let script = "echo first; busybox yes $(printf %08000d 0) | busybox head -n 2000";
        host.shoal(&["run", "-d", "--name", name, "busybox:1", "sh", "-c", script]);
        shoal(&host, &format!("wait {name}"));
        try_shoal(&host, &format!("logs {name}"))
    };

    let log = flood("limited");
    assert!(log.stderr.contains(DROPPED) && log.stdout.len() < 10_000_000);
    assert_eq!(try_shoal(&host, "logs --tail 1 limited").stderr, "");
    let options = docker(
        &host,
        "inspect --format {{.HostConfig.LogConfig.Config}} limited",
    );
    assert_eq!(options, "map[]\n");

    let usage = shoal(&host, "system df --format {{.Type}}={{.Size}}");
    assert!(
        usage
            .lines()
            .any(|row| row.starts_with("Logs=") && row.ends_with("MB")),
        "{usage}"
    );
    let usage = shoal(&host, "system df --verbose");
    contains_all(
        usage.split_once("Logs space usage").unwrap().1,
        &["limited"],
    );

    shoal(&host, "swarm update --log-limit 0");
    shoal(&host, "swarm update --task-history-limit 4");
    let stored = format!("{}/engine/log-limit", host.data_root());
    let setting = || std::fs::read_to_string(&stored).unwrap_or_default();
    wait_for("the node's setting", setting, |text| text.contains("true"));
    let log = flood("unlimited");
    assert!(log.stderr.is_empty() && log.stdout.starts_with("first\n"));
}

#[test]
fn output_that_covers_one_node_or_task_says_so() {
    let cluster = Cluster::formed(1, 1);
    let host = cluster.host(0);
    shoal(
        host,
        "service create -d --name web --replicas 2 shoal/hello",
    );
    cluster.wait_running(0, "web", 2);

    for (line, note) in [
        ("stats --no-stream", "of node1, one of 2 nodes"),
        ("system df", "of node1, one of 2 nodes"),
        ("ps", "of node1, one of 2 nodes"),
        ("volume ls", "of node1, one of 2 nodes"),
        ("logs web", "one of the 2 tasks of web"),
        (
            "stats --no-stream --format {{.Name}} web",
            "one of the 2 tasks of web",
        ),
    ] {
        let output = try_shoal(host, line);
        contains_all(&output.stderr, &[note]);
        assert!(!output.success(line).contains(note));
    }
    for line in ["ps --quiet", "logs web.1", "stats --no-stream web"] {
        assert!(!try_shoal(host, line).stderr.contains("Only"), "{line}");
    }
}
