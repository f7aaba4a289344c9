//! `shoal project` while a worker runs release 0.3.0.

use std::fs;

use cluster_tests::{
    Cluster, busybox_tar,
    line::{contains_all, shoal, try_shoal},
};

use super::release;

const COMPOSE: &str = "services:
  web:
    image: busybox:1
    command: httpd -f
    restart: always
    stop_grace_period: 0s
    volumes: ['data:/data']
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 100ms}
volumes: {data: }
";

#[test]
#[ignore = "needs SHOAL_RELEASES"]
fn project_commands_work_or_ask_for_an_upgrade() {
    let programs = tempfile::tempdir().unwrap();
    let released = release("0.3.0", programs.path());
    let cluster = Cluster::with_hosts(2, |i, mut host| {
        if i == 1 {
            host.set_binary(&released);
        }
        Ok(host)
    });
    cluster.form(1);
    cluster.import("busybox:1", busybox_tar);
    let host = cluster.host(0);
    let file = host.path("compose.yaml");
    fs::write(&file, COMPOSE).unwrap();
    let project = |line: &str| shoal(host, &format!("project -p shop {line}"));

    shoal(host, &format!("deploy -y -f {file} -p shop"));
    contains_all(&project("ps"), &["web", "node2"]);
    contains_all(&project("history"), &["live"]);
    project("exec web touch /data/row");
    let first = project("exec web hostname");
    project("restart");
    assert_ne!(project("exec web hostname"), first);

    let state = || {
        [
            "stack ls",
            "service ls -q",
            "network ls -q",
            "token ls -q",
            "project -p shop exec web env",
        ]
        .map(|line| shoal(host, line))
    };
    let before = state();
    let preview = format!("deploy -y -f {file} -p pr-1 --expires 1d");
    let outputs = [
        "project -p shop run web rm /data/row",
        "project -p shop env set --service web A=1",
        "project -p shop maintenance on",
        "project -p shop logs",
        "project -p shop forward web 8080:80",
        "project -p shop rm --volumes --yes",
        "ci enable --stack shop",
        preview.as_str(),
    ]
    .map(|line| (line, try_shoal(host, line)));

    eprintln!("{outputs:#?}");
    assert_eq!(state(), before);
    assert_eq!(project("exec web ls /data"), "row\n");
    for (line, output) in outputs {
        contains_all(&output.refusal(line), &["upgrade"]);
    }
}
