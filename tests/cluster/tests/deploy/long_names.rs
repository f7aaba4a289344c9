//! A stack and a service whose names together exceed a DNS label.

use super::*;

const FILE: &str = "
services:
  NAME:
    build: .
    command: sh -c 'echo started; exec httpd -f -h /run/secrets'
    stop_grace_period: 0s
    pre_start: [{command: [echo, migrated]}]
    secrets: [key]
    volumes: ['data:/data', './run.sh:/shipped:ro']
    deploy: {update_config: {monitor: 1ms}}
secrets: {key: {file: run.sh}}
volumes: {data: {}}
";

#[test]
fn the_longest_names_deploy_resolve_and_keep_their_logs() {
    let (stack, service) = ("s".repeat(100), "w".repeat(63));
    let project = Project::new(&FILE.replace("NAME", &service));
    project.write("run.sh", "content");
    let run = |line: &str| shoal(&project.0, &format!("project -p {stack} {line}"));

    project.deploy(&format!("--yes -p {stack}"));
    assert_eq!(
        run(&format!("run {service} wget -qO- http://{service}/key")),
        "content"
    );
    wait_for(
        "the logs",
        || run(&format!("logs {service}")),
        |logs| logs.contains("migrated") && logs.contains("started"),
    );
    run("rm --volumes --yes");

    refused(
        &project.try_deploy(&format!("--yes -p {stack}s")),
        "--project-name",
    );
}
