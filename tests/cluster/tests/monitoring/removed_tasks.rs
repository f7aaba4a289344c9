//! `service logs` while tasks leave the history, as they do in a crash loop.

use std::{io::Read as _, process::Stdio};

use cluster_tests::{
    Host, binary,
    line::{load_busybox, shoal, try_shoal},
    wait_for,
};

#[test]
fn service_logs_prints_the_lines_of_a_task_that_is_removed_meanwhile() {
    let host = Host::local();
    load_busybox(&host);
    let create = "service create --detach --name app --stop-grace-period 0s --env SLOT={{.Task.Slot}} busybox:1 sh -c";
    let mut create: Vec<&str> = create.split(' ').collect();
    create.push("[ $SLOT = 2 ] || seq 20000; echo end$SLOT; sleep 999");
    host.shoal(&create);
    let logs = || shoal(&host, "service logs --tail 1 app");
    wait_for("the first task", logs, |text| text.contains("end1"));
    shoal(&host, "service scale --detach app=2");
    wait_for("the second task", logs, |text| text.contains("end2"));

    // The lines of the first task fill the pipe, so the client has yet to look up the second.
    let mut command = host.in_network(binary());
    command.args(["--host", &host.socket(), "service", "logs", "app"]);
    let mut client = command.stdout(Stdio::piped()).spawn().unwrap();
    client
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();

    let tasks = shoal(&host, "service ps --quiet app");
    shoal(&host, "service rm app");
    for task in tasks.lines() {
        let inspect = || try_shoal(&host, &format!("inspect --type task {task}"));
        wait_for("the removal", inspect, |found| !found.status.success());
    }

    let output = client.wait_with_output().unwrap();
    assert!(output.status.success());
    let text = String::from_utf8(output.stdout).unwrap();
    let last = text.lines().last().unwrap();
    assert!(
        last.starts_with("app.?.") && last.ends_with("end2"),
        "{last}"
    );
}
