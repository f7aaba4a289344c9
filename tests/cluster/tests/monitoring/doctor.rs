//! `shoal doctor` reports external changes to the node, and the daemon repairs them.

use std::{fs, path::Path, process::Command};

use cluster_tests::{Host, Output, wait_for};

const HELLO: &str = "http://127.0.0.1:8080/";

fn host_with_services() -> Host {
    let host = Host::local();
    host.shoal(&["network", "create", "--driver", "overlay", "back"]);
    for name in ["one", "two"] {
        host.shoal(&[
            "service",
            "create",
            "--detach",
            "--name",
            name,
            "--network",
            "back",
            "shoal/hello",
        ]);
    }
    host.shoal(&[
        "service",
        "update",
        "--detach",
        "--publish-add",
        "8080:80",
        "one",
    ]);
    host.wait_running("two", 1);
    wait_for("an answer", || host.get(HELLO).is_ok(), |ok| *ok);
    wait_for("a healthy node", || doctor(&host), is_healthy);
    host
}

fn doctor(host: &Host) -> Output {
    host.try_shoal(&["doctor"])
}

fn is_healthy(output: &Output) -> bool {
    output.status.success() && output.stdout == "The kernel state matches the cluster state.\n"
}

#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// `program` in the namespace of the network `name`.
fn in_overlay(host: &Host, name: &str, program: &str) -> Command {
    let id = host.shoal(&[
        "network",
        "ls",
        "--quiet",
        "--no-trunc",
        "--filter",
        &format!("name={name}"),
    ]);
    let found = run(Command::new("find").args([&host.path("run"), "-name", id.trim()]));
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", found.trim()))
        .args(["--", program]);
    command
}

/// Returns the daemon's nftables table on the host.
fn table(host: &Host) -> String {
    let tables = run(host.in_network("nft").args(["list", "tables"]));
    let table = tables.lines().find(|line| line.contains("shoal")).unwrap();
    table.strip_prefix("table ").unwrap().to_owned()
}

#[test]
fn the_doctor_command_detects_missing_firewall_rules_and_routes() {
    let host = host_with_services();
    let table = table(&host);
    let delete: Vec<&str> = ["delete", "table"]
        .into_iter()
        .chain(table.split(' '))
        .collect();

    // The periodic check may repair the damage before the last command has seen it.
    let damage = || {
        let mut ip = in_overlay(&host, "back", "ip");
        host.in_network("nft").args(&delete).output().unwrap();
        ip.args(["route", "del", "default"]).output().unwrap();
        (
            host.get(HELLO),
            doctor(&host),
            host.json(&["doctor", "--format", "json"]),
        )
    };
    let (page, seen, _) = wait_for("two findings", damage, |(_, _, report)| {
        report["Findings"]
            .as_array()
            .is_some_and(|all| all.len() == 2)
    });
    assert!(page.is_err());
    assert_eq!(seen.status.code(), Some(1), "{seen:?}");
    let name = table.split(' ').next_back().unwrap();
    for finding in [
        format!("host: table {name} is missing\n"),
        ": route to 0.0.0.0/0 is missing\n".into(),
    ] {
        assert!(
            seen.stdout.contains(&finding),
            "{finding:?} is not in {}",
            seen.stdout
        );
    }
    assert!(
        seen.stderr.contains("2 differences found"),
        "{}",
        seen.stderr
    );

    host.shoal(&["service", "scale", "--detach", "one=2"]);
    host.wait_running("one", 2);
    wait_for("an answer", || host.get(HELLO).is_ok(), |ok| *ok);
    wait_for("a healthy node", || doctor(&host), is_healthy);
}

/// A host process keeps a port that a service publishes, until the process exits.
fn a_host_program_keeps_its_port(host: &Host) {
    let url = "http://127.0.0.1:8081/";
    fs::write(host.path("index.html"), "a program of the host").unwrap();
    let mut program = host.in_network("busybox");
    program.args(["httpd", "-f", "-p", "8081", "-h", &host.path("")]);
    let mut program = program.spawn().unwrap();
    wait_for("the program's answer", || host.get(url).is_ok(), |ok| *ok);
    host.shoal(&[
        "service",
        "update",
        "--detach",
        "--publish-add",
        "8081:80",
        "two",
    ]);
    let who = format!("(process {})", program.id());
    let reasons = || {
        let tasks = host.shoal(&["service", "ps", "--no-trunc", "two"]);
        [doctor(host).stdout, tasks]
    };
    let says = |text: &String| {
        text.contains("port 8081/tcp is not published on this node") && text.contains(&who)
    };
    wait_for("both to name the port's owner", reasons, |all| {
        all.iter().all(says)
    });
    assert_eq!(host.get(url).unwrap(), "a program of the host");
    let status = || host.try_shoal(&["status"]).stdout;
    wait_for("the problem", status, |text| text.contains(&who));

    program.kill().unwrap();
    program.wait().unwrap();
    wait_for("the problem to end", status, |text| !text.contains(&who));
    let answer = || host.get(url).unwrap_or_default();
    wait_for("the service's answer", answer, |text| {
        text.contains("task: two.")
    });
    wait_for("a healthy node", || doctor(host), is_healthy);
    wait_for("the error to clear", reasons, |all| !all.iter().any(says));
}

mod periodic_slow {
    use super::*;

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_doctor_command_warns_when_a_node_cannot_save_its_task_assignments() {
        let host = host_with_services();
        // A directory at this path makes the write fail.
        let obstacle = Path::new(&host.data_root()).join("agent/assignments");
        fs::remove_file(&obstacle).unwrap();
        fs::create_dir(&obstacle).unwrap();
        host.shoal(&["service", "scale", "--detach", "two=2"]);
        host.wait_running("two", 2);
        let seen = doctor(&host).stdout;
        assert!(seen.contains("cannot be saved"), "{seen}");
        fs::remove_dir(&obstacle).unwrap();
        wait_for("a healthy node", || doctor(&host), is_healthy);
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_daemon_automatically_restores_a_disabled_network_interface() {
        let host = host_with_services();
        run(in_overlay(&host, "ingress", "ip").args(["link", "set", "uplink", "down"]));
        assert!(host.get(HELLO).is_err());
        wait_for("an answer", || host.get(HELLO).is_ok(), |ok| *ok);
        assert!(is_healthy(&doctor(&host)));
        assert!(
            host.log()
                .contains("another program changed the network configuration"),
            "the repair was not logged"
        );
    }

    #[test]
    #[ignore = "slow tier: tests/run.sh --full"]
    fn the_doctor_command_warns_if_the_host_firewall_drops_forwarded_packets() {
        let host = host_with_services();
        a_host_program_keeps_its_port(&host);
        let rule = "add table ip mine; add chain ip mine closed { type filter hook forward priority 0; policy drop; }";
        run(host.in_network("nft").arg(rule));
        // The daemon's own rules let container traffic through, so this is only a warning.
        wait_for(
            "a warning about dropped packets",
            || doctor(&host),
            |seen| is_healthy(seen) && seen.stderr.contains("drops forwarded packets by default"),
        );
    }
}
