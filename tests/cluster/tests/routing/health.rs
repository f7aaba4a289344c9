//! The probes of routed tasks.

use std::{net::Ipv4Addr, time::Duration};

use cluster_tests::{
    Host,
    line::{shoal, try_shoal},
    send, wait_for, wait_up_to,
};
use nix::sys::signal::Signal;

const CREATE: &str = "service create -d --stop-grace-period 0s";

#[test]
fn hung_tasks_are_reported_until_they_answer_again() {
    let host = Host::local();
    for options in [
        "--name probed --replicas 2 --route http://probed.test:80,ready=/",
        "--name plain --route http://plain.test:80",
    ] {
        shoal(&host, &format!("{CREATE} {options} shoal/hello"));
    }
    let ready = || shoal(&host, "route ls --format {{.Ready}}");
    wait_for("all tasks", ready, |ready| ready == "1/1\n2/2\n");
    host.network()
        .wait_routed(Ipv4Addr::LOCALHOST, &["http://plain.test/"]);

    let pids = ["probed.1", "plain.1"].map(|name| {
        let id = shoal(&host, &format!("ps -q -f name={name}"));
        let pid = shoal(&host, &format!("inspect -f {{{{.State.Pid}}}} {id}"));
        pid.trim().parse::<u32>().unwrap()
    });
    for pid in pids {
        send(pid, Signal::SIGSTOP);
    }

    let status = || {
        let request = ["--max-time", "1", "http://plain.test/"];
        host.network().curl_via(Ipv4Addr::LOCALHOST, &request);
        try_shoal(&host, "status").stdout
    };
    wait_up_to(Duration::from_mins(2), "both problems", status, |status| {
        status.contains("0 of 1 running tasks") && status.contains("1 of 2 running tasks")
    });
    assert_eq!(ready(), "0/1\n1/2\n");

    for pid in pids {
        send(pid, Signal::SIGCONT);
    }
    wait_for("the tasks to return", ready, |ready| ready == "1/1\n2/2\n");
}
